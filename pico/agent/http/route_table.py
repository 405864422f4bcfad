"""Decides which service of an endpoint gets a request.

Routes use the matcher of access rules (:mod:`pico.access.paths`), and both see the public path. A route is not a guard,
so a path that does not plainly match a route goes to the main service.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pico.access.paths import Match, PathPattern, RequestPath
from pico.config.addresses import parse_service_of
from pico.config.listener import RouteConfig
from pico.errors import ConfigError

#: The file that a folder serves at the URL of a directory.
INDEX: Final = "index.html"


class PathRoute:
    """One route of an endpoint.

    :ivar prefix: the public path that corresponds to the root of the service; empty if the route removes no prefix.
    :ivar stripped: the prefix that the agent removes from requests. A folder gets whole paths, because its redirects
        and its access checks need them.
    """

    def __init__(self, config: RouteConfig) -> None:
        """:raises ConfigError: the route is invalid."""
        if config.problem:
            raise ConfigError(f"routes: {config.problem}")
        self.config = config
        self.pattern = PathPattern.parse(config.path)
        self.service = parse_service_of("http", config.addr)
        self.prefix = self.pattern.literal if config.strips_prefix else ""
        self.stripped = b"" if self.service.folder else self.prefix.encode("ascii")

    def service_target(self, target: bytes) -> bytes:
        """Return the request target that the service gets for a public target."""
        if not target.startswith(b"/"):
            return target
        path, mark, query = target.partition(b"?")
        if self.pattern.matches_literally(RequestPath.parse(path).literal):
            # Segments are counted, because the spellings of a prefix differ in length.
            path = b"/" + b"/".join(path.split(b"/")[self.stripped.count(b"/") + 1 :])
        return self.service.path.encode("ascii") + path + mark + query


class RouteTable:
    """The routes of one endpoint, in order."""

    def __init__(self, routes: Sequence[RouteConfig]) -> None:
        self.routes = list(map(PathRoute, routes))

    def find(self, target: bytes) -> PathRoute | None:
        """Return the first route that matches a request target, or ``None`` if the main service gets the request."""
        path = RequestPath.parse(target)
        return next((route for route in self.routes if route.pattern.match(path) is Match.ALWAYS), None)
