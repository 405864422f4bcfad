from __future__ import annotations

from twisted.internet.defer import Deferred, succeed
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import ServiceChecked
from pico.agent.local.health import FAILURES, TIMEOUT, Health, HealthCheck, probe
from pico.config.kinds import Kind
from pico.config.listener import HeaderChanges, Headers, HealthConfig, ListenerConfig
from pico.errors import ConfigError
from pico.net.deadlines import Deadlines
from pico.testing import MemoryNetwork
from tests.unit.agent.agent_network import AgentNetwork
from tests.unit.dialing.memory_node import PICO


class HealthTests(SynchronousTestCase):
    def test_a_service_is_down_after_three_failures_and_up_after_one_success(self) -> None:
        health = Health(10.0)
        for result, problem, delay in (
            ("not started", "not started", 1.0),
            ("", "", 10.0),
            ("slow", "", 1.0),
            ("slow", "", 1.0),
            ("", "", 10.0),
            ("slow", "", 1.0),
            ("slow", "", 1.0),
            ("gone", "gone", 1.0),
            ("still gone", "still gone", 1.0),
            ("", "", 10.0),
        ):
            self.assertEqual((health.checked(result), health.problem), (delay, problem))
        self.assertEqual(FAILURES, 3)

    def test_only_changes_are_told(self) -> None:
        clock, told = Clock(), []
        results = ["", "", "a", "b", "c", "d", "", ""]
        check = HealthCheck(lambda: succeed(results.pop(0)), 1.0, deadlines=Deadlines(clock), on_change=told.append)
        check.start()
        clock.pump([1.0] * 7)
        self.assertEqual((told, results), (["", "c", ""], []))
        check.stop()
        self.assertEqual(clock.getDelayedCalls(), [])


class _Service(Protocol):
    """Answers with what the factory says."""

    factory: _Services

    def connectionMade(self):
        self.factory.latest = self

    def connectionLost(self, reason=None):
        self.factory.ends.append(reason.type)

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self.factory.received += data
        if self.factory.answer is None:
            self.transport.loseConnection()
        else:
            self.transport.write(self.factory.answer)


class _Services(Factory):
    noisy = False
    protocol = _Service

    def __init__(self) -> None:
        self.answer: bytes | None = b""
        self.received = b""
        self.ends = []


class ProbeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.services = _Services()
        self.network.host("service").listenTCP(80, self.services)

    def probe(self, request: bytes, port: int = 80) -> Deferred[str]:
        probing = probe(TCP4ClientEndpoint(self.network.host("agent"), "service", port), self.network.clock, request)
        self.network.pump()
        return probing

    def test_what_is_wrong_is_described(self) -> None:
        request = b"GET /ready HTTP/1.1\r\nHost: localhost:80\r\n\r\n"
        for answer, expected in (
            (b"HTTP/1.1 200 OK\r\n", ""),
            (b"HTTP/1.0 302 Found\r\n", ""),
            (b"\r\nhttp/1.0  200OK\n", ""),
            (b"HTTP/1.1 503 Service Unavailable\r\n", "status 503"),
            (b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n", ""),
            (b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n", None),
            (b"HTTP/1.1 2", None),
            (b"hello\r\n", "the response is not valid HTTP/1.1"),
            (b"HTTP/1.1 \xb2\xb2\xb2\r\n", "the response is not valid HTTP/1.1"),
            (b"x" * 2000, "the response is not valid HTTP/1.1"),
            (None, "the connection was closed without a response"),
        ):
            self.services.answer = answer
            probing = self.probe(request)
            if expected is None:
                self.assertNoResult(probing)
                self.network.advance(TIMEOUT)
                expected = "no response within 5s"
            self.assertEqual(self.successResultOf(probing), expected, answer)
            self.network.advance(1)
        self.assertTrue(self.services.received.startswith(b"GET /ready HTTP/1.1\r\nHost: localhost:80\r\n"))
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_without_a_path_a_connection_is_enough(self) -> None:
        self.assertEqual(self.successResultOf(self.probe(b"")), "")
        self.assertIn("refused", self.successResultOf(self.probe(b"", 81)))
        self.assertEqual((self.services.received, self.services.ends), (b"", [ConnectionDone]))

    def test_service_can_finish_its_response_after_the_status(self):
        self.services.answer = b"HTTP/1.0 200 OK\r\n"
        self.assertEqual(self.successResultOf(self.probe(b"GET / HTTP/1.1\r\n\r\n")), "")
        self.services.latest.transport.write(b"\r\nthe body")
        self.network.pump()
        self.assertEqual(self.services.ends, [])
        self.services.latest.transport.loseConnection()
        self.network.pump()
        self.assertEqual((self.services.ends, self.network.clock.getDelayedCalls()), ([ConnectionDone], []))

    def test_response_that_is_too_slow_or_too_long_is_cut_off(self):
        self.services.answer = b"HTTP/1.0 200 OK\r\n"
        for body, seconds in ((b"", 1), (bytes(2 << 20), 0)):
            self.services.ends.clear()
            self.assertEqual(self.successResultOf(self.probe(b"GET / HTTP/1.1\r\n\r\n")), "")
            self.services.latest.transport.write(body)
            self.network.pump()
            self.network.advance(seconds)
            self.assertEqual((len(self.services.ends), self.network.clock.getDelayedCalls()), (1, []))


class _Site(Protocol):
    """Answers 400 unless a request has the host that the factory expects, as Django does."""

    factory: _Sites

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self.factory.requests.append(data)
        known = b"\r\nHost: %b\r\n" % self.factory.host in data
        self.transport.write(b"HTTP/1.1 %d X\r\n\r\n" % (self.factory.status if known else 400))


class _Sites(Factory):
    noisy = False
    protocol = _Site

    def __init__(self, host: bytes, status: int) -> None:
        self.host = host
        self.requests: list[bytes] = []
        self.status = status


class ServiceProbeTests(SynchronousTestCase):
    PUBLIC = (b"x-pico-proxy-host: e.example.com", b"x-pico-proxy-scheme: https", b"x-pico-proxy-port: 443")

    def run_agent(self, site: _Sites, told: tuple[bytes, ...] = PUBLIC, **settings: object) -> list[str]:
        """Run an agent for half a minute, and return the problems that it has reported."""
        settings.setdefault("health", HealthConfig(path="/ready"))
        net = AgentNetwork(ListenerConfig(endpoint_id="e", addr="service:4000", **settings))
        net.service_host.listenTCP(4000, site)
        net.start([*PICO, *told])
        net.advance(30)
        net.stop_all()
        return [event.problem for event in net.events if isinstance(event, ServiceChecked)]

    def test_probe_has_the_public_host_and_the_headers_of_real_requests(self) -> None:
        site = _Sites(b"e.example.com", 200)
        self.assertEqual(self.run_agent(site, headers=Headers(request=HeaderChanges(set=("X-Key: 1",)))), [])
        for line in (
            b"Host: e.example.com",
            b"X-Forwarded-Host: e.example.com",
            b"X-Forwarded-Proto: https",
            b"X-Key: 1",
        ):
            self.assertIn(line, site.requests[-1].split(b"\r\n"))

    def test_probe_has_the_rewritten_host(self) -> None:
        for value, host in (("site.test", b"site.test"), ("rewrite", b"service:4000"), ("preserve", b"e.example.com")):
            self.assertEqual(self.run_agent(_Sites(host, 200), host_header=value), [])

    def test_service_that_rejects_the_public_host_is_down(self) -> None:
        (problem,) = self.run_agent(_Sites(b"service:4000", 200))
        self.assertIn("status 400 for the host e.example.com", problem)

    def test_address_of_the_service_is_enough_if_the_node_names_no_host(self) -> None:
        self.assertEqual(self.run_agent(_Sites(b"service:4000", 200), ()), [])

    def test_only_the_expected_statuses_are_healthy(self) -> None:
        health = HealthConfig(path="/", status=("200-204", "401"))
        for status, problems in ((401, []), (204, []), (302, ["status 302"])):
            self.assertEqual(self.run_agent(_Sites(b"e.example.com", status), health=health), problems)

    def test_invalid_statuses_are_errors(self) -> None:
        for text in ("ok", "99", "600", "299-200", "2xx"):
            self.assertRaises(ValueError, Kind.STATUSES.parse, text)
        listener = ListenerConfig(endpoint_id="e", addr="4000", health=HealthConfig(status=("200",)))
        self.assertIn("set health.path", str(self.assertRaises(ConfigError, AgentNetwork, listener)))
