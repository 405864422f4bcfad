"""Finds the state of the agents on this machine, including the agents of the packaged systemd unit."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from pico.access.store import AccessStore, store_in
from pico.dialing.settings import state_directory

#: The parent of the state directories of ``pico-agent@.service``, each of which belongs to its own dynamic user.
_OF_UNITS: Final = Path("/var/lib/private/pico-agent")


def state_directories() -> Sequence[str]:
    """Return this user's state directory, followed by those of services, which only administrators can list."""
    if sys.platform == "win32":
        from pico.base.windows_files import has_trusted_owner, service_directory

        with suppress(OSError):
            if has_trusted_owner(service_directory()) and os.listdir(service_directory()):
                return [state_directory(), str(service_directory())]
        return [state_directory()]
    try:
        return [state_directory(), *sorted(map(str, _OF_UNITS.iterdir()))]
    except OSError:
        return [state_directory()]


def store_of(tenant: str, endpoint: str) -> AccessStore:
    """Return the saved access state (cookie key, guest links and device keys) of the local agent that serves an
    endpoint. A packaged systemd unit's state is preferred to the user's own.

    To use a unit's state, this process switches to the unit's user, because root must not write where that user can put
    symbolic links.
    """
    own, *others = state_directories()
    directory = next((each for each in others if store_in(each).load(tenant, endpoint) is not None), None)
    if directory is None or sys.platform == "win32":
        return store_in(directory or own)
    os.chdir(directory)  # The unit's user cannot pass through /var/lib/private.
    owner = os.stat(".")
    os.setgroups([])
    os.setgid(owner.st_gid)
    os.setuid(owner.st_uid)
    return store_in("/proc/self/cwd")
