"""The parsers, and the inputs from which others are made."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import cycle

import attrs
from twisted.internet.task import Clock

from pico.access.authenticators.forward_auth_headers import question
from pico.access.authenticators.login_accounts import Person, read_person
from pico.access.authenticators.webhook_schemes import SCHEMES, Delivery, answer, answer_challenge, scheme_of
from pico.access.gate_responses import (
    basic_password,
    cookies_in,
    is_foreign,
    navigates,
    take_parameter,
    without_node_cookies,
)
from pico.access.rules import Rules, make_rule
from pico.access.sealed import LINK_PARAMETER, Sealer
from pico.agent.events import AccessRequested
from pico.agent.mcp.calls import Calls, NoMessage, encode, parse
from pico.base.names import NodeId
from pico.config.access import AccessRule
from pico.config.agent import AgentConfig
from pico.config.load import load
from pico.config.server import ServerConfig
from pico.errors import ConfigError, RemoteProtocolError
from pico.net.turn import Turn
from pico.node.acme.dns import ChallengeServer
from pico.node.cluster.processes import pack, unpack
from pico.node.gossip.messages import (
    Ack,
    Delta,
    DeltaRequest,
    Digest,
    Intro,
    Leave,
    Malformed,
    Ping,
    StateHash,
    read,
    write,
    write_entry,
)
from pico.node.ssh.approvals import PAUSE, SessionPrompts
from pico.node.ssh.authorized_keys import parse_keys
from pico.testing import RecordingProtocol
from pico.wire.client_hello import ClientHelloReader
from pico.wire.http1.events import Data, EndOfMessage, Event, RequestHead, ResponseHead
from pico.wire.http2.events import HTTP2Settings
from pico.wire.http2.session import HTTP2Session
from pico.wire.link_handshake import Authenticated, Handshake, NodeInstance, Role
from pico.wire.link_streams import AnswerReader, DatagramReader, NoticeReader, PreambleReader
from pico.wire.proxy_protocol import ProxyHeaderReader
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.yamux import session as yamux
from pico.wire.yamux.stream import ACK, FIN, RST, SYN
from tests.fuzz import stored_files
from tests.unit.net.http.intermediary import Peer
from tests.unit.net.http2 import clients as http2
from tests.unit.node.acme.dns_queries import query
from tests.unit.node.ssh.clients import Wire
from tests.unit.wire import client_hellos as tls
from tests.unit.wire import proxy_headers as proxied
from tests.unit.wire.http1.oracles import fetch, serve
from tests.unit.wire.websocket import frames as websockets
from tests.unit.wire.websocket.frames import BINARY, CLOSE, CONT, PING, TEXT, frame
from tests.unit.wire.yamux import sessions as streams

Pieces = Sequence[bytes]


@attrs.frozen
class Target:
    """A parser.

    :ivar parse: feeds the pieces to a new parser, and returns all that it reports. It catches only declared errors.
    :ivar corpus: inputs that reach much of the code, or that were once handled wrongly.
    :ivar words: are inserted into them.
    :ivar stretched: start, middle and end of inputs whose middle can be repeated. The work must grow no faster.
    """

    name: str
    parse: Callable[[Pieces], object]
    corpus: Sequence[bytes]
    words: Sequence[bytes]
    stretched: Sequence[tuple[bytes, bytes, bytes]] = ()


def http_events(events: Iterable[Event]) -> list[object]:
    """Describe events. Data that follows data is joined to it, because its parts depend on those of the input."""
    described: list[object] = []
    data = b""
    for event in events:
        if isinstance(event, Data):
            data += event.data
            continue
        if data:
            described.append(data)
            data = b""
        if isinstance(event, RequestHead | ResponseHead):
            start = [getattr(event, name) for name in event.__match_args__ if name != "fields"]
            described.append((start, event.framing, event.keep_alive, [header.line for header in event.headers]))
        elif isinstance(event, EndOfMessage):
            described.append([header.line for header in event.trailers])
        else:
            described.append(repr(event))
    return [*described, data]


def _side(role: Role) -> Handshake:
    own = NodeInstance(NodeId(role.name), 1)
    return Handshake(role, own, (b"a key of the cluster",), bytes([role.value[0]]) * 32, deadline=10.0)


def _handshake(role: Role) -> Callable[[Pieces], object]:
    def parse(pieces: Pieces) -> object:
        side = _side(role)
        events: list[object] = []
        for piece in pieces:
            events += side.receive_data(piece)
            if role is Role.SERVER and events and isinstance(events[-1], Authenticated):
                side.accept()
        events += side.receive_eof()
        return repr(events), side.data_to_send()

    return parse


def _sent(role: Role) -> bytes:
    """What one side sends in a successful handshake."""
    sides = {each: _side(each) for each in Role}
    sent = dict.fromkeys(Role, b"")
    for sender, receiver in (Role, tuple(Role)[::-1]) * 2:
        data = sides[sender].data_to_send()
        sent[sender] += data
        events = sides[receiver].receive_data(data)
        if receiver is Role.SERVER and any(isinstance(event, Authenticated) for event in events):
            sides[receiver].accept()
    return sent[role]


def _link_streams(pieces: Pieces) -> object:
    notices = NoticeReader()
    found: list[object] = [notice for piece in pieces for notice in notices.receive_data(piece)]
    for reader in (PreambleReader(), AnswerReader()):
        for piece in pieces:
            result = reader.receive_data(piece)
            if result is not None:
                found.append(result)
                break
    return found


def _datagrams(pieces: Pieces) -> object:
    reader = DatagramReader()
    return [datagram for piece in pieces for datagram in reader.receive_data(piece)]


def _client_hello(pieces: Pieces) -> object:
    reader = ClientHelloReader()
    return repr([reader.receive_data(piece) for piece in pieces][-1:])


def _proxy_header(pieces: Pieces) -> object:
    reader = ProxyHeaderReader()
    for number, piece in enumerate(pieces, 1):
        outcome = reader.receive_data(piece)
        if outcome is not None:
            return repr(outcome), reader.take_leftover() + b"".join(pieces[number:])
    return None


def _yamux(pieces: Pieces) -> object:
    session = yamux.YamuxSession(yamux.Role.SERVER)
    return streams.plain([event for piece in pieces for event in session.receive_data(piece, 0.0)])


class _StrictTurn(Turn):
    """Raises errors instead of logging them."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock)
        self._clock = clock

    def at_end(self, call: Callable[[], None]) -> None:
        self._clock.callLater(0, call)


def _http2(pieces: Pieces) -> None:
    """Serve a client. What it gets depends on the pieces, because an error ends all that is not answered yet."""
    intermediary = http2.HTTP2Intermediary()
    intermediary.deadlines.turn = _StrictTurn(intermediary.clock)
    client = Peer()
    intermediary.connect(client, intermediary.http2_server())
    for piece in pieces:
        client.transport.write(piece)
        intermediary.pump()
    for peer in intermediary.services[0].peers:
        peer.transport.write(_OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX: y\r\n\r\n")
    intermediary.pump()
    client.transport.loseConnection()
    intermediary.pump()


def _http2_frames(pieces: Pieces) -> object:
    session = HTTP2Session(client=False, settings=HTTP2Settings())
    events = []
    for piece in pieces:
        events += session.receive_data(piece, 0.0)
        while session.held:
            events += session.receive_data(b"", 0.0)
    return repr(events), session.data_to_send()


def _dns(pieces: Pieces) -> object:
    async def find(_: str) -> Sequence[str]:
        return ["authorization"]

    responses: list[bytes] = []
    ChallengeServer({"example.com"}.__contains__, find, Clock()).answer(b"".join(pieces), responses.append, 512)
    return responses


def _ssh(pieces: Pieces) -> object:
    """Read messages of a client, each after its number and its length."""
    wire = Wire()
    wire.connect(RecordingProtocol())
    data = b"".join(pieces)
    try:
        while len(data) > 1:
            end = 2 + data[1]
            wire.connection.receive(data[0], data[2:end])
            data = data[end:]
    except RemoteProtocolError as error:
        return str(error)
    return None


def _ssh_message(number: int, payload: bytes) -> bytes:
    return bytes([number, len(payload)]) + payload


def _ssh_input(*, lines: bool) -> Callable[[Pieces], object]:
    """Make what answers questions about two visitors."""

    def parse(pieces: Pieces) -> object:
        clock, shown = Clock(), list[str]()
        questions = SessionPrompts("", shown.append, clock)
        for number in (10, 11):
            questions.access_requested(AccessRequested("e", number, "Grace", "", ""))
        clock.advance(PAUSE)
        for piece in pieces:
            questions.typed(piece, lines=lines)
        return shown

    return parse


def _gossip(pieces: Pieces) -> object:
    try:
        return repr(read(b"".join(pieces)))
    except Malformed as error:
        return str(error)


def _mcp(pieces: Pieces) -> object:
    calls: Calls[str] = Calls(shared=True)
    calls.begin("call", parse(b'{"jsonrpc":"2.0","id":"a","method":"m","params":{"_meta":{"progressToken":0}}}'))
    return [
        event.text if isinstance(event, NoMessage) else (event.stream, encode(event.message))
        for piece in pieces
        for event in calls.receive_data(piece)
    ]


def _config(pieces: Pieces) -> object:
    text = b"".join(pieces).decode("utf-8", "replace")
    found = []
    for kind in (ServerConfig, AgentConfig):
        try:
            found.append(repr(load(kind, yaml_text=text, yaml_source="pico.yaml", expand_env=True).config))
        except ConfigError as error:
            found.append(str(error))
    return found


def _authorized_keys(pieces: Pieces) -> object:
    keys, problems = parse_keys(b"".join(pieces).decode("utf-8", "replace"))
    return problems, [(key, key.allows("shop-1", 80), key.accepts("10.0.0.1")) for key in keys]


def _webhooks(pieces: Pieces) -> object:
    head, _, body = b"".join(pieces).partition(b"\n\n")
    headers = {name.lower(): value for name, _, value in (line.partition(b": ") for line in head.split(b"\n"))}
    delivery = Delivery("https://a/b?c=d", lambda name: headers.get(name, b""), body)
    found: list[object] = []
    for name in SCHEMES:
        scheme = scheme_of(name, delivery.header)
        found += scheme.refuses(delivery.header, 0), scheme.is_signed(delivery, ["c2VjcmV0"])
        found += answer(name, delivery), answer_challenge(name, delivery.header, ["c2VjcmV0"])
    return found


_RULES = Rules([make_rule(AccessRule(deny=("everyone",), path=("/a/*",))), make_rule(AccessRule(password="otter"))])


def _visitors(pieces: Pieces) -> object:
    """Read what the gate of an endpoint reads in requests."""
    found: list[object] = []
    sessions = Sealer(b"k" * 32)
    for head in (event for event in serve(pieces) if isinstance(event, RequestHead)):
        found += _RULES.decide(head.method, head.path, "203.0.113.9"), take_parameter(head, LINK_PARAMETER), head.path
        found += is_foreign(head, "a"), navigates(head), basic_password(head)
        found.append(read_person(head.fields.value(b"x-pico-user")))
        found += (without_node_cookies(header.line) for header in head.headers if header.name == b"cookie")
        found += (sessions.open_text("login", text, Person) for text in cookies_in(head, "__Host-pico"))
        headers = ((header.name, header.value) for header in head.headers)
        found += question(head.method, b"https://a", head.path, "203.0.113.9", headers)
    return found


def _websocket(side: Side) -> Callable[[Pieces], object]:
    def parse(pieces: Pieces) -> object:
        # How many pings are answered depends on how they arrive.
        masks = cycle([b"mask" * 128]).__next__
        return websockets.feed(ByteStream(side, masks=lambda size: masks()[:size]), pieces)[0]

    return parse


def _frames(to: Side) -> list[bytes]:
    return [
        frame(BINARY, b"a", fin=False, to=to) + frame(PING, b"p", to=to) + frame(CONT, b"b", to=to),
        frame(BINARY, b"x" * 300, to=to) + frame(CLOSE, b"\x03\xe8bye", to=to),
        frame(BINARY, bytes(70_000), to=to)[:1000],
        frame(TEXT, b"text", to=to),
        # Pings and frames without content, each of which once cost more than the last.
        frame(PING, to=to) * 100 + frame(BINARY, to=to) * 100,
    ]


_SSH_KEY = b"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIDa9TaOXb8A0l7j1kPs4pCa3p6oXxzIXqkPGmwEJkCXn"
_INTRO = Intro(1, 2, "node", ("10.0.0.1", 8003))
_CHUNKED = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
_OK = b"HTTP/1.1 200 OK\r\n"
_HTTP_WORDS = (
    *(b"\r\n", b"\n", b"\r", b" ", b"\t", b":", b";", b",", b'"', b"0", b"\x00", b"\x7f", b"\xff"),
    *(b"Content-Length: 5\r\n", b"Transfer-Encoding: chunked\r\n", b"Connection: close\r\n", b"Host: b\r\n"),
    *(b"HTTP/1.0", b"http://b/", b"Upgrade: h2c\r\n", b"Expect: 100-continue\r\n", b"0\r\n\r\n"),
)

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + http2.frame(4)

#: Connections of HTTP/2.
_HTTP2 = (
    _PREFACE + http2.frame(1, 5, 1, http2.HEAD) + http2.frame(6, 0, 0, bytes(8)) + http2.frame(1, 5, 3, http2.HEAD),
    _PREFACE
    + http2.frame(1, 4, 1, b"\x83\x87\x84\x41\x01h\x40\x01a\x01b")
    + http2.frame(0, 0, 1, b"hello")
    + http2.frame(8, 0, 1, b"\0\0\1\0")
    + http2.frame(1, 5, 1, b"\x40\x01c\x01d"),
    _PREFACE
    + http2.frame(1, 1, 1, http2.HEAD[:3])
    + http2.frame(9, 4, 1, http2.HEAD[3:])
    + http2.frame(2, 0, 1, bytes(5))
    + http2.frame(3, 0, 1, bytes(4))
    + http2.frame(0, 1, 1, b"late")
    + http2.frame(4, 0, 0, b"\0\4\0\0\0\1\0\1\0\0\0\0")
    + http2.frame(1, 5, 5, http2.HEAD)
    + http2.frame(7, 0, 0, bytes(8)),
)
_HTTP2_WORDS = (
    *(http2.frame(kind, flags, stream, bytes(4)) for kind in range(11) for flags in (0, 1, 5) for stream in (0, 1, 3)),
    *(http2.HEAD, b"\x00", b"\x01", b"\x04", b"\x7f", b"\xff", b"\x82"),
)

_JSON_WORDS = (
    *(b"{", b"}", b"[", b"]", b'"', b",", b":", b"/", b"null", b"-", b"9" * 20, b"e999", b"\xff"),
    *(b"\\u001b", b"\\u0000", b"\\ud83d", b"\\n", b'"later":[],'),
)
_TIMED = b'{"id":"a","target":"db:22","end":2000,"ended":""}'
_DEEP = b'"later":' + b"[" * 5000 + b"]" * 5000

TARGETS = (
    Target(
        "HTTP requests",
        lambda pieces: http_events(serve(pieces)),
        (
            b"GET / HTTP/1.1\r\nHost: a\r\n\r\n" * 3,
            b"POST /x?y HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhelloGET / HTTP/1.0\r\n\r\n",
            _CHUNKED + b"5;a=b\r\nhello\r\n0\r\nX: y\r\n\r\n",
            _CHUNKED + b"1\r\na\r\n" * 50 + b"0\r\n\r\n",
            # Blanks in a line that is invalid in the end, in a header and in a trailer.
            b"GET / HTTP/1.1\r\nHost: a\r\nX:" + b" " * 300 + b"\x01\r\n\r\n",
            _CHUNKED + b"0\r\nX:" + b" " * 300 + b"\x01\r\n\r\n",
            # Other names for the host, and an upgrade that is none.
            b"GET http://b.example/ HTTP/1.1\r\nHost: a.example\r\nX_Forwarded_For: 6.6.6.6\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: 127.0.0.1.\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n\r\n",
        ),
        _HTTP_WORDS,
        (
            (b"", b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", b""),
            (b"GET / HTTP/1.1\r\nHost: a\r\nX:", b" ", b"\x01\r\n\r\n"),
            (_CHUNKED + b"0\r\nX:", b" ", b"\x01\r\n\r\n"),
            (_CHUNKED, b"1\r\na\r\n", b"0\r\n\r\n"),
        ),
    ),
    Target(
        "HTTP responses of devices",
        lambda pieces: http_events(fetch(pieces, b"GET", ended=True, lenient=True)),
        (
            b"\r\nhttp/1.1  200OK\r\r\nno colon\r\nA: \x01\r\n b\r\nContent-Length: 2\r\n\r\nok",
            _OK + b"Transfer-Encoding: chunked\r\n\r\n2\nok\n2;a\r\n\r\n\r\n0\n\n",
            _OK + b"Transfer-Encoding: chunked\n\n2\r\nok\n0\r\nX: y\nZ: y\r\n\n",
        ),
        _HTTP_WORDS,
        (
            (_OK + b"X: y", b"\r", b"\n\r\n"),
            (_OK, b"x\n", b"\n"),
            (_OK + b"Transfer-Encoding: chunked\r\n\r\n", b"1\na\n", b"0\n\n"),
            (_OK + b"Transfer-Encoding: chunked\r\n\r\n", b"1\na\r\n", b"0\n\n"),
        ),
    ),
    Target(
        "HTTP responses",
        lambda pieces: http_events(fetch(pieces, b"GET", ended=True)),
        (
            _OK + b"Content-Length: 2\r\n\r\nok",
            _OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX: y\r\n\r\n",
            b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" + _OK + b"\r\nuntil the end",
            b"HTTP/1.1 101 S\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\nof the other protocol",
            # What services send although they should not.
            b"HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            _OK + b"Transfer-Encoding: chunked\r\n\r\n2 \r\nok\r\n0\r\nContent-Type: text/plain\r\n\r\n",
            _OK + b"Content-Length: 2\r\nContent-Length: 2\r\n\r\nok",
            _OK + b"Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
            b"HTTP/1.1 200 OK\nContent-Length: 2\n\nok",
            _OK + b"X: a\r\n b\r\n\r\n",
            _OK + b"X:" + b" " * 300 + b"\x01\r\n\r\n",
        ),
        _HTTP_WORDS,
        (
            (_OK + b"X:", b" ", b"\x01\r\n\r\n"),
            (_OK + b"Transfer-Encoding: chunked\r\n\r\n", b"1\r\na\r\n", b"0\r\n\r\n"),
        ),
    ),
    *(
        Target(
            f"WebSocket {side.value}",
            _websocket(side),
            _frames(side),
            [frame(kind, b"x", fin=fin, to=side) for kind in (CONT, BINARY, PING, CLOSE) for fin in (False, True)],
            [
                (b"", frame(PING, to=side), b""),
                (b"", frame(BINARY, to=side), b""),
                (b"", frame(PING, b"x", to=side), b""),
            ],
        )
        for side in Side
    ),
    Target("HTTP/2 clients", _http2, _HTTP2, _HTTP2_WORDS),
    Target(
        "HTTP/2 frames",
        _http2_frames,
        _HTTP2,
        _HTTP2_WORDS,
        [(_PREFACE + http2.frame(1, 4, 1, http2.HEAD), http2.frame(0, 0, 1, b"x"), b"")],
    ),
    Target(
        "yamux",
        _yamux,
        (
            streams.syn(1) + streams.data(1, b"hello") + streams.window(1, 100) + streams.fin(1) + streams.go_away(),
            streams.data(1, b"x", SYN)
            + streams.data(1, b"y", FIN)
            + streams.rst(1)
            + streams.ping(7)
            + streams.pong(7),
            b"".join(map(streams.syn, range(1, 99, 2))) + streams.data(5, b"x" * 300),
            streams.window(99) * 30 + streams.ping(1) * 30,
        ),
        [streams.window(1, 1, flags) for flags in (0, SYN, ACK, FIN, RST)] + [streams.data(3, b"x", SYN | FIN)],
        ((b"", streams.window(99), b""), (streams.syn(1), streams.data(1, b""), b"")),
    ),
    *(
        Target(
            f"link handshake, {role.name.lower()}",
            _handshake(role),
            (
                _sent(Role.CLIENT if role is Role.SERVER else Role.SERVER),
                b"\x03\x00\x02\x04no",
                b"GET / HTTP/1.1\r\n\r\n",
            ),
            (b"PICO", b"\x01", b"\x02", b"\x03", b"\x00", b"\xff", b"x" * 32),
        )
        for role in Role
    ),
    Target(
        "SSH messages",
        _ssh,
        (
            _ssh_message(80, b"\0\0\0\1x\1") + _ssh_message(94, b"\0\0\0\0\0\0\0\2ok") + _ssh_message(96, bytes(4)),
            _ssh_message(90, b"\0\0\0\1x" + bytes(12)) + _ssh_message(93, bytes(8)) + _ssh_message(97, bytes(4)),
            _ssh_message(95, bytes(12)) + _ssh_message(98, b"\0\0\0\0\0\0\0\1x\1"),
        ),
        [bytes([each]) for each in (0, 1, 4, 8, 255, *range(80, 83), *range(90, 101))],
    ),
    Target("input of a session, in lines", _ssh_input(lines=True), (b"y\nn\n", b"what?\r\nno\n"), (b"\n", b"y", b" ")),
    Target("input of a session, in keys", _ssh_input(lines=False), (b"yn", b"\x1b[0n"), (b"y", b"\x1b", b" ")),
    Target(
        "link streams",
        _link_streams,
        (
            b"\x50\x01\x00\x0c\x01\x00\x00\x00\x00\x01e\x00\x00\x00\x00\x00",
            b"\x50\x01\x00\x2a\x02\x00\x00\x04acme\x00\x05b\xc3\xbcro\x00\x0b2001:db8::7\x00\x03r-1"
            b"\x02\x00\x00\x00\x07\xff\xff\xff\xfe",
            b"\x50\x01\x10\x01",
        ),
        (b"\x50\x01", b"\x00", b"\x01", b"\xff\xff", b"e" * 300),
        ((b"", b"\x01\x00\x00\x00\x00\x00", b""),),
    ),
    Target(
        "datagrams",
        _datagrams,
        (b"\0\0\0\3abc\0\1x\0", b"\1\0" + b"x" * 256 + b"\0\1"),
        (b"\0\0", b"\0\1", b"\1\0", b"\xff\xff"),
        ((b"", b"\0\1x", b""), (b"\xff\xff", b"x", b"")),
    ),
    Target(
        "PROXY protocol",
        _proxy_header,
        [data for data, _ in proxied.HEADERS.values()] + [data for data, _ in proxied.MALFORMED.values()],
        (b"PROXY ", proxied.SIGNATURE, b"\r\n", b" ", b"TCP6", b"::", b"\x21", b"\x20", b"\x00", b"\xff"),
    ),
    Target(
        "TLS client hello",
        _client_hello,
        (
            tls.records(tls.hello(tls.NAME + tls.alpn(b"h2", b"http/1.1"))),
            tls.records(tls.hello(tls.NAME + tls.extension(51, bytes(1200))), 100),
            tls.openssl_hello(b"a.example", [b"acme-tls/1"]),
        ),
        (tls.NAME, tls.alpn(b"h2"), b"\x16\x03\x01\x00\x01", b"\x00", b"\x01", b"\xff\xff"),
        (
            (b"\x16\x03\x01\x00\x04\x01\x00\x40\x00", b"\x16\x03\x01\x00\x01\x00", b""),
            (b"\x16\x03\x01\x40\x00\x01\x00\x40\x00", b"\x00", b""),
        ),
    ),
    Target(
        "DNS queries",
        _dns,
        (query("_acme-challenge.example.com"), query("a._acme-challenge.example.com", 6), query("example.com", 255)),
        (b"\x0f_acme-challenge", b"\x07example", b"\xc0\x0c", b"\x00", b"\xff"),
    ),
    Target(
        "gossip messages",
        _gossip,
        (
            write(_INTRO) + write(Ping(9)) + write(Ack(9, 7)) + write(StateHash(b"h" * 8)),
            write(Digest(bytes(8), b"\xff" * 8, write_entry(b"t" * 8, 3) + write_entry(b"u" * 8, 1, alive=False))),
            write(Delta(b"t" * 8, 0, 0, 9, True, _INTRO, [(b"k", 6, b"value"), (b"gone", 9, None)])),
            write(DeltaRequest(write_entry(b"t" * 8, 3))) + write(Leave(9)),
        ),
        [*(bytes([number]) for number in range(20)), b"\xff" * 8, b"\x04name"],
    ),
    Target(
        "datagrams of other processes",
        lambda pieces: unpack(b"".join(pieces)),
        (pack(b"datagram", ("10.0.0.1", 8003)), pack(b"", ("fe80::1%eth0", 8003))),
        (b"\n", b" ", b"-1", b"65536", b"::", b"%", b"\xff"),
    ),
    Target(
        "MCP messages",
        _mcp,
        (
            b'{"jsonrpc":"2.0","method":"notifications/progress","params":{"progressToken":1,"progress":0.5}}\n'
            b'{"jsonrpc": "2.0", "id": 1, "result": {"text": "\\ud83d\\ude00"}}\r\n',
            b'{"jsonrpc":"2.0","method":"n","params":{"_meta":{"io.modelcontextprotocol/subscriptionId":1}}}\n',
            b'{"jsonrpc":"2.0","id":1,"error":{"code":-32601,"message":"\\ud83d","data":[NaN,1e999]}}\n',
            b'Hello!\n{"jsonrpc":"2.0","id":1,"result":' + b"[" * 2000 + b"]" * 2000 + b"}\n",
        ),
        (
            *(b"\n", b"{", b"}", b"[", b"]", b'"', b"\\", b",", b"null", b"-1", b"1.0", b"\xff"),
            b'"id":2,',
            b'"_meta":{},',
        ),
        (
            (b'{"jsonrpc":"2.0","id":1,"result":[', b"{},", b"{}]}\n"),
            (b'{"jsonrpc":"2.0","method":"n","params":{"_meta":{"progressToken":1', b',"a":{}', b"}}}\n"),
            (b'{"jsonrpc":"2.0","id":1,"result":[NaN', b',"\\ud83d"', b"]}\n"),
        ),
    ),
    Target(
        "webhooks",
        _webhooks,
        (
            b"stripe-signature: t=1,v1=00,v1=11\nx-slack-signature: v0=00\nx-slack-request-timestamp: 1\n\n{}",
            b"webhook-id: a\nwebhook-timestamp: 1\nwebhook-signature: v1,AAAA v1a,B\nwebhook-challenge: c\n\n{}",
            b"x-hub-signature-256: sha256=00\nx-shopify-hmac-sha256: AAAA\nx-twilio-signature: AAAA\n"
            b"content-type: application/x-www-form-urlencoded\n\na=b&c=%ff&a=&=",
            b'x-slack-signature: v0=00\n\n{"type": "url_verification", "challenge": "c"}',
        ),
        (b",", b"v1=", b"v1,", b" ", b"&", b"=", b"%", b"\xff", b"\n", b"svix-signature: ", b"9" * 50),
        ((b"stripe-signature: t=1", b",v1=00", b"\n\n{}"), (b"x-twilio-signature: A\n\n", b"{}", b"")),
    ),
    Target(
        "visitors",
        _visitors,
        (
            b"GET /x/%2e%2e/a//..;b\\c?pico-key=AAAA&d HTTP/1.1\r\nHost: a\r\nCookie: b=c; __Host-pico=AAAA; d\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: a\r\nOrigin: http://[::1\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
            b"Authorization: Basic Og==\r\nSec-Fetch-Site: same-site\r\nSec-Fetch-Mode: cors\r\n\r\n",
            b'GET / HTTP/1.1\r\nHost: a\r\nx-pico-user: {"email": "a@b", "groups": {"c": true}}\r\n\r\n',
        ),
        (*_HTTP_WORDS, b"/", b"..", b"%", b"%25", b"&", b"=", b"?", b"__Host-pico-agent=", b"pico-key=", b"[", b"@"),
        (
            (b"GET /", b"%2e/", b" HTTP/1.1\r\nHost: a\r\n\r\n"),
            (b"GET /?", b"pico-key&", b" HTTP/1.1\r\nHost: a\r\n\r\n"),
            (b"GET / HTTP/1.1\r\nHost: a\r\nCookie: ", b"__Host-pico;", b"\r\n\r\n"),
            (b"GET / HTTP/1.1\r\nHost: a\r\nCookie: a", b" ", b"b\r\n\r\n"),
        ),
    ),
    Target(
        "configuration",
        _config,
        (
            b"proxy:\n  bind_addr: :8000\n  http: {max_connections: 10}\ncluster:\n  join: [a, b:1]\n",
            b"connect:\n  url: http://$NODE:8001\nlisteners:\n- endpoint_id: ${NAME:e}\n  addr: localhost:4000\n",
            b"grace_period: ${A:${B}} $$ $1 ${\n",
            b"log: &a {level: info}\nlog: *a\n---\n!!python/none x: 12:34\n",
        ),
        (
            *(b"\n", b"  ", b": ", b"- ", b"$", b"${", b"}", b"[", b"{", b"'", b'"', b"&a ", b"*a", b"#", b"\t"),
            *(b"~", b"|\n"),
        ),
        ((b"grace_period: '", b"$", b"'"), (b"grace_period: '", b"${A:", b"'"), (b"", b"# a comment\n", b"")),
    ),
    Target(
        "authorized keys",
        _authorized_keys,
        (
            b'restrict,permitlisten="shop-*:80",from="10.0.0.0/8,!10.1.*" ' + _SSH_KEY + b" a b\n#\n",
            b'tenant="a\\"b",expiry-time="20270101Z",PTY,no-touch-required\t' + _SSH_KEY + b"\r\n" + _SSH_KEY,
        ),
        (
            *(b" ", b"\t", b",", b'"', b'\\"', b"\\", b"=", b"*", b"?", b":", b"/", b"!", b"\n", b"\x85"),
            *(b"ssh-rsa ", b"9" * 30),
        ),
        (
            (b'permitlisten="', b"*a", b':80" ' + _SSH_KEY),
            (b'permitlisten="', b'\\"', b':80" ' + _SSH_KEY),
            (b"pty", b",pty", b" " + _SSH_KEY),
            (b"", b'from="10.0.0.0/8" ' + _SSH_KEY + b"\n", b""),
            (b"ssh-rsa ", b"AAAA", b""),
        ),
    ),
    Target(
        "timed targets",
        stored_files.timed_targets,
        (
            b'[{"id":"a","target":"10.0.5.0/24:22","start":{"time":1000,"uptime":50},"end":2000}]',
            b"[{" + _DEEP + b"}]",
        ),
        _JSON_WORDS,
    ),
    Target(
        "progress of timed targets",
        stored_files.progress_of_timed_targets,
        (
            b'{"a":{"timed":%s,"seen":{"time":1001,"uptime":51}}}' % _TIMED,
            b'{"b":{"timed":%s,"seen":{"time":1001,"uptime":51}}}' % _TIMED,
            b'{"a":{' + _DEEP + b"}}",
        ),
        _JSON_WORDS,
    ),
    Target(
        "status of an installation",
        stored_files.agent_status,
        (
            b'{"connected":true,"connection":"connected","version":"1.0.0","problem":"\\u001b[2J","targets":["db:22"],'
            b'"timed_targets":[%s],"services":[{"service":{"id":"1","endpoint":"db","address":"tcp://db:22",'
            b'"by":"ada"},"state":"applied"}]}' % _TIMED,
            b"{" + _DEEP + b"}",
        ),
        _JSON_WORDS,
        ((b'{"connected":true,"connection":"","version":"","targets":[""', b',"db"', b"]}"),),
    ),
    Target(
        "fleet of an installation",
        stored_files.fleet_record,
        (b'{"database":"5f0c","environment":{"https_proxy":"http://proxy:3128"}}', b"{" + _DEEP + b"}"),
        _JSON_WORDS,
    ),
    Target(
        "addresses of a intermediary",
        stored_files.gateway_addresses,
        (b'["acme/db","M\\u00fcller GmbH/db","db"]', b'["","/","a/b/c","db","db"]'),
        _JSON_WORDS,
        ((b'["db"', b',"acme/db"', b"]"),),
    ),
    Target(
        "rights that a node refuses",
        stored_files.refused_rights,
        (b'{"connect":"proxy.auth","status":"admin.auth"}',),
        _JSON_WORDS,
    ),
)
