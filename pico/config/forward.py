"""The configuration of ``pico forward`` and of its gateway."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.addresses import parse_local
from pico.config.connect import ForwardConnect
from pico.config.fields import Traits
from pico.config.kinds import Count, Kind, parse_full_name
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

    port: Annotated[Count, "The gateway's port on 127.0.0.1 and ::1.", Traits(most=65_535)] = 7000
    max_addresses: Annotated[Count, "Maximum number of open addresses. Each needs a file descriptor."] = 10_000


class ForwardConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of ``pico forward``."""

    ports: Annotated[
        tuple[ForwardedPort, ...],
        Kind.FORWARDS,
        "Ports for pico forward start, such as 5432/my-postgres.",
        Traits(items=ForwardedPort, short_form=parse_forward),
    ] = ()
    gateway: GatewayConfig = GatewayConfig()
    connect: ForwardConnect = ForwardConnect()
    log: Log = Log()
