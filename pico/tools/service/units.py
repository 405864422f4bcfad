"""Generates the unit file of a service, without I/O. See systemd.service(5) and systemd.syntax(7)."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from pico.errors import PicoError

#: The first line of every generated unit. Files without it are never replaced or removed.
MARKER: Final = "# Written by 'pico service install'. Run that command again to change it."

#: The unit of each program. The names differ from those of the Debian package, so both can be installed.
UNIT_NAMES: Final = {"agent": "pico-agent.service", "server": "pico-server.service"}

_PLAIN: Final = re.compile(r"[\w@+=:,./-]+", re.ASCII)

#: The units that a system service waits for. The second loads BBR, and does nothing if the kernel lacks it.
_STARTED_FIRST: Final = ("network-online.target", "modprobe@tcp_bbr.service")

_COMMON: Final = """\
RestartSec=1
# Status 2 is a usage error, which restarting does not fix.
RestartPreventExitStatus=2
WatchdogSec=30
TimeoutStartSec=160
# Must exceed drain_delay and grace_period (1 minute).
TimeoutStopSec=90
KillMode=mixed
NoNewPrivileges=yes
UMask=0077"""


@attrs.frozen(kw_only=True)
class ServicePlan:
    """Everything that the unit file of a service says.

    :ivar program: ``agent`` or ``server``.
    :ivar pico: the command that runs this installation of Pico.
    :ivar arguments: the arguments of that command, beginning with the program.
    :ivar directory: the working directory, against which relative paths in the arguments are resolved.
    :ivar user: the user of a system service; empty for a service of the user's own service manager.
    :ivar system_state: whether a node keeps its state in ``/var/lib/pico`` instead of the user's home directory.
    :ivar reloads: whether the program has a configuration that ``systemctl reload`` can apply.
    """

    program: str
    pico: Sequence[str]
    arguments: Sequence[str]
    directory: str
    environment: Mapping[str, str] = attrs.Factory(dict)
    user: str = ""
    system_state: bool = False
    reloads: bool = True

    @property
    def unit(self) -> str:
        return UNIT_NAMES[self.program]


def render(plan: ServicePlan) -> str:
    """Return the text of the unit file.

    :raises PicoError: an argument or path cannot be written into a unit file.
    """
    is_node = plan.program == "server"
    environment = {"PICO_WORKERS": "1"} if is_node else {"PICO_INSPECT__ALWAYS": "true"}
    reload = [*plan.pico, "reload", *([] if is_node else ["--agent"])]
    lines = [
        MARKER,
        "[Unit]",
        f"Description=Pico {'node' if is_node else 'agent'}",
        *([f"{relation}={unit}" for unit in _STARTED_FIRST for relation in ("After", "Wants")] if plan.user else []),
        "",
        "[Service]",
        "Type=notify",
        f"ExecStart={_command([*plan.pico, *plan.arguments])}",
        *([f"ExecReload={_command(reload)} $MAINPID"] if plan.reloads else []),
        f"WorkingDirectory={_escape(plan.directory)}",
        *(f"Environment={_quote(f'{name}={value}')}" for name, value in {**environment, **plan.environment}.items()),
        *([f"User={_escape(plan.user)}"] if plan.user else []),
        *(["AmbientCapabilities=CAP_NET_BIND_SERVICE"] if is_node and plan.user else []),
        *(["StateDirectory=pico", "StateDirectoryMode=0700"] if plan.system_state else []),
        f"Restart={'on-failure' if is_node else 'always'}",
        _COMMON,
        "",
        "[Install]",
        f"WantedBy={'multi-user' if plan.user else 'default'}.target",
    ]
    return "\n".join(lines) + "\n"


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
