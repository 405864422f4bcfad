from __future__ import annotations

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IProtocol
from twisted.internet.protocol import Factory, Protocol, ServerFactory
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.config.addresses import parse_node_url
from pico.dialing.dialer import Tunnel
from pico.errors import ConfigError
from pico.net.connecting import make_client_endpoint
from pico.net.find_proxy import ProxyResponseReader, find_proxy, parse_proxy
from pico.net.http.transport import hand_over
from pico.net.proxy import ProxyEndpoint, ProxyError
from pico.net.splice import Splice
from pico.net.waiters import SingleProtocolFactory
from pico.testing import MemoryHost, MemoryNetwork, MemoryTransport, RecordingProtocol
from pico.tunnel.handshake import DialError
from tests.unit.dialing.memory_node import PORT, Node, RecordingUser, make_dialer

OK = b"HTTP/1.1 200 Connection established\r\n\r\n"


class HTTPProxy(ServerFactory):
    """Connects clients to the node.

    :ivar response: to each request; if empty, there is none.
    """

    noisy = False

    def __init__(self, host: MemoryHost, response: bytes = OK) -> None:
        self.host = host
        self.requests: list[bytes] = []
        self.response = response
        self.port = host.listenTCP(3128, self)

    def buildProtocol(self, addr: object) -> Protocol:
        self.last = _Connection(self)
        return self.last


class _Connection(Protocol):
    transport: MemoryTransport

    def __init__(self, proxy: HTTPProxy) -> None:
        self._proxy = proxy

    def dataReceived(self, data: bytes) -> None:
        self._proxy.requests.append(data)
        self.transport.write(self._proxy.response)
        if self._proxy.response.startswith(b"HTTP/1.1 2"):
            splice = Splice(lambda received, sent: None)
            hand_over(self.transport, splice.left)
            endpoint = make_client_endpoint(self._proxy.host, "node", PORT, 10)
            endpoint.connect(SingleProtocolFactory(splice.right))


class ProxyEndpointTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.network = MemoryNetwork(self.clock)
        self.node = Node(self.network.host("node"), self.clock)

    def dial(self, proxy: str = "http://proxy:3128") -> Deferred[Tunnel]:
        dialer, _ = make_dialer(self.network, proxy=parse_proxy(proxy))
        dialled = dialer.dial("e", RecordingUser())
        self.network.pump()
        return dialled

    def test_tunnel_is_connected_through_the_proxy(self) -> None:
        for url, lines in (
            ("http://proxy:3128", b""),
            ("proxy:3128", b""),
            ("http://me:pa%3Ass@proxy:3128", b"Proxy-Authorization: Basic bWU6cGE6c3M=\r\n"),
        ):
            self.setUp()
            proxy = HTTPProxy(self.network.host("proxy"))
            self.successResultOf(self.dial(url))
            self.assertEqual(proxy.requests, [b"CONNECT node:8001 HTTP/1.1\r\nHost: node:8001\r\n" + lines + b"\r\n"])
            self.assertEqual(len(self.node.tunnels), 1)

    def test_reason_of_a_failure_names_the_proxy_without_its_password(self) -> None:
        for response, reason in (
            (b"HTTP/1.1 407 Who are you\r\n\r\n", "407 Who are you; it rejects the user or password"),
            (b"HTTP/1.1 100 C\r\n\r\nHTTP/1.1 403 Forbidden\r\nContent-Length: 9\r\n\r\n", "403 Forbidden"),
            (b"SSH-2.0-OpenSSH\r\n\r\n", "it does not speak HTTP"),
        ):
            self.setUp()
            HTTPProxy(self.network.host("proxy"), response)
            error = str(self.failureResultOf(self.dial("http://me:hunter2@proxy:3128"), DialError).value)
            self.assertIn(f"cannot connect to http://node:8001: proxy http://proxy:3128: {reason}", error)
            self.assertNotIn("hunter2", error)

    def test_proxy_that_is_down(self) -> None:
        error = str(self.failureResultOf(self.dial(), DialError).value)
        self.assertIn("proxy http://proxy:3128: ", error)

    def test_proxy_that_does_not_respond(self) -> None:
        for response in (b"", b"HTTP/1.1 403 Forb"):
            self.setUp()
            HTTPProxy(self.network.host("proxy"), response)
            dialled = self.dial()
            self.network.advance(31)
            self.assertIn("no answer within 30s", str(self.failureResultOf(dialled, DialError).value))

    def test_proxy_that_closes_the_connection(self) -> None:
        proxy = HTTPProxy(self.network.host("proxy"), b"")
        dialled = self.dial()
        proxy.last.transport.loseConnection()
        self.network.pump()
        error = str(self.failureResultOf(dialled, DialError).value)
        self.assertIn("proxy http://proxy:3128: it closed the connection without a response", error)

    def test_https_proxy_gets_no_plain_text(self) -> None:
        proxy = HTTPProxy(self.network.host("proxy"), b"HTTP/1.1 400 Bad Request\r\n\r\n")
        error = str(self.failureResultOf(self.dial("https://me:hunter2@proxy:3128"), DialError).value)
        self.assertIn("proxy https://proxy:3128: ", error)
        self.assertEqual(proxy.requests[0][:2], b"\x16\x03")
        self.assertNotIn(b"CONNECT", b"".join(proxy.requests))

    def connect(self, factory: Factory) -> Deferred[IProtocol]:
        """Connect to the node without a dialer."""
        host = self.network.host("agent")
        connected = ProxyEndpoint(parse_proxy("proxy:3128"), "node", PORT, host, host, 30).connect(factory)
        self.network.pump()
        return connected

    def test_data_right_after_the_response_is_received(self) -> None:
        HTTPProxy(self.network.host("proxy"), OK + b"hello")
        protocol = self.successResultOf(self.connect(Factory.forProtocol(RecordingProtocol)))
        assert isinstance(protocol, RecordingProtocol)
        self.assertEqual(protocol.received, b"hello")

    def test_connection_is_dropped_if_its_factory_rejects_it(self) -> None:
        class Rejecting(Factory):
            def buildProtocol(self, addr: object) -> None:
                return None

        HTTPProxy(self.network.host("proxy"))
        error = self.failureResultOf(self.connect(Rejecting()), ProxyError).value
        self.assertEqual(str(error), "proxy http://proxy:3128: the connection was rejected")

    def test_cancelling_drops_the_connection(self) -> None:
        HTTPProxy(self.network.host("proxy"), b"")
        dialled = self.dial()
        dialled.cancel()
        self.failureResultOf(dialled, CancelledError)
        self.network.pump()
        self.assertEqual(self.clock.getDelayedCalls(), [])


class ProxyResponseReaderTests(SynchronousTestCase):
    def test_response_is_read_however_it_is_cut(self) -> None:
        more = b"HTTP/1.1 100 Continue\r\n\r\n"
        for response, problem, leftover in (
            (OK, "", b""),
            (OK + b"hello", "", b"hello"),
            (more + OK + b"hello", "", b"hello"),
            (more, None, b""),
            (b"HTTP/1.1 200 OK\r\n", None, b""),
            (b"HTTP/1.1 403 N\xc3\xb6\r\n\r\n", "403 Nö; ask its operator for access to this host", b""),
            (b"HTTP/1.0 407 No\r\n\r\n", "407 No; write its URL as http://user:password@host:port", b""),
        ):
            for cut in range(len(response)):
                reader = ProxyResponseReader(parse_proxy("proxy:3128"), 443)
                found = reader.receive_data(response[:cut])
                rest = reader.take_leftover()
                if found is None:
                    found = reader.receive_data(response[cut:])
                    rest = reader.take_leftover()
                else:
                    rest += response[cut:]
                self.assertEqual((found, rest), (problem, leftover), (response, cut))

    def test_other_protocols_are_refused(self) -> None:
        for data in (b"SSH-2.0-OpenSSH\r\n\r\n", b"\x15\x03\x01" * 30_000):
            self.assertIn(
                "it does not speak HTTP: ", str(ProxyResponseReader(parse_proxy("proxy:3128"), 443).receive_data(data))
            )


class FindTests(SynchronousTestCase):
    def test_configured_proxy_is_used_for_every_url(self) -> None:
        for url in ("http://node", "https://node", "https://localhost"):
            found = find_proxy(parse_node_url(url), "http://proxy:1", {"HTTPS_PROXY": "other", "NO_PROXY": "*"})
            self.assertEqual(found, parse_proxy("http://proxy:1"))

    def test_https_proxy_is_for_https_urls_that_are_no_exception(self) -> None:
        for url, exceptions, used in (
            ("https://node.example.com", "", True),
            ("http://node.example.com", "", False),
            ("https://localhost", "", False),
            ("https://[::1]:8001", "", False),
            ("https://node.example.com", "*", False),
            ("https://node.example.com", "a.test, example.com", False),
            ("https://node.example.com", ".Example.com", False),
            ("https://node.example.com", "*.example.com", False),
            ("https://node.example.com", "example.com:443", False),
            ("https://node.example.com", "example.com:8001", True),
            ("https://node.example.com", "ample.com,,10.0.0.0/8", True),
            ("https://10.1.2.3", "10.0.0.0/8", False),
            ("https://10.1.2.3", "10.1.2.3", False),
            ("https://10.1.2.3", "3,10.2.0.0/16", True),
        ):
            for names in (("HTTPS_PROXY", "NO_PROXY"), ("https_proxy", "no_proxy")):
                environment = dict(zip(names, ("http://proxy:1", exceptions), strict=True))
                found = find_proxy(parse_node_url(url), "", environment)
                self.assertEqual(found is not None, used, (url, exceptions))

    def test_password_is_not_shown(self) -> None:
        self.assertNotIn("hunter2", repr(parse_proxy("http://me:hunter2@proxy")))
        for text in ("http://me:hunter2@", "ftp://me:hunter2@proxy", "http://me:hunter2/@proxy", "http://[hunter2"):
            error = self.assertRaises(ConfigError, parse_proxy, text)
            self.assertNotIn("hunter2", str(error))


class ProxyAdviceTests(SynchronousTestCase):
    def test_advice_follows_from_the_response_and_the_settings(self) -> None:
        for url, response, port, expected in (
            ("proxy:3128", b"407 No", 443, "write its URL as http://user:password@host:port"),
            ("a:b@proxy:3128", b"407 No\r\nProxy-Authenticate: NTLM, Basic realm=x", 443, "it rejects the user"),
            ("a:b@proxy:3128", b"407 No\r\nProxy-Authenticate: Negotiate", 443, "it requires Negotiate, but"),
            ("proxy:3128", b"403 No", 8001, "many proxies allow only port 443, not 8001"),
            ("proxy:3128", b"503 No", 443, "it cannot reach this host"),
        ):
            reader = ProxyResponseReader(parse_proxy(url), port)
            self.assertIn(f"No; {expected}", str(reader.receive_data(b"HTTP/1.1 %b\r\n\r\n" % response)))
