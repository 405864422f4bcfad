"""The access rules of an endpoint, and what they decide about a request.

Rules are checked in order, and the first match wins. A request that matches no rule is denied. A rule matches if its
path, method and address all match. If the result depends on how the service reads the path
(:mod:`pico.access.paths`), the request is ambiguous and gets status 400.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

import attrs

from pico.access.auth_methods import AuthMethod, CheckAuth, auth_methods_of
from pico.access.paths import Match, PathPattern, RequestPath
from pico.base.bounded import BoundedDict
from pico.config.access import AccessRule
from pico.config.kinds import EVERYONE
from pico.errors import ConfigError

Networks = Sequence[IPv4Network | IPv6Network]

_ANY_PATH: Final = PathPattern.parse("/*")


class Verdict(enum.Enum):
    """The outcome of the access rules for a request. Each value describes what happens to the request."""

    ALLOW = "goes on"
    DENY = "403"
    ASK = "goes on with credentials"
    AMBIGUOUS = "400, because services read its path differently"


@attrs.frozen
class Rule:
    """One access rule: its conditions, and its verdict for the requests that match them.

    :ivar origin: where the rule was written, as a file and line or as a flag.
    :ivar networks: the client's address must be in one of these networks; ``None`` matches any client, known or not.
    :ivar paths: the request's path must match one of these patterns; empty matches any path.
    :ivar methods: the HTTP methods that match; empty matches any method.
    :ivar auth_methods: the authentication methods that admit a client, if the verdict is :attr:`Verdict.ASK`.
    """

    verdict: Verdict
    origin: str
    networks: Networks | None = None
    paths: Sequence[PathPattern] = ()
    methods: frozenset[str] = frozenset()
    auth_methods: Sequence[AuthMethod] = ()

    def __str__(self) -> str:
        """Describe the rule as it is written in a configuration, without its secrets."""
        clients = ", ".join(map(str, self.networks)) if self.networks is not None else EVERYONE
        if self.auth_methods:
            text = " or ".join(map(str, self.auth_methods))
            text += f" from {clients}" if self.networks is not None else ""
        else:
            text = f"{'allow' if self.verdict is Verdict.ALLOW else 'deny'}: {clients}"
        if self.paths:
            text += f" on {', '.join(map(str, self.paths))}"
        return f"{text} ({', '.join(sorted(self.methods))})" if self.methods else text

    def match(self, path: RequestPath, method: str, client: IPv4Address | IPv6Address | None) -> Match:
        """Return whether a request meets this rule's conditions on path, method and client address: ``ALWAYS``,
        ``NEVER``, or ``SOMETIMES`` if that depends on the backend service's path normalization.
        """
        if self.methods and method not in self.methods:
            return Match.NEVER
        if self.networks is not None and (client is None or not any(client in network for network in self.networks)):
            return Match.NEVER
        return max((pattern.match(path) for pattern in self.paths), default=Match.ALWAYS)

    def asks_for(self, auth_methods: tuple[type[AuthMethod], ...]) -> bool:
        """Whether this rule has an authentication method that is an instance of one of the given classes."""
        return any(isinstance(auth_method, auth_methods) for auth_method in self.auth_methods)

    def hides(self, later: Rule) -> bool:
        """Whether this rule matches every request that a later rule matches, so that the later rule never applies."""
        if self.methods and not (later.methods and later.methods <= self.methods):
            return False
        if self.networks is not None and not (
            later.networks is not None and all(_is_within(each, self.networks) for each in later.networks)
        ):
            return False
        paths = later.paths or (_ANY_PATH,)
        return not self.paths or all(any(own.covers(path) for own in self.paths) for path in paths)


@attrs.frozen
class Decision:
    """The verdict of the access rules about one request.

    :ivar rule: the rule that matched; ``None`` if no rule did, the path is ambiguous or the address is unknown.
    :ivar reason: explains a decision that has no rule.
    """

    verdict: Verdict
    rule: Rule | None = None
    reason: str = "no rule fits"

    def __str__(self) -> str:
        """Return where the deciding rule was written, or the rule itself if a program has created it."""
        return (self.rule.origin or str(self.rule)) if self.rule is not None else self.reason


#: Rules that depend on the client's address deny a request whose address is unknown.
_NO_ADDRESS: Final = Decision(Verdict.DENY, reason="the client's address is unknown")
_AMBIGUOUS: Final = Decision(Verdict.AMBIGUOUS, reason="the path is ambiguous")
_NO_RULE: Final = Decision(Verdict.DENY)


#: The number of decisions that are cached, and the maximum length of the method and path of a cached decision.
_MAX_DECIDED: Final = 1024
_MAX_REMEMBERED: Final = 256


class Rules:
    """The access rules of one endpoint, in order.

    :ivar needs_address: whether the rules need the client's IP address to decide.
    :ivar needs_http: the first rule that makes sense only for HTTP, because it has a path, a method or credentials.
    :ivar always: the decision for every request, if the first rule has no conditions.
    """

    def __init__(self, rules: Sequence[Rule]) -> None:
        self.rules = rules
        # A service that decides would take an unknown client for the agent itself.
        self.needs_address = self.ask_for((CheckAuth,)) or any(rule.networks is not None for rule in rules)
        only_http = (rule for rule in rules if rule.paths or rule.methods or rule.verdict is Verdict.ASK)
        self.needs_http = next(only_http, None)
        first = rules[0] if rules else None
        has_conditions = first is None or self.needs_address or first.paths or first.methods
        self.always = None if first is None or has_conditions else Decision(first.verdict, first)
        #: Recent decisions by method, path and client. These are all inputs of a decision, and rules never change.
        self._decided: BoundedDict[tuple[bytes, bytes, str], Decision] = BoundedDict(_MAX_DECIDED)

    def ask_for(self, auth_methods: tuple[type[AuthMethod], ...]) -> bool:
        """Whether any rule uses one of these authentication methods."""
        return any(rule.asks_for(auth_methods) for rule in self.rules)

    def decide(self, method: bytes, target: bytes, client: str) -> Decision:
        """Decide whether a request is allowed, denied, or needs credentials.

        :param client: the client's IP address as the node has determined it; empty if unknown.
        """
        if self.always is not None:
            return self.always
        path = target.partition(b"?")[0]
        decision = self._decided.get((method, path, client))
        if decision is None:
            decision = self._decide(method, path, client)
            if len(method) + len(path) <= _MAX_REMEMBERED:
                self._decided.put((method, path, client), decision)
        return decision

    def _decide(self, method: bytes, path: bytes, client: str) -> Decision:
        address = _parse(client)
        if address is None and self.needs_address:
            return _NO_ADDRESS
        # Some services accept methods in any case.
        name = method.decode("latin-1").upper()
        parsed = RequestPath.parse(path)
        decision, *others = self._possible(parsed, name, address)
        # An authentication service has path rules of its own, and may take /public/../admin for a public path.
        if not parsed.prefix and decision.rule is not None and decision.rule.asks_for((CheckAuth,)):
            return _AMBIGUOUS
        return decision if all(_agree(decision, other) for other in others) else _AMBIGUOUS

    def decide_stream(self, client: str) -> Decision:
        """Return whether the access rules allow or deny a TCP, TLS or UDP connection from the IP address ``client``.
        The connection is denied if any rule needs HTTP, because it has a path, a method or credentials.
        """
        return (
            Decision(Verdict.DENY, self.needs_http) if self.needs_http is not None else self.decide(b"", b"/", client)
        )

    def _possible(self, path: RequestPath, method: str, client: IPv4Address | IPv6Address | None) -> Iterator[Decision]:
        """Yield every decision that could result, depending on how the service interprets the path."""
        for rule in self.rules:
            match = rule.match(path, method, client)
            if match is not Match.NEVER:
                yield Decision(rule.verdict, rule)
            if match is Match.ALWAYS:
                return
        yield _NO_RULE


def _is_within(network: IPv4Network | IPv6Network, others: Networks) -> bool:
    return any(network.network_address in other and network.prefixlen >= other.prefixlen for other in others)


def _agree(one: Decision, other: Decision) -> bool:
    """Return whether two access decisions have the same effect. Different rules that ask for credentials do not,
    because each accepts different guest links.
    """
    return one.verdict is other.verdict and (one.verdict is not Verdict.ASK or one.rule is other.rule)


def _network(text: str) -> IPv4Network | IPv6Network:
    """Read a network. Clients with IPv4-mapped addresses count as IPv4 clients, so such a network is converted, too."""
    network = ip_network(text, strict=False)
    mapped = network.network_address.ipv4_mapped if isinstance(network, IPv6Network) else None
    return network if mapped is None else IPv4Network((mapped, network.prefixlen - 96))


def _parse(client: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(client)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def make_rule(line: AccessRule) -> Rule:
    """Create a rule from its configuration.

    :raises ConfigError: the rule is invalid. The message names its file and line.
    """
    if line.problem:
        raise ConfigError(f"{line.origin}: access: {line.problem}" if line.origin else f"access: {line.problem}")
    clients = line.allow or line.deny
    networks = line.address if clients in ((), (EVERYONE,)) else clients
    methods = frozenset(method.upper() for method in line.method)
    return Rule(
        Verdict.ALLOW if line.allow else Verdict.DENY if line.deny else Verdict.ASK,
        line.origin,
        list(map(_network, networks)) if networks else None,
        [PathPattern.parse(path) for path in line.path],
        methods | {"HEAD"} if "GET" in methods else methods,
        auth_methods_of(line),
    )
