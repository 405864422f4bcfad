"""Creates, repairs and removes the installation for a fleet; see :mod:`.fleets`.

The line's script calls :func:`prepare` in the downloaded program, moves the program into the folder that this returns,
and calls :func:`activate` there. So a line that is refused leaves the installed program alone.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import stat
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

import msgspec
import yaml

from pico.agent.managed.limits import make_targets
from pico.agent.managed.owner import APPROVALS_FILE, parse_settings, read_approvals, read_settings
from pico.base.state_files import is_missing
from pico.config.addresses import parse_node_url
from pico.config.agent import AgentConfig
from pico.config.directories import AGENT_FILE
from pico.dialing.identity import read_identity
from pico.dialing.settings import identity_path
from pico.errors import ConfigError, PicoError
from pico.installer.fleets import (
    ANY_FLEET,
    FLEET_FILE,
    FleetInstallation,
    FleetRecord,
    find_installations,
    parent_folder,
    plain,
    run_pico,
)
from pico.installer.install import explain_failure, network_variables, read_service, uninstall, write_unit
from pico.installer.ownership import find_writable
from pico.installer.systemd import Manager, find_account, has_systemd, is_root, run_program
from pico.installer.units import UNIT_NAMES, ServiceCommand, ServicePlan, render
from pico.wire.check_in import MAX_UPDATE_KEYS
from pico.wire.fleet import InvitationText
from pico.wire.releases import ReleaseKey

if sys.platform == "win32":
    from pico.base.windows_files import service_directory
    from pico.installer import windows

_HEADER: Final = """\
# The limits and settings of this agent. Changes of targets apply at once, and others after 'pico service restart'.
# Pasting the line again leaves this file as it is.
"""

#: A copy of the settings, which exists only while the agent joins.
_DRAFT: Final = "joining.yaml"

_SHARED_COMMAND: Final = """\
#!/bin/sh
# Written by the line that installs Pico's agent. The program of any installation can manage all of them.
for pico in {parent}/*/pico; do [ -x "${{pico%/*}}/python" ] && {variable}=1 exec "$pico" "$@"; done
echo "pico: the program is damaged; to repair it, run the install command again" >&2
exit 1
"""

#: A user's PATH often lacks the folders of the programs that manage accounts.
_SYSTEM_PATH: Final = "/usr/sbin:/sbin:/usr/bin:/bin"

Warn = Callable[[str], object]


def prepare(
    invitation: InvitationText, config: AgentConfig, flags: Mapping[str, str], replace: bool, warn: Warn
) -> Path:
    """Check everything, join the fleet, and return the folder in which the program belongs.

    :param flags: the settings at the end of the line, by dotted path; ``config`` is what they mean.
    :param replace: whether to give up an identity that still works.
    """
    is_system = sys.platform == "win32" or is_root()
    text = _settings_text(config, flags)
    if sys.platform != "win32" and has_systemd():
        Manager(is_system).run("show", "--property=Version")  # This fails without a service manager.
    if is_root() and (writable := find_writable([str(parent_folder(is_system=True))])):
        raise PicoError(f"another user can change {writable}, and so the program that root would run; give it to root")
    words = ["join", "-", *(["--replace"] if replace else [])]
    if (shared := _shared_installation(invitation, is_system)) is not None:
        _join(words, {"env": shared[1]}, invitation, warn)
        return shared[0]
    installation, record = _installation_for(invitation, is_system)
    folder = installation.folder
    network = network_variables(os.environ, record.environment)
    is_new = is_missing(installation.state) and is_missing(folder)
    has_settings = keeps_settings(folder, text, warn)
    try:
        for path in (folder.parent, folder):
            with suppress(FileExistsError):
                path.mkdir(0o755, parents=True)
        with installation.changing():
            _provide_account(installation)
            # The account may be new, so all files are written again, for their owner and their mode.
            settings = (folder / AGENT_FILE).read_bytes() if has_settings else text.encode()
            installation.write(_DRAFT, settings)
            try:
                _join([*words, "-c", str(folder / _DRAFT)], installation.as_account(network), invitation, warn)
            finally:
                (folder / _DRAFT).unlink()
            installation.write(AGENT_FILE, settings)
            approvals: Sequence[object] = ()
            try:
                approvals = read_approvals(folder)
            except ConfigError:
                warn(f"{folder / APPROVALS_FILE} was damaged, so all timed targets have ended")
            installation.write(APPROVALS_FILE, msgspec.json.encode(approvals))
            installation.write(FLEET_FILE, msgspec.json.encode(FleetRecord(invitation.database, network)))
    except PicoError as error:
        # If a node's response was lost, only the stored key can repeat the join.
        if is_new and (isinstance(error, _Refused) or is_missing(installation.state / "identity.json")):
            _delete(installation, warn)
        raise
    return folder


def keeps_settings(folder: Path, text: str, warn: Warn) -> bool:
    """Return whether the folder already has an ``agent.yaml``, which installing again must not replace.

    :param text: the settings that the installation command asks for. If the file differs, the user is warned.
    :raises PicoError: the file cannot be read, or is invalid.
    """
    if is_missing(folder / AGENT_FILE):
        return False
    try:
        kept = read_settings(folder)[1]
    except ConfigError as error:
        raise PicoError(
            f"{error}\ncorrect that file, or delete it to start with the install command's limits"
        ) from None
    if kept != parse_settings(text, "the install command"):
        warn(f"your limits in {folder / AGENT_FILE} are kept, instead of those in the install command")
    return True


class _Refused(PicoError):
    """A node has refused the invitation."""


def _join(words: list[str], options: Mapping[str, Any], invitation: InvitationText, warn: Warn) -> None:
    done = run_pico(words, options, invitation.format())
    lines = [plain(each.removeprefix("pico: ")) for each in done.stderr.splitlines()]
    if done.returncode:
        text = "; ".join(lines).replace("add --replace", "add --replace to the flags at the end of the install command")
        raise (_Refused if re.search(r"fleet: 4(?!08|29)\d\d", text) else PicoError)(f"nothing was changed: {text}")
    for line in lines:
        warn(line)


def _settings_text(config: AgentConfig, flags: Mapping[str, str]) -> str:
    """Return the configuration file for the flags of a line, after checking what the agent would check at its start."""
    make_targets(config.targets)
    try:
        if len([*map(ReleaseKey.parse, config.update_key)]) > MAX_UPDATE_KEYS:
            raise ValueError(f"at most {MAX_UPDATE_KEYS} keys are allowed")
    except ValueError as error:
        raise ConfigError(f"--update-key: {error}") from None
    # Another fleet's agent on this machine could be asked to expose an inspector.
    settings: dict[str, Any] = {"targets": [], "update_key": [], "inspect": {"bind_addr": "none"}}
    for dotted, value in flags.items():
        *sections, name = dotted.split(".")
        section = settings
        for each in sections:
            section = section.setdefault(each, {})
        section[name] = value
    settings |= {"targets": [*config.targets], "update_key": [*config.update_key]}
    text = _HEADER + yaml.safe_dump(settings, sort_keys=False, width=1000)
    parse_settings(text, "the install command")
    return text


def _shared_installation(invitation: InvitationText, is_system: bool) -> tuple[Path, Mapping[str, str]] | None:
    """Find the service of this fleet that ``pico service install`` or a line of 0.3.0 has installed.

    :return: the folder of its program, and the variables with which its identity is found.
    """
    if sys.platform == "win32":
        service = windows.read_service()
        folder = parent_folder(is_system=True).with_name("Pico")
        environment = {**os.environ, "STATE_DIRECTORY": str(service_directory())}
    else:
        service = read_service(UNIT_NAMES["agent"], Manager(is_system))
        environment = dict(os.environ)
        folder = Path("/usr/local" if is_system else os.path.expanduser("~/.local"), "lib/pico")
    if (
        service is None
        or read_identity(identity_path(environment), must_be_valid=False).database != invitation.database
    ):
        return None
    if not Path(service.program).resolve().is_relative_to(folder.resolve()):
        raise PicoError(
            f"the service pico-agent belongs to this fleet already, and runs {service.program}; to replace it, run "
            "'pico service uninstall agent' first"
        )
    return folder, {**environment, **network_variables(os.environ, service.environment)}


def _installation_for(invitation: InvitationText, is_system: bool) -> tuple[FleetInstallation, FleetRecord]:
    """Return the fleet's installation, or a new one that is named after the fleet's host."""
    taken = set()
    for each in find_installations():
        with suppress(PicoError):  # With a damaged record, the identity decides whether the join is accepted.
            record = each.record()
            if (record.database, each.is_system) == (invitation.database, is_system):
                return each, record
            taken.add(each.name)
    host = parse_node_url(invitation.url).host
    # An account's name has at most 32 characters. The dash keeps it apart from names such as pico-agent.
    name = re.sub("[^a-z0-9]+", "-", host.lower())[:20].strip("-")
    if name in taken or "-" not in name:
        name = f"{name or 'fleet'}-{sha256(invitation.database.encode()).hexdigest()[:6]}"
    return FleetInstallation(name, is_system), FleetRecord()


def _provide_account(installation: FleetInstallation) -> None:
    """Create the account and its directory, as far as they are missing."""
    state = installation.state
    name = installation.service
    if sys.platform == "win32":
        windows.prepare_directory(name)
        attributes = (path.lstat().st_file_attributes for path in (state, *state.iterdir()))
        if any(each & stat.FILE_ATTRIBUTE_REPARSE_POINT for each in attributes):
            raise PicoError(f"{state} has a link, which the agent never creates; remove the link")
        return
    if installation.is_system and (found := find_account(name)) is not None:
        if found.home != str(state):
            raise PicoError(f"the account {name} exists, and does not belong to Pico; rename it")
    elif installation.is_system:
        shell = shutil.which("nologin", path=_SYSTEM_PATH) or "/bin/false"
        _manage("groupadd", "--system", "--force", name)  # It may have outlived the account.
        _manage("useradd", "--system", f"--gid={name}", "-M", f"--home-dir={state}", f"--shell={shell}", name)
    state.mkdir(0o700, parents=True, exist_ok=True)
    account = installation.account()
    if account is not None and state.lstat().st_uid != account[0]:
        # The account is new, so it has no process yet that could swap a file for a link.
        _manage("chown", "-hR", f"{account[0]}:{account[1]}", str(state))


def _manage(program: str, *arguments: str) -> None:
    done = run_program([shutil.which(program, path=_SYSTEM_PATH) or program, *arguments])
    if done.returncode:
        raise PicoError(f"{program} has failed: {done.stderr.strip().partition(chr(10))[0]}")


def activate(installation: FleetInstallation) -> None:
    """Register the service, let it start at boot, and restart it. Without systemd, there is no service."""
    if sys.platform == "win32":
        windows.install_for_fleet(installation.service)
        return
    shared, text = _shared_command(installation.is_system)
    with suppress(OSError):  # The installation's own command is enough.
        shared.parent.mkdir(0o755, parents=True, exist_ok=True)
        with shared.open("x") as file:
            file.write(text)
        shared.chmod(0o755)
    if installation.is_system:
        with suppress(PicoError):  # Only systems with SELinux have it.
            _manage("restorecon", "-R", str(installation.folder))
    if not has_systemd():
        return
    plan = plan_for(installation)
    manager = installation.manager
    write_unit(plan.unit, render(plan), "", manager)
    manager.run("enable", plan.unit)
    try:
        manager.run("restart", plan.unit)
    except PicoError:
        reason = explain_failure(plan, manager)
        raise PicoError(f"{reason}\nnot connected: the service does not start; correct the problem above") from None


def plan_for(installation: FleetInstallation) -> ServicePlan:
    return ServicePlan(
        pico=[str(installation.folder / "pico")],
        command=ServiceCommand(arguments=["service", "run"], updates=True),
        directory="/",
        user=installation.service if installation.is_system else "",
        fleet=installation.name,
    )


def _shared_command(is_system: bool) -> tuple[Path, str]:
    path = Path("/usr/local" if is_system else os.path.expanduser("~/.local"), "bin/pico")
    parent = shlex.quote(str(parent_folder(is_system=is_system)))
    return path, _SHARED_COMMAND.format(parent=parent, variable=ANY_FLEET)


def remove(installation: FleetInstallation, warn: Warn) -> None:
    """End all access, and delete the installation with its identity and its account."""
    try:
        with installation.changing():
            status = installation.status()
            # Without these files, the agent closes all connections, with or without a service manager.
            for name in (AGENT_FILE, APPROVALS_FILE):
                (installation.folder / name).unlink(missing_ok=True)
            if status is not None and status.timed_targets:
                time.sleep(1.5)  # The agent reports their end.
    finally:  # A folder that cannot be changed must not keep the service running.
        if sys.platform == "win32":
            windows.uninstall(installation.service, must_exist=False)
        elif has_systemd() and installation.manager.has(installation.unit):
            uninstall(installation.unit, installation.manager)
    _delete(installation, warn)


def _delete(installation: FleetInstallation, warn: Warn) -> None:
    folder = installation.folder
    manager = installation.manager
    shutil.rmtree(installation.state, ignore_errors=True)  # It follows no links, even if they appear meanwhile.
    others = [read_service(unit, manager) for unit in UNIT_NAMES.values() if sys.platform != "win32"]
    with suppress(OSError):
        (folder / FLEET_FILE).unlink()
    if any(each is not None and Path(each.program).is_relative_to(folder) for each in others):
        warn(f"the program in {folder} is kept, because a service from 'pico service install' runs it")
    else:
        shutil.rmtree(folder, ignore_errors=True)
        for path in filter(os.path.lexists, (folder, installation.state)):
            warn(f"some files were in use; delete {path}")
    shared, text = _shared_command(installation.is_system)
    with suppress(OSError, ValueError):
        if not any(folder.parent.glob("*/pico")) and shared.read_text() == text:
            shared.unlink()
    with suppress(OSError):
        folder.parent.rmdir()
    # An agent without a service manager exits when it notices that its folder is gone.
    deadline = time.monotonic() + 5
    account = find_account(installation.service)
    while installation.is_system and account is not None and account.home == str(installation.state):
        try:
            _manage("userdel", account.name)
            return
        except PicoError as error:
            if time.monotonic() > deadline:
                warn(f"{error}; end the processes of {account.name}, and delete that account")
                return
        time.sleep(0.25)
