"""The process of the agent's Windows service. It runs the agent as its child, restarts it, and keeps its log.

The agent writes :data:`READY` to its standard output when it has started. It stops gracefully when its standard input
is closed, which also happens if this process is killed.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

#: The files in the service's directory.
PLAN_FILE: Final = "service.json"
LOG_FILE: Final = "agent.log"

#: The variable that tells an agent that it runs under this host.
HOSTED: Final = "_PICO_HOSTED"
READY: Final = b"\0ready\n"

#: The argument with which ``pico service install`` starts the service. An agent that cannot start is then not retried.
FIRST_START: Final = "first"

#: Seconds before a failed agent is restarted, and seconds after which a stopping agent is killed.
RESTART_DELAY: Final = 3.0
STOP_TIMEOUT: Final = 90.0

#: The control code that shortens the following stop, and the seconds that the agent then has.
STOP_AT_ONCE: Final = 128
QUICK_TIMEOUT: Final = 3.0

#: The size at which the log is renamed. One earlier file is kept.
MAX_LOG_BYTES: Final = 10 * 1024 * 1024

#: The exit status of a usage error, which restarting does not fix.
_USAGE: Final = 2


class HostPlan(msgspec.Struct):
    """The content of :data:`PLAN_FILE`.

    :ivar directory: the working directory; empty if the arguments have no relative paths.
    """

    arguments: list[str]
    directory: str
    environment: dict[str, str]
    restarts: bool


class Host:
    """Runs the agent until :meth:`stop` is called. This part does not depend on Windows."""

    def __init__(
        self,
        directory: Path,
        pico: Sequence[str],
        watch: Callable[[subprocess.Popen[bytes]], Callable[[], object]],
        restart_delay: float = RESTART_DELAY,
        plan: HostPlan | None = None,
    ) -> None:
        """:param watch: is called with each new process of the agent, and returns a function that kills it.
        :param plan: replaces :data:`PLAN_FILE`.
        """
        self.stop_timeout = STOP_TIMEOUT
        self._watch = watch
        self._kill: Callable[[], object] = lambda: None
        self._plan = plan
        self._directory = directory
        self._pico = pico
        self._restart_delay = restart_delay
        self._stopping = threading.Event()
        self._agent: subprocess.Popen[bytes] | None = None

    def run(self, on_running: Callable[[], object], *, must_start: bool) -> int:
        """Return the agent's last exit status.

        :param must_start: whether to give up if the first attempt ends before the agent has started. Otherwise, the
            service counts as running at once.
        """
        started = threading.Event()

        def running() -> None:
            if not started.is_set() and not self._stopping.is_set():
                started.set()
                on_running()

        if not must_start:
            running()
        while True:
            status, restarts = self._attempt(running)
            if status in (0, _USAGE) or not (restarts and started.is_set()) or self._stopping.is_set():
                return status
            self._log(f"pico: the agent has ended with status {status}, and is restarted\n".encode())
            if self._stopping.wait(self._restart_delay):
                return 0

    def _attempt(self, on_ready: Callable[[], object]) -> tuple[int, bool]:
        try:
            plan = self._plan or msgspec.json.decode((self._directory / PLAN_FILE).read_bytes(), type=HostPlan)
            agent = self._agent = subprocess.Popen(
                [*self._pico, *plan.arguments],
                cwd=plan.directory or self._directory,
                env={**os.environ, **plan.environment, HOSTED: "1"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
            )
        except (OSError, ValueError) as error:
            self._log(f"pico: cannot start the agent: {error}\n".encode())
            return 1, True
        with agent:
            self._kill = self._watch(agent)
            if self._stopping.is_set():
                self.stop()
            for line in agent.stdout or ():
                if line.startswith(READY[:-1]):
                    on_ready()
                else:
                    self._log(line)
        return agent.returncode, plan.restarts

    def stop(self) -> None:
        """Let the agent finish its requests. Any thread may call this."""
        self._stopping.set()
        if (agent := self._agent) is not None and agent.stdin is not None:
            agent.stdin.close()
            timer = threading.Timer(self.stop_timeout, lambda: self._kill())
            timer.daemon = True
            timer.start()

    def _log(self, line: bytes) -> None:
        """Append a line. A full disk loses the line, but does not stop the agent."""
        path = self._directory / LOG_FILE
        with suppress(OSError):
            with path.open("ab") as file:
                file.write(line)
                is_full = file.tell() > MAX_LOG_BYTES
            if is_full:
                path.replace(path.with_name(f"{LOG_FILE}.1"))


if sys.platform == "win32":
    import servicemanager
    import win32api
    import win32con
    import win32job
    import win32service
    import win32serviceutil

    from pico.base.windows_files import SERVICE, os_errors, service_directory

    def _watch_with_children(agent: subprocess.Popen[bytes]) -> Callable[[], object]:
        """Put the agent into a job, because killing a launcher would leave the version that it has started."""
        with suppress(OSError), os_errors():
            job = win32job.CreateJobObject(None, "")
            win32job.AssignProcessToJobObject(job, win32api.OpenProcess(win32con.PROCESS_ALL_ACCESS, False, agent.pid))
            return lambda: win32job.TerminateJobObject(job, 0)
        return agent.kill

    class _Service(win32serviceutil.ServiceFramework):  # type: ignore[misc]  # pywin32 has no types
        _svc_name_ = SERVICE
        plan: HostPlan | None = None

        def __init__(self, arguments: Sequence[str]) -> None:
            super().__init__(arguments)
            self._is_first = FIRST_START in arguments
            pico = [sys.executable, "-X", "utf8", "-P", "-m", "pico"]
            self._host = Host(service_directory(self._svc_name_), pico, _watch_with_children, plan=self.plan)
            if self.plan is not None:
                self._host.stop_timeout = QUICK_TIMEOUT

        def SvcRun(self) -> None:  # noqa: N802 - pywin32's name
            self.ReportServiceStatus(win32service.SERVICE_START_PENDING, waitHint=60_000)
            status = self._host.run(
                lambda: self.ReportServiceStatus(win32service.SERVICE_RUNNING), must_start=self._is_first
            )
            # A service may report its stop only once, and pywin32 reports a success when this method returns.
            if status:
                # 1066 is ERROR_SERVICE_SPECIFIC_ERROR.
                self.ReportServiceStatus(win32service.SERVICE_STOPPED, 0, 1066, status & 0xFFFF)
                os._exit(1)

        def SvcStop(self) -> None:  # noqa: N802
            self.ReportServiceStatus(win32service.SERVICE_STOP_PENDING, waitHint=int(STOP_TIMEOUT * 1000))
            self._host.stop()

        SvcShutdown = SvcStop

        def SvcOther(self, control: int) -> None:  # noqa: N802
            if control == STOP_AT_ONCE:
                self._host.stop_timeout = QUICK_TIMEOUT

    def serve(name: str = SERVICE, plan: HostPlan | None = None) -> None:
        """Connect to Windows' service manager, and return when the service has stopped.

        :param plan: the plan of a fleet's installation, which is not in a file that the service could change.
        :raises OSError: the service manager has not started this process.
        """
        _Service._svc_name_ = name
        _Service.plan = plan
        with os_errors():
            servicemanager.Initialize()
            servicemanager.PrepareToHostSingle(_Service)
            servicemanager.StartServiceCtrlDispatcher()
