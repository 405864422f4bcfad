"""Generates the unit file of a service, without I/O. See systemd.service(5) and systemd.syntax(7)."""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import attrs

from pico.dialing.settings import IDENTITY_CREDENTIAL
from pico.errors import PicoError

#: The first line of every generated unit. Files without it are never replaced or removed.
MARKER: Final = "# Written by 'pico service install'. Run that command again to change it."
_FLEET_MARKER: Final = "# Written by the line that installs Pico's agent. The settings are in the program's folder."
MARKERS: Final = (MARKER, _FLEET_MARKER)

#: The unit of each program. The names differ from those of the Debian package, so both can be installed.
UNIT_NAMES: Final = {name: f"pico-{name}.service" for name in ("agent", "server", "forward")}

#: The units of ``pico service install backup``.
BACKUP_SERVICE: Final = "pico-backup.service"
BACKUP_TIMER: Final = "pico-backup.timer"

_ENVIRONMENTS: Final = {"server": {"PICO_WORKERS": "1"}, "agent": {"PICO_INSPECT__ALWAYS": "true"}}

_PLAIN: Final = re.compile(r"[\w@+=:,./-]+", re.ASCII)

#: The units that a system service waits for. The second loads BBR, and does nothing if the kernel lacks it.
_STARTED_FIRST: Final = ("network-online.target", "modprobe@tcp_bbr.service")

_COMMON: Final = """\
# Status 2 is a usage error, which restarting does not fix.
RestartPreventExitStatus=2
WatchdogSec=30
TimeoutStartSec=160
{stop}
KillMode=mixed
NoNewPrivileges=yes
UMask=0077"""

_TIMER: Final = f"""\
{MARKER}
[Unit]
Description=Daily backup of Pico's node

[Timer]
OnCalendar=04:00
RandomizedDelaySec=30min
# Catch up after the machine was switched off.
Persistent=yes

[Install]
WantedBy=timers.target
"""

_DRAINING_STOP: Final = "# Must exceed drain_delay and grace_period (1 minute).\nTimeoutStopSec=90"
_QUICK_STOP: Final = "# The agent drains for two seconds.\nTimeoutStopSec=4"


@attrs.frozen(kw_only=True)
class ServiceCommand:
    """The command that a service runs.

    :ivar arguments: the arguments of ``pico``, beginning with ``agent``, ``server`` or ``forward``.
    :ivar private: the positions of the arguments that are free text for another program, and so may contain secrets.
    :ivar trusted_files: the files that decide which code the service runs.
    :ivar read_files: the files that the command and its configuration name, and that exist.
    :ivar needs_directory: whether the arguments may contain relative paths.
    :ivar reloads: whether the program has a configuration that ``systemctl reload`` can apply.
    :ivar ends_itself: whether a setting such as ``ttl`` ends the program on purpose.
    :ivar updates: whether the agent has an update key.
    :ivar has_proxy: whether the agent's settings name a proxy.
    :ivar flags: the settings that the arguments name, by dotted path.
    :ivar identity: the identity file that an agent finds as the service's user; empty if it finds none.
    """

    arguments: Sequence[str]
    private: Collection[int] = ()
    trusted_files: Sequence[str] = ()
    read_files: Sequence[str] = ()
    needs_directory: bool = False
    reloads: bool = False
    ends_itself: bool = False
    uses_docker: bool = False
    updates: bool = False
    has_proxy: bool = False
    flags: Mapping[str, str] = attrs.Factory(dict)
    identity: str = ""


@attrs.frozen
class InstalledService:
    """What an existing service runs.

    :ivar program: the first word of its command.
    :ivar arguments: see :class:`ServiceCommand`.
    :ivar user: see :class:`ServicePlan`, as for ``directory`` and ``system_state``.
    :ivar drop_ins: the drop-ins that do more than to set variables and arguments, if they have been read.
    """

    program: str
    arguments: Sequence[str]
    environment: Mapping[str, str]
    user: str = ""
    directory: str = ""
    system_state: bool = False
    drop_ins: Sequence[str] = ()


@attrs.frozen(kw_only=True)
class ServicePlan:
    """Everything that the unit file of a service says.

    :ivar pico: the command that runs this installation of Pico.
    :ivar directory: the working directory, against which relative paths in the arguments are resolved.
    :ivar private_environment: the variables that other users must not read.
    :ivar private_file: where those variables and the private arguments are stored.
    :ivar user: the user of a system service; empty for a service of the user's own service manager.
    :ivar system_state: whether a node keeps its state in ``/var/lib/pico`` instead of the user's home directory.
    :ivar passed_identity: an identity file that only root can read, of which systemd gives the agent a copy.
    :ivar fleet: the name of the installation, if the line has created it.
    """

    pico: Sequence[str]
    command: ServiceCommand
    directory: str
    environment: Mapping[str, str] = attrs.Factory(dict)
    private_environment: Mapping[str, str] = attrs.Factory(dict)
    private_file: str = ""
    user: str = ""
    system_state: bool = False
    passed_identity: str = ""
    fleet: str = ""

    @property
    def program(self) -> str:
        return self.command.arguments[0]

    @property
    def unit(self) -> str:
        return f"pico-{self.fleet}.service" if self.fleet else UNIT_NAMES[self.program]


def render(plan: ServicePlan) -> str:
    """Return the text of the unit file.

    :raises PicoError: an argument or path cannot be written into a unit file.
    """
    is_node = plan.program == "server"
    environment = {} if plan.fleet else _ENVIRONMENTS.get(plan.program, {})
    reload = [*plan.pico, "reload", *([] if is_node else ["--agent"])]
    command = plan.command
    words = [
        f"${{{_variable(number)}}}" if number in command.private else _command([word])
        for number, word in enumerate(command.arguments)
    ]
    lines = [
        _FLEET_MARKER if plan.fleet else MARKER,
        "[Unit]",
        f"Description=Pico {'node' if is_node else plan.program}{plan.fleet and ' for '}{plan.fleet}",
        *([f"{relation}={unit}" for unit in _STARTED_FIRST for relation in ("After", "Wants")] if plan.user else []),
        "",
        "[Service]",
        "Type=notify",
        f"ExecStart={_command(plan.pico)} {' '.join(words)}",
        *([f"ExecReload={_command(reload)} $MAINPID"] if command.reloads else []),
        # With "-", systemd uses / if the directory is gone. A folder such as "." must never come to mean that.
        f"WorkingDirectory={'' if command.needs_directory else '-'}{_escape(plan.directory)}",
        *(f"Environment={_quote(f'{name}={value}')}" for name, value in {**environment, **plan.environment}.items()),
        *([f"EnvironmentFile={_escape(plan.private_file)}"] if render_private(plan) else []),
        *([f"User={_escape(plan.user)}"] if plan.user else []),
        *([f"LoadCredential={IDENTITY_CREDENTIAL}:{_escape(plan.passed_identity)}"] if plan.passed_identity else []),
        *(["AmbientCapabilities=CAP_NET_BIND_SERVICE"] if is_node and plan.user else []),
        *(["StateDirectory=pico", "StateDirectoryMode=0700"] if plan.system_state else []),
        f"Restart={'no' if command.ends_itself else 'on-failure'}",
        # After five starts within ten seconds, systemd would give up on an agent for good.
        f"RestartSec={1 if is_node else 3}",
        # The launcher has to outlive a version that uses up the memory, to give it up.
        *(["OOMPolicy=continue"] if command.updates else []),
        _COMMON.format(stop=_QUICK_STOP if plan.fleet else _DRAINING_STOP),
        "",
        "[Install]",
        f"WantedBy={'multi-user' if plan.user else 'default'}.target",
    ]
    return "\n".join(lines) + "\n"


def render_backup(command: Sequence[str], folder: str, environment: Mapping[str, str], user: str) -> dict[str, str]:
    """Return the texts of the units that run a backup command every day, by their names.

    :param user: empty for a user's own service manager.
    :raises PicoError: an argument or path cannot be written into a unit file.
    """
    service = [
        MARKER,
        "[Unit]",
        "Description=Backup of Pico's node",
        f"After=network-online.target {UNIT_NAMES['server']}",
        f"RequiresMountsFor={_quote(folder)}",
        "",
        "[Service]",
        "Type=oneshot",
        f"ExecStart={_command(command)}",
        *(f"Environment={_quote(f'{name}={value}')}" for name, value in environment.items()),
        *([f"User={user}"] if user else []),
        "# A backup that hangs must not hold up the next one.",
        "TimeoutStartSec=12h",
        "NoNewPrivileges=yes",
        "UMask=0077",
    ]
    return {BACKUP_SERVICE: "\n".join(service) + "\n", BACKUP_TIMER: _TIMER}


def render_private(plan: ServicePlan) -> str:
    """Return the text of the service's private file of variables; empty if the service needs none.

    :raises PicoError: a value cannot be written into such a file.
    """
    arguments = {_variable(number): plan.command.arguments[number] for number in sorted(plan.command.private)}
    lines = []
    for name, value in {**plan.private_environment, **arguments}.items():
        if not value.isprintable():
            what = "an argument of the command" if name in arguments else name
            raise PicoError(f"{what} cannot be stored for a service; remove its control characters")
        escaped = re.sub(r'["\\$`]', r"\\\g<0>", value)
        lines.append(f'{name}="{escaped}"\n')
    return "".join(lines)


def parse_unit(text: str, private_text: str) -> InstalledService:
    """Read what :func:`render` and :func:`render_private` have written, in this version or an earlier one.

    :raises ValueError: the unit was changed in a way that is not understood.
    """

    def words_of(key: str) -> list[str]:
        return [word.replace("%%", "%") for line in re.findall(rf"(?m)^{key}=(.*)", text) for word in shlex.split(line)]

    stored = {name: re.sub(r"\\(.)", r"\1", value) for name, value in re.findall(r'(?m)^(\w+)="(.*)"$', private_text)}
    private = {f"${{{name}}}": stored.pop(name) for name in [*stored] if name.startswith("_PICO_ARGUMENT_")}
    program, *words = (private.get(word, word.replace("$$", "$")) for word in words_of("ExecStart"))
    environment = {name: value for name, _, value in (each.partition("=") for each in words_of("Environment"))}
    arguments = words[words.index("pico") + 1 :]
    directory = "".join(re.findall(r"(?m)^WorkingDirectory=-?(.*)", text)[-1:]).replace("%%", "%")
    user = "".join(words_of("User")[-1:])
    system_state = bool(words_of("StateDirectory"))
    return InstalledService(program, arguments, {**environment, **stored}, user, directory, system_state)


def _variable(position: int) -> str:
    return f"_PICO_ARGUMENT_{position}"


def _command(words: Sequence[str]) -> str:
    return " ".join(_quote(word.replace("$", "$$")) for word in words)


def _quote(word: str) -> str:
    if _PLAIN.fullmatch(word):
        return word
    return '"' + _escape(word.replace("\\", "\\\\").replace('"', '\\"')) + '"'


def _escape(text: str) -> str:
    """Escape the specifiers of systemd, and refuse text that would end or continue the line."""
    if not text.isprintable() or (text.endswith("\\") and not text.endswith("\\\\")):
        raise PicoError(f"{text!r} cannot be written into a unit file; remove its control characters or last backslash")
    return text.replace("%", "%%")
