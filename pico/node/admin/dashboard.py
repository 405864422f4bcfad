"""The dashboard: a read-only page at ``/dashboard`` that shows the whole cluster.

The page shows what the viewer's token permits. Browsers keep the token in an encrypted cookie that is valid only for
this page. Every viewer has one event stream. Reports are requested from the nodes only while the page is open, and with
the viewer's token, so that each node checks the token. Viewers with the same token share the reports.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from http import HTTPStatus

import attrs
import msgspec
from twisted.internet.defer import Deferred, DeferredSemaphore, gatherResults, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.net.http.responses import Response
from pico.net.pages.routes import Forward, Handler, error_page, json_page
from pico.net.pages.site import EventStream, PageRequest, file_response
from pico.net.waiters import background
from pico.node.admin import page
from pico.node.admin.forward import ARGUMENT
from pico.node.admin.overview import NodeOverview, Overview, Problem, attention, combine
from pico.node.admin.page import Frame, Selection, html_page
from pico.node.admin.sessions import EVENTS, PAGE, DashboardSessions, cookies_of, detail_of, redirect
from pico.node.interfaces import IGossipView, INodeView

REPORT = "/status/overview"

#: The minimum seconds between updates. The interval grows if the nodes are slow to respond.
INTERVAL = 5.0

#: The timeout for fetching the report of a node, in seconds.
_REPORT_TIMEOUT = 3.0

#: The maximum number of nodes that are queried concurrently.
_MAX_CONCURRENT_REPORTS = 4

#: The maximum number of open pages that receive updates, in total and per client address.
MAX_VIEWERS = 32
MAX_OF_CLIENT = 8

#: The maximum number of tokens for which reports are cached.
_MAX_SHARED = 16

_log = Logger(namespace="server")


@attrs.define(eq=False)
class _Shared:
    """The dashboard state that all viewers with the same token share.

    :ivar request: the latest request of these viewers, which supplies the token.
    :ivar number: a counter that increases with each refresh of the state.
    :ivar loaded: the reactor time of the last refresh.
    :ivar viewers: the open event streams, each with its client's address.
    """

    request: PageRequest
    overview: Overview | None = None
    number: int = 0
    loaded: float = 0.0
    viewers: dict[EventStream, str] = attrs.Factory(dict)
    updates: Deferred[None] | None = None


class Dashboard:
    """Serves the dashboard page, its live updates and the node's own report."""

    def __init__(
        self,
        view: INodeView,
        gossip: IGossipView | None,
        sessions: DashboardSessions,
        *,
        report: Callable[[str], NodeOverview],
        url_of: Callable[[str, str], str],
        forward: Forward,
        clock: IReactorTime,
        fleet_problems: Callable[[str], Awaitable[Sequence[Problem]]] = lambda tenant: succeed(()),
    ) -> None:
        """:param report: builds this node's report for a tenant, or for all tenants if the argument is empty.
        :param url_of: returns the URL of an endpoint for a client that has connected to an address of this node.
        :param fleet_problems: finds the problems of a tenant's agents, or of all agents.
        """
        self._view = view
        self._gossip = gossip
        self._sessions = sessions
        self._report = report
        self._url_of = url_of
        self._forward = forward
        self._fleet_problems = fleet_problems
        self._clock = clock
        self._shared: dict[str, _Shared] = {}
        self._slots = DeferredSemaphore(_MAX_CONCURRENT_REPORTS)
        self.pages: Mapping[str, Handler] = {
            "/": lambda request: redirect(),
            PAGE: lambda request: Deferred.fromCoroutine(self._show(request)),
            EVENTS: self._follow,
            "/status/cluster/problems": lambda request: Deferred.fromCoroutine(self._problems(request)),
            REPORT: lambda request: json_page(report(request.tenant)),
            "/dashboard/style.css": partial(_file, "pico.net.pages", "style.css"),
            "/dashboard/dashboard.js": partial(_file, "pico.node.admin", "dashboard.js"),
        }
        self.actions: Mapping[str, Handler] = {PAGE: sessions.sign}

    # The page and its updates

    async def _loaded(self, request: PageRequest) -> tuple[_Shared, Overview]:
        """Return the shared state and the cluster overview for a request's token. The overview may be a few seconds
        old.
        """
        shared = self._shared_by(request)
        return shared, await self._refresh(shared)

    async def _problems(self, request: PageRequest) -> Response:
        _, overview = await self._loaded(request)
        return json_page([str(each) for each in attention(overview)])

    async def _show(self, request: PageRequest) -> Response:
        shared, overview = await self._loaded(request)
        frame = self._frame(request)
        parts = page.parts(overview, frame, Selection.of(request.arguments))
        return html_page(page.document(frame, parts, self._state_of(shared)))

    def _follow(self, request: PageRequest) -> EventStream | Response:
        """Return a stream of server-sent events with the dashboard's HTML fragments as they change, or a 503 if there
        are too many viewers.
        """
        clients = [client for shared in self._shared.values() for client in shared.viewers.values()]
        if len(clients) >= MAX_VIEWERS or clients.count(request.peer) >= MAX_OF_CLIENT:
            return error_page(
                HTTPStatus.SERVICE_UNAVAILABLE, "too many viewers", "close other pages, and reload this one"
            )
        shared = self._shared_by(request)
        frame = self._frame(request)
        selection = Selection.of(request.arguments)
        seen = request.header("last-event-id") or request.arguments.get("last", "")
        sent: Mapping[str, str] = {}

        def make() -> bytes:
            nonlocal seen, sent
            state = self._state_of(shared)
            if shared.overview is None or seen == state:
                return b""
            seen = state
            parts = page.parts(shared.overview, frame, selection)
            changed = {name: html for name, html in parts.items() if sent.get(name) != html}
            sent = parts
            return b"id: %s\ndata: %s\n\n" % (state.encode("ascii"), msgspec.json.encode(changed))

        def closed(stream: EventStream) -> None:
            del shared.viewers[stream]
            if not shared.viewers and shared.updates is not None:
                shared.updates.cancel()
                shared.updates = None

        stream = EventStream(make, closed)
        shared.viewers[stream] = request.peer
        if shared.updates is None:
            shared.updates = Deferred.fromCoroutine(self._update(shared))
            background(shared.updates, _log, "updating a dashboard")
        return stream

    async def _update(self, shared: _Shared) -> None:
        """Refresh the state periodically, until no viewer is left or the token is no longer valid."""
        while True:
            began = self._clock.seconds()
            await self._refresh(shared)
            for stream in [*shared.viewers]:
                stream.wake()
                await deferLater(self._clock, 0)  # yield to the reactor between viewers
            # At most a tenth of the time, however many nodes there are.
            await deferLater(self._clock, max(INTERVAL, 10 * (self._clock.seconds() - began)))
            if isinstance(self._sessions.check(shared.request), Response):
                break
        shared.updates = None
        for stream in [*shared.viewers]:
            stream.close()

    def _shared_by(self, request: PageRequest) -> _Shared:
        key = request.header("authorization")
        shared = self._shared.pop(key, None) or _Shared(request)
        shared.request = request
        self._shared[key] = shared  # it is now the newest
        unused = [key for key, each in self._shared.items() if not each.viewers]
        for key in unused[: max(0, len(self._shared) - _MAX_SHARED)]:
            del self._shared[key]
        return shared

    def _state_of(self, shared: _Shared) -> str:
        return f"{self._view.id}-{shared.number}"

    async def _refresh(self, shared: _Shared) -> Overview:
        """Fetch the reports of all nodes and combine them, unless the cached overview is recent enough."""
        if shared.overview is not None and self._clock.seconds() < shared.loaded + INTERVAL:
            return shared.overview
        tenant = shared.request.tenant
        own = self._report(tenant)
        others = [str(node.id) for node in self._view.nodes()[1:] if node.status in ("active", "leaving")]
        asking = [self._slots.run(self._ask, shared.request, node) for node in others]
        fleet_problems = await self._fleet_problems(tenant)
        reports = dict(zip(others, await gatherResults(asking), strict=True))
        silent = {
            str(member.id): member.since
            for member in (self._gossip.members() if self._gossip is not None else ())
            if member.since is not None
        }
        overview = combine(
            self._view.nodes(),
            {own.id: own, **reports},
            silent,
            now=own.now,
            ready=bool(self._view.ready),
            tenant=tenant,
        )
        shared.overview = attrs.evolve(overview, fleet_problems=fleet_problems)
        shared.number += 1
        shared.loaded = self._clock.seconds()
        return shared.overview

    def _ask(self, request: PageRequest, node: str) -> Deferred[NodeOverview | str]:
        """Fetch the report of another node. The Deferred fires with the report, or with the reason why it is
        unavailable.
        """
        # The other node gets the target, and decides as if the viewer had asked it.
        asked = attrs.evolve(request, arguments={ARGUMENT: node}, target=REPORT.encode("ascii"), accept="")
        answer = self._forward(asked)

        def read(answer: Response) -> NodeOverview | str:
            if answer.status == HTTPStatus.NOT_FOUND:
                return "it has an earlier version of Pico, without a dashboard; upgrade it"
            if answer.status != HTTPStatus.OK:
                return detail_of(answer)
            try:
                return msgspec.json.decode(answer.body, type=NodeOverview)
            except msgspec.MsgspecError:
                return "its answer cannot be read; upgrade all nodes to the same version"

        if not isinstance(answer, Deferred):
            answer = succeed(answer or error_page(HTTPStatus.NOT_FOUND, ""))
        late = error_page(HTTPStatus.GATEWAY_TIMEOUT, "", f"it has not answered within {_REPORT_TIMEOUT:g} s")
        return answer.addTimeout(_REPORT_TIMEOUT, self._clock, lambda _, seconds: late).addCallback(read)

    def _frame(self, request: PageRequest) -> Frame:
        return Frame(self._sessions.title, lambda name: self._url_of(name, request.local), bool(cookies_of(request)))


def _file(package: str, name: str, request: PageRequest) -> Response:
    return file_response(package, name)
