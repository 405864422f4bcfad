"""Runs a node as the child of a parent process that can replace it; see :mod:`pico.node.parent`."""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from pico.base.log.start import Log
from pico.config.server import ServerConfig, why_alone
from pico.errors import ConfigError, NeedsRestart, PicoError
from pico.net.kept_ports import KeptPorts
from pico.net.waiters import background
from pico.node.parent.messages import AFTER_0_4, FAILURE, GOSSIP, PROTECTION, RELOADED, TEXT, Briefing
from pico.node.parent.plan import Reloaded
from pico.node.parent.reloads import Outcome
from pico.runtime.foreground import Reactor, announce_stop

if sys.platform == "linux":
    from pico.net.reactor import ShortEPollReactor
    from pico.node.parent.processes import LATE_SIGNALS
    from pico.runtime.former_parent import FormerParent, would_crash
    from pico.runtime.node_reload import make_reload, protection_of

assert sys.platform == "linux"  # see pico.cli.nodes.server

if TYPE_CHECKING:
    from pico.node.server.reload import Reloader
    from pico.node.server.service import NodeService

_log = Logger(namespace="main")

#: The prctl(2) option that sets the signal which a process receives when its parent exits.
_PR_SET_PDEATHSIG = 1


class Child:
    """The child's side of the protocol with the parent process: it takes over ports, reloads and retires on request."""

    def __init__(self, briefing: Briefing, sockets: Mapping[str, socket.socket], reactor: Reactor) -> None:
        """:param sockets: the listening sockets inherited from the previous node process, by name."""
        self._briefing = briefing
        self._reactor = reactor
        self._is_retired = False
        #: The changed settings under which the latest configuration might refuse connections that this process still
        #: has.
        self._narrowed: Sequence[str] = ()
        self._ports = KeptPorts(briefing.tell, sockets, takes_over=bool(sockets))
        cast(ShortEPollReactor, reactor).kept_ports = self._ports
        # This process must not outlive a parent that was killed.
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != briefing.pid:
            raise PicoError("the parent of this process has ended")
        if briefing.notice:
            _log.warn("{notice}", notice=briefing.notice)
        self._former_parent: FormerParent | None = None
        if would_crash(os.environ) and briefing.replaces:
            self._former_parent = FormerParent(briefing.pid, cast(IReactorTime, reactor))

    def watch(self, node: NodeService) -> None:
        """Arrange for this process to take over from the previous node process once ``node`` is ready, and to report it
        if the node fails.
        """
        from pico.node.server.admission import AcceptedSettings  # other commands do not need a node

        self._node = node
        self._admission = AcceptedSettings(node.reloader.config)
        node.when_ready().addCallback(self._take_over)
        node.when_failed().addCallback(self._fail)

    def when_ready(self) -> Deferred[None]:
        """Return a Deferred that fires when the parent should be told that this process is ready."""
        ready = self._node.when_ready()
        former_parent = self._former_parent
        if former_parent is not None:
            ready.addCallback(lambda _: Deferred.fromCoroutine(former_parent.retire_previous_process()))
        return ready

    def _take_over(self, _: None) -> None:
        self._briefing.tell({GOSSIP: str(self._node.process_port), PROTECTION: self._protection(), AFTER_0_4: "1"})
        self._node.take_over()
        self._ports.accept()

    def _protection(self) -> str:
        return " ".join(sorted(protection_of(self._node.reloader.config)))

    def _fail(self, error: PicoError) -> PicoError:
        self._briefing.tell({FAILURE: str(error)})
        return error

    def stop(self) -> None:
        """Release the ports as the node stops. Unless the parent asked for the stop, another process takes the ports
        over.
        """
        self._ports.leave()
        if not self._is_retired:
            # SIGTERM may come twice, from the supervisor and from the parent. The parent uses SIGINT to force an exit.
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            announce_stop()

    def accept_signals(self, flags: Mapping[str, str], log: Log) -> None:
        """Start handling signals from the parent, including signals that arrived earlier and are pending.

        :param flags: the command-line settings with which the program was started.
        """
        reloader = self._node.reloader
        make = partial(make_reload, flags, reloader, log)
        reload = make(partial(check_changed, reloader))
        follow = make(self._check_followed)
        call = self._reactor.callFromThread
        signal.signal(signal.SIGHUP, lambda number, frame: call(self._reload, reload, follow))
        signal.signal(signal.SIGUSR2, lambda number, frame: call(self._retire, follow))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, LATE_SIGNALS)

    def _reload(self, reload: Callable[[], Outcome], follow: Callable[[], Outcome]) -> None:
        """Reload the configuration, and tell the parent process the result.

        :param follow: called instead of ``reload`` once another process has taken over; it applies the settings that it
            can.
        """
        if self._is_retired:
            self._follow(follow)
            return
        try:
            outcome = reload()
        except NeedsRestart as error:
            _log.info("starting a new process: {reason}", reason=str(error))
            self._briefing.tell({RELOADED: Reloaded.NEEDS_START.value, TEXT: "".join(error.__notes__)})
            return
        result = Reloaded.APPLIED if outcome.applied else Reloaded.REFUSED
        self._briefing.tell({RELOADED: result.value, TEXT: outcome.text, PROTECTION: self._protection()})

    def _check_followed(self, config: ServerConfig) -> None:
        check(config)
        self._narrowed = self._admission.narrowed_by(config)

    def _follow(self, follow: Callable[[], Outcome]) -> None:
        """Apply a new configuration in a process that was replaced and is still draining, so that clients whose access
        was revoked are disconnected here too.
        """
        try:
            applied = follow().applied
        except NeedsRestart:
            applied = False
        if not applied:
            _log.warn("this process cannot use the configuration; it ends within the grace period")
            self._node.shorten_shutdown()
        elif self._narrowed:
            _log.warn(
                "the previous process ends its connections within the grace period, because {settings} changed",
                settings=", ".join(self._narrowed),
            )
            self._node.shorten_shutdown()

    def _retire(self, follow: Callable[[], Outcome]) -> None:
        _log.info("another process serves new clients; this one finishes the requests of its own")

        async def retire() -> None:
            self._is_retired = True
            await self._ports.retire()
            self._node.retire()
            signal.raise_signal(signal.SIGTERM)
            signal.signal(signal.SIGTERM, lambda number, frame: self._reactor.callFromThread(self._terminated_again))
            self._follow(follow)

        background(Deferred.fromCoroutine(retire()), _log, "leaving the ports to another process")

    def _terminated_again(self) -> None:
        # The serving process probably ends, too, and passes nothing on any more.
        self._ports.read_datagrams()
        self._node.shorten_shutdown()


def check(config: ServerConfig) -> None:
    """Check that a node with this configuration can run as the child of Pico's supervising parent process.

    :raises ConfigError: the node must run without a parent.
    """
    reason = why_alone(config) if config.workers else "cannot be turned off while the node runs"
    if reason:
        raise ConfigError(f"workers: {reason}; restart the node to apply the configuration")


def check_changed(reloader: Reloader, config: ServerConfig) -> None:
    """Run :func:`check` on a changed configuration, and check that this process can apply the changes.

    :raises NeedsRestart: only a new process can use the configuration.
    """
    check(config)
    fixed = reloader.fixed_changes(config)
    if fixed:
        raise NeedsRestart(f"{', '.join(fixed)} changed")
