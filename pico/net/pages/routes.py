"""A router for the small HTTP sites that operators and their programs use for health checks, metrics and status.

Responses, including errors, are JSON by default, and HEAD works on every GET route. The number of connections is
limited: a new connection evicts the connection that has been idle longest, so idle clients cannot block the site.
"""

from __future__ import annotations

import gzip
import math
from collections.abc import Callable, Mapping, Sequence
from difflib import get_close_matches
from email.utils import formatdate
from functools import partial
from http import HTTPStatus
from urllib.parse import parse_qsl, unquote

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from pico.base.names import TUNNEL_PATHS
from pico.config.addresses import is_ip, is_local
from pico.net.addresses import is_own_name
from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response
from pico.net.http.server import ServerSettings
from pico.net.pages.site import Answer, EventStream, PageRequest, Site
from pico.wire.http1.events import HTTP1Limits

#: Bodies of at least this size are compressed if the client accepts gzip.
GZIP_SIZE = 1024

#: The default maximum number of open connections.
MAX_CONNECTIONS = 256

#: The maximum number of bytes that are kept of a request body. The rest is ignored.
MAX_FORM = 16_384

#: The advice for a request that :func:`is_rebound` refuses.
REBOUND = "from this machine, use localhost, its hostname or an IP address, as in http://localhost:8002"

#: Header lines of the responses that are meant for programs.
_API_LINES = (b"X-Content-Type-Options: nosniff", b"Cache-Control: no-store")

_log = Logger(namespace="pages")


#: Authorizes a request. It returns an error response, or the request, possibly with the client's tenant added.
Check = Callable[[PageRequest], Response | PageRequest]

#: Produces the response to a request. If the handler raises, the error is logged and the response is a 500. If the
#: client disconnects first, the Deferred is cancelled.
Handler = Callable[[PageRequest], Answer]

#: Forwards a request that is meant for another node. It is called before routing, and returns ``None`` for requests
#: that this site should handle.
Forward = Callable[[PageRequest], Deferred[Response] | Response | None]


def make_page(
    body: bytes,
    content_type: bytes = b"application/json",
    status: int = HTTPStatus.OK,
    lines: Sequence[bytes] = _API_LINES,
) -> Response:
    """Build a response with a Content-Type header, which is followed by the header lines in ``lines``."""
    return Response(status, body, (b"Content-Type: " + content_type, *lines))


def json_page(value: object, status: int = HTTPStatus.OK) -> Response:
    return make_page(msgspec.json.encode(value) + b"\n", status=status)


def error_page(status: int, error: str, detail: str = "") -> Response:
    """Build a JSON error response for a route.

    :param error: a fixed text that programs may compare.
    :param detail: advice for people on what to do about the error.
    """
    return json_page({"error": error, "detail": detail} if detail else {"error": error}, status)


def health_page(request: PageRequest) -> Response:
    """Respond with 200 as long as the process responds at all."""
    return json_page({"status": "ok"})


def ready_page(ready: bool, **details: object) -> Response:
    """Respond with 200 if ready, else 503."""
    if ready:
        return json_page({"status": "ready", **details})
    return json_page({"status": "not ready", **details}, HTTPStatus.SERVICE_UNAVAILABLE)


def metrics_handler(render: Callable[[bool], tuple[bytes, bytes]]) -> Handler:
    """Return a handler that serves metrics in the format that the client prefers.

    :param render: takes whether to use OpenMetrics, and returns the body and its content type.
    """
    return lambda request: make_page(*render(prefers_open_metrics(request.accept)))


def weights(header: str) -> dict[str, float]:
    """Parse an Accept or Accept-Encoding header into lower-case names and the highest weight given for each name.

    Parameters other than ``q`` are ignored; a malformed weight counts as 0.
    """
    found: dict[str, float] = {}
    for item in header.split(","):
        name, *parameters = (part.strip().lower() for part in item.split(";"))
        if name:
            found[name] = max(found.get(name, 0.0), _weight(parameters))
    return found


def _weight(parameters: list[str]) -> float:
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        if name == "q":
            try:
                weight = float(value)
            except ValueError:
                return 0.0
            return weight if math.isfinite(weight) else 0.0
    return 1.0


def prefers_open_metrics(accept: str) -> bool:
    """Whether the client asks for OpenMetrics by name and does not prefer plain text."""
    found = weights(accept)
    wanted = found.get("application/openmetrics-text", 0.0)
    return wanted > 0 and wanted >= max(found.get("text/plain", 0.0), found.get("text/*", 0.0))


def accepts_gzip(accept_encoding: str) -> bool:
    return weights(accept_encoding).get("gzip", 0.0) > 0


def number_argument(request: PageRequest, name: str, default: int, lowest: int, highest: int) -> int:
    """Return a parameter of the query string as an integer, or ``default`` if the parameter is absent.

    :raises ValueError: the value is not a number from ``lowest`` to ``highest``.
    """
    text = request.arguments.get(name)
    if text is None:
        return default
    # Twenty digits hold any number that is allowed; parsing more only takes time.
    if text.isascii() and text.isdigit() and len(text) <= 20:
        number = int(text)
    else:
        number = -1
    if not lowest <= number <= highest:
        raise ValueError(f"{name} must be a number from {lowest} to {highest}")
    return number


def make_site(
    pages: Mapping[str, Handler],
    actions: Mapping[str, Handler] | None = None,
    *,
    timeout: float = 30.0,
    max_connections: int = MAX_CONNECTIONS,
    clock: IReactorTime,
    forward: Forward | None = None,
    check: Check | None = None,
    mounted: Mapping[str, Handler] | None = None,
) -> Site:
    """Create the protocol factory of a site that routes requests by path.

    :param pages: the handlers for GET and HEAD, keyed by absolute path. A final segment ``*`` matches any name.
    :param actions: the handlers for POST, keyed in the same way.
    :param timeout: seconds for a request to arrive, counted from the connection or the last response; also how long a
        client may stall while receiving a response.
    :param max_connections: the number of connections at which a new connection evicts an old connection.
    :param check: called before anything else is done with a request.
    :param mounted: handlers that route and authorize all requests below a path themselves.
    """
    settings = ServerSettings(
        head_timeout=timeout,
        idle_timeout=timeout,
        write_timeout=timeout,
        allow_half_close=False,
        limits=HTTP1Limits(hostless=True),
    )
    return Site(
        _Router(pages, actions or {}, forward, check, mounted or {}),
        Deadlines(clock),
        settings,
        max_connections=max_connections,
        kept_body=MAX_FORM,
    )


class _Router:
    """Finds and runs the handler of a request."""

    def __init__(
        self,
        pages: Mapping[str, Handler],
        actions: Mapping[str, Handler],
        forward: Forward | None,
        check: Check | None,
        mounted: Mapping[str, Handler],
    ) -> None:
        self._mounted = mounted
        self._paths = [path for path in (*pages, *actions) if not path.endswith("/*")]
        self._handlers: dict[str, dict[str, Handler]] = {}
        for handlers, methods in ((pages, ("GET", "HEAD")), (actions, ("POST",))):
            for path, handler in handlers.items():
                self._handlers.setdefault(path, {}).update(dict.fromkeys(methods, handler))
        self._forward = forward
        self._check = check

    def __call__(self, request: PageRequest) -> Answer:
        found = self._find(attrs.evolve(request, arguments=_first_arguments(request.target)))
        if isinstance(found, Deferred):
            return found.addCallback(partial(finish_page, request))
        return found if isinstance(found, EventStream) else finish_page(request, found)

    def _find(self, request: PageRequest) -> Answer:
        path = request.path
        if request.target.startswith(TUNNEL_PATHS):
            error = "this is an admin port; set connect.url to the upstream port, usually 8001"
            return error_page(HTTPStatus.BAD_REQUEST, error)
        mounted = next((each for top, each in self._mounted.items() if f"{path}/".startswith(f"{top}/")), None)
        if mounted is not None:
            return mounted(request)
        if path != "/health" and is_rebound(request):
            return error_page(HTTPStatus.FORBIDDEN, "host not permitted", REBOUND)
        asked = self._check(request) if self._check is not None else request
        if isinstance(asked, Response):
            return asked
        forwarded = None
        if self._forward and request.method in ("GET", "HEAD", "POST"):
            forwarded = self._forward(asked)
        return forwarded or self._page(asked)

    def _page(self, asked: PageRequest) -> Answer:
        parent, _, name = asked.path.rpartition("/")
        found = self._handlers.get(asked.path) or (self._handlers.get(f"{parent}/*") if name else None)
        if found is None:
            return error_page(HTTPStatus.NOT_FOUND, "not found", self._hint(asked.path))
        handler = found.get(asked.method)
        if handler is None:
            detail = "use GET: this is read-only" if "GET" in found else "use POST: this is a command"
            refusal = error_page(HTTPStatus.METHOD_NOT_ALLOWED, "method not allowed", detail)
            return attrs.evolve(refusal, lines=(*refusal.lines, b"Allow: " + ", ".join(found).encode("ascii")))
        try:
            return handler(attrs.evolve(asked, name=unquote(name)))
        except Exception:
            _log.failure("cannot make the response to {path}", path=asked.target)
            return error_page(HTTPStatus.INTERNAL_SERVER_ERROR, "internal error")

    def _hint(self, path: str) -> str:
        similar = get_close_matches(path, self._paths, n=1)
        if similar:
            return f"did you mean {similar[0]}?"
        return f"there are {', '.join(self._paths)}"


def is_rebound(request: PageRequest) -> bool:
    """Return whether the Host of a request to a loopback address is a foreign name, which suggests DNS rebinding.

    To the browser, such a page and this port are the same site, so the page could read all responses.
    """
    if not request.host or not is_local(request.local):
        return False  # no browser omits the host, but health checks do
    name = request.host.decode("latin-1").lower()
    if name.startswith("["):
        name = name.partition("]")[0]
    else:
        name = name.partition(":")[0]
    return name != "localhost" and not is_ip(name.strip("[]")) and not is_own_name(name)


def _first_arguments(target: bytes) -> dict[str, str]:
    """Parse the query string as Go does, where the first value of a name wins. Fields without ``=`` are ignored."""
    query = target.decode("ascii", "replace").partition("?")[2]
    fields = [field for field in query.split("&") if "=" in field]
    return dict(reversed(parse_qsl("&".join(fields), keep_blank_values=True)))


def finish_page(request: PageRequest, page: Response) -> Response:
    """Add the header lines that every response needs, and compress the body if that is worthwhile."""
    lines = [*page.lines, b"Date: " + formatdate(usegmt=True).encode("ascii")]
    if page.status == HTTPStatus.UNAUTHORIZED:
        lines.append(b"WWW-Authenticate: Bearer")
    body = page.body
    if len(body) >= GZIP_SIZE and accepts_gzip(request.header("accept-encoding")):
        # The fastest level: such text shrinks to a tenth anyway, and the reactor waits meanwhile.
        body = gzip.compress(body, 1, mtime=0)
        lines.append(b"Content-Encoding: gzip")
    return Response(page.status, body, lines)
