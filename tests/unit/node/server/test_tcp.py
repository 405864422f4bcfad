"""TCP services through whole nodes and agents in memory, for clients that use WebSockets: ours, and Piko's."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import cast

from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocolFactory
from twisted.internet.protocol import Factory, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import ConnectionServed
from pico.config.addresses import Address, parse_node_url
from pico.config.auth import ClientAuth, TunnelAuth
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy
from pico.config.server import ServerConfig, Upstream
from pico.config.tenants import Tenant
from pico.dialing.client_endpoint import ClientEndpoint
from pico.dialing.node_client import DialSettings, NodeClient
from pico.forwarder.ports import ForwardedPort, Forwarder, LocalPort
from pico.testing import HalfCloseRecordingProtocol, MemoryTransport
from pico.tunnel.handshake import DialError
from tests.log_events import keep_log_events
from tests.unit.node.server.network import PROXY, Client, HalfClosingClient, Network, request_bytes
from tests.unit.node.tokens.signed_tokens import SECRET, sign
from tests.unit.wire.captures import connections

LISTENER = ListenerConfig(endpoint_id="e", addr="4000", protocol="tcp")

#: Where the forwarder listens, on the host "client".
LOCAL = 5432


class TCPService(ServerFactory):
    """A service whose connections the test controls."""

    noisy = False

    def __init__(self, kind: type[Client] = HalfClosingClient) -> None:
        self.connections: list[Client] = []
        self._kind = kind

    def buildProtocol(self, addr: object) -> Client:
        self.connections.append(self._kind())
        return self.connections[-1]

    @property
    def last(self) -> Client:
        return self.connections[-1]


class Connected(HalfCloseRecordingProtocol):
    transport: MemoryTransport


class TCPTestCase(SynchronousTestCase):
    def begin(self, config: ServerConfig | None = None, listener: ListenerConfig = LISTENER) -> None:
        self.log = keep_log_events(self)
        self.net = Network()
        self.node = self.net.start_node(config)
        self.service = TCPService()
        self.agent = self.net.agent(self.service, listener=listener)

    def make_endpoint(self, name: str = "e", *, nodes: Sequence[str] = ("node",), token: str = "") -> ClientEndpoint:
        host = self.net.host("client")
        urls = [parse_node_url(f"http://{node}:{PROXY}") for node in nodes]
        settings = [DialSettings(url=url, token=token, timeout=60) for url in urls]
        return ClientEndpoint(name, [NodeClient(each, reactor=host, clock=host) for each in settings])

    def connect(self, endpoint: ClientEndpoint) -> Connected:
        connecting = endpoint.connect(cast(IProtocolFactory, Factory.forProtocol(Connected)))
        self.net.pump()
        return cast(Connected, self.successResultOf(connecting))

    def refusal(self, endpoint: ClientEndpoint, seconds: float = 0.0) -> str:
        connecting = endpoint.connect(cast(IProtocolFactory, Factory.forProtocol(Connected)))
        self.net.advance(seconds)
        return str(self.failureResultOf(connecting, DialError).value)

    @property
    def failures(self) -> list[str]:
        """How the connections at the agent ended."""
        return [event.failure for event in self.net.events if isinstance(event, ConnectionServed)]


class ClientEndpointTests(TCPTestCase):
    def test_bytes_pass_both_ways_and_each_direction_ends_by_itself(self) -> None:
        self.begin()
        client = self.connect(self.make_endpoint())
        client.transport.write(b"b\na\n")
        client.transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual((self.service.last.received, self.service.last.read_ends), (b"b\na\n", 1))
        self.net.send(self.service.last, b"a\nb\n")
        self.assertEqual((client.received, client.read_ends), (b"a\nb\n", 0))
        self.service.last.transport.loseConnection()
        self.net.pump()
        self.assertEqual(len(client.reasons), 1)
        self.assertEqual(self.net.metric('pico_proxy_streams_total{protocol="tcp",reason="complete"}'), 1)
        self.assertEqual(self.failures, [""])

    def test_service_may_end_first(self) -> None:
        self.begin()
        client = self.connect(self.make_endpoint())
        self.service.last.transport.write(b"bye")
        self.service.last.transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual((client.received, client.read_ends, client.lost), (b"bye", 1, None))
        client.transport.write(b"thanks")
        client.transport.loseConnection()
        self.net.pump()
        self.assertEqual((self.service.last.received, self.service.last.read_ends), (b"thanks", 1))

    def test_reason_of_a_broken_connection_is_counted(self) -> None:
        self.begin()
        self.connect(self.make_endpoint()).transport.abortConnection()
        self.net.pump()
        client = self.connect(self.make_endpoint())
        self.service.last.transport.abortConnection()
        self.net.pump()
        self.assertEqual(len(client.reasons), 1)
        for reason in ("client gone", "lost"):
            self.assertEqual(self.net.metric(f'pico_proxy_streams_total{{protocol="tcp",reason="{reason}"}}'), 1)

    def test_node_that_stops_cuts_open_connections_only_after_the_grace_period(self) -> None:
        self.begin(ServerConfig(grace_period=60))
        client = self.connect(self.make_endpoint())
        stopped = self.node.stopService()
        self.net.advance(50)
        client.transport.write(b"still there")
        self.net.pump()
        self.net.send(self.service.last, b"so am I")
        self.assertEqual((self.service.last.received, client.received), (b"still there", b"so am I"))
        self.assertNoResult(cast("Deferred[None]", stopped))
        self.net.advance(11)
        self.assertEqual((len(client.reasons), len(self.service.last.reasons)), (1, 1))

    def test_node_that_stops_does_not_wait_for_a_client_that_has_gone(self) -> None:
        self.begin(ServerConfig(grace_period=60))
        client = self.connect(self.make_endpoint())
        client.transport.loseWriteConnection()
        self.net.pump()
        stopped = cast("Deferred[None]", self.node.stopService())
        for _ in range(3):
            self.net.advance(0.9)
            self.net.send(self.service.last, b"still here")
        self.net.advance(4)
        self.assertNoResult(stopped)
        self.net.advance(4)
        self.successResultOf(stopped)
        self.assertEqual(len(client.reasons), 1)

    def test_reason_is_told_if_there_is_no_connection(self) -> None:
        self.begin(listener=ListenerConfig(endpoint_id="e", addr="4001", protocol="tcp"))
        for name, expected in (
            (
                "x",
                "502: no available upstreams: no agent serves this endpoint now; start one, or check its name; "
                "if the endpoint is private or belongs to a tenant, connect.token must be valid for it",
            ),
            (
                "e",
                "502: upstream unreachable: the agent could not reach its service; "
                "start the service, or see the agent's log",
            ),
        ):
            self.assertEqual(self.refusal(self.make_endpoint(name)), expected)
        self.net.kill("node")
        self.assertIn("connection was refused by other side; start a node there", self.refusal(self.make_endpoint()))

    def test_clients_of_a_service_that_speaks_http_cannot_write_what_only_nodes_may(self) -> None:
        self.begin(listener=ListenerConfig(endpoint_id="e", addr="4000"))
        self.assertIn(
            "502: upstream unreachable: the service of this endpoint speaks", self.refusal(self.make_endpoint())
        )
        self.assertEqual(self.service.connections, [])

    def test_token_is_required_as_for_requests(self) -> None:
        self.begin(ServerConfig(proxy=Proxy(auth=ClientAuth(hmac_secret_key="a key that only the test knows, 32"))))
        self.assertEqual(self.refusal(self.make_endpoint(token="x")), "401: invalid token: it is not a JSON Web Token")
        self.assertEqual(self.service.connections, [])

    def test_next_node_is_used_while_one_is_down(self) -> None:
        self.begin()
        endpoint = self.make_endpoint(nodes=("down", "node"))
        self.net.host("down")
        for number in range(2):
            self.connect(endpoint)
            self.assertEqual(len(self.service.connections), number + 1)
        self.assertIn("no available upstreams", self.refusal(self.make_endpoint("x", nodes=("node", "down"))))

    def test_client_that_gives_up_leaves_nothing_behind(self) -> None:
        self.begin()
        agent = self.net.host("agent-1")
        self.net.cut(agent, agent)
        connecting = self.make_endpoint().connect(cast(IProtocolFactory, Factory.forProtocol(Connected)))
        self.net.advance(1)
        connecting.cancel()
        self.net.pump()
        self.failureResultOf(connecting)
        self.assertEqual(self.failures, ["client gone"])
        self.assertEqual(self.net.metric("pico_proxy_streams_open"), 0)
        self.net.heal(agent, agent)
        self.net.advance(10)
        self.assertEqual(self.service.connections, [])


class ForwarderTests(TCPTestCase):
    def forward(self, name: str = "e") -> Forwarder:
        opened: list[LocalPort] = []
        port = ForwardedPort(self.make_endpoint(name), Address("", LOCAL))
        forwarder = Forwarder([port], self.net.host("client"), opened.append)
        forwarder.privilegedStartService()
        self.assertEqual(opened, [port])
        return forwarder

    def open(self) -> HalfClosingClient:
        client = self.net.client(LOCAL, node="client", kind=HalfClosingClient)
        return cast(HalfClosingClient, client)

    def test_local_connections_reach_the_service(self) -> None:
        self.begin()
        self.forward()
        clients = [self.open() for _ in range(3)]
        for number, client in enumerate(clients):
            self.net.send(client, b"%d" % number)
        self.assertEqual([each.received for each in self.service.connections], [b"0", b"1", b"2"])
        clients[0].transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual([each.read_ends for each in self.service.connections], [1, 0, 0])
        self.net.send(self.service.connections[0], b"zero")
        self.assertEqual(clients[0].received, b"zero")

    def test_connection_is_reset_if_the_port_is_that_of_the_service(self) -> None:
        self.begin(listener=replace(LISTENER, addr=f"client:{LOCAL}"))
        self.forward()
        self.assertIsNotNone(self.open().lost)
        [message] = [line for line in self.log.messages("proxy") if "leads back" in line]
        self.assertIn(f"tcp://client:{LOCAL} leads back to this endpoint", message)

    def test_connection_is_reset_and_the_reason_logged_if_there_is_no_service(self) -> None:
        self.begin()
        self.forward("x")
        client = self.open()
        self.assertIsNotNone(client.lost)
        (message,) = self.log.messages("forwarder")
        self.assertTrue(message.startswith("error: x: 502: no available upstreams: "), message)

    def test_stopping_closes_the_port_and_all_connections(self) -> None:
        self.begin()
        forwarder = self.forward()
        client = self.open()
        agent = self.net.host("agent-1")
        self.net.cut(agent, agent)
        waiting = self.open()
        self.successResultOf(forwarder.stopService())
        self.net.pump()
        self.assertNotIn(None, (client.lost, waiting.lost, self.service.last.lost))
        self.assertIsNone(self.net.connect(LOCAL, node="client"))
        self.agent.stopService()
        self.net.advance(1)
        self.assertEqual(self.log.messages("forwarder"), [])

    def test_service_that_does_not_read_pauses_the_client(self) -> None:
        self.begin()
        self.forward()
        client = self.open()
        self.service.last.transport.pauseProducing()
        client.transport.write(bytes(8_000_000))
        self.net.pump()
        self.assertGreater(client.transport.queued, 6_000_000)
        self.service.last.transport.resumeProducing()
        self.net.pump()
        self.assertEqual(len(self.service.last.received), 8_000_000)


class PikoForwarderTests(TCPTestCase):
    """The node's side, with what Piko's forwarder has sent."""

    def test_recorded_connection_is_served_wherever_it_is_cut(self) -> None:
        sent = connections()["forward-tcp/0"][0]
        self.begin()
        for pieces in sent.splits():
            client = self.net.client(kind=HalfClosingClient)
            for piece in pieces:
                self.net.send(client, piece)
            self.assertEqual(self.service.last.received, b"ping\n")
            self.assertNotIn(b"x-pico", client.head.lower())
            client.take()
            self.net.send(self.service.last, b"ping\n")
            self.assertEqual(client.take(), b"\x82\x05ping\n")
            client.transport.loseConnection()
            self.net.pump()
            self.assertEqual(self.service.last.read_ends, 1)

    def test_host_of_a_tenant_leads_to_its_endpoint(self) -> None:
        acme = Tenant(id="acme", domains=("*.acme.com",), auth=TunnelAuth(hmac_secret_key=SECRET))
        config = ServerConfig(tenants=(acme,), upstream=Upstream(auth=acme.auth), protected_mode=False)
        self.begin(config)
        token = sign({"pico": {"endpoints": ["*"]}}).decode()
        services = {tenant: TCPService() for tenant in ("", "acme")}
        for tenant, service in services.items():
            self.net.agent(service, listener=LISTENER, tenant=tenant, token=token)
        request = b"".join(connections()["forward-tcp/0"][0].pieces).partition(b"\r\n\r\n")[0] + b"\r\n\r\n"
        for host in (b"e.acme.com", b"node"):
            self.net.request(re.sub(rb"(?i)\r\nhost: [^\r]+", b"\r\nHost: " + host, request))
            self.assertEqual([len(service.connections) for service in services.values()], [host == b"node", 1])
        # Other permissions do not concern these connections.
        self.node.reloader.apply(replace(config, revoked_tokens=("other",)))
        self.net.advance(1)
        self.assertEqual([service.last.lost for service in services.values()], [None, None])

    def test_end_of_the_service_closes_the_websocket(self) -> None:
        self.begin()
        client = self.net.client(kind=HalfClosingClient)
        self.net.send(client, b"".join(connections()["forward-tcp/0"][0].pieces))
        client.take()
        self.service.last.transport.write(b"bye")
        self.service.last.transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual(client.received, b"\x82\x03bye\x88\x02\x03\xe9")
        self.assertEqual(client.read_ends, 1)

    def test_silent_connection_is_kept_alive_by_pings(self) -> None:
        self.begin()
        client = self.net.client(kind=HalfClosingClient)
        self.net.send(client, b"".join(connections()["forward-tcp/0"][0].pieces))
        client.take()
        self.net.advance(100)
        self.assertEqual(client.take(), b"\x89\x12notice: keep-alive" * 3)
        client.transport.loseConnection()
        self.service.last.transport.loseConnection()
        self.net.advance(100)
        self.assertEqual(self.net.metric("pico_proxy_streams_open"), 0)

    def test_refusals_are_those_of_piko(self) -> None:
        self.begin()
        sent, received = connections()["forward-tcp/1"]
        client = self.net.request(b"".join(sent.pieces))
        body = b"".join(received.pieces).partition(b"\r\n\r\n")[2]
        self.assertEqual(client.status, 502)
        self.assertIn(b'{"error":"no available upstreams"', client.body.replace(b'": "', b'":"'))
        self.assertIn(b'{"error":"no available upstreams"', body)

    def test_requests_that_are_no_websockets_are_explained(self) -> None:
        self.begin()
        upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
        key = "Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg=="
        for method, path, lines, status in (
            ("GET", "/_pico/v1/tcp/e", (*upgrade, key), 101),
            ("GET", "/_pico/v1/tcp/e?x=y", (*upgrade, key), 101),
            ("GET", "/_pico/v1/tcp/%65", (*upgrade, key), 101),
            ("GET", "/_pico/v1/tcp/e", upgrade, 400),
            ("GET", "/_pico/v1/tcp/", (*upgrade, key), 400),
            ("GET", "/_pico/v1/tcp/%ff", (*upgrade, key), 400),
            ("GET", "/_pico/v1/tcp/a/b", (*upgrade, key), 400),
            ("GET", "/_pico/v1/tcp/e", ("Connection: Upgrade", "Upgrade: echo"), 426),
            ("POST", "/_pico/v1/tcp/e", (*upgrade, key), 405),
        ):
            client = self.net.request(request_bytes(method, path, *lines))
            self.assertEqual(client.status, status, (path, lines, client.received))
