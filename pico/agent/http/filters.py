"""The filters of an agent's endpoint besides its access rules: CORS, rate limits, redirects and header changes."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Final

import attrs

from pico.access.filter import Filter
from pico.access.gate_responses import id_of
from pico.access.limits import RequestRate
from pico.access.paths import PathPattern, RequestPath
from pico.base.names import CLIENT_HEADER
from pico.config.kinds import parse_rate
from pico.config.listener import HeaderChanges, Headers, ListenerConfig, Redirect, RequestLimit
from pico.net.http.exchange import Exchange
from pico.net.http.headers import header_value
from pico.net.http.responses import SHARED_LINES, Response, error_response, preflight_response
from pico.wire.http1.events import RequestHead

#: Browsers give up after this many redirects.
_MAX_REDIRECTS: Final = 20

_VARY: Final = b"Vary: Origin"

#: Browsers do not accept the wildcard for requests with credentials, so the headers of Pico's own responses are named.
_EXPOSED: Final = b"Access-Control-Expose-Headers: Retry-After, WWW-Authenticate, X-Request-Id, Mcp-Session-Id, *"

#: Removes the service's own CORS headers, so that only the agent decides which origins are allowed.
_SHARING: Final = HeaderChanges(remove=("Access-Control-Allow-Origin", "Access-Control-Allow-Credentials"))


def make_filters(config: ListenerConfig, gate: Filter | None, now: Callable[[], float]) -> list[Filter]:
    """Return the filters that an endpoint's settings ask for, in the order in which requests pass them.

    Preflight requests carry no cookies, so they are answered before the access rules. Clients that are denied count
    towards the rate limit, and do not learn where redirects lead. Each service appends its own
    :class:`HeaderEdits`, so the gate removes a client's credentials before headers with the same names are set.

    :param gate: enforces the access rules, if the endpoint has any.
    :param now: returns the time in seconds, from a clock that never goes back.
    """
    filters = (
        CORS(config.cors) if config.cors else None,
        RateLimit(config.limits, now) if config.limits.requests else None,
        gate,
        Redirects(config.redirects) if config.redirects else None,
    )
    return [each for each in filters if each is not None]


class CORS(Filter):
    """Lets web pages of the listed origins read an endpoint's responses, and no other pages."""

    def __init__(self, origins: Sequence[str]) -> None:
        self._origins = frozenset(origin.encode("ascii") for origin in origins)
        self._sharing = HeaderEditor(_SHARING)

    def request(self, exchange: Exchange) -> Response | None:
        sharing = self._lines_for(exchange.head)
        response = preflight_response(exchange.head) if sharing else None
        if response is None:
            return None
        return attrs.evolve(response, lines=[*sharing, *response.lines[1:]])

    def response_lines(self, exchange: Exchange, status: int, lines: list[bytes]) -> list[bytes]:
        if status < 200:
            return lines
        return [*self._sharing.edit(lines), *(self._lines_for(exchange.head) or (_VARY,))]

    def own_response(self, exchange: Exchange, response: Response) -> Response:
        return attrs.evolve(response, lines=self.response_lines(exchange, response.status, [*response.lines]))

    def _lines_for(self, head: RequestHead) -> Sequence[bytes]:
        """Return the CORS header lines for the origin of a request, or no lines if the origin is not allowed."""
        origin = head.fields.value(b"origin")
        if origin in self._origins and origin != b"*":
            return (
                b"Access-Control-Allow-Origin: " + origin,
                b"Access-Control-Allow-Credentials: true",
                _EXPOSED,
                _VARY,
            )
        return SHARED_LINES if b"*" in self._origins else ()


class RateLimit(Filter):
    """Limits the rate of requests, for each client address or for the whole endpoint.

    With a limit per address, the gate refuses clients whose address is unknown; see
    :attr:`pico.config.listener.ListenerConfig.rules`.
    """

    def __init__(self, config: RequestLimit, now: Callable[[], float]) -> None:
        self._by_address = config.per == "address"
        self._now = now
        self._rate = RequestRate(*parse_rate(config.requests))

    def request(self, exchange: Exchange) -> Response | None:
        headers = exchange.head.headers
        client = header_value(headers, CLIENT_HEADER).decode("latin-1") if self._by_address else ""
        wait = self._rate.begin(client, self._now())
        if not wait:
            return None
        exchange.rule = "limits"
        return error_response(
            429,
            "too many requests",
            f"this endpoint has a limit; try again in {wait} s",
            headers=headers,
            lines=(b"Retry-After: %d" % wait,),
            request_id=id_of(exchange),
        )


class Redirects(Filter):
    """Redirects requests for paths that have moved. The first match wins."""

    def __init__(self, redirects: Sequence[Redirect]) -> None:
        self._moves = [_Move.of(each) for each in redirects]

    def request(self, exchange: Exchange) -> Response | None:
        status, location = self.find(exchange.head.path)
        return Response(status, lines=(b"Location: " + location,)) if location else None

    def find(self, target: bytes) -> tuple[int, bytes]:
        """Return the status and the Location for a request target. The Location is empty if there is no redirect."""
        literal = RequestPath.parse(target).literal
        for move in self._moves:
            location = move.location(target) if move.old.matches_literally(literal) else target
            # The path /app also matches /app/, which a redirect from /app to /app/ must leave alone.
            if location != target:
                return move.status, location
        return 0, b""


def redirect_warnings(config: ListenerConfig) -> Iterator[str]:
    """Yield a warning if the redirects of an endpoint send clients around in a loop."""
    find = cache(Redirects(config.redirects).find)
    for redirect in config.redirects:
        visited = [redirect.to.replace("/*", "/x").encode("ascii")]
        while visited[-1].startswith(b"/") and len(visited) <= _MAX_REDIRECTS:
            visited.append(find(visited[-1].partition(b"#")[0])[1])
        if len(visited) > _MAX_REDIRECTS:
            steps = b" -> ".join(visited[:4]).decode()
            yield (
                f"{config.endpoint_id}: the redirect of {redirect.path} leads into a loop ({steps} ...); change or "
                "remove one of these redirects"
            )
            return


class HeaderEdits(Filter):
    """Sets and removes headers of requests and of the service's final responses."""

    def __init__(self, config: Headers) -> None:
        self._request = HeaderEditor(config.request)
        self._response = HeaderEditor(config.response)

    def request_lines(self, exchange: Exchange, lines: list[bytes]) -> list[bytes]:
        return self._request.edit(lines)

    def response_lines(self, exchange: Exchange, status: int, lines: list[bytes]) -> list[bytes]:
        return self._response.edit(lines) if status >= 200 else lines


class HeaderEditor:
    """Sets and removes headers."""

    def __init__(self, changes: HeaderChanges) -> None:
        self._set = [line.encode("ascii") for line in changes.set]
        names = [*(line.partition(":")[0] for line in changes.set), *changes.remove]
        # Many services read X_Env like X-Env, so neither may come from a client.
        patterns = "|".join("[^0-9A-Za-z:]".join(map(re.escape, name.split("-"))) for name in names)
        self._replaced = re.compile(f"(?i:{patterns}):".encode("ascii")) if names else None

    def edit(self, lines: list[bytes]) -> list[bytes]:
        """Return the changed lines. The list that was given stays as it is."""
        if self._replaced is None:
            return lines
        replaced = self._replaced.match
        return [*(line for line in lines if replaced(line) is None), *self._set]


@attrs.frozen
class _Move:
    """A redirect from a path pattern to a new path or URL.

    :ivar rest: whether the part of the path that the wildcard matches is appended to the new location.
    """

    old: PathPattern
    new: bytes
    rest: bool
    status: int

    @classmethod
    def of(cls, config: Redirect) -> _Move:
        new = config.to.removesuffix("*") if config.to.endswith("/*") else config.to
        return cls(
            PathPattern.parse(config.path), new.encode("ascii"), new != config.to, 308 if config.permanent else 307
        )

    def location(self, target: bytes) -> bytes:
        """Return the Location for a request target that the redirect matches."""
        path, mark, query = target.partition(b"?")
        # Segments are counted, because the spellings of a path differ in length.
        rest = b"/".join(path.split(b"/")[self.old.literal.count("/") + 1 :])
        # Browsers take what follows two slashes at the start for a host.
        new = self.new + rest.lstrip(b"/\\") if self.rest else self.new
        return new if b"?" in new else new + mark + query
