"""Run a service in the foreground: reactor, log, signals, open files and the supervisor that started the process."""

from __future__ import annotations

import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Final, Protocol, cast

from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.base.log.start import Log, LogSettings, make_log, start_logging
from pico.base.systemd import InheritedDescriptor, parse_descriptors, parse_supervision, take_variables
from pico.config.sections import Log as LogConfig
from pico.errors import PicoError
from pico.net.kept_ports import is_kept
from pico.net.process import raise_open_files_limit, return_free_memory_regularly, tune
from pico.net.supervisor import Supervised, SupervisorSocket, inherited_sockets, take_socket
from pico.net.turn import Turn
from pico.runtime.terminal import use_color_on
from pico.tools.doctor.finding import Level
from pico.tools.doctor.open_files import OpenFiles, judge_open_files

_log = Logger(namespace="main")

if sys.platform == "win32":
    from pico.installer.windows_host import HOSTED, READY

#: The signal that a process receives when its terminal is closed.
if sys.platform == "win32":
    _HANGUP: Final = signal.SIGBREAK
else:
    _HANGUP: Final = signal.SIGHUP

#: Seconds between wake-ups of the reactor on Windows, where Ctrl-C does not interrupt select().
_SIGNAL_INTERVAL: Final = 0.25


class Reactor(Protocol):
    """The methods of a reactor that running a service needs."""

    def run(self, installSignalHandlers: bool = True) -> None: ...  # noqa: N803 - Twisted's name
    def stop(self) -> None: ...
    def callFromThread(self, callable: Callable[..., object], *args: object) -> None: ...  # noqa: A002, N802


def install() -> tuple[Reactor, IReactorTCP, IReactorTime]:
    """Install the fastest reactor of this platform.

    :return: the reactor three times, typed as each of the interfaces that callers need.
    """
    if sys.platform == "linux":
        from pico.net.reactor import install as install_epoll

        install_epoll()
    from twisted.internet import reactor

    use_monotonic_time(reactor)
    return cast(Reactor, reactor), cast(IReactorTCP, reactor), cast(IReactorTime, reactor)


def use_monotonic_time(reactor: object) -> None:
    """Make the timers of a reactor independent of the system's clock. Call this before anything is scheduled.

    Twisted's reactors use the time of day. If that is set back by an hour, all timeouts, keep-alive probes and gossip
    stop for an hour.
    """
    reactor.seconds = time.monotonic  # type: ignore[attr-defined]  # of all reactors in Twisted


def open_log(config: LogConfig, clock: IReactorTime) -> Log:
    """Start logging.

    :return: the log, which the caller closes at the end.
    :raises pico.errors.ConfigError: the log file cannot be opened.
    """
    log = configure_log(config, clock)
    start_logging(log)
    return log


def configure_log(config: LogConfig, clock: IReactorTime) -> Log:
    """Create the log without starting to send events to it."""
    if sys.platform != "win32":
        # Until the service handles the signal, it must not end the process.
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    settings = LogSettings(
        level=config.level,
        subsystems=config.subsystems,
        as_json=config.format == "json",
        path=config.path,
        color=use_color_on(sys.stderr),
        repeat_limit=config.repeat_limit,
        max_buffered=config.max_buffered,
    )
    return make_log(settings, clock=clock, at_turn_end=Turn(clock).at_end, environment=os.environ)


def raise_file_limit(needed: OpenFiles) -> None:
    """Raise the limit of open files as far as possible, and warn if the settings may need more."""
    finding = judge_open_files(raise_open_files_limit(), needed)
    if finding.level is not Level.OK:
        _log.warn("{finding}; {advice}", finding=finding.text, advice=finding.advice)


class Supervisor:
    """The interface to systemd, or another supervisor that uses its protocols. Create only one instance per process."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        variables = take_variables(os.environ)
        # Importing Twisted's endpoints removes LISTEN_* from the environment, but the kernel still has them.
        self._variables = {**take_variables(_initial_environment()), **variables}

    def sockets(self, names: Collection[str]) -> Mapping[str, Sequence[socket.socket]]:
        """Return the listening sockets that the supervisor passed to this process (socket activation), by name.

        :raises pico.errors.ListenError: a socket cannot be used.
        """
        return inherited_sockets([each for each in self._descriptors if not is_kept(each.name)], names)

    def kept_sockets(self) -> Mapping[str, socket.socket]:
        """Return the sockets inherited from the node process that this process replaces; see
        :mod:`pico.net.kept_ports`.
        """
        return {each.name: take_socket(each) for each in self._descriptors if is_kept(each.name)}

    @property
    def _descriptors(self) -> Sequence[InheritedDescriptor]:
        return parse_descriptors(self._variables, os.getpid())

    def watch(self, service: Service, status: Callable[[], str], when_ready: Callable[[], Deferred[None]]) -> Service:
        """Return ``service`` wrapped so that it reports its readiness, status text and watchdog pings to systemd with
        sd_notify(3). Without ``NOTIFY_SOCKET``, return ``service`` unchanged.
        """
        supervision = parse_supervision(self._variables, os.getpid())
        if not supervision.address:
            return service
        return Supervised(
            service,
            SupervisorSocket(supervision.address),
            clock=self._clock,
            status=status,
            when_ready=when_ready,
            watchdog=supervision.watchdog,
        )


def announce_stop() -> None:
    """Log that the service is stopping, if standard error is a terminal."""
    if sys.stderr.isatty():
        _log.info("stopping; press Ctrl-C again to stop at once")


def run_service(
    service: Service,
    reactor: Reactor,
    log: Log,
    failed: Deferred[PicoError] | None = None,
    accept_reloads: Callable[[], object] | None = None,
    on_stop: Callable[[], object] = announce_stop,
    until: Deferred[None] | None = None,
    when_ready: Callable[[], Deferred[None]] = lambda: succeed(None),
) -> int:
    """Start a service and run until it has stopped.

    The first SIGTERM or SIGINT drains and stops the service; the second one ends the process at once. SIGUSR1 reopens
    the log file.

    :param accept_reloads: called to install a handler for SIGHUP. Without it, SIGHUP drains and stops the service, too.
    :param on_stop: logs that the service stops.
    :param failed: fires with the reason if the service cannot continue.
    :param until: stops the service like a first signal when it fires.
    :param when_ready: says when the host of a Windows service is told that the program has started.
    :return: the exit status: 0 after a drain, 1 if the service failed.
    :raises PicoError: the service could not start.
    """
    status = [0]
    stop = cache(lambda: _stop(service, reactor, status, on_stop))  # It runs only once.
    if until is not None:
        until.addCallback(lambda _: reactor.callFromThread(stop))
    # Before the start, because the service may be stopped as soon as it reports ready.
    handle_signals(lambda: reactor.callFromThread(stop), log.flush)
    reopen_on_signal(log, reactor)
    if accept_reloads is not None:
        accept_reloads()
    if failed is not None:
        failed.addCallback(_fail, service, reactor, status, on_stop)
    service.privilegedStartService()
    # Collecting garbage can take seconds on a busy machine, so it comes before the service sets its first timeouts.
    tune()
    return_free_memory_regularly(cast(IReactorTime, reactor))
    service.startService()
    if sys.platform == "win32":
        waking = LoopingCall(_greet_host(when_ready()) if os.environ.pop(HOSTED, "") else lambda: None)
        waking.clock = cast(IReactorTime, reactor)
        waking.start(_SIGNAL_INTERVAL)
    reactor.run(installSignalHandlers=False)
    return status[0]


if sys.platform == "win32":

    def _greet_host(ready: Deferred[None]) -> Callable[[], None]:
        """Tell the host of a Windows service that the program has started. Return a function that stops the program if
        the host asks for that.
        """
        import _winapi
        import msvcrt

        def check() -> None:
            try:
                _winapi.PeekNamedPipe(msvcrt.get_osfhandle(0), 0)
            except OSError:
                signal.raise_signal(_HANGUP)

        ready.addCallback(lambda _: os.write(1, READY))
        return check


def reopen_on_signal(log: Log, reactor: Reactor) -> None:
    """Reopen the log file on SIGUSR1."""
    if sys.platform != "win32":
        signal.signal(signal.SIGUSR1, lambda number, frame: reactor.callFromThread(log.reopen))


def handle_signals(stop: Callable[[], object], flush: Callable[[], object] | None = None) -> None:
    """Stop on the first SIGTERM, SIGINT or SIGHUP; on another SIGTERM or SIGINT, end the process at once with status 1.

    Windows has no SIGHUP, but sends SIGBREAK instead.

    :param stop: called from a signal handler.
    :param flush: called before the process ends at once.
    """
    stopping = False

    def handle(number: int, frame: object) -> None:
        nonlocal stopping
        if stopping and number == _HANGUP:
            return  # A closed terminal and its shell both send it.
        if stopping:
            # os._exit flushes nothing. The signal may have interrupted another flush.
            try:
                if flush is not None:
                    flush()
                sys.stdout.flush()
                sys.stderr.flush()
            finally:
                os._exit(1)
        stopping = True
        stop()

    for number in (signal.SIGTERM, signal.SIGINT, _HANGUP):
        if number != _HANGUP or signal.getsignal(number) is not signal.SIG_IGN:  # nohup ignores SIGHUP
            signal.signal(number, handle)


def _fail(
    error: PicoError, service: Service, reactor: Reactor, status: list[int], on_stop: Callable[[], object]
) -> None:
    _log.error("{reason}", reason=str(error))
    status[0] = 1
    # The reactor may not be running yet.
    reactor.callFromThread(_stop, service, reactor, status, on_stop)


def _stop(service: Service, reactor: Reactor, status: list[int], on_stop: Callable[[], object] = announce_stop) -> None:
    def failed(reason: Failure) -> None:
        status[0] = 1
        if reason.check(PicoError):
            _log.error("{reason}", reason=reason.getErrorMessage())
        else:
            _log.failure("stopping failed", reason)

    on_stop()
    maybeDeferred(service.stopService).addErrback(failed).addBoth(lambda _: reactor.stop())


def _initial_environment() -> dict[str, str]:
    try:
        block = Path("/proc/self/environ").read_bytes()
    except OSError:
        return {}
    pairs = (os.fsdecode(each).partition("=") for each in block.split(b"\0"))
    return {name: value for name, _, value in pairs}
