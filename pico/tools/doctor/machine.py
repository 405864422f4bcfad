"""Checks of this machine and process: open files, clock, congestion control, supervisor and the systemd unit."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import TypeVar

import attrs
import msgspec
from msgspec.structs import replace

from pico.base.systemd import notification_socket, parse_supervision
from pico.config.keys import SERVER, Program, keys_of
from pico.config.kinds import Kind
from pico.config.load import Loaded
from pico.config.server import ServerConfig
from pico.net.congestion import BBR
from pico.tools.doctor.finding import Finding, fail, ok, warn
from pico.tools.doctor.open_files import OTHER_FILES, OpenFiles

if sys.platform != "win32":
    import pwd

#: A system clock that shows a time before this date, the first release, has not been set.
_EARLIEST = datetime(2024, 4, 1, tzinfo=UTC)

#: Seconds by which two clocks may differ.
_TOLERANCE = 60.0

_SET_CLOCK = "synchronize it, for example with timedatectl set-ntp true or chrony"


#: The number of connections of each kind that a node should be able to accept if its limits are left at the defaults.
_ENOUGH = 200

#: A node's limit for each kind of connection is never lowered below this number.
_FEW = 8


def limits_on_connections(config: ServerConfig) -> Sequence[int]:
    """Return a node's limits on client connections, tunnels, tunnel handshakes and admin connections."""
    upstream = config.upstream
    return (
        config.proxy.http.max_connections,
        upstream.max_tunnels,
        upstream.max_handshakes,
        config.admin.max_connections,
    )


_DEFAULTS = limits_on_connections(ServerConfig())


def files_of_node(config: ServerConfig) -> OpenFiles:
    """Estimate the file descriptors that a node needs from its connection limits and ports. A limit that is left at its
    default is capped in the estimate, because :func:`fit_connections` can lower it.
    """
    limits = zip(limits_on_connections(config), _DEFAULTS, strict=True)
    count = sum(min(limit, _ENOUGH) if limit == default else limit for limit, default in limits)
    count += sum(len(ports.numbers) for _, ports in config.proxy.client_ports)
    return OpenFiles(count + OTHER_FILES, "proxy.http.max_connections and upstream.max_tunnels")


def fit_connections(config: ServerConfig, limit: float) -> ServerConfig:
    """Lower a node's connection limits so that all connections together fit within a file descriptor limit.

    Limits that the operator has chosen are lowered only if changing the defaults is not enough.
    """
    given = limits_on_connections(config)
    if limit >= sum(given) + OTHER_FILES:
        return config
    fits = limit >= files_of_node(config).count
    chosen = [fits and each != default for each, default in zip(given, _DEFAULTS, strict=True)]
    least = [each if keep else min(each, _FEW) for each, keep in zip(given, chosen, strict=True)]
    # A backend's requests to the admin port must not be refused to gain a few places for others.
    if fits:
        least[-1] = max(least[-1], min(given[-1], int(limit) // 40))
    share = max(0.0, (limit - OTHER_FILES - sum(least)) / max(1, sum(given) - sum(least)))
    clients, tunnels, handshakes, operators = (
        few + int((each - few) * share) for each, few in zip(given, least, strict=True)
    )
    proxy = config.proxy
    upstream = config.upstream
    admin = config.admin
    return replace(
        config,
        proxy=replace(proxy, http=replace(proxy.http, max_connections=clients)),
        upstream=replace(upstream, max_tunnels=tunnels, max_handshakes=handshakes),
        admin=replace(admin, max_connections=operators),
    )


def judge_clock(now: float) -> Finding:
    """Return a failed check result if the system time ``now`` is implausibly far in the past, and otherwise an OK
    result.
    """
    moment = datetime.fromtimestamp(now, UTC)
    text = f"{moment:%Y-%m-%d %H:%M:%S} UTC"
    if moment < _EARLIEST:
        return fail("clock", f"not set: {text}", _SET_CLOCK)
    return ok("clock", text)


def judge_congestion_control(algorithm: str | None, *, bbr: bool) -> list[Finding]:
    """Report the congestion control algorithm of tunnels. Tunnels work with any algorithm, so this never warns.

    :param algorithm: ``None`` if the system does not say.
    :param bbr: whether the configuration asks for BBR.
    """
    if algorithm is None:
        return []
    text = f"tunnels use {algorithm}"
    if bbr and algorithm != BBR:
        text += (
            "; BBR is faster on lines that lose packets: run modprobe tcp_bbr, and make sure that "
            "net.ipv4.tcp_allowed_congestion_control lists bbr"
        )
    return [ok("congestion control", text)]


def compare_clocks(now: float, date: str) -> list[Finding]:
    """Compare the local clock with a node's Date header. A missing or malformed header is ignored."""
    try:
        apart = now - parsedate_to_datetime(date).timestamp()
    except ValueError:
        return []
    if abs(apart) <= _TOLERANCE:
        return []
    text = f"{abs(apart):,.0f}s {'ahead of' if apart > 0 else 'behind'} the node's clock"
    return [warn("clock", text, f"find out which one is wrong, because the node may reject tokens; {_SET_CLOCK}")]


def check_supervisor(environment: Mapping[str, str]) -> list[Finding]:
    """Check that the supervisor's notification socket, if there is one, accepts connections. No notification is
    sent.
    """
    supervision = parse_supervision(environment, os.getpid())
    address = supervision.address
    if not address:
        return []
    with closing(notification_socket()) as probe:
        try:
            probe.connect("\0" + address[1:] if address.startswith("@") else address)
        except OSError as error:
            text = f"NOTIFY_SOCKET={address} accepts no notifications: {error.strerror}"
            return [fail("supervisor", text, "start the program with systemd (Type=notify), or unset the variable")]
    watchdog = f", with a watchdog timeout of {supervision.watchdog:g}s" if supervision.watchdog else ""
    return [ok("supervisor", f"accepts notifications at {address}{watchdog}")]


Config = TypeVar("Config", bound=msgspec.Struct)

#: The user whose permissions stand in for the user of a systemd unit with ``DynamicUser=yes``.
_NOBODY = "nobody"

#: The files that systemd hides from services with ``ProtectHome=yes``.
_HOMES = ("/home/", "/root/", "/run/user/")


@attrs.frozen
class Unit:
    """The settings of a systemd unit that determine which files it can read.

    :ivar copied: the files that systemd copies for the unit (``LoadCredential=``).
    """

    name: str
    user: str
    copied: frozenset[str] = frozenset()
    sees_homes: bool = True


def parse_unit(name: str, text: str, path: str) -> Unit | None:
    """Parse a unit and its overrides, as ``systemctl cat`` prints them.

    :return: ``None`` if the unit does not use the configuration file at ``path``.
    """
    settings: dict[str, list[str]] = {}
    instance = name.partition("@")[2].removesuffix(".service")
    for line in text.replace("%i", instance).splitlines():
        key, equals, value = line.partition("=")
        if equals and value:
            settings.setdefault(key, []).append(value)
        elif equals:
            settings.pop(key, None)
    if not re.search(rf"(-c|--config|--config\.path)[ =]{re.escape(path)}(\s|$)", settings.get("ExecStart", [""])[-1]):
        return None
    dynamic = settings.get("DynamicUser", ["no"])[-1] == "yes"
    user = settings.get("User", [name.removesuffix(".service") if dynamic else "root"])[-1]
    copied = frozenset(value.partition(":")[2] for value in settings.get("LoadCredential", []))
    return Unit(name, user, copied, sees_homes=settings.get("ProtectHome", ["no"])[-1] == "no")


def find_unit(program: Program, path: str) -> Unit | None:
    """Find the systemd unit that runs a program with a configuration file. Return ``None`` unless this process is
    root.
    """
    if sys.platform == "win32" or os.geteuid() != 0 or not path:
        return None
    name = "pico.service" if program is SERVER else f"pico-agent@{Path(path).stem}.service"
    try:
        text = subprocess.run(["systemctl", "cat", name], capture_output=True, text=True, timeout=5, check=False).stdout
    except (OSError, subprocess.TimeoutExpired):
        return None
    return parse_unit(name, text, os.path.abspath(path))


def can_read(user: str, path: str) -> bool:
    """Whether a user may read a file. Needs root."""
    status = 0
    if sys.platform != "win32":
        try:
            found = pwd.getpwnam(user)
        except KeyError:
            found = pwd.getpwnam(_NOBODY)
        groups = os.getgrouplist(found.pw_name, found.pw_gid)
        command = ["test", "-r", path]
        status = subprocess.run(
            command, user=found.pw_uid, group=found.pw_gid, extra_groups=groups, check=False
        ).returncode
    return status == 0


def files_of(loaded: Loaded[Config]) -> Iterator[tuple[str, str]]:
    """Yield each setting of a configuration that names a file to read, together with the file's path."""
    yield from loaded.files.items()
    for leaf in keys_of(type(loaded.config)).leaves:
        if leaf.setting.kind in (Kind.PATH, Kind.PATHS) and not leaf.secret and leaf.path != ("log", "path"):
            value = leaf.value_in(loaded.config)
            yield from ((leaf.dotted, str(path)) for path in (value if isinstance(value, tuple) else [value]) if path)


def check_files(
    unit: Unit, files: Iterable[tuple[str, str]], can_read: Callable[[str, str], bool] = can_read
) -> Iterator[Finding]:
    """Check that a systemd unit can read files.

    :param files: pairs of a setting and the path that the setting names.
    """
    for setting, path in files:
        hidden = not unit.sees_homes and path.startswith(_HOMES)
        if not unit.copied.isdisjoint((path, os.path.dirname(path))) or (can_read(unit.user, path) and not hidden):
            continue
        credential = f"LoadCredential={os.path.basename(path)}:{path}"
        advice = f'run "systemctl edit {unit.name}", and add below [Service]: {credential}'
        yield fail(setting, f"{unit.name} cannot read {path}", advice)


def check_unit(program: Program, path: str, loaded: Loaded[Config]) -> Iterator[Finding]:
    """Check that the systemd unit that uses a configuration file, if any, can read the files that the configuration
    names.
    """
    unit = find_unit(program, path)
    if unit is not None:
        yield from check_files(unit, files_of(loaded))
