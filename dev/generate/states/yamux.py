"""A stream of a yamux session."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from dev.generate.states.explore import Input, Machine, NotNow
from pico.wire.yamux.session import Role, YamuxSession
from pico.wire.yamux.stream import Event, Opening, State, Stream, StreamOpened
from tests.unit.wire.yamux.sessions import ack, data, drain, fin, rst, syn


@attrs.define
class Core:
    """A stream and its session."""

    session: YamuxSession
    stream: Stream

    @property
    def forgotten(self) -> bool:
        return self.stream.id not in self.session.streams

    def flush(self) -> None:
        drain(self.session)
        self.session.take_sent()

    def send(self) -> None:
        if self.stream.queued:
            raise NotNow
        self.session.send(self.stream, b"x")


def _when_open(way: Callable[[Core], list[Event]]) -> Callable[[Core], list[Event]]:
    def receive(core: Core) -> list[Event]:
        if core.forgotten or core.session.closed:
            raise NotNow
        return way(core)

    return receive


def _receive(frame: Callable[[int], bytes]) -> Callable[[Core], list[Event]]:
    return _when_open(lambda core: core.session.receive_data(frame(core.stream.id), 0.0))


def _ours() -> Core:
    session = YamuxSession(Role.CLIENT)
    return Core(session, session.open())


def _theirs() -> Core:
    session = YamuxSession(Role.SERVER)
    (event,) = session.receive_data(syn(1), 0.0)
    assert isinstance(event, StreamOpened), event
    return Core(session, event.stream)


STREAM: Machine[Core] = Machine(
    "yamux stream",
    "One stream of a session: `Stream` in `pico/wire/yamux/stream.py`.",
    {
        "Directions": {state.name: state.value for state in State},
        "Opening": {opening.name: opening.value for opening in Opening},
    },
    (_ours, _theirs),
    lambda core: (core.stream.state.name, core.stream.opening.name),
    (
        Input("accept", "`accept(stream)`", lambda core: core.session.accept(core.stream)),
        Input("send", '`send(stream, b"x")`', Core.send),
        Input("finish", "`finish(stream)`", lambda core: core.session.finish(core.stream)),
        Input("reset", "`reset(stream)`", lambda core: core.session.reset(core.stream)),
        Input("flush", "`data_to_send()`, until it is empty", Core.flush),
        Input("ACK", "a WINDOW frame with ACK", _receive(ack)),
        Input("DATA", "a DATA frame", _receive(lambda stream: data(stream, b"y"))),
        Input("FIN", "a WINDOW frame with FIN", _receive(fin)),
        Input("RST", "a WINDOW frame with RST", _receive(rst)),
        Input("eof", "the connection ends", _when_open(lambda core: core.session.receive_eof())),
    ),
    lambda events: " ".join(f"**{type(event).__name__}**" for event in events) if isinstance(events, list) else "",
    lambda core: (core.stream.queued, core.forgotten, core.session.closed, core.session.wants_to_send),
)
