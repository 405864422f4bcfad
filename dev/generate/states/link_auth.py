"""The handshake between nodes."""

from __future__ import annotations

import struct
from collections.abc import Callable

import attrs

from dev.generate.states.explore import Input, Machine, NotNow
from pico.base.names import NodeId
from pico.wire.events import Failed
from pico.wire.link_handshake import Authenticated, Event, Handshake, HandshakeFailure, NodeInstance, Role, State

_DEADLINE = 10.0


@attrs.frozen
class Side:
    role: Role
    core: Handshake


def _make(role: Role) -> Side:
    own = NodeInstance(NodeId(role.name), 1)
    return Side(role, Handshake(role, own, (b"key",), role.name.encode().ljust(32), deadline=_DEADLINE))


def _messages(side: Side) -> tuple[bytes, bytes]:
    """Create HELLO and PROOF messages of the other side."""
    client = _make(Role.CLIENT).core
    server = _make(Role.SERVER).core
    hello = client.data_to_send()
    server.receive_data(hello)
    server_hello = server.data_to_send()
    client.receive_data(server_hello)
    proof = client.data_to_send()
    if side.role is Role.SERVER:
        return hello, proof
    server.receive_data(proof)
    server.accept()
    return server_hello, server.data_to_send()


def _receive(data: bytes) -> Callable[[Side], list[Event]]:
    return lambda side: side.core.receive_data(data)


def _timer(now: float) -> Callable[[Side], list[Event]]:
    def fire(side: Side) -> list[Event]:
        if side.core.next_deadline() is None:
            raise NotNow
        return side.core.handle_timer(now)

    return fire


def _answer(result: object) -> str:
    words = []
    for event in result if isinstance(result, list) else []:
        if isinstance(event, Failed):
            words.append(f"**Failed** {HandshakeFailure(event.error.code).name}")
        elif isinstance(event, Authenticated):
            words.append("**Authenticated**")
    return ", ".join(words)


LINK_AUTH: Machine[Side] = Machine(
    "Handshake between nodes",
    "Authenticates every connection between nodes: `Handshake` in `pico/wire/link_handshake.py`. "
    "Bytes received in DECIDING and later are kept for the owner.",
    {
        "Role": {"CLIENT": "the side that connects, and speaks first", "SERVER": "the side that listens"},
        "Progress": {state.name: state.value for state in State},
    },
    (lambda: _make(Role.CLIENT), lambda: _make(Role.SERVER)),
    lambda side: (side.role.name, side.core.state.name),
    (
        Input("HELLO", "from a node with another ID and the same mode", lambda s: s.core.receive_data(_messages(s)[0])),
        Input("PROOF", "made with a key that both have", lambda s: s.core.receive_data(_messages(s)[1])),
        Input("wrong PROOF", "made with another key", _receive(struct.pack("!BH", 2, 33) + b"\2" + bytes(32))),
        Input("REFUSAL", "in this case DRAINING", _receive(struct.pack("!BHB", 3, 1, HandshakeFailure.DRAINING))),
        Input("garbage", "bytes that are not a message", _receive(b"GET / HTTP/1.1\r\n")),
        Input("end", "`receive_eof()`", lambda side: side.core.receive_eof()),
        Input("timer, early", "before the deadline", _timer(_DEADLINE - 1)),
        Input("timer", "at the deadline", _timer(_DEADLINE)),
        Input("accept", "`accept()`", lambda side: side.core.accept()),
        Input("refuse", "`refuse(OVERLOADED)`", lambda side: side.core.refuse(HandshakeFailure.OVERLOADED)),
    ),
    _answer,
)
