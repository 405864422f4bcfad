"""Installs and removes the timer of systemd that makes a node's daily backups."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress

from pico.errors import PicoError
from pico.installer.install import write_unit
from pico.installer.systemd import Manager, run_program
from pico.installer.units import BACKUP_SERVICE, BACKUP_TIMER


def install_timer(units: Mapping[str, str], manager: Manager) -> str:
    """Write the units, let them make a first backup, and start the timer. Return the output of that backup.

    :raises PicoError: the backup has failed. The units that were installed before, if any, are then restored.
    """
    for name in units:
        if (manager.directory / name).exists() and not manager.has(name):
            raise PicoError(
                f"{manager.directory / name} exists, and was not written by this command; move it away first"
            )
    # Starting the service would then only wait for that backup, and prove nothing about the new command.
    if manager.properties(BACKUP_SERVICE, "ActiveState").get("ActiveState") == "activating":
        raise PicoError("a backup is running; wait until it has ended")
    former = {name: (manager.directory / name).read_text(encoding="utf-8") for name in units if manager.has(name)}
    _write(units, manager)
    began = time.time()
    try:
        manager.run("start", BACKUP_SERVICE)
    except PicoError as error:
        reason = _output_since(began, manager).removeprefix("pico: ") or str(error)
        manager.run("reset-failed", BACKUP_SERVICE)
        if former:
            _write(former, manager)
        else:
            uninstall_timer(manager)
        outcome = "the previous timer stays" if former else "nothing is installed"
        raise PicoError(f"{reason}\nthe first backup has failed, so {outcome}") from None
    manager.run("enable", "--now", BACKUP_TIMER)
    return _output_since(began, manager)


def uninstall_timer(manager: Manager) -> None:
    """Stop the timer, and remove both units. The backups stay."""
    manager.run("disable", "--now", BACKUP_TIMER)
    with suppress(PicoError):
        manager.run("reset-failed", BACKUP_SERVICE)
    for name in (BACKUP_SERVICE, BACKUP_TIMER):
        (manager.directory / name).unlink(missing_ok=True)
    manager.run("daemon-reload")


def describe_timer(manager: Manager) -> Mapping[str, object]:
    """Return the state of the timer like :meth:`.Manager.describe`. It counts as failed if its last backup has."""
    timer = manager.properties(BACKUP_TIMER, "ActiveState", "UnitFileState", "NextElapseUSecRealtime")
    described = {**manager.describe(BACKUP_SERVICE), "enabled": timer["UnitFileState"] == "enabled"}
    if described["state"] == "failed":
        return {**described, "status": "the last backup has failed; see 'pico service logs backup'"}
    status = f"next backup: {timer['NextElapseUSecRealtime'] or 'none'}"
    return {**described, "state": timer["ActiveState"], "status": status}


def _write(units: Mapping[str, str], manager: Manager) -> None:
    for name, text in units.items():
        write_unit(name, text, "", manager)


def _output_since(moment: float, manager: Manager) -> str:
    with suppress(PicoError):
        run_program(["journalctl", "--sync"])
        flags = ["--quiet", "--output=cat", f"--since=@{moment:.6f}", "_TRANSPORT=stdout"]
        return run_program([*manager.journal(BACKUP_SERVICE), *flags]).stdout.strip()
    return ""
