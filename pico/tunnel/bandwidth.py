"""Limits the bytes per second that the streams of one tenant carry.

Each direction has one :class:`Lane` for the tenant, and one :class:`Throttle` for each stream. Invariants:

- Every byte that passes is charged to the lane, which saves up at most :data:`BURST` seconds of its rate.
- Data that has to wait stays in its stream's throttle, in order. The stream bounds that data: it returns no window for
  received data, and pauses the producer of written data.
- Streams with waiting data get equal shares. Small pieces of other streams overtake them, with up to half of the rate.
- Datagrams never wait. They count as small pieces, and are dropped if they cannot pass.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final
from weakref import WeakValueDictionary

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from pico.base.names import TenantId
from pico.base.notifier import Notifier
from pico.wire.link_streams import DatagramReader, encode_datagram

#: The seconds' worth of bytes that may pass at once after a pause.
BURST: Final = 0.1

#: Seconds between two releases of waiting data.
INTERVAL: Final = 0.025

#: A piece of at most this many bytes may overtake the waiting data of other streams.
SMALL: Final = 16_384

#: If there is not enough for every stream to get this many bytes, streams take turns instead of getting less.
_LEAST_SHARE: Final = 4096

#: The smallest burst in bytes, so that a typical request passes at once even at a very low rate.
_LEAST_BURST: Final = 2048


class _Bucket:
    """A token bucket in bytes. Its level is negative after it has been overdrawn."""

    __slots__ = ("_filled_at", "_rate", "capacity", "level")

    def __init__(self, rate: float, now: float) -> None:
        self._filled_at = now
        self._rate = rate
        self.level = self.capacity = max(rate * BURST, _LEAST_BURST)

    def refill(self, now: float) -> float:
        self.level = min(self.capacity, self.level + (now - self._filled_at) * self._rate)
        self._filled_at = now
        return self.level


class Lane:
    """Limits the rate of one tenant's traffic in one direction, and shares that rate among the tenant's streams.

    :ivar rate: the limit in bytes per second; 0 for no limit.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._timer: IDelayedCall | None = None
        #: The throttles with waiting data, in the order of their turns.
        self._waiting: dict[Throttle, None] = {}
        self._total = self._overtaking = _Bucket(0, 0.0)
        self.rate = 0

    def set_rate(self, rate: int) -> None:
        """Change the limit, also for data that is already waiting."""
        if rate != self.rate:
            now = self._clock.seconds()
            self.rate = rate
            self._total = _Bucket(rate, now)
            self._overtaking = _Bucket(rate / 2, now)
        while not rate and self._waiting:
            throttle = next(iter(self._waiting))
            throttle.release(throttle.size)

    def admit(self, size: int, *, is_datagram: bool = False) -> bool:
        """Return whether ``size`` bytes may pass now, and if so, charge for them."""
        if not self.rate:
            return True
        now = self._clock.seconds()
        total = self._total
        overtaking = self._overtaking
        # A datagram cannot be split, so a full bucket pays for one of any size.
        needed = min(size, overtaking.capacity) if is_datagram else size
        if total.refill(now) < needed or self._waiting:
            if needed > overtaking.refill(now) or (size > SMALL and not is_datagram):
                return False
            overtaking.level -= size
        total.level -= size
        return True

    def add(self, throttle: Throttle) -> None:
        """Give a throttle turns until :meth:`remove` is called."""
        self._waiting[throttle] = None
        if self._timer is None:
            self._timer = self._clock.callLater(INTERVAL, self._release)

    def remove(self, throttle: Throttle) -> None:
        self._waiting.pop(throttle, None)
        if not self._waiting and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _release(self) -> None:
        waiting = self._waiting
        total = self._total
        self._timer = self._clock.callLater(INTERVAL, self._release)
        total.refill(self._clock.seconds())
        while waiting and total.level >= 1:
            count = max(1, min(len(waiting), int(total.level) // _LEAST_SHARE))
            share = int(total.level) // count
            for throttle in list(islice(waiting, count)):
                if throttle in waiting:  # An earlier stream's protocol may have closed this stream.
                    waiting[throttle] = waiting.pop(throttle)
                    size = min(share, throttle.size)
                    total.level -= size
                    throttle.release(size)


class Throttle:
    """Holds the data of one direction of one stream until its lane lets the data pass.

    :ivar size: the number of bytes that are held.
    """

    #: Whether :meth:`put` must see all data, even while there is no limit.
    sees_everything = False

    def __init__(self, lane: Lane, on_release: Callable[[bytes], None]) -> None:
        """:param on_release: called with held data when it may pass."""
        self._on_empty: Callable[[], None] | None = None
        self._on_release: Callable[[bytes], None] | None = on_release
        self._pieces: deque[memoryview] | None = None
        self.lane = lane
        self.size = 0

    @property
    def waiting(self) -> int:
        """The number of held bytes that wait for the lane."""
        return self.size if self._pieces else 0

    @property
    def is_ending(self) -> bool:
        """Whether :meth:`end` is waiting for the held data."""
        return self._on_empty is not None

    def put(self, data: bytes) -> bytes:
        """Return the data that may pass now."""
        if not data or (not self.size and self.lane.admit(len(data))):
            return data
        if self._pieces is None:
            self._pieces = deque()
        self._pieces.append(memoryview(data))
        self.size += len(data)
        self.lane.add(self)
        return b""

    def end(self, on_empty: Callable[[], None]) -> None:
        """Call ``on_empty`` as soon as all held data has passed, possibly now. No more data may be put."""
        if self._pieces:
            self._on_empty = on_empty
        else:
            on_empty()

    def close(self) -> None:
        """Discard the held data, and make no more calls."""
        self._pieces = self._on_empty = self._on_release = None
        self.size = 0
        self.lane.remove(self)

    def release(self, size: int) -> None:
        """Pass on ``size`` of the held bytes."""
        pieces = self._pieces
        taken = []
        self.size -= size
        while pieces and size:
            piece = pieces.popleft()
            if len(piece) > size:
                pieces.appendleft(piece[size:])
            taken.append(piece[:size])
            size -= len(taken[-1])
        if not pieces:
            self._pieces = None
            self.lane.remove(self)
        if self._on_release is not None:
            self._on_release(b"".join(taken))
        on_empty = self._on_empty
        if on_empty is not None and not self._pieces:
            self.close()
            on_empty()


class DatagramThrottle(Throttle):
    """Drops the datagrams of a stream that exceed the limit. It holds only an incomplete datagram."""

    sees_everything = True

    def __init__(self, lane: Lane, on_drop: Callable[[], None], skip: int = 0) -> None:
        """:param skip: the number of bytes that precede the first datagram."""
        super().__init__(lane, lambda data: None)
        self._on_drop = on_drop
        self._reader = DatagramReader()
        self._skip = skip

    def put(self, data: bytes) -> bytes:
        passed = [data[: self._skip]]
        data = data[self._skip :]
        self._skip -= len(passed[0])
        self.size += len(data)
        for framed in map(encode_datagram, self._reader.receive_data(data)):
            self.size -= len(framed)
            if self.lane.admit(len(framed), is_datagram=True):
                passed.append(framed)
            else:
                self._on_drop()
        return b"".join(passed)


class Bandwidth:
    """The limit of one tenant at one node, which applies to each direction separately.

    :ivar on_drop: called for each datagram that is dropped.
    """

    def __init__(self, clock: IReactorTime, rate: int, on_drop: Callable[[], None]) -> None:
        self.clock = clock
        self.on_drop = on_drop
        self.received = Lane(clock)
        self.sent = Lane(clock)
        self.set_rate(rate)

    def set_rate(self, rate: int) -> None:
        """Set the limit in bytes per second; 0 removes it."""
        self.received.set_rate(rate)
        self.sent.set_rate(rate)


class TenantBandwidths:
    """The limits of the tenants that have tunnels or streams at this node.

    :ivar dropped: reports each datagram that is dropped.
    """

    def __init__(self, clock: IReactorTime, rate_of: Callable[[TenantId], int]) -> None:
        """:param rate_of: returns a tenant's limit in bytes per second; 0 for no limit."""
        self._clock = clock
        self._rate_of = rate_of
        self._tenants: WeakValueDictionary[TenantId, Bandwidth] = WeakValueDictionary()
        self.dropped: Notifier[[]] = Notifier()

    def configure(self, rate_of: Callable[[TenantId], int]) -> None:
        """Apply new limits, also to transfers in progress."""
        self._rate_of = rate_of
        for tenant, bandwidth in list(self._tenants.items()):
            bandwidth.set_rate(rate_of(tenant))

    def of(self, tenant: TenantId) -> Bandwidth | None:
        """Return a tenant's limit, which lasts while the caller keeps it; ``None`` for endpoints without a tenant."""
        if not tenant:
            return None
        found = self._tenants.get(tenant)
        if found is None:
            found = self._tenants[tenant] = Bandwidth(self._clock, self._rate_of(tenant), self.dropped.notify)
        return found
