"""Runs an agent that has an update key: as the launcher, or as one of the launcher's children."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, cast

from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorFromThreads, IReactorTCP, IReactorThreads, IReactorTime
from twisted.internet.task import LoopingCall
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from pico import __version__
from pico.agent.update.contract import (
    RETIRED,
    SERVING,
    TRIAL,
    TURNED_AWAY_FILE,
    LauncherBriefing,
    Pulse,
    python_command,
)
from pico.agent.update.launcher import Installation, Launcher
from pico.agent.update.pipes import Pipes
from pico.base.standalone import why_not_standalone
from pico.base.state_files import try_lock
from pico.config.agent import AgentConfig
from pico.dialing.identity import reason_of
from pico.dialing.settings import identity_path, keep_private
from pico.errors import ConfigError, ListenError, PicoError
from pico.installer.ownership import find_writable
from pico.installer.systemd import is_root
from pico.net.waiters import background
from pico.runtime.foreground import Supervisor, install, open_log, run_service
from pico.wire.check_in import MAX_UPDATE_KEYS
from pico.wire.releases import ReleaseKey

if TYPE_CHECKING:
    from pico.agent.service import AgentService
    from pico.runtime.agent_output import AgentProgress

_log = Logger(namespace="update")


def _keys_of(config: AgentConfig) -> list[ReleaseKey]:
    if len(config.update_key) > MAX_UPDATE_KEYS:
        raise ConfigError(f"update_key: {len(config.update_key)} keys are too many; must be at most {MAX_UPDATE_KEYS}")
    try:
        return [ReleaseKey.parse(each) for each in config.update_key]
    except ValueError as error:
        raise ConfigError(f"update_key: a key is incomplete or was changed; {error}") from None


def launch(config: AgentConfig, password: str) -> str:
    """Run as the launcher, and exit the process. Return only if the agent cannot update itself, with the reason.

    :param password: the generated password for visitors, if there is one.
    :raises ConfigError: the settings contradict each other.
    """
    _keys_of(config)
    if config.ttl or config.start_timeout or password:
        raise ConfigError(
            "update_key is for agents that keep running, so it conflicts with ttl, start_timeout and --password; "
            "remove one of them"
        )
    if not config.connect.identity:
        raise ConfigError("update_key needs an agent that has joined a fleet; run pico join first")
    if reason := why_not_standalone():
        return reason
    # The directory depends on the account, so no administrator reaches a service's versions by naming its identity.
    default = identity_path(os.environ)
    name = sha256(os.fsencode(config.connect.identity)).hexdigest()[:8]
    if not default:
        return "has no state directory; set HOME"
    directory = Path(default).with_name(f"updates-{name}")
    return _claim(directory) or _run_launcher(config, directory)


def _claim(directory: Path) -> str:
    """Lock the directory of the versions for the life of this process, or return why it cannot be used."""
    try:
        writable = find_writable([str(directory)]) if is_root() else ""
        if not writable and try_lock(directory / "lock") is None:
            return "shares its identity with another process that has an update key"
        if writable := writable or (find_writable([], [str(directory)]) if is_root() else ""):
            return f"runs as root, but another user can change {writable}"
        if sys.platform == "linux" and os.statvfs(directory).f_flag & os.ST_NOEXEC:
            return f"cannot run programs in {directory}, which is mounted with noexec; with systemd, set ExecPaths="
    except OSError as error:
        return f"cannot use {directory}: {reason_of(error)}"
    return ""


def _run_launcher(config: AgentConfig, directory: Path) -> str:
    reactor, _, clock = install()
    with closing(open_log(config.log, clock)) as log:
        supervisor = Supervisor(clock)  # It removes its variables from the environment.
        installation = Installation(
            version=__version__,
            # An installer may change where the link leads.
            command=python_command(
                os.path.realpath(sys.executable) if sys.prefix == sys.base_prefix else sys.executable
            ),
            arguments=sys.argv[1:],
            environment={name: value for name, value in os.environ.items() if name != "_PICO_HOSTED"},
            directory=directory,
            keys=[key.fingerprint for key in _keys_of(config)],
            grace_period=config.grace_period,
        )
        launcher = Launcher(installation, clock, reactor.callFromThread)
        statuses = list[int]()

        def reopen_logs() -> None:
            log.reopen()
            if sys.platform != "win32":
                launcher.send_signal(signal.SIGUSR1)

        if sys.platform != "win32":
            clock.callLater(0, signal.signal, signal.SIGUSR1, lambda *_: reactor.callFromThread(reopen_logs))
        status = run_service(
            supervisor.watch(launcher, lambda: launcher.status, launcher.when_started),
            reactor,
            log,
            on_stop=lambda: None,
            until=launcher.exited.addCallback(statuses.append),
            when_ready=launcher.when_started,
        )
    sys.exit(statuses[0] if statuses else status)


class Launched(Service):
    """Runs an agent as a child of the launcher.

    :ivar dismissed: fires when the launcher wants this process to drain, or has ended.
    """

    def __init__(
        self,
        pipes: Pipes[LauncherBriefing],
        config: AgentConfig,
        agent: AgentService,
        progress: AgentProgress,
        status: Callable[[], str],
        reactor: IReactorTCP,
    ) -> None:
        from pico.agent.update.download import Downloader  # The launcher does not need these.
        from pico.agent.update.updater import Tools, UpdateLimits, Updater
        from pico.runtime.agent_reload import AgentReloader

        briefing = pipes.read()
        check_in = agent.check_in
        threads = cast(IReactorThreads, reactor)
        if briefing is None or check_in is None:
            raise PicoError("the launcher of this process has ended" if check_in else "the agent has no identity")
        if briefing.role == TRIAL and briefing.running[-1:] not in ((), (__version__,)):
            raise PicoError(f"the release {briefing.running[-1]} contains version {__version__}; build it again")
        keep_private([briefing.directory])
        self._reloader = agent.source if isinstance(agent.source, AgentReloader) else None
        if self._reloader is not None:
            self._reloader.installed = briefing.installed
        self.dismissed: Deferred[None] = Deferred()
        self._pipes = pipes
        self._agent = agent
        self._check_in = check_in
        self._progress = progress
        self._status = status
        self._role = briefing.role
        self._has_started = False
        self._from_thread = cast(IReactorFromThreads, reactor).callFromThread
        self._ticks = LoopingCall(self._pulse)
        self._ticks.clock = self._clock = clock = cast(IReactorTime, reactor)
        self._ports = agent.port, agent.inspector
        self._turned_away_file = Path(briefing.directory, TURNED_AWAY_FILE)
        self._turned_away = ""
        if briefing.role == TRIAL or briefing.installed != __version__:
            # A port that is taken must not end a downloaded version, because the launcher would give the version up.
            agent.port = agent.inspector = None
        if briefing.role == TRIAL:
            agent.other_ports = briefing.ports
            check_in.is_guest = True

        def in_thread(function: Callable[[], object]) -> Deferred[object]:
            return deferToThreadPool(cast(IReactorFromThreads, reactor), threads.getThreadPool(), function)

        downloader = Downloader(check_in.token, reactor, clock)
        tools = Tools(clock=clock, downloader=downloader, in_thread=in_thread, ask_for_trial=self._pulse, agent=agent)
        limits = UpdateLimits(keys=_keys_of(config), window=config.update_window)
        self._updater = Updater(__version__, limits, briefing, check_in, tools)
        check_in.add(self._updater)

    @property
    def is_retired(self) -> bool:
        return self._role == RETIRED

    def privilegedStartService(self) -> None:
        self._agent.privilegedStartService()

    def startService(self) -> None:
        Service.startService(self)
        self._agent.startService()
        if self._role != TRIAL:
            self._open_ports(quiet_attempts=0)
        elif self._reloader is not None:
            self._reloader.reload()  # A reload since this process has read the file has reached only the serving one.
        self._pipes.listen(
            partial(self._from_thread, self._briefed), partial(self._from_thread, self.dismissed.callback, None)
        )
        background(self._ticks.start(1.0), _log, "reporting to the launcher")
        self._progress.when_tried().addCallback(self._started)

    def stopService(self) -> Deferred[None]:
        Service.stopService(self)
        return maybeDeferred(self._agent.stopService)

    def _started(self, _: None) -> None:
        self._has_started = True
        self._pulse()

    def _pulse(self, trial: str = "") -> None:
        pulse = Pulse(
            status=self._status(),
            started=self._has_started,
            online=self._updater.is_online,
            endpoints=self._updater.endpoints,
            ports=tuple(self._agent.own_ports),
            trial=trial,
        )
        self._pipes.send(pulse)
        if self._role == TRIAL:
            self._note_busy_nodes()

    def _note_busy_nodes(self) -> None:
        errors = (each.status.last_error for each in self._agent.endpoints.serving if not each.status.tunnels)
        reason = next((each for each in errors if each.startswith(("429:", "503:"))), "")
        if reason != self._turned_away:
            self._turned_away = reason
            with suppress(OSError):
                self._turned_away_file.write_text(reason, "utf-8")

    def _briefed(self, briefing: LauncherBriefing) -> None:
        former = self._role
        self._role = briefing.role
        self._updater.briefed(briefing)
        if briefing.role == RETIRED and self._agent.port is not None:
            self._agent.port.close()
        elif (former, briefing.role) == (TRIAL, SERVING):
            self._check_in.inherit()
            self._clock.callLater(1.0, self._open_ports, 10)

    def _open_ports(self, quiet_attempts: int) -> None:
        """Open the inspector's port and the health port, as soon as they are free.

        :param quiet_attempts: how often that may fail before it is logged. A retired process closes its ports soon.
        """
        if not self.running:
            return
        self._agent.port, self._agent.inspector = self._ports
        try:
            for port in self._ports:
                if port is not None:
                    port.open()
        except ListenError as error:
            if not quiet_attempts:
                _log.warn("{reason}; the agent serves its endpoints, and keeps trying", reason=str(error))
            self._clock.callLater(1.0, self._open_ports, quiet_attempts - 1)
        else:
            self._agent.other_ports = ()
