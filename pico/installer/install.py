"""Plans, installs and removes a service."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from pico.base.standalone import RUNTIME, lasting_command
from pico.base.state_files import FORMAT_FILE
from pico.config.directories import configuration_directory
from pico.dialing.settings import identity_path
from pico.errors import PicoError
from pico.installer.ownership import find_writable
from pico.installer.selinux import explain_denial
from pico.installer.systemd import Manager, is_root, run_program
from pico.installer.units import (
    UNIT_NAMES,
    InstalledService,
    ServiceCommand,
    ServicePlan,
    parse_unit,
    render,
    render_private,
)

#: Where ``sudo pico server`` keeps its state.
SYSTEM_STATE: Final = Path("/var/lib/pico")

#: The variables that name certificate authorities and proxies.
NETWORK: Final = (
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "NO_PROXY",
    "no_proxy",
)

#: The variables that a service gets. The others say where the saved login, the state and programs are.
INHERITED: Final = ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "PICO_PROFILE", "PATH", "DOCKER_HOST", *NETWORK)

#: Seconds for which an agent may drain when it is uninstalled.
LAST_DRAIN: Final = 2.5

#: The first version of systemd that has ``LoadCredential=``. RHEL 8 has 239, and Debian 10 has 241.
_CREDENTIALS_SINCE: Final = 247

#: How many lines of the log explain a failed start.
_LOG_LINES: Final = 12


@attrs.frozen
class InvokingUser:
    """The user who has called the command. Under ``sudo``, this is the user who has called ``sudo``."""

    name: str
    home: str
    is_root: bool

    @classmethod
    def find(cls, environment: Mapping[str, str], name: str = "") -> InvokingUser:
        """:param name: another user, for whom root installs a service."""
        if sys.platform == "win32":
            raise PicoError("Windows has no systemd")
        import pwd

        sudo_uid = environment.get("SUDO_UID", "")
        uid = int(sudo_uid) if is_root() and sudo_uid.isdecimal() else os.geteuid()
        try:
            entry = pwd.getpwnam(name) if name else pwd.getpwuid(uid)
        except KeyError:
            raise PicoError(f"the user {name or uid} has no account; as root, name another with --user") from None
        return cls(entry.pw_name, entry.pw_dir, entry.pw_uid == 0)

    def environment(self, own: Mapping[str, str]) -> Mapping[str, str]:
        """Return the environment variables for the systemd unit, so that it finds this user's saved token and state:
        ``HOME``, and a few that are copied from ``own``, the current environment.
        """
        return {"HOME": self.home, **{name: own[name] for name in INHERITED if name in own}}

    def configuration_directory(self, own: Mapping[str, str]) -> str:
        return configuration_directory(self.environment(own), os.path.exists)


def network_variables(own: Mapping[str, str], former: Mapping[str, str]) -> dict[str, str]:
    """Return the variables in :data:`NETWORK` for a service. It keeps its ``former`` variables, which ``sudo`` does not
    pass on, unless ``own`` has them in either spelling. An empty value removes a variable.
    """
    given = {name: own[name] for name in NETWORK if name in own}
    kept = {name: former[name] for name in NETWORK if name in former and name.lower() not in map(str.lower, given)}
    return {name: value for name, value in {**kept, **given}.items() if value}


def read_service(unit: str, manager: Manager) -> InstalledService | None:
    """Return what a unit from ``pico service install`` runs; ``None`` if there is no such unit."""
    if not manager.has(unit):
        return None
    path = manager.directory / unit
    private = manager.private_file(unit)
    try:
        return parse_unit(_read(path), _read(private) if os.access(private, os.R_OK) else "")
    except ValueError:
        raise PicoError(f"{path} was changed, and its command is not understood; correct it, or remove it") from None


def make_plan(command: ServiceCommand, caller: InvokingUser, manager: Manager, own: Mapping[str, str]) -> ServicePlan:
    """Work out the settings of the systemd unit that runs a command.

    :param own: the variables from which the service's variables are chosen.
    :raises PicoError: the service would run as root from files that other users can change.
    """
    program = command.arguments[0]
    directory = os.getcwd()
    variables = {name: value for name, value in caller.environment(own).items() if name != "HOME"}
    if not command.uses_docker:
        variables.pop("DOCKER_HOST", None)
    authorities = [variables[name] for name in ("SSL_CERT_FILE", "SSL_CERT_DIR") if variables.get(name)]
    if not all(map(os.path.isabs, authorities)):
        command = attrs.evolve(command, needs_directory=True)
    folders = [each for each in variables.pop("PATH", "").split(":") if os.path.isabs(each)]
    if caller.is_root:
        advice = "run this command as that user (with sudo for a system service), or give the file to root"
        check_ownership([directory, *map(os.path.abspath, (*command.trusted_files, *authorities))], advice)
        folders = [each for each in folders if not find_writable([each])]
    if folders:
        variables["PATH"] = ":".join(dict.fromkeys(folders))
    private = {name: value for name, value in variables.items() if _has_password(name, value)}
    return ServicePlan(
        pico=lasting_command(),
        command=command,
        directory=directory,
        environment={name: value for name, value in variables.items() if name not in private},
        private_environment=private,
        private_file=str(manager.private_file(UNIT_NAMES[program])),
        user=caller.name if manager.is_system else "",
        system_state=program == "server" and manager.is_system and uses_system_state(caller),
        passed_identity=_identity_of_root(command, caller, manager),
    )


def _identity_of_root(command: ServiceCommand, caller: InvokingUser, manager: Manager) -> str:
    """Return the identity file from ``sudo pico join``, if an agent that runs as another user needs it."""
    path = identity_path(os.environ)
    is_needed = command.arguments[0] == "agent" and manager.is_system and not caller.is_root and not command.identity
    return path if is_needed and os.path.exists(path) else ""


def warnings_about(plan: ServicePlan) -> Iterator[str]:
    """Yield what the user should know about an installed service, and cannot see in its unit."""
    if plan.private_environment:
        yield f"the service gets {', '.join(plan.private_environment)} from the private file {plan.private_file}"
    if plan.command.private:
        yield (
            f"the arguments for other programs are in the private file {plan.private_file}, but all users can see them "
            "in the list of processes; if they contain a secret, move them into a script that only you can read"
        )
    if plan.command.needs_directory:
        yield f"the command may use relative paths, so the service starts only as long as {plan.directory} exists"
    if plan.command.ends_itself:
        yield "because of ttl or start_timeout, the service is not restarted when it ends, but only at the next boot"


def check_ownership(files: Sequence[str], advice: str) -> None:
    """Raise :class:`PicoError` if a user other than root can change these files, or this installation of Pico."""
    trees = [
        str(RUNTIME or Path(__file__).parents[1]),
        *(path for path in sys.path if path.startswith((sys.prefix, sys.base_prefix))),
    ]
    writable = find_writable([sys.executable, os.path.join(sys.prefix, "pyvenv.cfg"), *files], trees)
    if writable:
        raise PicoError(f"the service would run as root, but another user can change {writable}; {advice}")


def uses_system_state(caller: InvokingUser) -> bool:
    """Return whether the installed node should keep its state in ``/var/lib/pico``. That is the case unless the caller
    is not root and only the caller's home directory has earlier state.
    """
    if SYSTEM_STATE.is_symlink():
        raise PicoError(f"{SYSTEM_STATE} belongs to pico.service of the package; use that: systemctl enable --now pico")
    own = Path(caller.home, ".local/state/pico", FORMAT_FILE)
    return caller.is_root or (SYSTEM_STATE / FORMAT_FILE).exists() or not own.exists()


def install(plan: ServicePlan, manager: Manager, undo: Callable[[], None] = lambda: None) -> str:
    """Write the unit, start it, and let it start at boot. Return the text of the unit.

    :param undo: takes back the caller's changes to the service's files, if the service does not start.

    :raises PicoError: the service does not start. The unit that was installed before, if any, is then restored.
    """
    path = manager.directory / plan.unit
    texts = (render(plan), render_private(plan))
    if path.exists() and not manager.has(plan.unit):
        raise PicoError(f"{path} exists, and was not written by this command; move it away first")
    check_version(plan, manager.run("show", "--property=Version"))  # This fails without a service manager.
    former, former_private = map(_read, (path, manager.private_file(plan.unit)))
    write_unit(plan.unit, *texts, manager)
    try:
        manager.run("restart", plan.unit)
    except PicoError:
        reason = explain_failure(plan, manager)
        with suppress(PicoError):
            manager.run("stop", plan.unit)  # systemd may be about to start it again.
        undo()
        if former:
            write_unit(plan.unit, former, former_private, manager)
            manager.run("restart", "--no-block", plan.unit)
        else:
            uninstall(plan.unit, manager)
        outcome = "the previous service is restored" if former else "nothing is installed"
        raise PicoError(f"{reason}\nthe service did not start, so {outcome}") from None
    manager.run("enable", plan.unit)
    return texts[0]


def check_version(plan: ServicePlan, version: str) -> None:
    """Raise :class:`PicoError` if the unit needs ``LoadCredential=``, which an old systemd would ignore.

    :param version: the version that systemd reports, such as ``Version=239 (239-78.el8)``.
    """
    number = re.search(r"\d+", version)
    if plan.passed_identity and number and int(number[0]) < _CREDENTIALS_SINCE:
        own = Path(f"~{plan.user}", ".local/state/pico")
        raise PicoError(
            f"systemd {number[0]} cannot pass root's identity to a service of {plan.user}, which needs version "
            f"{_CREDENTIALS_SINCE}; move {plan.passed_identity} into {own}, make {plan.user} its owner, and run this "
            "command again"
        )


def explain_failure(plan: ServicePlan, manager: Manager) -> str:
    """Return the end of the service's log, or say how else to find the reason."""
    try:
        done = run_program([*manager.journal(plan.unit), "--quiet", "--output=cat", f"--lines={_LOG_LINES}"])
        log = done.stdout.strip()
        problem = done.stderr.strip().partition("\n")[0]
    except PicoError as error:
        log = ""
        problem = str(error)
    if not log:
        if manager.is_system:
            match = f"--unit {plan.unit}"
        else:
            match = f"_SYSTEMD_USER_UNIT={plan.unit}"
        log = (
            f"cannot read the service's log in the journal{f' ({problem})' if problem else ''}; to see the reason, run "
            f"the same command without 'service install', or run: sudo journalctl {match}"
        )
    return f"{log}\n{explain_denial(plan.pico[0]) if manager.is_system else ''}".strip()


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8")
    except FileNotFoundError:
        return ""


def write_unit(unit: str, text: str, private_text: str, manager: Manager) -> None:
    """Write a unit and its private file, and let systemd read them."""
    path = manager.directory / unit
    private = manager.private_file(unit)
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        private.unlink(missing_ok=True)
        if private_text:
            private.touch(0o600, exist_ok=False)
            private.write_text(private_text, encoding="utf-8")
        path.write_text(text, encoding="utf-8")
        path.chmod(0o644)
    except OSError as error:
        raise PicoError(f"cannot write {error.filename or path}: {error.strerror}") from None
    manager.run("daemon-reload")


def start_at_boot(caller: InvokingUser) -> Iterator[str]:
    """Let the user's service manager run without a login session, and yield a warning if that is not permitted."""
    if run_program(["loginctl", "show-user", caller.name, "--property=Linger"]).stdout.strip() == "Linger=yes":
        return
    if run_program(["loginctl", "--no-ask-password", "enable-linger", caller.name]).returncode:
        yield (
            "the service runs only while you are logged in; to start it at boot, run: sudo loginctl enable-linger "
            f"{caller.name}"
        )


def uninstall(unit: str, manager: Manager) -> None:
    """Stop a service and remove its unit. Its configuration and state stay."""
    if unit != UNIT_NAMES["server"]:
        manager.run("stop", "--no-block", unit)
        deadline = time.monotonic() + LAST_DRAIN
        while manager.properties(unit, "ActiveState").get("ActiveState") in ("active", "deactivating"):
            if time.monotonic() > deadline:
                with suppress(PicoError):  # It has just ended.
                    manager.run("kill", "--signal=SIGKILL", unit)
                break
            time.sleep(0.1)
    manager.run("disable", "--now", unit)
    with suppress(PicoError):
        manager.run("reset-failed", unit)
    (manager.directory / unit).unlink()
    manager.private_file(unit).unlink(missing_ok=True)
    manager.run("daemon-reload")


def _has_password(name: str, value: str) -> bool:
    """Return whether an inherited variable is an address with a user name or a password."""
    return "@" in value and (name.lower().endswith("_proxy") or name == "DOCKER_HOST")
