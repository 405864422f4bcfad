"""Reports an agent's events: as text on the terminal, as JSON for scripts, in the log, and to the supervisor."""

from __future__ import annotations

import io
import json
import shlex
import signal
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, TextIO
from urllib.parse import urlsplit

import attrs
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.logger import Logger

from pico.agent.endpoints.endpoint_set import ListenerChanges
from pico.agent.events import (
    AccessRequested,
    AgentConnected,
    AgentEvent,
    AgentLost,
    AgentRefused,
    ConnectionServed,
    RequestServed,
    ServiceChecked,
)
from pico.base.names import TCP, TLS, UDP
from pico.config.addresses import PROXY_PORT, Address, ServiceAddress, is_local, parse_node_url, parse_service_of
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.text import format_duration
from pico.dialing.core import PROTECTED
from pico.net.find_proxy import find_proxy
from pico.net.waiters import Waiters
from pico.runtime.terminal import request_line, use_color_on
from pico.tunnel.endpoint import Link, explain_whole_host, has_tls, link_to
from pico.tunnel.handshake import NOT_A_NODE
from pico.wire.backoff import WORTH_LOGGING

if TYPE_CHECKING:
    from pico.agent.inspector.service import Inspector

_log = Logger(namespace="client")

#: Seconds without an answer from a node after which the likely reason is logged.
NO_ANSWER_HINT_DELAY = 5.0

#: Advice for an agent that has connected to the proxy port of a Piko server or of an older node by mistake.
_PROXY_PORT = "this port is for clients; set connect.url to the upstream port, usually 8001"

#: Advice to append to an error message, keyed by how the message ends.
_ADVICE = {
    "missing endpoint id": _PROXY_PORT,
    "no available upstreams": _PROXY_PORT,
    "alert internal error": "the node may have no certificate yet; its log tells why",
}

#: The symbol that is printed between an address that clients use and the service behind that address.
ARROW = "\N{RIGHTWARDS ARROW}"


class TextOutput:
    """Prints a link to each endpoint, and on a terminal each request."""

    def __init__(
        self,
        config: AgentConfig,
        stream: TextIO,
        *,
        links: bool = True,
        qr: bool = False,
        path: str = "",
        command: str = "",
        password: str = "",
    ) -> None:
        """:param links: whether to print the link to each endpoint.
        :param qr: whether to print links as QR codes, too.
        :param path: the URL path at which clients reach the service.
        :param command: the name of the program that is the service, which is printed instead of an address.
        :param password: the password to print for visitors of the only endpoint.
        """
        self._password = password
        self._path = path
        self._command = command
        self._config = config
        self._stream = stream
        self._links = links
        self._qr = qr
        self._color = use_color_on(stream)
        self._introduced: set[str] = set()
        #: The request inspector, whose link is printed with the first endpoint.
        self.inspector: Inspector | None = None
        quiet = bool(config.listeners) and all(listener.access_log.disable for listener in config.listeners)
        self.shows_requests = stream.isatty() and not quiet

    def use(self, config: AgentConfig, changes: ListenerChanges) -> None:
        """Switch to the listeners of a reloaded configuration. The URL of a changed endpoint is printed again when it
        connects.
        """
        self._config = config
        self._introduced -= {*changes.changed, *changes.removed}

    def event(self, event: AgentEvent) -> None:
        if isinstance(event, RequestServed):
            self._request(event)
        elif isinstance(event, ConnectionServed):
            self._connection(event)
        elif isinstance(event, AgentConnected) and self._links and event.endpoint not in self._introduced:
            self._introduced.add(event.endpoint)
            self._introduce(event)

    def _introduce(self, event: AgentConnected) -> None:
        """Print the URL of an endpoint, or a command that reaches the endpoint if browsers cannot open it.

        The URL depends on information from the node, so it is not known before the agent has connected.
        """
        connect = self._config.connect
        service = _service(self._config, event.endpoint)
        link = _link(event, service, connect, self._path)
        if link.problem or not link.url or "x-pico-endpoint" in link.headers:
            name = event.endpoint
        else:
            name = link.url
        hint = link.problem or (_command(link, connect) if link.headers else "")
        if service.protocol in (TCP, UDP) and not link.url:
            hint = _forward_command(event, service, connect)
        suffix = f"   ({hint})" if hint else ""
        write_line(self._stream, f"  {name} {ARROW} {self._command or service}{suffix}")
        for number, listener in enumerate(_listeners(self._config, event.endpoint)):
            if number:
                write_line(self._stream, f"  {name} {ARROW} {parse_service_of(listener.protocol, listener.addr)}")
            for route in listener.routes:
                below = route.path.removesuffix("/") + "/*"
                note = "" if route.path.endswith("/*") else f"   (only this path; {below} includes the paths below)"
                write_line(self._stream, f"  {name}{route.path} {ARROW} {parse_service_of('http', route.addr)}{note}")
        if self._password:
            write_line(self._stream, f"  password: {self._password}")
        if self.inspector is not None and self.inspector.link and len(self._introduced) == 1:
            # Output that is no terminal ends up in logs, whose readers must not get the key in the link.
            where = self.inspector.link if self._stream.isatty() else "run 'pico requests --link' for the page"
            write_line(self._stream, f"  requests: {where}")
        if self._qr and name == link.url:
            write_line(self._stream, qr_code(link.url))

    def _request(self, event: RequestServed) -> None:
        suffix = f"  route {event.route}" if event.route else ""
        suffix += f"  {event.failure}" if event.failure else ""
        write_line(
            self._stream,
            request_line(event.status, event.method, event.endpoint + event.target, color=self._color)
            + f"  {event.duration * 1000:.1f}ms  {event.bytes_out}B{suffix}",
        )

    def _connection(self, event: ConnectionServed) -> None:
        client = f"  {event.client}" if event.client else ""
        suffix = f"  {event.failure}" if event.failure else ""
        write_line(
            self._stream,
            f"{time.strftime('%H:%M:%S')}  {event.protocol.upper()}  {event.endpoint}{client}  {event.duration:.1f}s"
            f"  {event.bytes_in}B in, {event.bytes_out}B out{suffix}",
        )


class JSONOutput:
    """Prints each event as a JSON object on a line of its own, for scripts."""

    shows_requests = True

    def __init__(
        self, config: AgentConfig, stream: TextIO, *, path: str = "", command: str = "", password: str = ""
    ) -> None:
        """See :class:`TextOutput` for the parameters."""
        self._password = password
        self._path = path
        self._command = command
        self._config = config
        self._stream = stream

    def use(self, config: AgentConfig, changes: ListenerChanges) -> None:
        """Use the listeners of a reloaded configuration when describing later events."""
        self._config = config

    def event(self, event: AgentEvent) -> None:
        write_line(self._stream, json.dumps(self._describe(event)))

    def _describe(self, event: AgentEvent) -> Mapping[str, object]:
        """Return the JSON object for an event. Later versions may add fields, but existing fields keep their
        meaning.
        """
        if isinstance(event, AgentConnected):
            service = _service(self._config, event.endpoint)
            link = _link(event, service, self._config.connect, self._path)
            listeners = _listeners(self._config, event.endpoint)
            services = [str(parse_service_of(each.protocol, each.addr)) for each in listeners]
            routes = [
                {"path": route.path, "service": str(parse_service_of("http", route.addr))}
                for each in listeners
                for route in each.routes
            ]
            return {
                "event": "connected",
                "endpoint": event.endpoint,
                "url": "" if link.problem else link.url,
                "headers": dict(link.headers),
                "service": self._command or str(service),
                "node": event.node,
                "node_url": event.url,
                "tunnels": event.tunnels,
                **({"services": services} if len(services) > 1 else {}),
                **({"routes": routes} if routes else {}),
                **({"password": self._password} if self._password else {}),
            }
        names = {
            AgentLost: "disconnected",
            AgentRefused: "refused",
            ConnectionServed: "connection",
            RequestServed: "request",
            ServiceChecked: "service",
            AccessRequested: "ring",
        }
        fields = {name: value for name, value in attrs.asdict(event).items() if value or name != "route"}
        return {"event": names[type(event)], **fields}


def make_inspector(
    config: AgentConfig, reactor: IReactorTCP, clock: IReactorTime, output: JSONOutput | TextOutput
) -> Inspector | None:
    """Create the request inspector if the configuration enables it, and make the text output print its link."""
    if not config.is_inspected(sys.stdout.isatty()):
        return None
    from pico.agent.endpoints import inspection  # services run without it

    inspector = inspection.make_inspector(config, reactor, clock)
    if isinstance(output, TextOutput):
        output.inspector = inspector
    return inspector


class AgentLog:
    """Logs the state of the tunnels."""

    def __init__(self, config: AgentConfig, token_file: str = "", environment: Mapping[str, str] | None = None) -> None:
        """:param token_file: the token file that the agent watches for changes; empty if there is none.
        :param environment: the environment variables, which may name an outbound proxy.
        """
        self._environment = environment or {}
        #: The endpoints about whose URL a warning was logged.
        self._warned: set[str] = set()
        self._token_file = token_file
        self._config = config
        self._urls = [parse_node_url(url) for url in config.connect.url]
        self._answered = False
        #: The last logged reason why each endpoint is disconnected, so that the same reason is not logged again.
        self._reasons: dict[str, str] = {}

    def use(self, config: AgentConfig, changes: ListenerChanges) -> None:
        """Switch to other listeners, and discard the remembered log state of the endpoints that were removed."""
        self._config = config
        for name in changes.removed:
            self._warned.discard(name)
            self._reasons.pop(name, None)

    def event(self, event: AgentEvent) -> None:
        if isinstance(event, RequestServed | ConnectionServed | AccessRequested):
            return
        self._answered = True
        if isinstance(event, AgentConnected):
            node = f" (node {event.node})" if event.node else ""
            count = f", tunnel {event.tunnels} of {event.wanted}" if event.wanted > 1 else ""
            _log.info("{endpoint}: connected to {url}{more}", endpoint=event.endpoint, url=event.url, more=node + count)
            self._reasons.pop(event.endpoint, None)
            if event.endpoint not in self._warned and (problem := self._problem_of_url(event)):
                self._warned.add(event.endpoint)
                _log.warn("{endpoint}: {problem}", endpoint=event.endpoint, problem=problem)
        elif isinstance(event, AgentRefused) and event.reason == PROTECTED:
            _log.error("{endpoint}: {reason}", endpoint=event.endpoint, reason=event.reason)
        elif isinstance(event, AgentRefused):
            _log.error(
                "{endpoint}: {what}: {reason}; retrying at growing intervals{earlier}",
                endpoint=event.endpoint,
                what="cannot reach the node" if NOT_A_NODE in event.reason else "the node refused the connection",
                reason=self._with_advice(event.reason),
                earlier=f", and when {self._token_file} changes" if self._token_file else "",
            )
        elif isinstance(event, ServiceChecked):
            if event.problem:
                _log.warn(
                    "{endpoint}: the service is down: {problem}; nodes send no requests here until it works",
                    endpoint=event.endpoint,
                    problem=event.problem,
                )
            else:
                _log.info("{endpoint}: the service works again", endpoint=event.endpoint)
        elif self._reasons.get(event.endpoint) == event.reason:
            if event.retry_in >= WORTH_LOGGING:
                _log.warn(
                    "{endpoint}: still no connection; retrying in {retry_in:.1f}s",
                    endpoint=event.endpoint,
                    retry_in=event.retry_in,
                )
        else:
            if not event.tunnels:
                self._reasons[event.endpoint] = event.reason
            others = "another tunnel" if event.tunnels == 1 else f"{event.tunnels} other tunnels"
            _log.warn(
                "{endpoint}: {reason}{left}; reconnecting in {retry_in:.1f}s",
                endpoint=event.endpoint,
                reason=self._with_advice(event.reason),
                left=f"; still connected by {others}" if event.tunnels else "",
                retry_in=event.retry_in,
            )

    def _problem_of_url(self, event: AgentConnected) -> str:
        """Return why visitors cannot open an endpoint as its owner expects; empty if they can."""
        rules = [rule for each in _listeners(self._config, event.endpoint) for rule in each.access]
        if event.proxy.needs == "token" and any(rule.password or rule.login or rule.ask for rule in rules):
            return (
                "browsers cannot reach the page for passwords or logins, because the node requires a token from every "
                "client; ask the node's operator to set proxy.auth.required to false"
            )
        return explain_whole_host(event.endpoint, event.proxy)

    def check_answer(self) -> None:
        """Log the likely reason if no node has answered :data:`NO_ANSWER_HINT_DELAY` seconds after the start."""
        if not self._answered:
            _log.warn(
                "no answer from {urls} yet; {reason}",
                urls=" or ".join(url.text for url in self._urls),
                reason=self._reason_for_silence(),
            )

    def _reason_for_silence(self) -> str:
        proxy = find_proxy(self._urls[0], self._config.connect.proxy_url, self._environment)
        if proxy is not None:
            return f"the proxy {proxy.address} does not respond, or cannot reach the node"
        if all(is_local(url.host) for url in self._urls):
            return "is this the upstream port of a node?"
        return "a firewall may block the port, or connect.url is wrong"

    def cannot_update(self, reason: str) -> None:
        _log.warn("the agent cannot update itself, because it {reason}", reason=reason)

    def expired(self) -> None:
        """Stop the agent because the time in its ``ttl`` setting has passed."""
        _log.info("stopping after {ttl}, as ttl says", ttl=format_duration(self._config.ttl))
        signal.raise_signal(signal.SIGTERM)

    def stopping(self, requests: int, connections: int = 0, grace: float = 0.0) -> None:
        """Log that the agent is stopping, and how many open requests and connections it will finish first."""
        work = [
            f"{count} {what}{'s' if count > 1 else ''}"
            for count, what in ((requests, "request"), (connections, "connection"))
            if count
        ]
        if work:
            limit = f"waiting at most {format_duration(grace or self._config.grace_period)}"
            _log.info(
                "finishing {work}; {hint}",
                work=" and ".join(work),
                hint="press Ctrl-C again to stop now" if sys.stderr.isatty() else limit,
            )
        elif sys.stderr.isatty():
            _log.info("stopping")

    def _with_advice(self, reason: str) -> str:
        return "; ".join([reason, *(advice for end, advice in _ADVICE.items() if reason.endswith(end))])


def qr_code(text: str) -> str:
    """Return a QR code as text for terminals, with two rows of the code in each line."""
    import segno

    code = io.StringIO()
    segno.make(text, micro=False).terminal(code, compact=True)
    return code.getvalue()


def write_line(stream: TextIO, text: str) -> None:
    """Write a line to a stream. Fall back to ASCII if the encoding requires it, and ignore a closed stream."""
    try:
        text.encode(stream.encoding or "utf-8")
    except UnicodeEncodeError:
        text = text.replace(ARROW, "->").encode("ascii", "replace").decode("ascii")
    try:
        stream.write(text + "\n")
        stream.flush()
    except (OSError, ValueError):
        pass


def _link(event: AgentConnected, service: ServiceAddress, connect: Connect, path: str = "") -> Link:
    """Return the public URL of a path of an endpoint. A TCP or UDP endpoint has a URL only if the node gave it a
    port.
    """
    if service.protocol not in ("http", TLS) and not event.proxy.protocol:
        return Link("")
    link = link_to(event.endpoint, event.url, event.proxy, connect.tenant_id)
    if service.protocol == "http" or event.proxy.protocol:
        return attrs.evolve(link, url=link.url + path)
    if not event.proxy.port:
        return Link("", problem="the node has no port for it; set proxy.tls_passthrough.bind_addr there")
    # Such clients cannot send a header.
    return Link("" if "x-pico-endpoint" in link.headers else link.url)


def _listeners(config: AgentConfig, endpoint: str) -> Sequence[ListenerConfig]:
    return [each for each in config.listeners if each.endpoint_id == endpoint]


def _service(config: AgentConfig, endpoint: str) -> ServiceAddress:
    return next(parse_service_of(each.protocol, each.addr) for each in config.listeners if each.endpoint_id == endpoint)


def _command(link: Link, connect: Connect) -> str:
    """Return a curl command that sends a request to an endpoint."""
    words = ["curl", link.url]
    if link.url.startswith("https:") and connect.tls.root_cas:
        words += ["--cacert", shlex.quote(connect.tls.root_cas)]
    return " ".join([*words, *(f"-H {shlex.quote(f'{name}: {value}')}" for name, value in link.headers.items())])


def _forward_command(event: AgentConnected, service: ServiceAddress, connect: Connect) -> str:
    """Return the ``pico forward`` command with which clients can reach a TCP or UDP endpoint."""
    proxy = event.proxy
    secure = has_tls(event.url, event.proxy)
    scheme = "https" if secure else "http"
    port = proxy.port or PROXY_PORT
    node = Address(urlsplit(event.url).hostname or "localhost", port)
    words = ["pico", "forward", service.protocol, str(10_000 + service.port % 10_000), shlex.quote(event.endpoint)]
    if (url := f"{scheme}://{node}") != "http://localhost:8000":
        words += ["--connect.url", url.removesuffix(":443" if secure else ":80")]
    if secure and connect.tls.root_cas:
        words += ["--connect.tls.root-cas", shlex.quote(connect.tls.root_cas)]
    if proxy.needs == "token":
        words += ["--connect.token", "TOKEN"]
        if connect.tenant_id:
            words += ["--connect.tenant-id", shlex.quote(connect.tenant_id)]
    return " ".join(words)


class AgentProgress:
    """Tracks which of an agent's endpoints are connected, for the status line and the readiness that are reported to
    systemd.
    """

    def __init__(self, endpoints: Iterable[str]) -> None:
        self._problems: dict[str, str | None] = dict.fromkeys(endpoints, "connecting")
        self._untried = set(self._problems)
        self._never_connected = set(self._problems)
        self._tried: Waiters[None] = Waiters()

    def use(self, changes: ListenerChanges) -> None:
        """Count the endpoints that were added, and forget those that were removed."""
        self._problems.update(dict.fromkeys(changes.added, "connecting"))
        # An endpoint that gets the agent's name takes the place of one that is still awaited.
        for awaited in (self._untried, self._never_connected):
            if not awaited.isdisjoint(changes.removed):
                awaited.update(changes.added)
        for name in changes.removed:
            del self._problems[name]
            self._never_connected.discard(name)
            self._tried_once(name)

    @property
    def never_connected(self) -> Mapping[str, str]:
        """The endpoints that have had no tunnel since the agent started with them, each with its latest problem."""
        return {
            name: problem or "connecting" for name, problem in self._problems.items() if name in self._never_connected
        }

    @property
    def has_never_connected(self) -> bool:
        """Whether none of the endpoints has had a tunnel."""
        return bool(self._problems) and self._never_connected >= self._problems.keys()

    @property
    def status(self) -> str:
        problems = [f"; {endpoint}: {reason}" for endpoint, reason in self._problems.items() if reason is not None]
        total = len(self._problems)
        return f"{total - len(problems)} of {total} endpoints connected{''.join(problems[:1])}"

    def event(self, event: AgentEvent) -> None:
        if isinstance(event, AgentConnected):
            self._problems[event.endpoint] = None
            self._never_connected.discard(event.endpoint)
        elif isinstance(event, AgentLost | AgentRefused):
            self._problems[event.endpoint] = None if event.tunnels else event.reason
        elif isinstance(event, ServiceChecked):
            self._problems[event.endpoint] = f"the service is down: {event.problem}" if event.problem else None
        else:
            return
        self._tried_once(event.endpoint)

    def _tried_once(self, endpoint: str) -> None:
        self._untried.discard(endpoint)
        if not self._untried:
            self._tried.notify(None)

    def when_tried(self) -> Deferred[None]:
        """Return a Deferred that fires when every endpoint has tried to connect once, successfully or not."""
        return self._tried.wait() if self._untried else succeed(None)
