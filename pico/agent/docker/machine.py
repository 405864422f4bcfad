"""What the agent finds out about its own machine, and stores there, in order to check containers."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import attrs
from twisted.logger import Logger

from pico.errors import describe_error

_log: Final = Logger(namespace="client")

#: Docker and Podman mount these files from a folder that is named after the container which owns the network.
_OWN_FILE: Final = re.compile(r"/([0-9a-f]{64})/(?:userdata/)?[\w.]+ /etc/(?:hosts|resolv\.conf) ")


@attrs.frozen
class AgentMachine:
    """Where the agent runs.

    :ivar host_name: returns the hostname, which can change.
    :ivar container: the ID of the container whose network the agent uses; empty outside a container.
    """

    host_name: Callable[[], str] = socket.gethostname
    container: str = ""

    @classmethod
    def find(cls) -> AgentMachine:
        try:
            mounts = Path("/proc/self/mountinfo").read_text(errors="replace")
        except OSError:
            mounts = ""
        return cls(container=own_container(mounts))


def own_container(mounts: str) -> str:
    """Return the ID of the container that has these mounts, in the format of ``mountinfo``; empty if there is none."""
    found = _OWN_FILE.search(mounts)
    return found[1] if found else ""


class CheckedImages:
    """Remembers across restarts which images have none of Pico's labels, because a rebuild can remove an image that a
    container still runs.

    An image's ID is a hash of its labels, so a record cannot become wrong. Each record is an empty file, which cannot
    be damaged. Without its record, a container is refused.
    """

    def __init__(self, state_dir: str, engine: str) -> None:
        """:param state_dir: empty to remember nothing."""
        self._folder = Path(state_dir, "images", sha256(engine.encode()).hexdigest()[:16]) if state_dir else None

    def __contains__(self, image: str) -> bool:
        """:raises OSError: the records cannot be read right now."""
        return self._folder is not None and (self._folder / _file_of(image)).is_file()

    def add(self, image: str) -> None:
        if self._folder is None:
            return
        try:
            for folder in (self._folder.parent.parent, self._folder):
                folder.mkdir(0o700, parents=True, exist_ok=True)
            (self._folder / _file_of(image)).touch(0o600)
        except OSError as error:
            _log.warn(
                "cannot write to {path}: {problem}; recreate containers after you rebuild their images",
                path=str(self._folder),
                problem=describe_error(error),
            )

    def keep_only(self, images: Collection[str]) -> None:
        """Remove the records of all other images."""
        kept = set(map(_file_of, images))
        with suppress(OSError):
            for file in self._folder.iterdir() if self._folder is not None else ():
                if file.name not in kept:
                    file.unlink()


def _file_of(image: str) -> str:
    return sha256(image.encode()).hexdigest()
