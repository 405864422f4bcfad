"""The conditions of access rules: the path, the method and the client's address.

To add a condition, add its setting to :class:`pico.config.access.AccessRule`, and its class to :data:`CONDITIONS`.
Shortcuts, caches and warnings know only the :class:`Condition` interface. A condition sees nothing but a
:class:`RuleInput`, which is parsed from the key under which the decision is cached.
"""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import ClassVar, Final, Self

import attrs

from pico.access.paths import Match, PathPattern, RequestPath

Networks = Sequence[IPv4Network | IPv6Network]


@attrs.frozen
class RuleInput:
    """Everything about a request that conditions can examine.

    :ivar method: in upper case, because some services accept methods in any case.
    :ivar client: ``None`` if the client's address is unknown.
    """

    method: str
    path: RequestPath
    client: IPv4Address | IPv6Address | None

    @classmethod
    def parse(cls, method: bytes, target: bytes, client: str) -> RuleInput:
        return cls(method.decode("latin-1").upper(), RequestPath.parse(target), _parse_client(client))


class Source(enum.Enum):
    """Where the value that a condition examines comes from."""

    REQUEST_LINE = "the method or the path, which are the same for all clients that ask for a resource"
    ADDRESS = "the client's address, which TCP and UDP clients have too"


class Condition(ABC):
    """Restricts the requests that a rule matches."""

    source: ClassVar[Source]

    @classmethod
    @abstractmethod
    def parse(cls, values: Sequence[str]) -> Self:
        """Create the condition from the validated values of its setting."""

    @abstractmethod
    def __str__(self) -> str:
        """Describe the condition as a part of its rule, such as ``on /admin/*``."""

    @abstractmethod
    def match(self, request: RuleInput) -> Match:
        """Return whether a request meets the condition; ``SOMETIMES`` if that depends on the service."""

    @abstractmethod
    def covers(self, other: Self) -> bool:
        """Return whether every request that meets another condition of the same class also meets this condition."""

    @property
    def matches_everything(self) -> bool:
        """Whether the condition excludes no request, as the path ``/*`` does."""
        return False


@attrs.frozen
class AddressCondition(Condition):
    """The client's address must be known, and in one of the networks."""

    source: ClassVar[Source] = Source.ADDRESS
    networks: Networks

    @classmethod
    def parse(cls, values: Sequence[str]) -> Self:
        return cls(tuple(map(_parse_network, values)))

    def __str__(self) -> str:
        return f"from {', '.join(map(str, self.networks))}"

    def match(self, request: RuleInput) -> Match:
        client = request.client
        if client is not None and any(client in each for each in self.networks):
            return Match.ALWAYS
        return Match.NEVER

    def covers(self, other: Self) -> bool:
        return all(
            any(network.network_address in own and network.prefixlen >= own.prefixlen for own in self.networks)
            for network in other.networks
        )

    @property
    def matches_everything(self) -> bool:
        # Rules with addresses deny a client whose address is unknown before any rule is matched.
        return {network.version for network in self.networks if network.prefixlen == 0} == {4, 6}


@attrs.frozen
class PathCondition(Condition):
    """The request's path must match one of the patterns."""

    source: ClassVar[Source] = Source.REQUEST_LINE
    patterns: Sequence[PathPattern]

    @classmethod
    def parse(cls, values: Sequence[str]) -> Self:
        return cls(tuple(map(PathPattern.parse, values)))

    def __str__(self) -> str:
        return f"on {', '.join(map(str, self.patterns))}"

    def match(self, request: RuleInput) -> Match:
        return max(pattern.match(request.path) for pattern in self.patterns)

    def covers(self, other: Self) -> bool:
        return all(any(own.covers(pattern) for own in self.patterns) for pattern in other.patterns)

    @property
    def matches_everything(self) -> bool:
        return any(pattern.below and not pattern.literal for pattern in self.patterns)


@attrs.frozen
class MethodCondition(Condition):
    """The request must have one of the HTTP methods. ``GET`` includes ``HEAD``."""

    source: ClassVar[Source] = Source.REQUEST_LINE
    methods: frozenset[str]

    @classmethod
    def parse(cls, values: Sequence[str]) -> Self:
        methods = frozenset(method.upper() for method in values)
        return cls(methods | {"HEAD"} if "GET" in methods else methods)

    def __str__(self) -> str:
        return f"({', '.join(sorted(self.methods))})"

    def match(self, request: RuleInput) -> Match:
        return Match.ALWAYS if request.method in self.methods else Match.NEVER

    def covers(self, other: Self) -> bool:
        return other.methods <= self.methods


#: The class of each condition by the name of its setting, in the order in which rules are described.
CONDITIONS: Final[Mapping[str, type[Condition]]] = {
    "address": AddressCondition,
    "path": PathCondition,
    "method": MethodCondition,
}


def _parse_network(text: str) -> IPv4Network | IPv6Network:
    """Read a network. Clients with IPv4-mapped addresses count as IPv4 clients, so such a network is converted, too."""
    network = ip_network(text, strict=False)
    mapped = network.network_address.ipv4_mapped if isinstance(network, IPv6Network) else None
    return network if mapped is None else IPv4Network((mapped, network.prefixlen - 96))


def _parse_client(client: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(client)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
