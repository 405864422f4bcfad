"""The two pipes between the launcher and a version. Threads read them, because Windows cannot poll a pipe."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from threading import Thread
from typing import Final, Generic, TypeVar

import msgspec

from pico.agent.update.contract import LauncherBriefing, Pulse
from pico.base.standalone import PIPES

if sys.platform == "win32":
    import msvcrt

_Message = TypeVar("_Message")

_MAX_LINE: Final = 2**22


class Pipes(Generic[_Message]):
    """One side's ends of the pipes."""

    def __init__(self, incoming: int, outgoing: int, kind: type[_Message]) -> None:
        self._incoming = os.fdopen(incoming, "rb")
        self._outgoing = os.fdopen(outgoing, "wb")
        self._kind = kind

    def read(self) -> _Message | None:
        """Wait for a message, and return ``None`` if no more will come."""
        try:
            return msgspec.json.decode(self._incoming.readline(_MAX_LINE), type=self._kind)
        except (OSError, ValueError):
            self._incoming.close()
            return None

    def listen(self, received: Callable[[_Message], object], ended: Callable[[], object] = lambda: None) -> None:
        """Call these functions in another thread."""

        def run() -> None:
            for message in iter(self.read, None):
                received(message)
            ended()

        Thread(target=run, name="pico launcher", daemon=True).start()

    def send(self, message: LauncherBriefing | Pulse) -> None:
        with suppress(OSError, ValueError):  # The end of the other process is noticed elsewhere.
            self._outgoing.write(msgspec.json.encode(message) + b"\n")
            self._outgoing.flush()

    def close(self) -> None:
        with suppress(OSError):
            self._outgoing.close()


def spawn(command: Sequence[str], environment: Mapping[str, str]) -> tuple[subprocess.Popen[bytes], Pipes[Pulse]]:
    """Start a version.

    :raises OSError: its program cannot be run.
    """
    (its_input, outgoing) = os.pipe()
    (incoming, its_output) = os.pipe()
    try:
        if sys.platform == "win32":
            handles = [msvcrt.get_osfhandle(each) for each in (its_input, its_output)]
            for handle in handles:
                os.set_handle_inheritable(handle, True)
            process = subprocess.Popen(
                command,
                env={**environment, PIPES: "{} {}".format(*handles)},
                stdout=1,
                stderr=2,
                startupinfo=subprocess.STARTUPINFO(lpAttributeList={"handle_list": handles}),
            )
        else:
            variables = {**environment, PIPES: f"{its_input} {its_output}"}
            process = subprocess.Popen(command, env=variables, pass_fds=(its_input, its_output))
    except OSError:
        os.close(incoming)
        os.close(outgoing)
        raise
    finally:
        os.close(its_input)
        os.close(its_output)
    return process, Pipes(incoming, outgoing, Pulse)


def inherited_pipes() -> Pipes[LauncherBriefing] | None:
    """Take the pipes to the launcher; ``None`` if no launcher has started this process."""
    numbers = [int(word) for word in os.environ.pop(PIPES, "").split()]
    if sys.platform == "win32":
        numbers = [msvcrt.open_osfhandle(number, 0) for number in numbers]
    for number in numbers:
        os.set_inheritable(number, False)
    return Pipes(numbers[0], numbers[1], LauncherBriefing) if numbers else None
