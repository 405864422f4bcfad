"""Every way to a customer against every mishap: all data arrives, or the client sees an error within a stated time.

The network and the clock are simulated, so minutes pass at once. ``tests.system.test_mishaps`` has the mishaps that
need real programs, and the asyncio SDK.
"""

from __future__ import annotations

from itertools import count

from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory

from pico.config.addresses import PROXY_PORT
from pico.config.connect import ForwardConnect
from pico.config.ssh import SSH
from pico.dialing.client_endpoint import ClientEndpoint
from pico.dialing.node_client import NodeClient, make_dial_settings
from tests.unit.forwarder.forwarder_case import PORT, ForwarderTestCase
from tests.unit.node.server.network import HalfClosingClient, Service
from tests.unit.node.ssh import clients as ssh

SSH_PORT = 22
BODY = bytes(range(256)) * 8192
HALF = len(BODY) // 2

#: A response whose end only the end of the connection marks. If it is cut, nothing else tells the client.
RESPONSE = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n"

#: For each way and mishap: ``whole`` if all data arrives, or the seconds within which the client sees an error. A dot
#: means that the client has its own TCP connection to the node, and has to notice by itself, as with any server.
TABLE = """
way           reader  service  uploads  no-pongs  half-close  far    new-address  frozen  stop   killed  agent-lost
header        whole   whole    whole    whole     whole       whole  .            .       whole  1       1
forward-tcp   whole   whole    whole    whole     whole       whole  11           11      whole  1       1
forward-http  whole   whole    whole    whole     whole       whole  11           11      whole  1       1
page          whole   whole    whole    whole     whole       whole  11           11      whole  1       1
address       whole   whole    whole    whole     whole       whole  11           11      whole  1       1
sdk           whole   whole    whole    whole     whole       whole  .            .       whole  1       1
ssh-tcp       whole   whole    whole    whole     whole       whole  .            .       whole  1       1
ssh-http      whole   whole    whole    whole     whole       whole  .            .       whole  1       1
"""


class SocketClient:
    """A client with a connection of its own."""

    def __init__(self, protocol, lines=()):
        self.protocol = protocol
        self.lines = lines
        self.write = protocol.transport.write
        self.half_close = protocol.transport.loseWriteConnection
        self.pause = protocol.transport.pauseProducing
        self.resume = protocol.transport.resumeProducing

    @property
    def received(self):
        return self.protocol.received

    @property
    def end(self):
        """``clean``, ``error``, or ``None`` while the connection is open."""
        if self.protocol.read_ends or self.protocol.lost is ConnectionDone:
            return "clean"
        return "error" if self.protocol.lost else None


class ChannelClient:
    """A channel of an SSH client. Like ``ssh -W``, it takes a channel that is closed without EOF for an error."""

    lines = ()

    def __init__(self, client, channel):
        self.channel = channel
        self.write = channel.write
        self.pause = client.transport.pauseProducing
        self.resume = client.transport.resumeProducing

    def half_close(self):
        self.channel.conn.sendEOF(self.channel)

    @property
    def received(self):
        return self.channel.received

    @property
    def end(self):
        if "eof" in self.channel.events:
            return "clean"
        return "error" if self.channel.events else None


def outcome_of(client, expected=BODY):
    """Return ``whole``, ``error``, ``waiting``, or ``cut`` for a part that looks whole."""
    head, _, body = client.received.partition(b"\r\n\r\n")
    is_chunked = b"chunked" in head
    has_ended = client.end == "clean"
    if is_chunked:
        body, has_ended = dechunk(body)
    if head and not head.startswith(b"HTTP/1.1 200"):
        return "error"
    if has_ended:
        return "whole" if body == expected else "cut"
    return "error" if client.end else "waiting"


def dechunk(data):
    """Return the content of a chunked body, and whether it has its last chunk."""
    pieces = []
    start = 0
    while (end := data.find(b"\r\n", start)) > start:
        size = int(data[start:end], 16)
        if not size:
            return b"".join(pieces), True
        pieces.append(data[end + 2 : end + 2 + size])
        start = end + size + 4
    return b"".join(pieces), False


class MishapTests(ForwarderTestCase):
    """The agent is connected to a, and the client to b. A forwarder also knows a."""

    def setUp(self):
        super().setUp(ssh=SSH(bind_addr=f":{SSH_PORT}"), grace_period=30)
        self.reload(timeout=600)
        self.service = Service(b"", HalfClosingClient)
        self.add_customer("acme", self.service)
        self.ports = {}
        self.numbers = count()

    # The ways

    def open(self, way):
        if way.startswith("ssh"):
            client = ssh.log_in(self.net, ssh.Client(passwords=[self.token.encode()]), "b", SSH_PORT, "desk")
            return ChannelClient(client, ssh.open_direct(self.net, client, "db.acme" if "tcp" in way else "web.acme"))
        if way == "header":
            lines = ("x-pico-endpoint: web", "x-pico-tenant-id: acme", f"Authorization: Bearer {self.token}")
            return SocketClient(self.net.client(node="b", kind=HalfClosingClient), lines)
        if way == "sdk":
            (settings,) = make_dial_settings(ForwardConnect(url=(f"http://b:{PROXY_PORT}",)), self.token, {})
            endpoint = ClientEndpoint("acme/db", [NodeClient(settings, reactor=self.desk, clock=self.desk)])
            connected = endpoint.connect(Factory.forProtocol(HalfClosingClient))
            self.net.pump()
            return SocketClient(self.successResultOf(connected))
        if way not in self.ports:
            self.ports[way] = self.open_port(way)
        return SocketClient(self.connect(self.ports[way]))

    def open_port(self, way):
        if way == "forward-tcp":
            return self.forward("acme/db", nodes="ba")
        if way == "forward-http":
            return self.forward("acme/web", "http", nodes="ba")
        self.start_gateway(self.make_nodes("ba"))
        return PORT if way == "page" else self.address("acme/db").port

    def begin(self, way, length=0):
        """Send the head of a request, and return the client and the service's end."""
        client = self.open(way)
        target = f"/{next(self.numbers)} "
        host = "web.acme.localhost" if way == "page" else "localhost"
        lines = [f"POST {target}HTTP/1.1", f"Host: {host}", f"Content-Length: {length}", *client.lines]
        client.write("\r\n".join([*lines, "", ""]).encode())
        self.net.advance(0.1)
        return client, next(each for each in self.service.connections if target.encode() in each.received[:20])

    def begin_download(self, way):
        client, server = self.begin(way)
        server.transport.write(RESPONSE + BODY[:HALF])
        self.net.advance(0.1)
        return client, server

    def finish_download(self, client, server):
        server.transport.write(BODY[HALF:])
        server.transport.loseConnection()
        self.net.advance(1)
        return outcome_of(client)

    def finish_upload(self, client, server):
        server.transport.write(RESPONSE + server.received.partition(b"\r\n\r\n")[2])
        server.transport.loseConnection()
        self.net.advance(1)
        return outcome_of(client)

    def time_error(self, client):
        for seconds in range(1, 20):
            self.net.advance(1)
            if outcome_of(client) != "waiting":
                return seconds if outcome_of(client) == "error" else outcome_of(client)
        return "."

    def pipes_to_node(self):
        return [pipe for pipe in self.net.pipes if pipe.right.getHost().port in (PROXY_PORT, SSH_PORT)]

    def assert_next_download_is_whole(self, way):
        if way in self.ports:
            self.assertEqual(self.finish_download(*self.begin_download(way)), "whole")

    # The mishaps

    def reader(self, way):
        """The client does not read for ten minutes, during which the service sends the rest and closes."""
        client, server = self.begin_download(way)
        client.pause()
        server.transport.write(BODY[HALF:-1000])
        self.net.advance(200)
        client.resume()
        self.net.advance(1)
        client.pause()
        server.transport.write(BODY[-1000:])
        server.transport.loseConnection()
        self.net.advance(400)
        client.resume()
        self.net.advance(1)
        return outcome_of(client)

    def service_pauses(self, way):
        client, server = self.begin(way, len(BODY))
        server.transport.pauseProducing()
        client.write(BODY)
        self.net.advance(240)
        server.transport.resumeProducing()
        self.net.advance(1)
        return self.finish_upload(client, server)

    def uploads(self, way):
        pairs = [self.begin(way, len(BODY)) for _ in range(20)]
        for client, server in pairs:
            server.transport.pauseProducing()
            client.write(BODY)
        self.net.advance(5)
        for _, server in pairs:
            server.transport.resumeProducing()
        self.net.advance(1)
        return "/".join({self.finish_upload(*pair) for pair in pairs})

    def no_pongs(self, way):
        """The client neither reads nor sends for four minutes, as if it were suspended."""
        client, server = self.begin_download(way)
        client.pause()
        self.net.advance(240)
        client.resume()
        return self.finish_download(client, server)

    def half_close(self, way):
        client, server = self.begin(way, len(BODY))
        client.write(BODY)
        self.net.pump()
        client.half_close()
        self.net.advance(0.5)
        return self.finish_upload(client, server)

    def far(self, way):
        """The line to the node delivers once in two seconds."""
        client, server = self.begin_download(way)
        for start in range(HALF, len(BODY), HALF // 16):
            for pipe in self.pipes_to_node():
                pipe.frozen = True
            server.transport.write(BODY[start : start + HALF // 16])
            self.net.advance(2)
            for pipe in self.pipes_to_node():
                pipe.frozen = False
            self.net.pump()
        server.transport.loseConnection()
        self.net.advance(20)
        return outcome_of(client)

    def new_address(self, way):
        client, _ = self.begin_download(way)
        for pipe in self.pipes_to_node():
            pipe.frozen = True
        seconds = self.time_error(client)
        self.assert_next_download_is_whole(way)
        return seconds

    def frozen(self, way):
        client, _ = self.begin_download(way)
        self.net.machines["b"].processes[-1].crash()
        self.net.host("b").ports.clear()
        for pipe in self.pipes_to_node():
            pipe.frozen = True
        seconds = self.time_error(client)
        self.assert_next_download_is_whole(way)
        return seconds

    def stop(self, way):
        client, server = self.begin_download(way)
        stopped = self.net.machines["b"].processes[-1].service.stopService()
        self.net.host("b").ports.pop(PROXY_PORT)
        self.net.advance(20)
        self.assert_next_download_is_whole(way)
        outcome = self.finish_download(client, server)
        client.half_close()
        self.net.advance(5)
        self.successResultOf(stopped)
        return outcome

    def killed(self, way):
        """The node's system closes the connections of a killed process in order."""
        client, _ = self.begin_download(way)
        for pipe in self.pipes_to_node():
            pipe.right.protocol = HalfClosingClient()
            pipe.right.unregisterProducer()
            pipe.right.loseConnection()
        return self.time_error(client)

    def agent_lost(self, way):
        client, _ = self.begin_download(way)
        self.net.abort_connections("device-at-1")
        return self.time_error(client)


def add_test(way, mishap, expected):
    method = {"service": "service_pauses"}.get(mishap, mishap.replace("-", "_"))

    def test(self):
        found = getattr(self, method)(way)
        if isinstance(found, int) and expected.isdigit():
            self.assertLessEqual(found, int(expected))
        else:
            self.assertEqual(found, expected)

    setattr(MishapTests, f"test_{way.replace('-', '_')}_with_{method}", test)


(_, *MISHAPS), *ROWS = map(str.split, TABLE.strip().splitlines())
for row_name, *cells in ROWS:
    for column, cell in zip(MISHAPS, cells, strict=True):
        add_test(row_name, column, cell)
