"""Examines an agent's service. The checks run in a process with the service's account, variables and settings."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from pico.installer.fleets import FleetInstallation, allow_commands, plain, run_pico, status_lines
from pico.installer.install import read_service
from pico.installer.systemd import Manager, find_account, is_root
from pico.installer.units import UNIT_NAMES, InstalledService
from pico.tools.doctor.finding import Finding, Level, fail, ok

#: What the beginning of a line of the status means.
_ADVICE: Final = {
    "problem": (Level.FAIL, "correct the file; until then it allows nothing"),
    "not open": (Level.WARN, "tell the fleet's operator"),
}


class _Results(msgspec.Struct):
    findings: list[Finding]


def check_installation(installation: FleetInstallation, unit: Mapping[str, object], timeout: str) -> Iterator[Finding]:
    """:param unit: what the service manager says about the service."""
    subject = installation.service
    command = installation.command
    status = installation.status()
    if sys.platform != "win32" and installation.is_system and not is_root():
        yield fail(subject, "only root can examine this service", f"run: {command} doctor")
        return
    if status is None or unit["state"] != "active":
        yield _judge(subject, unit, command)
    else:
        connection, *others = status_lines(status)
        yield ok(subject, connection) if status.connected else fail(subject, connection, f"see: {command} service logs")
        agreements = allow_commands(status, time.time())
        for line in others:
            level, advice = _ADVICE.get(line.partition(":")[0], (Level.OK, ""))
            if line in agreements:
                level = Level.WARN
                advice = f"if you agree, run: {command} {agreements[line]}"
            yield Finding(level, subject, line, advice)
    # On Windows, an administrator cannot start a process as a virtual account.
    if sys.platform != "win32":
        options = installation.as_account(installation.record().environment)
        yield from _run_checks(installation.agent_arguments[2:], options, timeout)


def find_services() -> list[tuple[InstalledService, Manager]]:
    """Return the agents from ``pico service install`` whose settings ``pico doctor agent`` also accepts."""
    managers = () if sys.platform == "win32" else (Manager(False), Manager(True))
    found = [(read_service(UNIT_NAMES["agent"], manager), manager) for manager in managers]
    return [
        (service, manager)
        for service, manager in found
        if service is not None
        and ([*service.arguments[1:2]] == ["managed"] or [*service.arguments[1:3]] == ["start", "--config.path"])
    ]


def check_service(service: InstalledService, manager: Manager, timeout: str) -> Iterator[Finding]:
    """Examine one of the services that :func:`find_services` returns."""
    unit = UNIT_NAMES["agent"]
    yield _judge(unit, manager.describe(unit), "pico")
    if (account := find_account(service.user)) is None:
        yield fail(unit, f"there is no account {service.user}", "choose another: pico service install --user NAME ...")
        return
    if not is_root() and account != find_account(""):
        yield fail(unit, f"only root and {account.name} can examine this service", "run this command with sudo")
        return
    variables = {**service.environment, "HOME": account.home, "CREDENTIALS_DIRECTORY": f"/run/credentials/{unit}"}
    rights = {"user": account.uid, "group": account.gid, "extra_groups": account.groups} if is_root() else {}
    directory = manager.properties(unit, "WorkingDirectory")["WorkingDirectory"].lstrip("!-")
    options = {"env": variables, "cwd": directory if os.path.isdir(directory) else "/", "start_new_session": True}
    yield from _run_checks(service.arguments[2:], {**options, **rights}, timeout)


def _judge(subject: str, unit: Mapping[str, object], command: str) -> Finding:
    text = plain(str(unit["status"]))
    advice = f"see: {command} service logs"
    if unit["state"] != "active":
        return fail(subject, f"the service is {unit['state']}", advice)
    if "not connected to" in text:
        return fail(subject, text, advice)
    return ok(subject, text or "the service runs")


def _run_checks(flags: Sequence[str], options: Mapping[str, Any], timeout: str) -> Iterator[Finding]:
    done = run_pico(["doctor", "agent", *flags, "--installed", "--output=json", f"--timeout={timeout}"], options)
    try:
        findings = msgspec.json.decode(done.stdout, type=_Results).findings
    except ValueError:
        findings = [fail("checks", done.stderr.strip().rpartition("\n")[2], "run: pico doctor agent")]
    for each in findings:
        yield Finding(each.level, *map(plain, (each.subject, each.text, each.advice)))
