"""The library ``h2``, which must come to the same results as :class:`pico.wire.http2.session.HTTP2Session`."""

from __future__ import annotations

from h2.config import H2Configuration
from h2.connection import ConnectionInputs, H2Connection, H2ConnectionStateMachine
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    InformationalResponseReceived,
    RemoteSettingsChanged,
    RequestReceived,
    ResponseReceived,
    StreamReset,
    TrailersReceived,
    WindowUpdated,
)
from h2.exceptions import ProtocolError

#: What a session has received, in a form that both can be brought to.
Seen = tuple[object, ...]

#: The connection was refused.
REFUSED: Seen = ("refused",)

_HEADERS = (RequestReceived, ResponseReceived, InformationalResponseReceived, TrailersReceived)


def frame(kind: int, flags: int = 0, stream: int = 0, payload: bytes = b"") -> bytes:
    """Make a frame."""
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


class StateMachine(H2ConnectionStateMachine):
    """Stays open after GOAWAY, so that streams can end (RFC 9113 section 6.8). The library's closes at once."""

    _transitions = {
        (state, event): (call, state if event in (ConnectionInputs.SEND_GOAWAY, ConnectionInputs.RECV_GOAWAY) else to)
        for (state, event), (call, to) in H2ConnectionStateMachine._transitions.items()  # noqa: SLF001
    }


class Oracle:
    """One side of a connection, whose peer is given."""

    def __init__(self, client: bool) -> None:
        self.h2 = H2Connection(
            H2Configuration(
                client_side=client,
                validate_inbound_headers=False,
                normalize_inbound_headers=False,
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
            )
        )
        self.h2.state_machine = StateMachine()
        self.h2.initiate_connection()

    def receive(self, data: bytes) -> list[Seen]:
        """Process received frames."""
        try:
            events = self.h2.receive_data(data)
        except ProtocolError:
            return [REFUSED]
        seen: list[Seen] = []
        for event in events:
            if isinstance(event, _HEADERS):
                ended = not isinstance(event, InformationalResponseReceived) and event.stream_ended is not None
                trailers = isinstance(event, TrailersReceived)
                seen.append(("headers", event.stream_id, [tuple(each) for each in event.headers], ended, trailers))
            elif isinstance(event, DataReceived):
                size = event.flow_controlled_length
                seen.append(("data", event.stream_id, event.data, size, event.stream_ended is not None))
            elif isinstance(event, StreamReset):
                seen.append(("reset", event.stream_id, int(event.error_code or 0), event.remote_reset))
            elif isinstance(event, WindowUpdated):
                seen.append(("window", event.stream_id))
            elif isinstance(event, RemoteSettingsChanged):
                seen.append(("settings",))
            elif isinstance(event, ConnectionTerminated):
                seen.append(("goaway", event.last_stream_id))
        return seen

    def respond(self, number: int) -> None:
        """Send a whole response, if the stream can have one."""
        stream = self.h2.streams.get(number)
        if stream is not None and stream.open and not stream.state_machine.headers_sent:
            self.h2.send_headers(number, [(b":status", b"200")], end_stream=True)

    def reset(self, number: int) -> None:
        """Reset a stream, if it is open."""
        stream = self.h2.streams.get(number)
        if stream is not None and stream.open:
            self.h2.reset_stream(number, 8)
