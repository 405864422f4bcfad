"""Enforces the access rules in the node's configuration. A request must pass them before its agent's rules apply."""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from itertools import product
from typing import TYPE_CHECKING, Final, Literal, TypeVar

from pico.access.gate_responses import is_from_elsewhere, without_node_cookies
from pico.access.rules import Rules, make_rule
from pico.base.bounded import BoundedDict
from pico.base.names import IDENTITY_HEADER, IDENTITY_HEADERS, EndpointKey, TenantId
from pico.config.access import EndpointRules
from pico.config.exposure import with_domain
from pico.config.server import ServerConfig
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.headers import is_misleading
from pico.net.http.responses import Response
from pico.node.proxy.domains import HostRoute, key_of
from pico.node.proxy.logout import LOGOUT_TARGET
from pico.node.proxy.middleware import ErrorResponses, Middleware
from pico.node.tokens.verify import Endpoints
from pico.wire.http1.events import ResponseHead

if TYPE_CHECKING:
    from pico.access.gate import Gate  # most nodes do not need it

Found = TypeVar("Found")

#: Maps a tenant to pairs of endpoint patterns and their rules. The key ``None`` applies to all tenants. In each list,
#: the first pair that matches an endpoint wins.
Tables = Mapping[TenantId | None, Sequence[tuple[Container[str], Found]]]

#: The first letters of the headers that may have to be removed, as a fast check before parsing a header's name.
_FILTERED_INITIALS: Final = (b"c", b"C", b"r", b"R", b"x", b"X")

#: The maximum number of endpoints whose rules are cached.
_MAX_FOUND: Final = 10_000


def make_tables(config: ServerConfig) -> Tables[Rules]:
    """Build the tables of access rules from a node's configuration.

    :raises ConfigError: a rule cannot be used.
    """
    tables = [(None, config.access), *((TenantId(tenant.id), tenant.access) for tenant in config.tenants)]
    return {
        tenant: [(Endpoints([each.endpoint_id]), _make_rules(each)) for each in sections]
        for tenant, sections in tables
        if sections
    }


def find_rules(tables: Tables[Found], key: EndpointKey) -> list[Found]:
    """Return the operator's and the tenant's rules for an endpoint. A request has to pass both sets of rules."""
    found: list[Found] = []
    for tenant in (None, key.tenant):
        found += [rules for endpoints, rules in tables.get(tenant, ()) if key.endpoint in endpoints][:1]
    return found


def endpoint_warnings(config: ServerConfig, sections: Sequence[EndpointRules], origins: Sequence[str]) -> Iterator[str]:
    """Return a warning for each endpoint name or pattern whose rules probably never apply.

    :param origins: the file and line of each section.
    """
    domains = [*with_domain(config).proxy.domains, *(each for tenant in config.tenants for each in tenant.domains)]
    earlier: list[tuple[Endpoints, str, str]] = []
    for section, origin in zip(sections, origins, strict=True):
        name = section.endpoint_id
        # A wildcard in a name is covered only by a wildcard in an earlier pattern.
        hiding = next((each for each in earlier if name in each[0]), None)
        meant = _endpoint_meant(name, domains)
        if hiding is not None:
            yield (
                f"{origin}: the access rules of {name!r} never apply, because {hiding[1]!r} in {hiding[2]} comes first "
                "and covers it; move them up, or remove them"
            )
        elif meant != name:
            yield (
                f"{origin}: these access rules apply only to endpoints that are literally named {name!r}; write one "
                f"endpoint name in lower case, without its domain, and with only * as a wildcard, such as {meant!r}"
            )
        if hiding is None:
            earlier.append((Endpoints([name]), name, origin))


def _endpoint_meant(name: str, domains: Sequence[str]) -> str:
    """Guess which endpoint the user meant if ``name`` is a hostname, a list or a regular expression."""
    meant = re.split(r"[\s,;|?\[{(\\$]", name.lower().lstrip("^({"))[0]
    for pattern, _, endpoint in (domain.partition("=") for domain in (*domains, "*.localhost")):
        if meant == pattern and endpoint:
            return endpoint
        if pattern.startswith("*.") and meant.endswith(pattern[1:]):
            return endpoint or meant.removesuffix(pattern[1:])
    # Without domains, the first label of a host names the endpoint.
    return meant if domains else meant.partition(".")[0]


def _make_rules(section: EndpointRules) -> Rules:
    return Rules(list(map(make_rule, section.rules)))


class Access(Middleware):
    """The middleware that enforces the node's access rules."""

    __slots__ = ("_asked", "_end_sessions", "_errors", "_found", "_make_gate", "_route_of", "_tables")

    def __init__(
        self,
        errors: ErrorResponses,
        make_gate: Callable[[Rules, bool], Gate],
        route_of: Callable[[bytes], HostRoute],
        end_sessions: Callable[[str, Mapping[str, float]], None],
    ) -> None:
        """:param make_gate: creates the gate that enforces a set of rules, given whether they are a tenant's rules.
        :param route_of: returns the endpoints to which a host is routed.
        :param end_sessions: see :meth:`pico.node.proxy.logout.Logouts.end`.
        """
        self._end_sessions = end_sessions
        #: The gates that have seen each request in progress, including gates that a reload has since replaced.
        self._asked: dict[Exchange, Sequence[Gate]] = {}
        self._errors = errors
        #: The gates of recently requested endpoints. They depend only on the key and the tables; new tables clear them.
        self._found: BoundedDict[EndpointKey, Sequence[Gate]] = BoundedDict(_MAX_FOUND)
        self._make_gate = make_gate
        self._route_of = route_of
        self._tables: Tables[Gate] = {}

    @property
    def used(self) -> bool:
        """Whether this middleware is needed: there are access rules, or requests in progress that passed old rules."""
        return bool(self._tables or self._asked)

    def has_rules(self, key: EndpointKey) -> bool:
        """Return whether the node has access rules for an endpoint."""
        return bool(self._gates_of(key))

    def use_rules(self, tables: Tables[Rules]) -> None:
        """Apply these access rules to new requests."""
        self._found.clear()
        self._tables = {
            tenant: [(endpoints, self._make_gate(rules, tenant is not None)) for endpoints, rules in sections]
            for tenant, sections in tables.items()
        }

    def reached(self, exchange: Exchange, route: HostRoute) -> Response | Literal[Stage.PENDING] | None:
        gates, _ = self._begin(exchange, route)
        for gate in gates:
            response = gate.request(exchange)
            if response is not None:
                return response
        return None

    def refuses(self, exchange: Exchange, route: HostRoute) -> bool:
        if any(gate.is_verifying(exchange) for gate in self._asked.get(exchange, ())):
            return False  # After that decision, reached() applies the current rules.
        gates, former = self._begin(exchange, route)
        return any(gate.refuses(exchange, former) for gate in gates)

    def _begin(self, exchange: Exchange, route: HostRoute) -> tuple[Sequence[Gate], Sequence[Gate]]:
        """Return the gates (the objects that each enforce one set of access rules) that a request has to pass now, and
        the gates that have already seen the request.
        """
        key = exchange.endpoint
        if key.endpoint in route.endpoints[1:]:
            # An agent of *.previews also serves names that have rules of their own.
            key = key_of(key.tenant, route.endpoints[0])
        gates = self._gates_of(key)
        by_host = self._route_of(exchange.head.host or b"")
        if by_host.endpoints and by_host.endpoints[0] != key.endpoint:
            # The service may choose a site by the host, whatever endpoint a header names.
            others = self._gates_of(key_of(by_host.tenant or key.tenant, by_host.endpoints[0]))
            gates = [*gates, *(gate for gate in others if gate not in gates)]
        former = self._asked.get(exchange, ())
        if gates or former:
            self._asked[exchange] = [*gates, *(gate for gate in former if gate not in gates)]
        return gates, former

    def own_path(self, exchange: Exchange) -> None:
        head = exchange.head
        if head.path != LOGOUT_TARGET or is_from_elsewhere(head):
            return
        route = self._route_of(head.host or b"")
        keys = [key_of(route.tenant, endpoint) for endpoint in (*route.endpoints, route.literal) if endpoint]
        # The rules of a host also protect the wildcard endpoint that serves the host.
        for gate, key in product({gate for each in keys for gate in self._gates_of(each)}, keys):
            self._end_sessions(route.tenant, gate.sessions_held(exchange, key))

    def pending_received(self, exchange: Exchange) -> None:
        for gate in self._asked.get(exchange, ()):
            gate.pending_received(exchange)

    def check_connections(self) -> None:
        """Close the connections whose permission has ended, for example because their token was revoked."""
        for gate in {gate for gates in self._asked.values() for gate in gates}:
            gate.check_connections()

    def pending_timed_out(self, exchange: Exchange) -> None:
        for gate in self._asked.get(exchange, ()):
            gate.pending_timed_out(exchange)

    def request_lines(self, exchange: Exchange, lines: list[bytes]) -> list[bytes]:
        gates = self._asked.get(exchange)
        if not gates:
            return lines
        lines = [kept for line in lines if (kept := _filter_header(line))]
        for gate in gates:
            lines = gate.request_lines(exchange, lines)
        # Only a check rule can have added these lines. An agent with rules takes them for forged unless it is told.
        identity = [
            line for line in lines if line[:1] in _FILTERED_INITIALS and line.lower().startswith(IDENTITY_HEADERS)
        ]
        return [*lines, *(IDENTITY_HEADER + b": " + line for line in identity)] if identity else lines

    def response(self, exchange: Exchange, head: ResponseHead, lines: list[bytes]) -> list[bytes]:
        for gate in self._asked.get(exchange, ()):
            lines = [*gate.response_lines(exchange, head.status, lines)]
        return lines

    def finished(self, exchange: Exchange) -> None:
        for gate in self._asked.pop(exchange, ()):
            gate.finished(exchange)
        if exchange.rule:
            self._errors.count("path" if exchange.status == 400 else "authorization")

    def refusal_of(self, key: EndpointKey, client: str, has_token: bool) -> str:
        """Return the access rule that refuses a TCP or UDP client, or an empty string if the client is allowed."""
        return next(filter(None, (gate.refusal_of(client, has_token=has_token) for gate in self._gates_of(key))), "")

    def _gates_of(self, key: EndpointKey) -> Sequence[Gate]:
        found = self._found.get(key)
        if found is None:
            found = find_rules(self._tables, key)
            self._found.put(key, found)
        return found


def _filter_header(line: bytes) -> bytes:
    """Remove the node's cookies from a header line, or return an empty line if the header must be dropped."""
    if line[:1] not in _FILTERED_INITIALS:
        return line
    name = line.partition(b":")[0].lower()
    if name == b"cookie":
        return without_node_cookies(line)
    return b"" if is_misleading(name) else line
