"""Installs, inspects and removes the agents' Windows services. :mod:`.windows_host` is what a service runs."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from pico.base.standalone import lasting_command
from pico.base.state_files import STATUS_FILE, is_missing, write_private
from pico.config.directories import configuration_directory
from pico.dialing.identity import read_identity
from pico.dialing.settings import identity_path
from pico.errors import PicoError
from pico.installer.install import INHERITED, NETWORK, network_variables
from pico.installer.units import InstalledService, ServiceCommand
from pico.installer.windows_host import FIRST_START, LOG_FILE, PLAN_FILE, STOP_AT_ONCE, STOP_TIMEOUT, HostPlan

assert sys.platform == "win32"

import win32service  # noqa: E402

from pico.base.windows_files import (  # noqa: E402
    SERVICE,
    create_private_directory,
    has_trusted_owner,
    let_service_read,
    os_errors,
    service_directory,
)

#: A virtual account, which has no password and no more rights than an ordinary user.
ACCOUNT: Final = f"NT SERVICE\\{SERVICE}"

_NO_SUCH_SERVICE: Final = 1060

_STATES: Final = {
    win32service.SERVICE_RUNNING: "active",
    win32service.SERVICE_START_PENDING: "activating",
    win32service.SERVICE_STOP_PENDING: "deactivating",
}


@contextmanager
def _manager(access: int) -> Iterator[Any]:
    try:
        with os_errors():
            yield win32service.OpenSCManager(None, None, access)
    except OSError as error:
        if error.winerror == _NO_SUCH_SERVICE:
            raise PicoError("no such service is installed; see: pico service install --help") from None
        advice = "; run this command as an administrator" if isinstance(error, PermissionError) else ""
        raise PicoError(f"{error.filename or 'the service'}: {str(error.strerror).rstrip('.')}{advice}") from None


def install(command: ServiceCommand) -> None:
    """Install the service or change its command, start it, and let it start at boot.

    :raises PicoError: the service does not start. The service that was installed before, if any, is then restored.
    """
    if command.arguments[0] != "agent":
        raise PicoError("only an agent can be a Windows service")
    program = lasting_command()
    if Path(program[0]).is_relative_to(Path.home()) or Path(sys.base_prefix).is_relative_to(Path.home()):
        raise PicoError(
            "a service cannot run programs in your home folder; run install.ps1 as an administrator, and use that pico"
        )
    with _manager(win32service.SC_MANAGER_ALL_ACCESS) as manager:
        directory = prepare_directory(SERVICE)
        for path in [*command.read_files, *([os.getcwd()] if command.needs_directory else [])]:
            let_service_read(Path(path))
        files = _files_for(command, directory)
        former = {path: None if is_missing(path) else path.read_bytes() for path in files}
        service, is_new = _register(manager, SERVICE, subprocess.list2cmdline([*program, "service", "host"]))
        _stop(service)
        _store(files)
        if _start(service):
            return
        reason = "".join(read_log(12))
        _store(former)
        if is_new:
            win32service.DeleteService(service)
        else:
            win32service.StartService(service, None)
        outcome = "nothing is installed" if is_new else "the previous service is restored"
        raise PicoError(f"{reason}the service did not start as {ACCOUNT}, so {outcome}")


def install_for_fleet(name: str) -> None:
    """Register the service of a fleet's installation, whose program this process runs, and restart it."""
    with _manager(win32service.SC_MANAGER_ALL_ACCESS) as manager:
        _register(manager, name, subprocess.list2cmdline([*lasting_command(), "service", "run"]))
    restart(name)


def read_service() -> InstalledService | None:
    """Return what the service of ``pico service install`` runs; ``None`` if there is no such service."""
    with suppress(OSError, ValueError, PicoError), _manager(win32service.SC_MANAGER_CONNECT) as manager:
        command = win32service.QueryServiceConfig(
            win32service.OpenService(manager, SERVICE, win32service.SERVICE_QUERY_CONFIG)
        )[3]
        plan = msgspec.json.decode((service_directory() / PLAN_FILE).read_bytes(), type=HostPlan)
        return InstalledService(shlex.split(command, posix=False)[0].strip('"'), plan.arguments, plan.environment)
    return None


def prepare_directory(name: str) -> Path:
    """Create the state directory of a service, unless it exists."""
    directory = service_directory(name)
    with suppress(FileExistsError):
        create_private_directory(directory)
    # Every user can create directories next to this one.
    if not has_trusted_owner(directory):
        raise PicoError(f"{directory} belongs to another user, who could read the agent's key; move it away")
    return directory


def _files_for(command: ServiceCommand, directory: Path) -> dict[Path, bytes | None]:
    """Return the files of the service: its command, and copies of the user's identity and saved logins."""
    inherited = {name: os.environ[name] for name in INHERITED if name in os.environ and name not in NETWORK}
    inherited |= network_variables(os.environ, former.environment if (former := read_service()) else {})
    places = {"STATE_DIRECTORY": str(directory), "XDG_CONFIG_HOME": str(directory.parent)}
    environment = {**inherited, **places, "PICO_INSPECT__ALWAYS": "true"}
    plan = HostPlan(
        list(command.arguments), os.getcwd() if command.needs_directory else "", environment, not command.ends_itself
    )
    identity = Path(identity_path(os.environ))
    profiles = Path(configuration_directory(os.environ, os.path.exists), "profiles.yaml")
    return {
        directory / PLAN_FILE: msgspec.json.encode(plan),
        directory / STATUS_FILE: None,
        directory / profiles.name: profiles.read_bytes() if profiles.is_file() else None,
        **_identity_files(identity, directory / identity.name),
    }


def _identity_files(users: Path, services: Path) -> dict[Path, bytes]:
    """Return the files that give the service the user's identity, unless the service has that identity already.

    The service's copy has the newest token and address, so it stays. A different identity is kept in another file.
    """
    given = read_identity(str(users))
    if not given.id or given.key == read_identity(str(services), must_be_valid=False).key:
        return {}
    former = {} if is_missing(services) else {services.with_name(f"{services.name}.former"): services.read_bytes()}
    return {**former, services: users.read_bytes()}


def _store(files: Mapping[Path, bytes | None]) -> None:
    for path, content in files.items():
        if content is not None:
            write_private(path, content)
        else:
            path.unlink(missing_ok=True)


def _register(manager: Any, name: str, command_line: str) -> tuple[Any, bool]:
    """Create or update the service, and return it with whether it is new."""
    kind = (win32service.SERVICE_WIN32_OWN_PROCESS, win32service.SERVICE_AUTO_START, win32service.SERVICE_ERROR_NORMAL)
    settings = (*kind, command_line, None, False, None, f"NT SERVICE\\{name}", None)
    is_new = all(each != name for each, _, _ in win32service.EnumServicesStatus(manager))
    if is_new:
        title = "Pico agent" if name == SERVICE else f"Pico agent for {name.removeprefix('pico-')}"
        service = win32service.CreateService(manager, name, title, win32service.SERVICE_ALL_ACCESS, *settings)
    else:
        service = win32service.OpenService(manager, name, win32service.SERVICE_ALL_ACCESS)
        win32service.ChangeServiceConfig(service, *settings, None)
    # The host restarts the agent, and Windows restarts the host. The last action applies to all later failures.
    actions = {
        "ResetPeriod": 0,
        "RebootMsg": None,
        "Command": None,
        "Actions": [(win32service.SC_ACTION_RESTART, 3000)],
    }
    win32service.ChangeServiceConfig2(service, win32service.SERVICE_CONFIG_FAILURE_ACTIONS, actions)
    return service, is_new


def _settled_state(service: Any) -> int:
    deadline = time.monotonic() + STOP_TIMEOUT + 10
    pending = (win32service.SERVICE_START_PENDING, win32service.SERVICE_STOP_PENDING)
    while (state := int(win32service.QueryServiceStatus(service)[1])) in pending:
        if time.monotonic() > deadline:
            raise PicoError(f"the service is still {_STATES[state]}; see 'pico service logs'")
        time.sleep(0.1)
    return state


def _start(service: Any) -> bool:
    win32service.StartService(service, [FIRST_START])
    return bool(_settled_state(service) == win32service.SERVICE_RUNNING)


def _stop(service: Any) -> None:
    if _settled_state(service) == win32service.SERVICE_RUNNING:
        win32service.ControlService(service, win32service.SERVICE_CONTROL_STOP)
        _settled_state(service)


def describe(name: str = SERVICE) -> Mapping[str, object]:
    """Return the service's state, with the fields and values that a systemd service has."""
    with _manager(win32service.SC_MANAGER_CONNECT) as manager:
        access = win32service.SERVICE_QUERY_STATUS | win32service.SERVICE_QUERY_CONFIG
        service = win32service.OpenService(manager, name, access)
        status = win32service.QueryServiceStatusEx(service)
        config = win32service.QueryServiceConfig(service)
    text = f"runs as {config[7]}"
    if status["CurrentState"] == win32service.SERVICE_RUNNING:
        with suppress(OSError):  # Only a managed agent has the file, and only administrators can read it.
            text += f"; {(service_directory(name) / STATUS_FILE).read_text('utf-8', 'replace')}"
    return {
        "unit": name,
        "file": str(service_directory(name) / PLAN_FILE),
        "state": _STATES.get(status["CurrentState"], "failed" if status["ServiceSpecificExitCode"] else "inactive"),
        "status": text,
        "enabled": config[1] == win32service.SERVICE_AUTO_START,
        "pid": status["ProcessId"],
    }


def restart(name: str = SERVICE) -> None:
    """Stop the service and start it again. Raise :class:`PicoError` if it does not start."""
    with _manager(win32service.SC_MANAGER_ALL_ACCESS) as manager:
        service = win32service.OpenService(manager, name, win32service.SERVICE_ALL_ACCESS)
        _stop(service)
        if not _start(service):
            raise PicoError(
                f"{''.join(read_log(12, name))}the service did not start; correct that, and restart it again"
            )


def uninstall(name: str = SERVICE, *, must_exist: bool = True) -> None:
    """Stop a service within seconds, and remove it. Its identity, state and log stay."""
    with _manager(win32service.SC_MANAGER_ALL_ACCESS) as manager:
        if not must_exist and all(each != name for each, _, _ in win32service.EnumServicesStatus(manager)):
            return
        service = win32service.OpenService(manager, name, win32service.SERVICE_ALL_ACCESS)
        with suppress(OSError), os_errors():  # The service may not be running.
            win32service.ControlService(service, STOP_AT_ONCE)
        _stop(service)
        win32service.DeleteService(service)
        (service_directory(name) / PLAN_FILE).unlink(missing_ok=True)


def _log_since(position: int, name: str) -> tuple[str, int]:
    """Return the whole lines after a position, and the next position. An open file could not be rotated."""
    path = service_directory(name) / LOG_FILE
    try:
        with path.open("rb") as file:
            start = position if position <= file.seek(0, os.SEEK_END) else 0
            file.seek(start)
            data = file.read()
    except FileNotFoundError:
        return "", 0
    except OSError as error:
        raise PicoError(f"cannot read {path}: {error.strerror}; run this command as an administrator") from None
    data = data[: data.rfind(b"\n") + 1]
    return data.decode("utf-8", "replace").replace("\r\n", "\n"), start + len(data)


def read_log(count: int, name: str = SERVICE, *, follow: bool = False) -> Iterator[str]:
    """Yield the last lines of the service's log, and with ``follow`` all later lines."""
    text, position = _log_since(0, name)
    lines: Sequence[str] = text.splitlines(keepends=True)
    yield from lines[max(len(lines) - count, 0) :]
    while follow:
        time.sleep(0.25)
        text, position = _log_since(position, name)
        yield text
