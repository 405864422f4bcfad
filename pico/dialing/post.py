"""One JSON request to a node's port for agents, and its response. Pure."""

from __future__ import annotations

from typing import Final, Protocol, TypeVar

import attrs

from pico import __version__
from pico.config.addresses import NodeURL
from pico.net.http.headers import header_value
from pico.tunnel.handshake import STALLED, Refused, describe_page, error_message, shown
from pico.wire.backoff import is_permanent, retry_after
from pico.wire.events import Failed
from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import Data, EndOfMessage, Event, ResponseHead
from pico.wire.http1.headers import HeaderCache

#: The statuses with which a node refuses a proof. A 401 means that the challenge was too old.
_REFUSALS: Final = frozenset({400, 401, 403, 409, 410})

#: The maximum size of a response's body, in bytes.
MAX_RESPONSE: Final = 65_536


_Result = TypeVar("_Result", covariant=True)


class NodeRequest(Protocol[_Result]):
    """The only request of a connection to a node: a :class:`Post` or an :class:`~pico.tunnel.handshake.Upgrade`."""

    request: bytes

    def receive_data(self, data: bytes) -> _Result | Refused | None: ...
    def receive_eof(self) -> _Result | Refused: ...
    def give_up(self) -> Refused: ...
    def take_leftover(self) -> bytes: ...


@attrs.frozen
class Answered:
    """The body of a successful response."""

    body: bytes = attrs.field(repr=False)


class Post:
    """Send :attr:`request`, then pass the received bytes to :meth:`receive_data` until it returns the result.

    A refusal has a permanent status only if it comes from a node. Any other response, such as the error page of a proxy
    or the 404 of a node that has not been upgraded yet, counts as a temporary failure.
    """

    def __init__(self, url: NodeURL, path: str, body: bytes) -> None:
        self._core = core = ClientConnection(HeaderCache(size=16))
        self._head: ResponseHead | None = None
        self._body = b""
        agent = b"User-Agent: pico/" + __version__.encode("ascii")
        lines = [b"Host: " + url.authority, agent, b"Content-Type: application/json"]
        head = core.send_request(b"POST", url.target(path), lines, length=len(body), close=True)
        self.request = head + core.send_data(body) + core.send_end()

    def receive_data(self, data: bytes) -> Answered | Refused | None:
        """Process received bytes, and return the result once there is one."""
        return self._outcome(self._core.receive_data(data))

    def receive_eof(self) -> Answered | Refused:
        """Return the result when the node has closed the connection."""
        outcome = self._outcome(self._core.receive_eof()) if self._head is not None else None
        return outcome or Refused("it closed the connection without a response")

    def give_up(self) -> Refused:
        """Return the result when the request times out."""
        return STALLED

    def take_leftover(self) -> bytes:
        return b""

    def _outcome(self, events: list[Event]) -> Answered | Refused | None:
        for event in events:
            if isinstance(event, ResponseHead) and not event.informational:
                self._head = event
            elif isinstance(event, Data):
                self._body += event.data
                if len(self._body) > MAX_RESPONSE:
                    if self._head is not None and not self._is_json:
                        return self._refused(self._head)
                    return Refused("its response is too large")
            elif isinstance(event, Failed):
                return Refused(f"its response is not valid: {event.error.reason}")
            elif isinstance(event, EndOfMessage) and self._head is not None:
                is_answer = self._head.status == 200 and self._is_json
                return Answered(self._body) if is_answer else self._refused(self._head)
        return None

    @property
    def _is_json(self) -> bool:
        return self._body.startswith(b"{")

    def _refused(self, head: ResponseHead) -> Refused:
        error = error_message(self._body, with_detail=True)
        status = head.status
        message = f"{status}: {error or shown(head.reason.decode('latin-1')) or 'refused'}"
        if not error:
            message += f"; {describe_page(head, self._body)}"
        if status == 404:
            message += "; this is not a node's port for agents, or the node is too old for invitations"
        if is_permanent(status) and not (error and status in _REFUSALS):
            return Refused(message)
        return Refused(message, status, retry_after(status, header_value(head.headers, b"retry-after")))
