"""The configuration of ``pico forward`` and of its gateway."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.addresses import parse_local
from pico.config.connect import ForwardConnect
from pico.config.fields import Traits
from pico.config.kinds import Bool, Count, Duration, Kind, parse_full_name
from pico.config.sections import Log
from pico.config.text import quoted


class ForwardedPort(msgspec.Struct, frozen=True, kw_only=True):
    """A port of this machine, and the service that it leads to."""

    addr: Annotated[
        str,
        Kind.LOCAL,
        "Where to listen: a port of this machine, or host:port to let others connect.",
        Traits(required=True, unique=True),
    ] = ""
    endpoint_id: Annotated[
        str, Kind.FULL_NAME, "Name of the endpoint, optionally with its tenant, as in acme/db.", Traits(required=True)
    ] = ""
    protocol: Annotated[
        str, Kind.PROTOCOL, "Protocol of the endpoint: http, udp, or tcp for any other protocol that runs over TCP."
    ] = "tcp"

    def overlaps(self, other: "ForwardedPort") -> bool:
        """Return whether the two cannot both listen, or a client could take one for the other."""
        first = parse_local(self.addr)
        second = parse_local(other.addr)
        if not first.port or first.port != second.port or (self.protocol == "udp") != (other.protocol == "udp"):
            return False
        hosts = {first.host, second.host}
        is_loopback = "localhost" in hosts and hosts <= {"localhost", "127.0.0.1", "::1"}
        return len(hosts) == 1 or is_loopback or not hosts.isdisjoint(("0.0.0.0", "::"))


def parse_forward(text: str) -> ForwardedPort:
    """Read ``ADDR/ENDPOINT``.

    :raises ValueError: for any other text.
    """
    addr, slash, endpoint = text.strip().partition("/")
    if not slash:
        raise ValueError(f"{quoted(text)} is not ADDR/ENDPOINT, such as 5432/my-postgres")
    parse_local(addr)
    return ForwardedPort(addr=addr.strip(), endpoint_id=parse_full_name(endpoint))


class GatewayConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of pico forward gateway."""

    port: Annotated[
        Count,
        "The gateway's port on 127.0.0.1 and ::1. On a Mac where AirPlay has the default port, it uses 7001.",
        Traits(most=65_535),
    ] = 7000
    max_addresses: Annotated[Count, "Maximum number of open addresses. Each needs a file descriptor."] = 10_000
    grace_period: Annotated[Duration, "On shutdown, how long to keep serving while connections are open."] = 25.0


class ForwardConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of ``pico forward``."""

    ports: Annotated[
        tuple[ForwardedPort, ...],
        Kind.FORWARDS,
        "Ports for pico forward start, such as 5432/my-postgres.",
        Traits(items=ForwardedPort, short_form=parse_forward),
    ] = ()
    gateway: GatewayConfig = GatewayConfig()
    trust_address_bar: Annotated[
        Bool,
        "Open every page that a browser reports as typed, without asking. This is for automated browsers, because it "
        "also lets a page redirect the browser to another customer's device.",
    ] = False
    connect: ForwardConnect = ForwardConnect()
    log: Log = Log()
