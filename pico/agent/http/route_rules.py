"""Finds the routes and folders that could serve protected content under a path that access rules leave open."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from functools import cache
from urllib.parse import quote

import attrs
from msgspec.structs import replace

from pico.access.conditions import RuleInput
from pico.access.paths import Match, PathPattern, RequestPath
from pico.access.rules import Rule, Verdict, make_rule, rules_for_any_client
from pico.agent.http.route_table import INDEX, PathRoute, RouteTable
from pico.config.addresses import ServiceAddress, is_folder, is_local, parse_service_of
from pico.config.listener import ListenerConfig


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
    if not rules:
        return []
    return rules_for_any_client(rules, RuleInput.parse(method.encode(), path.encode("ascii"), ""))


def bypasses_rules(rules: Sequence[Rule], alias: str, path: str, method: str = "GET") -> bool:
    """Return whether serving the content of a path at another public path could admit a client that the rules deny."""
    own = rules_for(rules, path, method)
    other = rules_for(rules, alias, method)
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

    @property
    def mapping(self) -> tuple[str, str]:
        return self.prefix, self.inner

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
    search = _AliasSearch(rules, table)
    for own in mounts if search.patterns else ():
        others = (each for each in mounts if each.server == own.server and each.mapping != own.mapping)
        found = next((pair for other in others for pair in search.second_addresses(own, other)), None)
        if found is not None:
            yield (
                f"{config.endpoint_id}: the protected path {found[0]} can also be reached as {found[1]}, which has "
                "other access rules, because a route leads to the same service; add a rule for that path"
            )


class _AliasSearch:
    """Finds content that access rules protect under one route, but that another route also serves.

    Every pair of routes is searched, so whatever depends on a single path is computed only once.

    :ivar patterns: the paths of all rules.
    """

    def __init__(self, rules: Sequence[Rule], table: RouteTable) -> None:
        self.patterns = patterns = [path for rule in rules for path in rule.paths]
        self._examples = _examples(patterns)
        self._matches = cache(lambda path: _matches(patterns, path))
        self._route_of = cache(lambda path: table.find(path.encode("ascii")))
        self._rules = rules

    def second_addresses(self, own: _Mount, other: _Mount) -> Iterator[tuple[str, str]]:
        """Yield each protected public path of ``own`` with the path at which ``other`` serves the same content."""
        named = [*self._examples, *_examples([each.route.pattern for each in (own, other) if each.route is not None])]
        for inner in dict.fromkeys(_move(path, *mount.mapping) for mount in (own, other) for path in named):
            path = _move(inner, own.inner, own.prefix)
            alias = _move(inner, other.inner, other.prefix)
            if path is None or alias is None:
                continue
            path = path or "/"
            alias = alias or "/"
            if self._matches(path) == self._matches(alias):
                continue
            is_reached = self._route_of(path) is own.route and self._route_of(alias) is other.route
            if is_reached and any(_bypasses_for_a_method(self._rules, alias, path)):
                yield path, alias


def _examples(patterns: Sequence[PathPattern]) -> Sequence[str]:
    """Return a path at and below each pattern, and at and below the root."""
    return [*(each.literal for each in patterns), "", *(f"{each.literal}/x" for each in patterns if each.below), "/x"]


def _matches(patterns: Sequence[PathPattern], path: str) -> Sequence[Match]:
    parsed = RequestPath.parse(path.encode("ascii"))
    return [each.match(parsed) for each in patterns]


def _bypasses_for_a_method(rules: Sequence[Rule], alias: str, path: str) -> Iterator[bool]:
    """Yield, for each HTTP method that the access rules name and once for all other methods, whether a client that is
    denied the URL path ``path`` could get the same content at ``alias``.
    """
    for method in {"", *(method for rule in rules for method in rule.methods)}:
        yield bypasses_rules(rules, alias, path, method)


def _move(path: str | None, old: str, new: str) -> str | None:
    """Replace the prefix of a path. Return ``None`` if the path does not have that prefix."""
    if path is not None and f"{path}/".startswith(f"{old}/"):
        return new + path[len(old) :]
    return None
