"""Keeps the token of an agent or forwarder up to date by reading it again from a file or a command, or by asking
the nodes of its fleet.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from math import inf
from typing import Any, Protocol

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.base.notifier import Notifier
from pico.config.connect import NodeConnection
from pico.dialing.core import FILE_INTERVAL, MIN_RETRY, TOKEN_TIMEOUT, TokenPlan
from pico.dialing.joined_agent import JoinedAgent
from pico.dialing.settings import TokenCommand, read_token_file
from pico.errors import ConfigError, PicoError
from pico.net.waiters import Waiters, background
from pico.tunnel.handshake import NOT_IN_HEADER, is_valid_header_value
from pico.tunnel.session import TunnelSession
from pico.wire.backoff import Backoff

_log = Logger(namespace="client")


#: Seconds after which a connection that waits for a permission counts as steady, and is replaced at once if it ends.
_STEADY = 900.0


class RenewingToken:
    """A token that is read again before it expires, and when a node has refused it.

    Tunnels are then replaced before the old ones are closed, so that no request is lost.
    """

    def __init__(
        self,
        read: Callable[[], str | Deferred[str] | Coroutine[Deferred[Any], Any, str]],
        *,
        clock: IReactorTime,
        text: str = "",
        interval: float = inf,
        advice: str = "",
        time_of_day: Callable[[], float] = time.time,
    ) -> None:
        """:param read: returns the newest token, which may be the same as before. Errors are logged and retried.
        :param text: the first token, if it is known.
        :param interval: seconds after which to read the token again, however long it is valid.
        :param advice: instructions for replacing the token, which are added to the warning about its expiry.
        :raises ConfigError: ``text`` is not valid in an HTTP header.
        """
        self._read = read
        self._clock = clock
        self._plan = TokenPlan(interval)
        self._advice = advice
        self._time_of_day = time_of_day
        self._problem = ""
        self._read_at = -inf
        self._reading: Deferred[None] | None = None
        self._answered: Waiters[None] = Waiters()
        self._timer: IDelayedCall | None = None
        self._renewed: Notifier[[]] = Notifier()
        if not is_valid_header_value(text):
            raise ConfigError(f"the token {NOT_IN_HEADER}")
        self._use(text)

    @property
    def text(self) -> str:
        """The token that was read last; empty before the first."""
        return self._plan.text

    async def get(self, refused: str = "") -> str:
        """Return the newest token.

        :param refused: a token that a node has rejected. If it is the current token, the token is read again first.
        :raises PicoError: no token is available; the message gives the reason.
        """
        plan = self._plan
        now = self._clock.seconds()
        self._use(plan.text)
        wanted = plan.text == refused or not plan.is_usable(now)
        # Many tunnels may ask at the same time.
        if wanted and (self._reading is not None or now >= self._read_at + MIN_RETRY):
            answered = self._answered.wait()
            self._refresh()
            await answered
        if not plan.text:
            raise PicoError(f"cannot get a token: {self._problem}")
        return plan.text

    def watch(self, renewed: Callable[[], None]) -> None:
        """Call ``renewed`` each time the token changes, until :meth:`unwatch`."""
        self._renewed.subscribe(renewed)
        self._schedule()

    def unwatch(self, renewed: Callable[[], None]) -> None:
        """Stop calling ``renewed``."""
        self._renewed.unsubscribe(renewed)
        self._schedule()
        if not self._renewed.subscribers and self._reading is not None:
            self._reading.cancel()

    def _schedule(self) -> None:
        """Set the timer for the next read of the token, or cancel the timer if nothing watches the token."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        delay = self._next_read()
        if self._renewed.subscribers and delay < inf:
            self._timer = self._clock.callLater(delay, self._timed)

    def _next_read(self) -> float:
        return self._plan.next_read(self._clock.seconds()) if self._plan.text else inf

    def _timed(self) -> None:
        self._timer = None
        self._refresh()

    def _refresh(self) -> None:
        if self._reading is None:
            reading = Deferred.fromCoroutine(self._read_again())
            if not reading.called:
                self._reading = reading
            background(reading, _log, "getting a token")

    async def _read_again(self) -> None:
        former = self._plan.text
        self._read_at = self._clock.seconds()
        try:
            text = await self._ask()
            if not text:
                raise ValueError("it is empty")
            if not is_valid_header_value(text):
                raise ValueError(NOT_IN_HEADER)
            self._problem = ""
            self._use(text)
        except CancelledError:
            self._problem = "stopped"
            self._answered.notify(None)
            raise
        except (PicoError, OSError, ValueError) as error:
            self._problem = str(error)
        except Exception as error:
            # The function belongs to the program that uses the SDK.
            self._problem = type(error).__name__
            _log.failure("getting a token failed")
        finally:
            self._reading = None
        self._warn()
        self._schedule()
        if former and self._plan.text != former:
            _log.info("there is a new token; reconnecting")
            # Not now: a tunnel that is waiting in get() cannot be replaced before it has the token.
            self._clock.callLater(0, self._notify)
        self._answered.notify(None)

    def _notify(self) -> None:
        self._renewed.notify()

    async def _ask(self) -> str:
        answer = self._read()
        if isinstance(answer, str):
            return answer
        waiting = answer if isinstance(answer, Deferred) else Deferred.fromCoroutine(answer)
        return await waiting.addTimeout(TOKEN_TIMEOUT, self._clock, _timed_out)

    def _use(self, text: str) -> None:
        if self._plan.use(text, self._clock.seconds(), self._time_of_day()):
            self._schedule()

    def _warn(self) -> None:
        warning = self._plan.warning(self._clock.seconds())
        if warning:
            _log.warn(
                "{expires}{problem}{advice}",
                expires=warning,
                problem=f", and there is no new one: {self._problem}" if self._problem else "",
                advice=f"; {self._advice}" if self._advice else "",
            )


class _Tunnel(Protocol):
    @property
    def session(self) -> TunnelSession: ...
    @property
    def capabilities(self) -> frozenset[str]: ...


class TunnelOwner(Protocol):
    """The part of :class:`pico.dialing.listener.Listener` that a :class:`Follower` uses."""

    @property
    def tunnels(self) -> Sequence[_Tunnel]: ...
    @property
    def is_connecting(self) -> bool: ...
    def replace(self) -> None: ...


class Follower(Protocol):
    """Decides when a process that follows instructions checks in; see :mod:`pico.agent.check_in`."""

    def revision_announced(self, revision: int) -> None:
        """Called when a node names the revision of the agent's instructions."""

    def tunnels_changed(self) -> None:
        """Called when a tunnel that uses the token may have connected, failed or ended."""

    def next_check_in(self) -> float:
        """Return when to renew the token at the latest; may be infinite."""

    def begin(self) -> None:
        """Called when a renewal begins, for whatever reason."""


class FleetToken(RenewingToken):
    """The token of an agent that has joined a fleet. Open tunnels get each new token, instead of being replaced.

    :ivar joined: decides when to renew the token, and renews it.
    :ivar environment: the variables that may name a proxy for the fleet's next address.
    :ivar waiting: the connection over which a node announces new permissions; see :meth:`wait`.
    :ivar refused: the endpoints that the token does not permit, which are not dialled while that connection is open.
    :ivar changed: reports a new token, before the tunnels get it. The agent may have a new name.
    :ivar follower: is set while this process follows the fleet's instructions.
    :ivar listeners: the running listeners that use the token.
    """

    def __init__(self, joined: JoinedAgent, clock: IReactorTime, environment: Mapping[str, str]) -> None:
        super().__init__(joined.token, clock=clock)
        self.joined = joined
        self.environment = environment
        self.changed: Notifier[[]] = Notifier()
        self.follower: Follower | None = None
        self.listeners: dict[TunnelOwner, None] = {}
        self.waiting: TunnelSession | None = None
        self.refused: set[str] = set()
        self._backoff = Backoff(maximum=_STEADY)
        self._redial: IDelayedCall | None = None
        #: The last token that the watchers know of, and the number of moves. A move may come with the same token.
        self._told = joined.identity.token, joined.moves

    async def get(self, refused: str = "") -> str:
        """:raises pico.tunnel.handshake.DialError: see :meth:`pico.dialing.joined_agent.JoinedAgent.token`."""
        joined = self.joined
        if joined.must_renew(refused) or (self._reading is not None and joined.identity.token in ("", refused)):
            answered = self._answered.wait()
            self._refresh()
            await answered
        self._schedule()
        return joined.token(refused)

    def renew_now(self) -> None:
        """Renew the token, because a node has asked for that."""
        self.joined.plan.renew_now(self._clock.seconds())
        self._schedule()

    def tunnel_connected(self) -> None:
        """Repeat a refused renewal soon."""
        self.joined.plan.tunnel_connected(self._clock.seconds())
        self._schedule()

    def reschedule(self) -> None:
        """Ask the follower again when to check in."""
        self._schedule()

    @property
    def can_wait(self) -> bool:
        """Whether a connection should be kept if a node refuses an endpoint."""
        return bool(self._renewed.subscribers)

    def wait(self, endpoint: str, session: TunnelSession) -> None:
        """Take the connection that a node has kept open instead of a tunnel. One is enough for all endpoints."""
        self.refused.add(endpoint)
        if self.waiting is None and self.can_wait and not session.closed:
            self.waiting = session
        else:
            session.close()

    def waiting_ended(self, session: TunnelSession) -> None:
        """Dial the refused endpoints again, because a change could now be missed."""
        if session is self.waiting:
            self._stop_waiting()
            if self._clock.seconds() > session.opened_at + _STEADY:
                self._backoff.reset()
            self._redial = self._clock.callLater(self._backoff.next_delay(random.random()), self._notify)

    def _stop_waiting(self) -> None:
        session = self.waiting
        self.waiting = None
        self.refused.clear()
        if self._redial is not None and self._redial.active():
            self._redial.cancel()
        if session is not None:
            session.close()

    def unwatch(self, renewed: Callable[[], None]) -> None:
        super().unwatch(renewed)
        if not self._renewed.subscribers:
            self._stop_waiting()

    def _notify(self) -> None:
        self._stop_waiting()
        self.changed.notify()
        super()._notify()

    def _next_read(self) -> float:
        if self._reading is not None:
            return inf
        deadline = min(self.joined.plan.deadline, self.follower.next_check_in() if self.follower is not None else inf)
        return max(0.0, deadline - self._clock.seconds())

    async def _read_again(self) -> None:
        if self.follower is not None:
            self.follower.begin()
        try:
            await self.joined.refresh()
        finally:
            self._reading = None
            self._schedule()
            latest = self.joined.identity.token, self.joined.moves
            if latest != self._told:
                self._told = latest
                self._clock.callLater(0, self._notify)
            self._answered.notify(None)


def _timed_out(_: object, seconds: float) -> str:
    raise PicoError(f"no answer within {seconds:g}s")


def make_token(
    connect: NodeConnection, file: str, *, clock: IReactorTime, time_of_day: Callable[[], float]
) -> str | RenewingToken:
    """Make the token of an agent or forwarder.

    :param file: the file from which ``connect.token`` was read; empty if the token has another source.
    :raises ConfigError: the command is malformed.
    """
    if connect.token_command:
        return RenewingToken(
            TokenCommand(connect.token_command, partial(deferLater, clock)).run,
            clock=clock,
            time_of_day=time_of_day,
            advice="check connect.token_command, which should print a new one",
        )
    if not connect.token:
        return ""
    return RenewingToken(
        (lambda: read_token_file(file)) if file else (lambda: connect.token),
        text=connect.token,
        clock=clock,
        interval=FILE_INTERVAL if file else float("inf"),
        time_of_day=time_of_day,
        advice=f"write a new one to {file}, which is read again" if file else "restart this program with a new one",
    )
