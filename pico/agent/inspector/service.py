"""Assembles the inspector: the recording of requests, the web page on a local port, and the socket for commands.

An agent makes an :class:`Inspector`, and calls :meth:`Inspector.watch` for each of its services.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Sequence
from hmac import compare_digest
from itertools import count
from pathlib import Path
from secrets import token_hex
from typing import Final, cast

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.interfaces import IListeningPort, IReactorTCP, IReactorTime, IReactorUNIX
from twisted.internet.protocol import ServerFactory
from twisted.logger import Logger

from pico.agent.inspector.api import AgentView, Api, EndpointState
from pico.agent.inspector.local import AGENTS
from pico.agent.inspector.replay import ReplayTarget
from pico.agent.inspector.store import Store
from pico.agent.inspector.tap import Tap
from pico.base.state_files import write_private
from pico.config.addresses import Address, is_ip, is_local, parse_address
from pico.config.agent import Inspect
from pico.errors import ListenError
from pico.net.addresses import is_own_name, is_wildcard, port_of
from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response
from pico.net.http.server import host_of
from pico.net.listening import listen_tcp
from pico.net.pages.site import PAGE_LINES, Answer, PageRequest, Site, error_response, file_response

_log: Final = Logger(namespace="inspector")

#: The default address of the page, and the ports that are tried in turn. Browsers block port 4045.
DEFAULT_ADDRESS: Final = Address("127.0.0.1", 4040)
_PORTS: Final = (*range(4040, 4045), *range(4046, 4061))

#: Numbers the Unix sockets of this process, which may run several agents.
_numbers: Final = count(1)

#: The number of hexadecimal digits of the secret key in the page's URL.
KEY_DIGITS: Final = 24

_SCRIPTS: Final = ("ask.js", "body.js", "compare.js", "detail.js", "list.js", "page.js", "words.js")

#: Files of the page, with their packages.
_FILES: Final = {
    "": ("pico.agent.inspector", "page.html"),
    **{name: ("pico.agent.inspector", name) for name in _SCRIPTS},
    **{name: ("pico.net.pages", name) for name in ("style.css", "preact.js", "icons.js")},
}


class InspectorSite:
    """Serves the inspector's page and its :class:`Api`, only to the user's own browser.

    A page of another site could also reach this port, either directly or through its own hostname that resolves to
    this machine (DNS rebinding). Such a page does not know the key in the URL, and cannot send the right Host or
    Origin.
    """

    def __init__(self, api: Api, key: str) -> None:
        self._api = api
        self._key = key.encode("ascii")

    def answer(self, request: PageRequest) -> Answer:
        host = request.header("host")
        if not _is_ours(host):
            return error_response(403, "host not permitted", "use localhost, the machine's own name or an IP address")
        key, slash, path = request.decoded_path.removeprefix("/").partition("/")
        if not compare_digest(key.encode("utf-8", "replace"), self._key):
            return error_response(403, "wrong link", "each start of the agent has a new link; run pico requests --link")
        if request.method == "POST" and request.header("origin") not in ("", f"http://{host}"):
            return error_response(403, "foreign web page", "other sites cannot use the inspector")
        if not slash:
            return Response(308, b"", (b"Location: /" + self._key + b"/", *PAGE_LINES))
        if path in _FILES and request.method in ("GET", "HEAD"):
            return file_response(*_FILES[path])
        return self._api.answer(request, path)


def _is_ours(host: str) -> bool:
    """Return whether a Host header is safe from DNS rebinding: localhost, an IP address or this machine's own name."""
    name = host.rpartition(":")[0] if host.rpartition(":")[2].isdecimal() else host
    return name == "localhost" or is_ip(name.strip("[]")) or is_own_name(name.lower())


class Inspector:
    """Records the requests of an agent, and serves them to the inspector's page and to commands.

    :ivar link: the URL of the page once its port is open; empty if there is no page.
    """

    def __init__(
        self,
        config: Inspect,
        reactor: IReactorTCP,
        *,
        clock: IReactorTime,
        check_address: Callable[[str], Deferred[str]],
        socket_path: Path | None = None,
        time_of_day: Callable[[], float] = time.time,
    ) -> None:
        """:param check_address: checks an endpoint's URL, and fires with the problem or an empty string.
        :param socket_path: the Unix socket through which commands reach this agent. Only file permissions protect it.
        """
        deadlines = Deadlines(clock)
        self._clock = clock
        self._config = config
        self._reactor = reactor
        self._socket_path = socket_path
        # An open tab sends the key to whichever program listens on the port next, so the key must end with this run.
        self._key = token_hex(KEY_DIGITS // 2)
        self._store = Store(config.max_memory, config.max_body)
        self._targets: dict[str, ReplayTarget] = {}
        #: All registered services, the oldest first. Several may serve one endpoint.
        self._watched: list[ReplayTarget] = []
        self._time_of_day = time_of_day
        self._ports: list[IListeningPort] = []
        self._endpoints: Sequence[Callable[[], EndpointState]] = ()
        self._api = Api(
            self._store,
            self._targets,
            self.state,
            token_hex(4),
            check_address=check_address,
            deadlines=deadlines,
            time_of_day=time_of_day,
        )
        self._page = Site(InspectorSite(self._api, self._key).answer, deadlines)
        self._local = Site(lambda request: self._api.answer(request, request.decoded_path.removeprefix("/")), deadlines)
        self.link = ""

    def watch(self, target: ReplayTarget) -> Tap:
        """Register a service, and return the :class:`Tap` through which its listener records requests."""
        self._targets[target.endpoint + target.route] = target  # A reload may have replaced the earlier service.
        self._watched.append(target)
        return Tap(self._store, target.endpoint, self._clock.seconds, self._time_of_day, target.route)

    def use_endpoints(
        self, endpoints: Sequence[Callable[[], EndpointState]], is_current: Callable[[ReplayTarget], bool]
    ) -> None:
        """Show these endpoints from now on.

        :param endpoints: for each endpoint, a function that returns its present state.
        :param is_current: returns whether a service stays registered. No recorded request may be replayed to an address
            that may have a new owner.
        """
        self._endpoints = endpoints
        self._watched = [each for each in self._watched if is_current(each)]
        self._targets.clear()
        self._targets.update({each.endpoint + each.route: each for each in self._watched})
        self._watched = [each for each in self._watched if not each.route or each in self._targets.values()]
        self.changed()

    def state(self) -> AgentView:
        return AgentView(
            endpoints=[describe() for describe in self._endpoints],
            max_memory=self._config.max_memory,
            max_body=self._config.max_body,
            link=self.link,
        )

    def changed(self) -> None:
        """Update the open pages. Call this whenever the state of an endpoint may have changed."""
        self._api.wake()

    @property
    def numbers(self) -> Sequence[int]:
        """The number of the page's port, while it is open."""
        return [port_of(each.getHost()) for each in self._ports]

    def open(self) -> None:
        """Open the page's port and the socket for commands, unless they are already open.

        :raises ListenError: the configured port cannot be bound.
        """
        if self._ports:
            return
        port = self._listen()
        if port is not None:
            self._ports.append(port)
            wanted = parse_address(self._config.bind_addr) if self._config.bind_addr else DEFAULT_ADDRESS
            # "localhost" has two addresses, and another user's program could listen on this port of the other one.
            if is_wildcard(wanted.host) or is_local(wanted.host):
                host = host_of(port.getHost())
            else:
                host = wanted.host
            if is_wildcard(host):
                host = "::1" if ":" in host else DEFAULT_ADDRESS.host
            self.link = f"http://{Address(host, port_of(port.getHost()))}/{self._key}/"
        if self._socket_path is not None:
            try:
                self._open_locally(self._socket_path)
            except OSError as error:
                _log.warn(
                    "pico requests cannot reach this agent: {path}: {reason}",
                    path=str(self._socket_path),
                    reason=error.strerror or str(error),
                )

    def _open_locally(self, path: Path) -> None:
        if sys.platform != "win32":
            self._ports.append(listen_locally(self._reactor, path, self._local))
        elif self.link:  # Python has no Unix sockets there, so commands use the page
            write_private(path, self.link.encode("ascii"))

    def _listen(self) -> IListeningPort | None:
        if self._config.bind_addr:
            address = parse_address(self._config.bind_addr)
            return listen_tcp(self._reactor, address.host, address.port, self._page, setting="inspect.bind_addr")
        for number in _PORTS:
            try:
                return listen_tcp(self._reactor, DEFAULT_ADDRESS.host, number, self._page, setting="inspect.bind_addr")
            except ListenError as error:
                problem = error
        _log.warn("the inspector has no page: {reason}", reason=str(problem))
        return None

    def close(self) -> Deferred[None]:
        ports = self._ports
        self._ports = []
        if sys.platform == "win32" and self._socket_path is not None:
            self._socket_path.unlink(missing_ok=True)
        return gatherResults([maybeDeferred(port.stopListening) for port in ports]).addCallback(lambda _: None)


def socket_in(state_dir: str) -> Path | None:
    """Return an unused socket path for this process in the state directory; ``None`` if there is no state directory."""
    return Path(state_dir) / AGENTS / f"{os.getpid()}-{next(_numbers)}.sock" if state_dir else None


def listen_locally(reactor: IReactorTCP, path: Path, site: Site) -> IListeningPort:
    """Listen on a Unix socket that only this user can reach.

    :raises OSError: the socket cannot be created.
    """
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    before = os.umask(0o177)
    try:
        return IReactorUNIX(reactor).listenUNIX(str(path), cast(ServerFactory, site), mode=0o600)
    finally:
        os.umask(before)
