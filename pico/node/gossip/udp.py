"""Runs a gossip member on a UDP port, and periodically resolves the hostnames of seeds and members."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import cast

from twisted.internet import defer
from twisted.internet.abstract import isIPAddress
from twisted.internet.address import IPv6Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import DNSLookupError, MessageLengthError
from twisted.internet.interfaces import IAddress, IDelayedCall, IHostnameResolver, IReactorTime, IUDPTransport
from twisted.internet.protocol import DatagramProtocol
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.net.addresses import format_host_port
from pico.net.lookup import is_address, look_up
from pico.net.turn import Turn
from pico.net.waiters import Waiters, background
from pico.node.gossip.member import Member
from pico.node.gossip.messages import Address
from pico.node.gossip.push_pull import PushPullProtocol
from pico.node.gossip.seeds import parse_seed
from pico.node.gossip.state import Event, IdTaken, Joined, LeaveCompleted, Peer, Replaced

#: Seconds between two lookups of a name, after a successful and a failed one.
REFRESH_INTERVAL = 30.0
RETRY_INTERVAL = 2.0

#: Seconds after which a lookup has failed.
LOOKUP_TIMEOUT = 10.0

#: The maximum number of addresses that are used for one hostname.
MAX_ADDRESSES = 64

#: The maximum number of hostnames that are resolved. It is reached only if members advertise names instead of
#: addresses.
MAX_NAMES = 1000


class NameResolver:
    """Resolves hostnames periodically until :meth:`stop`. Addresses stay in use until a successful lookup replaces
    them.
    """

    _log = Logger(namespace="gossip")

    def __init__(self, clock: IReactorTime, resolver: IHostnameResolver) -> None:
        self._clock = clock
        self._resolver = resolver
        self._addresses: dict[str, list[str]] = {}
        self._failed: set[str] = set()
        self._lookups: dict[str, Deferred[None]] = {}
        self._seeds: list[Address] = []
        self._on_change: Callable[[Sequence[Address]], object] = lambda _: None

    def watch(self, seeds: Sequence[Address], on_change: Callable[[Sequence[Address]], object]) -> None:
        """Start resolving the hostnames of the seeds, the addresses that are configured for joining the cluster.

        :param on_change: called with all addresses, immediately and after each change.
        """
        self._seeds = list(seeds)
        self._on_change = on_change
        on_change(self.seed_addresses)
        for host, _ in seeds:
            if not is_address(host):
                self._start(host)

    @property
    def unresolved(self) -> Sequence[str]:
        """The hostnames of the seeds (the nodes configured for joining the cluster) that have not been resolved
        yet.
        """
        return list(dict.fromkeys(host for host, _ in self._seeds if not self._addresses_of(host)))

    @property
    def seed_addresses(self) -> Sequence[Address]:
        """The resolved addresses of the seeds, the nodes that are configured for joining the cluster."""
        return [(address, port) for host, port in self._seeds for address in self._addresses_of(host)]

    def resolve(self, name: str) -> str | None:
        """Return an address of a name. The first call only starts the lookup."""
        self._start(name)
        return next(iter(self._addresses_of(name)), None)

    def stop(self) -> None:
        """Cancel all lookups."""
        lookups = self._lookups
        self._lookups = {}
        for lookup in lookups.values():
            lookup.cancel()

    def _addresses_of(self, host: str) -> Sequence[str]:
        return [host] if is_address(host) else self._addresses.get(host, [])

    def _start(self, name: str) -> None:
        if name not in self._lookups and len(self._lookups) < MAX_NAMES:
            self._lookups[name] = resolving = Deferred.fromCoroutine(self._resolve(name))
            background(resolving, self._log, "name resolution")

    async def _resolve(self, name: str) -> None:
        while True:
            found = await self._look_up(name)
            if found and found != self._addresses.get(name):
                self._addresses[name] = found
                self._on_change(self.seed_addresses)
            await deferLater(self._clock, REFRESH_INTERVAL if found else RETRY_INTERVAL)

    async def _look_up(self, name: str) -> list[str]:
        try:
            found = await look_up(self._resolver, name, transport="UDP").addTimeout(LOOKUP_TIMEOUT, self._clock)
        except (DNSLookupError, defer.TimeoutError):
            if name not in self._failed:
                self._failed.add(name)
                self._log.warn("cannot resolve {name}; retrying every {interval} s", name=name, interval=RETRY_INTERVAL)
            return []
        hosts = list(dict.fromkeys(address.host for address in found))[:MAX_ADDRESSES]
        if name in self._failed:
            self._failed.discard(name)
            self._log.info("resolved {name}: {addresses}", name=name, addresses=", ".join(hosts))
        return hosts


#: Maximum bytes of a UDP datagram.
MAX_DATAGRAM = 65_535

#: Minimum seconds between two log entries about datagrams that could not be sent.
_LOG_INTERVAL = 60.0

#: Prefix of IPv4 addresses on an IPv6 port (RFC 4291, section 2.5.5.2).
_MAPPED = "::ffff:"


class Gossip(DatagramProtocol):
    """A member on a UDP port, with its timer and its seeds.

    Pass it to ``listenUDP``. The member is created when the port is bound, because it publishes the port's number. When
    the port is closed, everything stops; call :meth:`leave` before, to notify other members.

    :ivar unsent: number of datagrams that could not be sent.
    """

    noisy = False
    _log = Logger(namespace="gossip")

    def __init__(
        self,
        clock: IReactorTime,
        resolver: IHostnameResolver,
        make_member: Callable[[IAddress], Member],
        *,
        on_events: Callable[[Sequence[Event]], object],
        pass_on: Callable[[bytes, Address], bool] | None = None,
        seeds: Sequence[str] = (),
        default_port: int = 8003,
    ) -> None:
        """:param resolver: resolves the hostnames of seeds and members.
        :param make_member: creates the member, given the address of the bound port.
        :param on_events: is called at the end of each reactor iteration with that iteration's events, if any.
        :param pass_on: is called with each datagram and its source. It returns true if it has forwarded the datagram to
            another process that shares this address, in which case the datagram is not handled here.
        :param seeds: the seed addresses, in a form that :func:`~pico.node.gossip.seeds.parse_seed` accepts.
        :raises ValueError: a seed is invalid.
        """
        self.unsent = 0
        self._on_events = on_events
        self._pass_on = pass_on
        self._clock = clock
        self._make_member = make_member
        self._member: Member | None = None
        self._turn = Turn(clock)
        self._resolver = NameResolver(clock, resolver)
        self._seeds = [parse_seed(seed, default_port) for seed in seeds]
        self._events: list[Event] = []
        self._timer: IDelayedCall | None = None
        #: When the timer fires.
        self._timer_at = inf
        self._joined: Waiters[None] = Waiters()
        self._left: Waiters[int] = Waiters()
        #: Number of members that acknowledged the leave, once it is completed.
        self._acked: int | None = None
        self._is_ipv6 = False
        self._next_log = 0.0

    @property
    def member(self) -> Member:
        """The local member's gossip state machine, which exists only once the UDP port is bound."""
        assert self._member is not None, "the port is not bound"
        return self._member

    @property
    def has_member(self) -> bool:
        """Whether the port has been bound."""
        return self._member is not None

    @property
    def is_only_seed(self) -> bool:
        """Whether all seeds (the addresses configured for joining the cluster) are resolved and lead to this member
        itself.
        """
        return not self._resolver.unresolved and self.member.is_only_seed

    @property
    def unresolved_seeds(self) -> Sequence[str]:
        """The hostnames of the seeds (the nodes configured for joining the cluster) that have not been resolved
        yet.
        """
        return self._resolver.unresolved

    @property
    def seed_addresses(self) -> Sequence[Address]:
        """The resolved addresses of the seeds, the nodes that are configured for joining the cluster."""
        return self._resolver.seed_addresses

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key-value pair that gossip replicates to all other members; see
        :meth:`pico.node.gossip.member.Member.put`.
        """
        self.member.put(key, value, self._clock.seconds())
        self._schedule()

    def delete(self, key: bytes) -> None:
        """Delete a published key."""
        self.member.delete(key, self._clock.seconds())
        self._schedule()

    def push_pull(self, timeout: float = 30.0) -> PushPullProtocol:
        """Create the protocol that runs a push-pull over an authenticated connection with another member."""
        return PushPullProtocol(self.member, self._clock, self._process, timeout)

    def reached_by_stream(self, peer: Peer) -> bool:
        """Keep an unresponsive member alive; see :meth:`pico.node.gossip.member.Member.reached_by_stream`."""
        return self.member.reached_by_stream(peer, self._clock.seconds())

    def when_joined(self) -> Deferred[None]:
        """Return a Deferred that fires once this member knows at least one other member of the cluster."""
        return succeed(None) if len(self.member.peers) > 1 else self._joined.wait()

    def leave(self) -> Deferred[int]:
        """Notify other members that this one leaves. Close the port afterwards.

        :return: fires within :attr:`~pico.node.gossip.config.Timing.leave_timeout` with the number of members that
            acknowledged it.
        """
        if self._acked is not None or self._member is None or self._timer is None or self._member.is_stopped:
            return succeed(self._acked or 0)
        left = self._left.wait()
        self.member.leave(self._clock.seconds())
        self._schedule()
        return left

    # DatagramProtocol

    def startProtocol(self) -> None:
        host = cast(IUDPTransport, self.transport).getHost()
        self._is_ipv6 = isinstance(host, IPv6Address)
        self._member = self._make_member(host)
        self._resolver.watch(self._seeds, self._seeds_changed)
        self._timer_fired()

    def stopProtocol(self) -> None:
        self._resolver.stop()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        self._timer_at = -inf
        self._leave_completed(0)

    def datagramReceived(self, datagram: bytes, addr: Address) -> None:
        host, port = addr
        if "." in host:
            host = host.removeprefix(_MAPPED)
        if self._pass_on is None or not self._pass_on(datagram, (host, port)):
            self.receive(datagram, (host, port))

    def receive(self, datagram: bytes, source: Address) -> None:
        """Process a datagram that is for this member."""
        self._process(self.member.receive_datagram(datagram, source, self._clock.seconds()))

    # Timer and events

    def _timer_fired(self) -> None:
        self._timer_at = inf
        self._process(self.member.handle_timer(self._clock.seconds()))

    def _schedule(self) -> None:
        # The timer is never postponed: if it fires early, the member has nothing to do.
        deadline = self.member.next_deadline()
        if deadline is None or deadline >= self._timer_at:
            return
        self._timer_at = deadline
        delay = max(0.0, deadline - self._clock.seconds())
        if self._timer is not None and self._timer.active():
            self._timer.reset(delay)
        else:
            self._timer = self._clock.callLater(delay, self._timer_fired)

    def _process(self, events: list[Event]) -> None:
        for data, address in self.member.datagrams_to_send():
            self._send(data, address)
        self._schedule()
        if events:
            if not self._events:
                self._turn.at_end(self._notify)
            self._events += events

    def _notify(self) -> None:
        events = self._events
        self._events = []
        for event in events:
            if isinstance(event, Joined):
                self._joined.notify(None)
            elif isinstance(event, LeaveCompleted):
                self._leave_completed(event.acked)
            elif isinstance(event, Replaced | IdTaken):
                self._leave_completed(0)
        try:
            self._on_events(events)
        except Exception:
            self._log.failure("an observer of gossip events failed")

    def _leave_completed(self, acked: int) -> None:
        if self._acked is None:
            self._acked = acked
        self._left.notify(self._acked)

    def _seeds_changed(self, addresses: Sequence[Address]) -> None:
        self.member.join(addresses, self._clock.seconds())
        self._schedule()

    # Sending

    def _send(self, data: bytes, address: Address) -> None:
        if self._pass_on is not None and self._pass_on(data, self.member.local.address):
            return
        host, port = address
        if not is_address(host):
            resolved = self._resolver.resolve(host)
            if resolved is None:
                self.unsent += 1
                return
            host = resolved
        if self._is_ipv6 and isIPAddress(host):
            host = _MAPPED + host
        try:
            cast(IUDPTransport, self.transport).write(data, (host, port))
        except (OSError, MessageLengthError, ValueError) as error:
            self.unsent += 1
            now = self._clock.seconds()
            if now >= self._next_log:
                self._next_log = now + _LOG_INTERVAL
                self._log.warn(
                    "cannot send gossip to {peer}: {reason}; similar errors are not logged for a minute",
                    peer=format_host_port(address),
                    reason=str(error),
                )
