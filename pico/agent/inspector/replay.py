"""Replays recorded requests to their service, and records each replay as a new entry."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import attrs
import msgspec
from twisted.internet.defer import Deferred

from pico.access.rules import Rules
from pico.agent.inspector.editing import edit_body, edit_headers, edit_target
from pico.agent.inspector.messages import EventReader
from pico.agent.inspector.signatures import sign, signature_problem, webhook_of
from pico.agent.inspector.store import Entry, Store
from pico.agent.inspector.tap import has_readable_events
from pico.agent.inspector.views import content_of, header, missing_from, request_headers, split_headers
from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.errors import RemoteProtocolError
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.client import Backend, FailureKind, HTTPClientProtocol, Requester
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import TOKEN, Fields, Header, HeaderCache, Role

#: Seconds that a replay may take.
TIMEOUT: Final = 60.0

#: Marks replays for the service. Clients cannot send such a header.
REPLAY_HEADER: Final = b"X-Pico-Replay"

#: Headers that are dropped from a replay, because they concern the connection or are derived from the body.
_DROPPED: Final = (Role.CONTENT_LENGTH, Role.TRANSFER_ENCODING, Role.CONNECTION, Role.EXPECT, Role.UPGRADE)

Lines = Sequence[bytes]
Signature = Mapping[bytes, bytes]


class Edit(msgspec.Struct, frozen=True, kw_only=True):
    """Changes to apply before a replay. ``None`` leaves a part unchanged, and secrets that are still masked are
    restored.
    """

    method: str | None = None
    target: str | None = None
    headers: Sequence[tuple[str, str]] | None = None
    body: str | None = None


@attrs.frozen
class ReplayTarget:
    """A service whose requests are recorded and can be replayed.

    :ivar service: the service's URL without a path.
    :ivar rewrite: returns the request target and the header lines that the service receives for a request.
    :ivar rules: the endpoint's access rules, which hold the secrets for signing webhooks; ``None`` if there are none.
    :ivar route: the path of the route that leads to the service; empty for the endpoint's main service.
    :ivar strip: for a route that removes its prefix, returns the service's request target for a public target.
    """

    endpoint: str
    service: str
    backend: Backend
    rewrite: Callable[[RequestHead], tuple[bytes, Lines]]
    rules: Rules | None = None
    route: str = ""
    strip: Callable[[bytes], bytes] | None = None


class CannotReplay(ValueError):
    """A request cannot be replayed. The message gives the reason and what to do about it."""


@attrs.frozen
class _Request:
    """A request that is ready to be sent again.

    :ivar head: the request head, including Content-Length.
    :ivar lines: the header lines without Content-Length.
    """

    head: RequestHead
    lines: Lines
    body: bytes


def _make_request(entry: Entry, target: ReplayTarget, edit: Edit, now: float) -> _Request:
    """Apply an edit to a stored request.

    :raises CannotReplay: the request was not recorded completely, or the edit is not valid.
    """
    if entry.upgrade is not None:
        raise CannotReplay("an upgraded connection cannot be repeated")
    if edit.body is None and (missing := missing_from(entry, "request")):
        raise CannotReplay(missing)
    method = edit.method.strip().encode("utf-8") if edit.method is not None else entry.method
    if TOKEN.fullmatch(method) is None:
        raise CannotReplay(f"{edit.method!r} is no method, such as GET or POST")
    sent = entry.target
    lines = entry.asked or ()
    if entry.head is not None and not sent:
        sent, lines = target.rewrite(entry.head)
    path = entry.path
    body = entry.request.data
    webhook = webhook_of(entry, target.rules)

    def signature(fields: Fields) -> Signature:
        # Most signatures are valid for only a few minutes, so a genuine webhook is signed again.
        if webhook is None or signature_problem(entry, webhook):
            return {}
        return sign(webhook, fields.value, path, body, now)

    try:
        if edit.target is not None:
            path = edit_target(edit.target, entry.path)
            # The editor shows the path without the service's base path.
            sent = sent.removesuffix(entry.path) + path if sent.endswith(entry.path) else path
            if target.strip is not None and not entry.replay_of:
                sent = target.strip(path)
        if edit.headers is not None:
            lines = edit_headers(edit.headers, lines)
        if edit.body is not None:
            original = content_of(entry, "request", secrets=True)
            kind = header(request_headers(entry), "content-type")
            body = edit_body(edit.body, original, kind, split_headers(lines))
        return _parse(method, sent, lines, body, entry.number, signature)
    except ValueError as error:
        raise CannotReplay(str(error)) from None


def _parse(
    method: bytes, path: bytes, lines: Lines, body: bytes, number: int, sign: Callable[[Fields], Signature]
) -> _Request:
    cache = HeaderCache(size=8)
    try:
        fields = cache.fields(b"\r\n".join(lines))
        kept = [each.line for each in fields.headers if each.role not in _DROPPED and each.name != b"x-pico-replay"]
        if changes := sign(fields):
            kept = [line for line in kept if line.partition(b":")[0].lower() not in changes]
            kept += [name + b": " + value for name, value in changes.items()]
        kept.append(REPLAY_HEADER + b": %d" % number)
        length = [b"Content-Length: %d" % len(body)] if body else []
        return _Request(
            RequestHead(method, path, path, 11, fields.host, cache.fields(b"\r\n".join([*kept, *length]))), kept, body
        )
    except RemoteProtocolError as error:
        raise CannotReplay(error.reason) from None


class Replayer:
    """Sends recorded requests to their service again."""

    def __init__(self, store: Store, deadlines: Deadlines, time_of_day: Callable[[], float]) -> None:
        self._deadlines = deadlines
        self._store = store
        self._time_of_day = time_of_day

    def replay(self, entry: Entry, target: ReplayTarget, edit: Edit) -> tuple[Entry, Deferred[Entry]]:
        """Send a recorded request again, with the changes in ``edit``.

        :return: the new entry, and a Deferred that fires with that entry when the response has ended. The Deferred
            never fails.
        :raises CannotReplay: the request was not recorded completely, or the changes are not valid.
        """
        now = self._time_of_day()
        request = _make_request(entry, target, edit, now)
        made = self._store.begin(entry.endpoint, request.head, now)
        made.forwarded = True
        made.route = entry.route
        made.replay_of = entry.number
        made.edited = edit != Edit()
        self._store.set_sent(made, request.head.path, request.lines)
        if request.body:
            self._store.add_data(made, True, request.body)
        replay = _Replay(self._store, made, request, target.backend, self._deadlines)
        replay.start()
        return made, replay.ended


class _Replay(Requester):
    """One replay in progress, which sends the request to the service and records the response."""

    def __init__(self, store: Store, entry: Entry, request: _Request, backend: Backend, deadlines: Deadlines) -> None:
        self.attempts = 0
        self.ended: Deferred[Entry] = Deferred()
        self.head = request.head
        self.peer_host = ""
        self.request_id = b""
        self._backend = backend
        self._client: HTTPClientProtocol | None = None
        self._deadline: Deadline = deadlines.watch(self._timed_out)
        self._deadlines = deadlines
        self._entry = entry
        self._events: EventReader | None = None
        self._request = request
        self._started = deadlines.now
        self._store = store

    def start(self) -> None:
        self._deadline.set(TIMEOUT)
        self._acquire()

    def _acquire(self) -> None:
        self.attempts += 1
        self._backend.acquire(self, True)

    def connected(self, client: HTTPClientProtocol) -> None:
        self._client = client
        request = self._request
        head = self.head
        if head.fields.logs_in:
            client.private = EndpointKey(DEFAULT_TENANT, self._entry.endpoint)
        client.send_request(self, head.method, head.path, request.lines, length=len(request.body))
        if request.body:
            client.send_data(request.body)
        client.send_end()
        client.flush()

    def unreachable(self, kind: FailureKind) -> None:
        self._end(kind)

    def response_head(self, head: ResponseHead) -> None:
        if head.informational:
            return
        self._store.set_response(self._entry, head)
        if has_readable_events(head):
            self._events = EventReader(self._store.max_body)
            self._store.read_messages(self._entry, self._events)

    def response_data(self, data: bytes) -> None:
        self._store.add_data(self._entry, False, data)
        if self._events is not None:
            self._store.add_messages(self._entry, self._events, data, self._deadlines.now - self._started)

    def response_end(self, trailers: Sequence[Header]) -> None:
        self._store.set_trailers(self._entry, trailers)
        self._end(None)

    def response_failed(self, kind: FailureKind, unprocessed: bool) -> None:
        client = self._client
        self._client = None
        stale = client is not None and client.carried > 1 and kind is FailureKind.LOST and self.attempts == 1
        if client is not None:
            client.backend.release(client)
        if stale and not self._entry.status:
            # The service has closed a connection that was idle.
            self._acquire()
        else:
            self._end(FailureKind.BROKEN if self._entry.status else kind)

    def flush_response(self) -> None:
        pass

    def pause_request(self) -> None:
        """Do nothing, because the whole request body is already in memory."""

    def resume_request(self) -> None:
        pass

    def _timed_out(self) -> None:
        if self._client is None:
            self._backend.cancel(self)
        else:
            self._client.abort()
        self._end(FailureKind.TIMEOUT)

    def _end(self, failure: FailureKind | None) -> None:
        self._deadline.cancel()
        client = self._client
        self._client = None
        if client is not None:
            client.backend.release(client)
        if failure is not None:
            self._entry.failure = failure.value
        self._store.end(self._entry, self._deadlines.now - self._started)
        self.ended.callback(self._entry)
