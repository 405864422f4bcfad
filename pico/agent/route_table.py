"""Decides which service of an endpoint gets a request, and how routes and folders interact with access rules.

Routes use the matcher of access rules (:mod:`pico.access.paths`), and both see the public path. If services could
disagree about whether a path belongs to a route, the request goes to none of them.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import Final, Literal
from urllib.parse import quote

import attrs
from msgspec.structs import replace

from pico.access.conditions import RuleInput
from pico.access.paths import Match, PathPattern, RequestPath
from pico.access.rules import Rule, Verdict, make_rule, rules_for_any_client
from pico.config.addresses import ServiceAddress, is_folder, is_local, parse_service_of
from pico.config.agent import ListenerConfig, RouteConfig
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

    def find(self, target: bytes) -> PathRoute | Literal[Verdict.AMBIGUOUS] | None:
        """Return the first route that matches a request target, or ``None`` if the main service gets the request."""
        path = RequestPath.parse(target)
        for route in self.routes:
            match = route.pattern.match(path)
            if match is not Match.NEVER:
                return route if match is Match.ALWAYS else Verdict.AMBIGUOUS
        return None


def with_flag_routes(config: ListenerConfig, routes: Sequence[RouteConfig]) -> ListenerConfig:
    """Add the routes of ``--route`` flags to a listener. The flags ``--spa`` and ``--list`` apply to every folder."""
    routes = [replace(each, spa=config.spa, list=config.list) if is_folder(each.addr) else each for each in routes]
    if not is_folder(config.addr) and any(is_folder(each.addr) for each in routes):
        config = replace(config, spa=False, list=False)
    return replace(config, routes=tuple(routes))


def with_index_rules(config: ListenerConfig) -> ListenerConfig:
    """Extend each access rule that names an index file of a folder to the URL of its directory, which serves it too."""
    table = RouteTable(config.routes)

    def directories(paths: Sequence[str]) -> Iterator[str]:
        for pattern in map(PathPattern.parse, paths):
            if pattern.folded.endswith(f"/{INDEX}"):
                directory = pattern.literal.rpartition("/")[0] or "/"
                route = table.find(directory.encode("ascii"))
                if is_folder(route.config.addr if isinstance(route, PathRoute) else config.addr):
                    yield directory

    rules = [replace(rule, path=(*rule.path, *directories(rule.path))) for rule in config.access]
    return replace(config, access=tuple(rules))


def rules_for(rules: Sequence[Rule], path: str, method: str = "GET") -> Sequence[Rule]:
    """Return the access rules that could be the first match for a request to ``path`` from any client. A final deny
    rule is added if some clients would match none of them.
    """
    return rules_for_any_client(rules, RuleInput.parse(method.encode(), path.encode("ascii"), "")) if rules else []


def bypasses_rules(rules: Sequence[Rule], alias: str, path: str, method: str = "GET") -> bool:
    """Return whether serving the content of a path at another public path could admit a client that the rules deny."""
    own, other = rules_for(rules, path, method), rules_for(rules, alias, method)
    is_public = all(rule.verdict is Verdict.ALLOW for rule in own)
    return not (is_public or own == other or all(rule.verdict is Verdict.DENY for rule in other))


@attrs.frozen
class _Mount:
    """Describes where one service appears among the public URL paths of an endpoint, like a mount point.

    :ivar server: is equal for all mounts that lead to the same program, or to the file system.
    :ivar inner: the path on that server that corresponds to the public path ``prefix``.
    """

    route: PathRoute | None
    server: object
    prefix: str
    inner: str

    @classmethod
    def of(cls, route: PathRoute | None, service: ServiceAddress) -> _Mount:
        prefix = route.prefix if route is not None else ""
        if service.folder:
            return cls(route, "", prefix, quote(os.path.abspath(service.folder).replace(os.sep, "/")))
        host = "localhost" if is_local(service.host) else service.host.lower()
        return cls(route, (host, service.port, service.socket), prefix, service.path)


def route_warnings(config: ListenerConfig) -> Iterator[str]:
    """Yield a warning for each route that never applies, or that gives a protected path a second address."""
    table = RouteTable(config.routes)
    for number, route in enumerate(table.routes):
        earlier = next((each for each in table.routes[:number] if each.pattern.covers(route.pattern)), None)
        if earlier is not None:
            yield (
                f"{config.endpoint_id}: the route {route.pattern} never applies, because {earlier.pattern} comes first "
                "and covers it; move it up, or remove it"
            )
    rules = list(map(make_rule, with_index_rules(config).access))
    mounts = [_Mount.of(None, parse_service_of("http", config.addr))]
    mounts += [_Mount.of(each, each.service) for each in table.routes]
    for own, other in permutations(mounts, 2):
        found = next(_second_addresses(rules, table, own, other), None) if own.server == other.server else None
        if found is not None:
            yield (
                f"{config.endpoint_id}: the protected path {found[0]} can also be reached as {found[1]}, which has "
                "other access rules, because a route leads to the same service; add a rule for that path"
            )


def _second_addresses(
    rules: Sequence[Rule], table: RouteTable, own: _Mount, other: _Mount
) -> Iterator[tuple[str, str]]:
    """Find content that access rules protect under one route (``own``) but that another route (``other``) also serves.
    Yield each protected public path with that second path.
    """
    patterns = [*(path for rule in rules for path in rule.paths), *(route.pattern for route in table.routes)]
    named = [*(each.literal for each in patterns), "", *(f"{each.literal}/x" for each in patterns if each.below), "/x"]
    for inner in (_move(path, mount.prefix, mount.inner) for mount in (own, other) for path in named):
        path, alias = _move(inner, own.inner, own.prefix), _move(inner, other.inner, other.prefix)
        if path is None or alias is None:
            continue
        path, alias = path or "/", alias or "/"
        is_reached = table.find(path.encode("ascii")) is own.route and table.find(alias.encode("ascii")) is other.route
        if is_reached and any(_bypasses_for_a_method(rules, alias, path)):
            yield path, alias


def _bypasses_for_a_method(rules: Sequence[Rule], alias: str, path: str) -> Iterator[bool]:
    """Yield, for each HTTP method that the access rules name and once for all other methods, whether a client that is
    denied the URL path ``path`` could get the same content at ``alias``.
    """
    for method in {"", *(method for rule in rules for method in rule.methods)}:
        yield bypasses_rules(rules, alias, path, method)


def _move(path: str | None, old: str, new: str) -> str | None:
    """Replace the prefix of a path. Return ``None`` if the path does not have that prefix."""
    return new + path[len(old) :] if path is not None and f"{path}/".startswith(f"{old}/") else None
