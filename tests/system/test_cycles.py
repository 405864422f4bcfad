"""Connections of all kinds leave no reference cycles in a node, because its garbage collector runs rarely."""

from __future__ import annotations

import gc
import socket
import ssl
from collections import Counter
from typing import cast

import trustme
from twisted.internet import reactor
from twisted.internet.address import IPv4Address
from twisted.internet.defer import maybeDeferred
from twisted.internet.error import ConnectionRefusedError as Refused
from twisted.internet.interfaces import ITransport
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from pico.net.connecting import make_client_endpoint
from pico.net.listening import listen_tcp
from pico.net.transport import DirectClient
from tests.system.case import Node, SystemTestCase, flags
from tests.system.http_client import Client, request_bytes
from tests.system.processes import DEADLINE, PICO, eventually, free_port
from tests.system.raw_services import EchoService, SortingService
from tests.system.services import HTTPService

#: Connections of each kind.
COUNT = 20

#: The reactor keeps this many cancelled timers before it removes them. They refer to nothing any more.
CANCELLED_CALLS = 50

#: Packages whose objects belong to connections.
PACKAGES = ("pico.", "twisted.", "OpenSSL.")

_WEBSOCKET = [
    ("Connection", "Upgrade"),
    ("Upgrade", "websocket"),
    ("Sec-WebSocket-Version", "13"),
    ("Sec-WebSocket-Key", "MDEyMzQ1Njc4OWFiY2RlZg=="),
]
_SWITCH = [("Connection", "Upgrade"), ("Upgrade", "test")]
TUNNEL = request_bytes("GET", "/pico/v1/upstream/other", headers=_WEBSOCKET)

#: What clients of the proxy port send before they disconnect.
REQUESTS = {
    "completed": request_bytes("GET", "/"),
    "without an upstream": request_bytes("GET", "/", endpoint="none"),
    "cut by the service": request_bytes("GET", "/die?n=10"),
    "reset by the service": request_bytes("GET", "/die?n=10&how=reset"),
    "unfinished": request_bytes("GET", "/silent"),
    "half received": request_bytes("GET", "/bytes?n=3000000"),
    "malformed": b"G\0T / HTTP/1.1\r\n\r\n",
    "upgraded": request_bytes("GET", "/upgrade", headers=_SWITCH),
}


class CycleTests(SystemTestCase):
    node: Node

    def objects(self) -> Counter[str]:
        """Count the node's objects by type, including those that only the garbage collector would free."""
        with Client(self.node.admin) as client:
            client.send(request_bytes("POST", "/debug/objects", headers=[("Connection", "close")]))
            lines = client.response().body.decode().splitlines()
        counts = {name: int(count) for count, _, name in (line.partition(" ") for line in lines)}
        return Counter({name: count for name, count in counts.items() if name.startswith(PACKAGES)})

    def check(self, kind: str, port: int, data: bytes, tls: ssl.SSLContext | None = None) -> None:
        """Connect and disconnect in different ways, and check that nothing is left."""
        before = self.objects()
        for number in range(COUNT):
            client = Client(port, tls=tls)
            client.send(data)
            if b"/silent" not in data:
                client.receive(1000)
            client.reset() if number % 2 else client.close()
        self.wait_until_clean(kind, before)

    def wait_until_clean(self, kind: str, before: Counter[str]) -> None:
        def is_clean() -> bool:
            # A node keeps some objects for the next connections.
            left = {name: count for name, count in (self.objects() - before).items() if count >= COUNT / 2}
            if left.get("twisted.internet.base.DelayedCall", 0) <= CANCELLED_CALLS:
                left.pop("twisted.internet.base.DelayedCall", None)
            self.assertEqual(left, {})
            return True

        eventually(is_clean, f"no objects to be left ({kind})", timeout=5, interval=0.1)

    def test_http_and_tunnels(self) -> None:
        self.node = self.testbed.node()
        self.testbed.agent(self.node, "e", self.testbed.run(HTTPService()).port)
        for kind, request in REQUESTS.items():
            self.check(kind, self.node.proxy, request)
        self.check("tunnel", self.node.upstream, TUNNEL)
        self.check("refused tunnel", self.node.upstream, request_bytes("GET", "/other"))

    def test_tls(self) -> None:
        authority, folder = trustme.CA(), self.testbed.directory
        issued = authority.issue_cert("127.0.0.1")
        issued.private_key_and_cert_chain_pem.write_to_path(folder / "node.pem")
        tls = {f"{port}.tls.{name}": folder / "node.pem" for port in ("proxy", "upstream") for name in ("cert", "key")}
        self.node = self.testbed.node(tls)
        authority.cert_pem.write_to_path(folder / "ca.pem")
        trust = {"connect.url": f"https://127.0.0.1:{self.node.upstream}", "connect.tls.root_cas": folder / "ca.pem"}
        self.testbed.agent(self.node, "e", self.testbed.run(HTTPService()).port, trust)
        context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
        for kind, request in REQUESTS.items():
            self.check(kind, self.node.proxy, request, context)
        self.check("tunnel", self.node.upstream, TUNNEL, context)
        self.check("without TLS", self.node.proxy, request_bytes("GET", "/"))
        self.check("failed handshake", self.node.proxy, b"\x16\x03\x01\x00\x05hello")

    def test_tcp_and_udp(self) -> None:
        tcp, udp = free_port(), free_port()
        file = self.testbed.directory / "node.yaml"
        file.write_text(
            f"proxy:\n  tcp_ports: [{{port: {tcp}, endpoint_id: sort}}]\n"
            f"  udp_ports: [{{port: {udp}, endpoint_id: echo, idle_timeout: 100ms}}]\n"
        )
        self.node = self.testbed.node({"config.path": file})
        url = flags({"connect.url": f"http://127.0.0.1:{self.node.upstream}"})
        for protocol, endpoint, service in (
            ("tcp", "sort", self.testbed.run(SortingService("127.0.0.1"))),
            ("udp", "echo", self.testbed.run(EchoService())),
        ):
            self.testbed.start("agent", [*PICO, "agent", protocol, endpoint, str(service.port), *url])
            self.node.wait_for_tunnels(endpoint)
        self.check("TCP", tcp, b"echo\n")
        before = self.objects()
        for _ in range(COUNT):
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
                client.settimeout(DEADLINE)
                client.sendto(b"hello", ("127.0.0.1", udp))
                client.recv(10)
        self.wait_until_clean("UDP", before)


class DialTests(TestCase):
    async def test_dialled_and_refused_connections(self) -> None:
        def clients() -> int:
            return sum(type(each) is DirectClient for each in gc.get_objects())

        port = listen_tcp(reactor, "127.0.0.1", 0, Factory.forProtocol(Protocol), setting="test")
        host = cast(IPv4Address, port.getHost())
        endpoint = make_client_endpoint(reactor, host.host, host.port)
        gc.disable()
        self.addCleanup(gc.enable)
        before = clients()
        dialled = cast(Protocol, await endpoint.connect(Factory.forProtocol(Protocol)))
        cast(ITransport, dialled.transport).loseConnection()
        await maybeDeferred(port.stopListening)
        with self.assertRaises(Refused):
            await endpoint.connect(Factory.forProtocol(Protocol))
        del dialled
        await deferLater(reactor, 0)
        self.assertEqual(clients(), before)
