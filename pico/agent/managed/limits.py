"""Turns an instruction into the settings of a listener, and keeps its connections within the customer's targets."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Collection, Sequence
from errno import EADDRNOTAVAIL
from functools import lru_cache
from typing import Final

from pico.config.addresses import Address, ServiceAddress, is_ip, parse_service_of, protocol_in
from pico.config.kinds import MAX_COUNT, Kind, parse_endpoint
from pico.config.listener import HTTPClient, ListenerConfig, ServiceTLS
from pico.config.targets import Targets, is_host, plain_address
from pico.errors import ConfigError
from pico.net.lookup import IPAddress
from pico.wire.check_in import MAX_TARGETS, ManagedService

_SCHEMES: Final = ("http://", "https://", "tcp://", "udp://")

#: The maximum length of all targets together, which leaves room in a report for the services.
_MAX_TARGETS_LENGTH: Final = 3000

#: The number of dialled addresses that are remembered for each service.
_MAX_DIALLED: Final = 256

#: The beginning of the refusal of an address that the customer could allow. The address follows.
OUTSIDE: Final = "does not allow "


class NotAllowed(OSError):
    """The agent refuses an instruction or an address. The message continues a sentence that begins with its name."""


def make_targets(written: Sequence[str]) -> Targets:
    """:raises ConfigError: there are too many targets."""
    if len(written) > MAX_TARGETS or sum(map(len, written)) > _MAX_TARGETS_LENGTH:
        raise ConfigError(
            f"targets: at most {MAX_TARGETS} targets with {_MAX_TARGETS_LENGTH} characters in all are allowed; "
            "combine addresses into networks"
        )
    return Targets(written)


def listener_for(service: ManagedService) -> tuple[ListenerConfig, ServiceAddress]:
    """Return the settings of a managed service, and its address, which is always a host and a port.

    :raises NotAllowed: the instruction is invalid.
    """
    try:
        if parse_endpoint(service.endpoint) != service.endpoint:
            raise ValueError("the endpoint's name has spaces around it")
        if not (service.address.startswith(_SCHEMES) and service.address.isprintable()):
            raise ValueError(f"the address must begin with one of {', '.join(_SCHEMES)}")
        protocol = protocol_in(service.address)
        address = parse_service_of(protocol, service.address)
        if not (address.is_on_network and is_host(address.host)):
            raise ValueError("the host must be a name, or an IP address in its usual form")
        if not (service.host.isascii() and service.host.isprintable()) or " " in service.host:
            raise ValueError("the Host header must be visible ASCII")
        Kind.HOST.parse(service.host)
    except ValueError as error:
        raise NotAllowed(f"does not understand the service: {error}") from None
    config = ListenerConfig(
        endpoint_id=service.endpoint,
        addr=service.address,
        protocol=protocol,
        host_header=service.host,
        response_timeout=service.timeout,
        tls=ServiceTLS(insecure_skip_verify=service.insecure, legacy=service.legacy_tls, authorities=service.ca),
        http_client=HTTPClient(max_conns=min(service.max_conns, MAX_COUNT)),
    )
    return config, address


@lru_cache(maxsize=256)
def only_names_node(host: bytes, endpoint: str, node_names: tuple[str, ...], proxy_port: int) -> bool:
    """Return whether a ``Host`` header says nothing about an endpoint; see :class:`pico.wire.check_in.Instructions`."""
    found = re.fullmatch(r"\[?(.*?)\]?\.?(?::([0-9]{1,5}))?", host.decode("latin-1").lower())
    if found is None or found[1].startswith(f"{endpoint.lower()}."):
        return False
    return found[1] in node_names or (found[2] == str(proxy_port) and (is_ip(found[1]) or "." not in found[1]))


class DialLimits:
    """The addresses that an agent may dial for its fleet's operator.

    :ivar targets: is replaced by a reload.
    """

    def __init__(self, targets: Targets, own_ports: Callable[[], Collection[int]]) -> None:
        """:param own_ports: returns the ports of the agent's inspector and of its health and metrics."""
        self.targets = targets
        self._own_ports = own_ports

    def permits(self, service: ServiceAddress, address: str) -> bool:
        is_own = service.port in self._own_ports() and _is_this_machine(address)
        return self.targets.permits(service.host, address, service.port, is_own_port=is_own)


class Guard:
    """Applies the limits to the connections of one service."""

    def __init__(self, limits: DialLimits, service: ServiceAddress) -> None:
        self._limits = limits
        self._service = service
        self._permitted: set[str] = set()

    def check(self) -> None:
        """Raise :class:`NotAllowed` if the service is outside the limits, whatever its name resolves to."""
        service = self._service
        limits = self._limits
        if is_ip(service.host):
            is_possible = limits.permits(service, service.host)
        else:
            is_possible = limits.targets.may_permit(service.host, service.port)
        if not is_possible:
            raise self._refusal()

    def permit(self, found: list[IPAddress]) -> list[IPAddress]:
        """Return those of a name's addresses that may be dialled.

        :raises NotAllowed: there is none.
        """
        permitted = [each for each in found if self._limits.permits(self._service, each.host)]
        if not permitted:
            raise self._refusal()
        if len(self._permitted) < _MAX_DIALLED:
            self._permitted.update(each.host for each in permitted)
        return permitted

    def still_holds(self) -> bool:
        """Return whether the present limits surely cover all connections that may be open."""
        return len(self._permitted) < _MAX_DIALLED and all(
            self._limits.permits(self._service, each) for each in self._permitted
        )

    def _refusal(self) -> NotAllowed:
        return NotAllowed(f"{OUTSIDE}{Address(self._service.host, self._service.port)}")


def _is_this_machine(text: str) -> bool:
    """Return whether an address may belong to this machine. No packet is sent."""
    address = plain_address(text)
    if address.is_loopback or address.is_link_local:
        return True
    try:
        with socket.socket(socket.AF_INET if address.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM) as trial:
            trial.bind((str(address), 0))
    except OSError as error:
        return error.errno != EADDRNOTAVAIL
    return True
