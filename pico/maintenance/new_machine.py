"""Finds the settings of a backup that describe its former server, and that would not work on this machine."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from pico.config.addresses import Address, parse_address
from pico.config.exposure import with_addresses
from pico.config.keys import keys_of
from pico.config.kinds import Kind
from pico.config.server import ServerConfig
from pico.maintenance.settings_file import Value
from pico.net.addresses import outbound_host
from pico.net.lookup import is_address
from pico.node.cluster.neighbours import stored_neighbours
from pico.node.gossip.seeds import parse_seed

#: Seconds in which another node has to accept a connection to count as running.
_PROBE_TIMEOUT: Final = 2.0


class Adjustment(NamedTuple):
    """A new value for a setting, or with ``None`` its removal."""

    setting: str
    value: Value | None
    reason: str

    def __str__(self) -> str:
        if self.value is None:
            return f"removed {self.setting}, because {self.reason}"
        text = self.value if isinstance(self.value, str) else ", ".join(self.value)
        return f"set {self.setting} to {text}, because {self.reason}"


def find_running_nodes(config: ServerConfig, state_dir: Path) -> list[str]:
    """Return the addresses of the nodes that a backup knows, and that accept connections."""
    port = parse_address(with_addresses(config).cluster.gossip.bind_addr).port
    seeds = [parse_seed(each, port) for each in config.cluster.join]
    known = list(dict.fromkeys([*seeds, *stored_neighbours(state_dir)]))
    with ThreadPoolExecutor() as threads:
        answers = list(threads.map(_accepts_connections, known))
    return [str(Address(*address)) for address, is_running in zip(known, answers, strict=True) if is_running]


def _accepts_connections(address: tuple[str, int]) -> bool:
    with suppress(OSError), socket.create_connection(address, _PROBE_TIMEOUT):
        return True
    return False


def adjustments(config: ServerConfig, running: Sequence[str]) -> Iterator[Adjustment]:
    """Yield the changes that a backup's configuration needs here.

    :param running: the result of :func:`find_running_nodes`.
    """
    if running and tuple(running) != config.cluster.join:
        yield Adjustment("cluster.join", running, "the cluster runs there")
    elif config.cluster.join and not running:
        yield Adjustment("cluster.join", None, f"no node responds at {', '.join(config.cluster.join)}")
    folder = os.path.dirname(config.log.path)
    if folder and not os.path.isdir(folder):
        yield Adjustment("log.path", None, f"{folder} does not exist")
    for leaf in keys_of(ServerConfig).leaves:
        if leaf.setting.kind not in (Kind.ADDRESS, Kind.ADVERTISE) or not leaf.value_in(config):
            continue
        address = parse_address(str(leaf.value_in(config)))
        if address.is_everywhere or _is_own(address.host):
            continue
        reason = f"{address.host} is not an address of this machine"
        if leaf.setting.kind is Kind.ADDRESS:
            host = "127.0.0.1" if leaf.path[0] == "admin" else successor_of(address.host, outbound_host())
            yield Adjustment(leaf.dotted, str(Address(host, address.port)), reason)
        elif leaf.path[0] in ("admin", "cluster") or is_address(address.host):
            # A hostname for clients or agents stays, because it moves with its DNS record.
            yield Adjustment(leaf.dotted, None, reason)


def successor_of(former: str, own: str) -> str:
    """Return the host on which a port listens in place of ``former``. A private port never becomes public.

    :param own: this machine's main address; empty if it has none.
    """
    was_public = is_address(former) and ip_address(former).is_global
    if own and (was_public or not ip_address(own).is_global):
        return own
    return "127.0.0.1"


def _is_own(host: str) -> bool:
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
            return True
    return False
