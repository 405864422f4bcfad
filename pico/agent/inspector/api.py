"""The inspector's HTTP API, through which its web page and the commands list, show and replay recorded requests.

The same paths are served below the page's secret key and on the agent's Unix socket.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final, Literal

import msgspec
from twisted.internet.defer import Deferred

from pico.access.rules import Rules
from pico.agent.inspector.compare import compare
from pico.agent.inspector.exports import FORMS, export
from pico.agent.inspector.har import make_har_entry, write_har
from pico.agent.inspector.refusals import RefusalExplanation, explain_refusal
from pico.agent.inspector.replay import CannotReplay, Edit, Replayer, ReplayTarget
from pico.agent.inspector.search import Search
from pico.agent.inspector.store import Entry, Store
from pico.agent.inspector.views import (
    Side,
    body_of,
    client_of,
    content_of,
    describe,
    describe_body,
    describe_messages,
    header,
    headers_of,
    missing_from,
    summarize,
)
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.responses import Response
from pico.net.pages.site import PAGE_LINES, Answer, Download, EventStream, PageRequest, error_response, json_response

#: The maximum number of entries in one event for the page.
_BATCH: Final = 500

#: Seconds for which changes are collected before they are sent to open pages.
_PAUSE: Final = 0.1

#: Header lines that let a browser display a recorded body without running scripts, loading resources or sending forms.
_SANDBOX: Final = (
    b"Content-Security-Policy: sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:; media-src data:; "
    b"font-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'self'",
    *PAGE_LINES[1:],
)


class EndpointState(msgspec.Struct, frozen=True, kw_only=True):
    """The current state of one of the agent's endpoints.

    :ivar url: the public URL; empty if there is none.
    :ivar problem: the reason why clients cannot reach the endpoint.
    :ivar nodes: the nodes to which the endpoint has tunnels.
    :ivar listens: whether the service works; ``None`` if that is not known.
    :ivar service_problem: the reason why the service does not work.
    """

    name: str
    service: str
    url: str = ""
    problem: str = ""
    nodes: Sequence[str] = ()
    listens: bool | None = None
    service_problem: str = ""


class AgentView(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the agent, as the inspector's page shows it.

    :ivar link: the URL of the page; empty if there is no page.
    """

    endpoints: Sequence[EndpointState]
    max_memory: int
    max_body: int
    link: str = ""


class Api:
    """Serves the inspector's HTTP API for the recorded requests in a store."""

    def __init__(
        self,
        store: Store,
        targets: Mapping[str, ReplayTarget],
        state: Callable[[], AgentView],
        run: str,
        *,
        check_address: Callable[[str], Deferred[str]],
        deadlines: Deadlines,
        time_of_day: Callable[[], float],
    ) -> None:
        """:param targets: the services by endpoint name, to which the path of a route is appended.
        :param run: a random ID that distinguishes this run of the agent from earlier runs.
        :param check_address: checks an endpoint's URL, and fires with a description of the problem or an empty string.
        """
        self._call_soon = deadlines.call_soon
        self._check_address = check_address
        self._replayer = Replayer(store, deadlines, time_of_day)
        self._run = run
        self._state = state
        self._store = store
        self._targets = targets
        #: The event streams of open pages. Changes are sent to them in batches, after a short delay.
        self._streams: set[EventStream] = set()
        self._due = False
        self._deadline: Deadline = deadlines.watch(self.wake)

    def answer(self, request: PageRequest, path: str) -> Answer:
        """Respond to an API request from the inspector's page or from a command.

        :param path: the request's path relative to the API's root, without a leading slash.
        """
        name, _, rest = path.partition("/")
        if request.method == "POST":
            return self._act(request, name, rest)
        if request.method not in ("GET", "HEAD"):
            return error_response(405, "method not allowed")
        if name == "state" and not rest:
            return json_response(self._state())
        if name == "address" and not rest:
            url = next((each.url for each in self._state().endpoints if each.name == request.arguments.get("of")), "")
            return self._check_address(url).addCallback(lambda problem: json_response({"problem": problem}))
        if name == "events" and not rest:
            return self._open_stream(request)
        if name == "requests":
            return self._show(request, rest) if rest else self._list(request)
        return error_response(404, "not found")

    def _act(self, request: PageRequest, name: str, rest: str) -> Answer:
        number, _, verb = rest.partition("/")
        if name == "clear" and not rest:
            self._store.clear()
            return json_response({})
        if name == "requests" and verb in ("replay", "message"):
            entry = self._find(number)
            if entry is None:
                return self._gone(number)
            if verb == "replay":
                return self._replay(request, entry)
            return _send_message(request, entry)
        return error_response(404, "not found")

    # Lists

    def _search(self, request: PageRequest) -> Search:
        arguments = request.arguments
        return Search(arguments.get("q", ""), arguments.get("endpoint", ""), secrets="secrets" in arguments)

    def _open_stream(self, request: PageRequest) -> EventStream:
        run, _, version = request.header("last-event-id").partition("-")
        seen = int(version) if run == self._run and version.isdecimal() else 0
        feed = _Feed(self._store, self._search(request), self._state, self._run, seen)
        stream = EventStream(feed.make, self._closed)
        self._streams.add(stream)
        self._store.changed.subscribe(self._changed)
        return stream

    def _closed(self, stream: EventStream) -> None:
        self._streams.discard(stream)
        if not self._streams:
            self._store.changed.unsubscribe(self._changed)

    def _changed(self) -> None:
        if not self._due:
            self._due = True
            self._deadline.set(_PAUSE)

    def wake(self) -> None:
        """Push the latest changes to the recorded requests to every open inspector page, as server-sent events."""
        self._due = False
        for stream in [*self._streams]:
            stream.wake()

    def _list(self, request: PageRequest) -> Answer:
        """Respond with the latest recorded requests that match the search: newest first as a list, or oldest first as a
        HAR file.
        """
        last = request.arguments.get("last", "20")
        search = self._search(request)
        if not last.isdecimal() or len(last) > 9:
            return error_response(400, "invalid number", "last must be a number")
        found: list[Entry] = []
        searching = _collect([*self._store.entries], search, int(last), found)
        if "as" in request.arguments:
            return Download(b"application/json", chain(searching, self._write_archive(found, search.secrets)))
        done: Deferred[Response] = Deferred()

        def proceed() -> None:
            if done.called:
                return  # the client has left
            if next(searching, None) is None:
                done.callback(json_response([summarize(entry, secrets=search.secrets) for entry in found]))
            else:
                self._call_soon(proceed)

        proceed()
        return done

    def _write_archive(self, entries: Sequence[Entry], secrets: bool) -> Iterator[bytes]:
        yield from write_har(
            make_har_entry(entry, self._service(entry), secrets=secrets) if entry.kept else None
            for entry in reversed(entries)
        )

    # Single requests

    def _find(self, number: str) -> Entry | None:
        if number.isdecimal() and len(number) < 16:
            return self._store.find(int(number))
        return None

    def _gone(self, number: str) -> Response:
        first = self._store.first
        last = self._store.first + len(self._store.entries) - 1
        there = f"there are {first} to {last}" if last >= first else "there are none yet"
        return error_response(404, f"there is no request {number[:20]}", there)

    def _service(self, entry: Entry) -> str:
        found = self._targets.get(entry.endpoint + entry.route)
        return found.service if found is not None else ""

    def _rules(self, entry: Entry) -> Rules | None:
        found = self._targets.get(entry.endpoint + entry.route)
        return found.rules if found is not None else None

    def _access(self, entry: Entry) -> str:
        """Return the file and line, or the flag, of the access rule that allowed a recorded request; empty if no rule
        did, as for replays.
        """
        rules = self._rules(entry)
        if rules is None or entry.rule or entry.replay_of or not entry.target:
            return ""
        rule = rules.decide(entry.method, entry.path, client_of(entry)).rule
        return rule.origin if rule is not None else ""

    def _show(self, request: PageRequest, rest: str) -> Answer:
        number, _, what = rest.partition("/")
        entry = self._find(number)
        if entry is None:
            return self._gone(number)
        secrets = "secrets" in request.arguments
        what, _, other = what.partition("/")
        if not what:
            replays = [each.number for each in self._store.entries if each.replay_of == entry.number]
            return json_response(describe(entry, replays, access=self._access(entry), secrets=secrets))
        if what in ("request", "response"):
            return _body_response(entry, "request" if what == "request" else "response", other, secrets)
        if what == "messages":
            after = request.arguments.get("after", "0")
            return json_response(describe_messages(entry, int(after) if after.isdecimal() else 0, secrets=secrets))
        if what == "rules":
            rules = self._rules(entry)
            return json_response(explain_refusal(entry, rules) if rules is not None else RefusalExplanation())
        if what == "compare":
            return self._compare(request, entry, other, secrets)
        if what in FORMS:
            text = export(entry, what, self._service(entry), secrets=secrets) + "\n"
            return Response(200, text.encode(), (b"Content-Type: text/plain; charset=utf-8", *PAGE_LINES))
        return error_response(404, "not found")

    def _compare(self, request: PageRequest, entry: Entry, other: str, secrets: bool) -> Response:
        """Compare the response of the recorded request ``entry`` with the response of the recorded request ``other``.

        The query parameter ``again`` may name a repetition of ``other``. Whatever differs between those two is ignored.
        """
        second = self._find(other)
        if second is None:
            return self._gone(other)
        third = self._find(request.arguments.get("again", ""))
        return json_response(compare(entry, second, third, secrets=secrets))

    def _replay(self, request: PageRequest, entry: Entry) -> Answer:
        found = self._targets.get(entry.endpoint + entry.route)
        if found is None:
            return error_response(409, "cannot replay", f"the agent does not serve {entry.endpoint} any more")
        try:
            edit = msgspec.json.decode(request.body, type=Edit) if request.body else Edit()
            made, ended = self._replayer.replay(entry, found, edit)
        except (msgspec.MsgspecError, CannotReplay) as error:
            return error_response(409, "cannot replay", str(error))
        if "wait" not in request.arguments:
            return json_response(summarize(made), 202)
        answer: Deferred[Response] = Deferred()
        ended.addCallback(lambda entry: answer.callback(json_response(summarize(entry))))
        return answer


class _NewMessage(msgspec.Struct, frozen=True, kw_only=True):
    text: str
    to: Literal["service", "client"] = "service"


def _send_message(request: PageRequest, entry: Entry) -> Response:
    """Inject a message into an open WebSocket, towards either the service or the client."""
    if not entry.senders:
        return error_response(409, "cannot send", "the WebSocket is closed")
    try:
        message = msgspec.json.decode(request.body, type=_NewMessage)
        entry.senders[0 if message.to == "service" else 1].send(message.text)
    except ValueError as error:  # as those of msgspec are
        return error_response(409, "cannot send", str(error))
    return json_response({})


def _body_response(entry: Entry, side: Side, form: str, secrets: bool) -> Response:
    """Return a captured body. The agent decompresses it, because a browser would do so without any limit.

    :param form: empty to show the body, ``json`` for the page, ``download``, or ``original`` for the captured bytes.
    """
    if form == "json":
        return json_response(describe_body(entry, side, secrets=secrets))
    if form not in ("", "download", "original"):
        return error_response(404, "not found")
    content = content_of(entry, side, secrets=secrets)
    if not form:
        kind = header(headers_of(entry, side), "content-type") or "application/octet-stream"
        return Response(200, content.data, (b"Content-Type: " + kind.encode("ascii", "replace"), *_SANDBOX))
    if form == "original" and not secrets:
        return error_response(403, "the original bytes cannot be masked", "show the secrets first")
    name = f"{side}-{entry.number}"
    if form == "original":
        data = body_of(entry, side).data
        note = missing_from(entry, side)
        name += "-original"
    else:
        data = content.data
        note = content.note
    if note:
        name += "-incomplete"
    name += ".bin"
    lines = (
        b"Content-Type: application/octet-stream",
        b'Content-Disposition: attachment; filename="%b"' % name.encode(),
    )
    return Response(200, data, (*lines, *_SANDBOX))


def _collect(entries: Sequence[Entry], search: Search, wanted: int, found: list[Entry]) -> Iterator[bytes]:
    """Add the latest recorded requests that match the search to ``found``, the newest first. Yield regularly, so that
    the reactor can do other work.
    """
    limit = Search.PIECE
    for entry in reversed(entries):
        if len(found) >= wanted:
            return
        if search.work >= limit:
            limit = search.work + Search.PIECE
            yield b""
        if search.matches(entry):
            found.append(entry)


class _Feed:
    """Produces the server-sent events that keep one open inspector page up to date."""

    def __init__(self, store: Store, search: Search, state: Callable[[], AgentView], run: str, version: int) -> None:
        """:param version: the last version of the store that the page has seen; 0 for none."""
        self._run = run
        self._search = search
        self._sent: AgentView | None = None
        self._state = state
        self._store = store
        self._version = version
        #: Whether the page must reset its list, because it has no entries or only entries from an earlier run of the
        #: agent.
        self._fresh = version == 0

    def make(self) -> bytes:
        """Return the next server-sent events for the page. Each call searches only some of the recorded requests, so
        that it does not block the reactor.
        """
        events = b""
        state = self._state()
        if state != self._sent:
            self._sent = state
            events = b"event: agent\ndata: %b\n\n" % msgspec.json.encode(state)
        store = self._store
        if not self._fresh and self._version == store.version:
            return events
        changed = store.changes_after(self._version, _BATCH)
        found, others, looked = self._search.split(changed)
        self._version = store.version if looked == len(changed) < _BATCH else changed[looked - 1].changed
        data = {
            "reset": self._fresh,
            "first": store.first,
            "last": store.first + len(store.entries) - 1,
            "used": store.used,
            "done": self._version == store.version,
            "entries": [summarize(entry) for entry in found],
            "others": [entry.number for entry in others],
        }
        self._fresh = False
        return b"%bid: %b-%d\ndata: %b\n\n" % (events, self._run.encode(), self._version, msgspec.json.encode(data))
