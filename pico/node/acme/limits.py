"""Decides when a certificate may be ordered, using rate limits per domain and backoff after failures. It performs no
I/O.

CAs limit the certificates per registered domain, the orders per account, and failed validations. If clients could
exhaust these limits, no new endpoint would get a certificate. *Invented* names, which clients can choose freely because
a wildcard routes them to an endpoint, therefore share a fraction of one domain's limit, even across domains. In
addition, an owner of endpoints may use at most as much of a limit as remains for all other owners.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Final, TypeVar

import msgspec

_V = TypeVar("_V")

#: The period of a domain's rate limit, in seconds.
WEEK: Final = 7 * 86_400.0

#: The part of a domain's limit that is available for all invented names together.
INVENTED: Final = 0.2

#: The key of the rate limit that all invented names share.
_INVENTED_NAMES: Final = "*"

#: The seconds until the next attempt after the first, second and further failures. Let's Encrypt allows five failures
#: per hour, and pauses names that keep failing.
DELAYS: Final = (120.0, 360.0, 1080.0, 3600.0, 10_800.0, 32_400.0, 86_400.0)

#: The minimum seconds between two resets of the failure history, however often a node reloads.
FORGOTTEN: Final = 3600.0

#: The longest delay after an order that a restart interrupted. It may have renewed a certificate that expires soon.
_MAX_INTERRUPTION: Final = 3600.0

#: The key in :attr:`Orders.failures` that applies to all names.
_ALL: Final = "*"

#: The failure reason that is recorded while an order is in progress, in case the node restarts.
_INTERRUPTED: Final = "a restart interrupted the last order"

#: The maximum number of entries in each table of :class:`Orders`. The oldest entries are evicted.
MAX_REMEMBERED: Final = 1000

#: Labels below which many countries register domains, as in ``co.uk``.
_SECOND_LEVEL: Final = frozenset({"ac", "co", "com", "edu", "gov", "ne", "net", "or", "org"})


def registered_domain(name: str) -> str:
    """Guess the registered domain of a name, such as ``example.co.uk`` for ``a.example.co.uk``.

    An exact answer would need the Public Suffix List. A wrong guess only means that two domains share a limit, or that
    one domain has several limits.
    """
    labels = name.removeprefix("*.").split(".")
    if len(labels) > 2 and len(labels[-1]) == 2 and labels[-2] in _SECOND_LEVEL:
        count = 3
    else:
        count = 2
    return ".".join(labels[-count:])


class Orders(msgspec.Struct):
    """The order history, which is stored across restarts. Times are in seconds since the epoch.

    :ivar full_at: the time at which each rate limit is fully replenished (GCRA). The key is a domain or ``*`` for
        invented names, followed by a space and an owner for that owner's share.
    :ivar failures: for each name, the number of consecutive failed orders, the time of the next attempt, and the
        reason. The key ``*`` blocks all names while no CA is available.
    :ivar causes: for each name, the last failure reason that was specific to the name.
    """

    full_at: dict[str, float] = {}
    failures: dict[str, tuple[int, float, str]] = {}
    causes: dict[str, str] = {}


class OrderLimits:
    """Decides whether a certificate may be ordered.

    :ivar orders: the history of earlier orders.
    """

    def __init__(self, weekly: int, owner_of: Callable[[str], str] = lambda name: "") -> None:
        """:param weekly: the maximum number of new certificates per week for a registered domain.
        :param owner_of: returns the owner of the endpoint with a name; empty if that owner may use the whole limit.
        """
        self._weekly = weekly
        self._owner_of = owner_of
        self.orders = Orders()
        self._remembers_until = 0.0

    def refusal(self, name: str, now: float, *, new: bool = True, invented: bool = False) -> str:
        """Return the reason why a certificate cannot be ordered now, or an empty string if it can.

        :param new: whether this is the first certificate for the name. CAs do not limit renewals.
        :param invented: whether clients can choose such names freely, because they match a wildcard.
        """
        for key in (name, _ALL):
            _, due, reason = self._last(key)
            if now < due <= now + WEEK:  # no wait is longer, unless the clock was wrong
                return reason
        for limit, own in self._parts(name, invented) if new else ():
            left = WEEK - self._used(limit, now) - self._cost(limit)
            if left < 0 or (own and self._used(own, now) > left):
                whose = "" if left < 0 else " for one customer"
                return f"too many new certificates{whose} for {registered_domain(name)} this week (acme.max_orders)"
        return ""

    def ordered(self, name: str, now: float, *, new: bool = True, invented: bool = False) -> None:
        """Count an order. Until it succeeds, it counts as a failure, because the node may crash."""
        self._use(name, now, 1, new=new, invented=invented)
        count, _, reason = self._last(name)
        due = now + min(_delay(count), _MAX_INTERRUPTION)
        _remember(self.orders.failures, name, (count + 1, due, reason or _INTERRUPTED))

    def failed(
        self,
        name: str,
        now: float,
        reason: str,
        *,
        retry_after: float = 0,
        most: float = inf,
        explained: bool = True,
    ) -> float:
        """Remember why an order failed; return the seconds until the next attempt.

        :param retry_after: the minimum delay that the CA requested.
        :param most: the maximum delay.
        :param explained: whether the reason is specific to the name. If not, the last specific reason is kept as well.
        """
        count = max(1, self._last(name)[0])
        delay = min(max(retry_after, _delay(count)), most)
        if explained:
            _remember(self.orders.causes, name, reason)
        _remember(self.orders.failures, name, (count, now + delay, self._with_cause(name, reason)))
        return delay

    def postponed(
        self, name: str, now: float, reason: str, delay: float, *, new: bool = True, invented: bool = False
    ) -> None:
        """Refund an order that no CA has processed, and block orders for all names until the delay has passed."""
        self._use(name, now, -1, new=new, invented=invented)
        count = max(0, self._last(name)[0] - 1)
        _remember(self.orders.failures, name, (count, now + delay, self._with_cause(name, reason)))
        _remember(self.orders.failures, _ALL, (0, now + delay, f"no authority can be asked now: {reason}"))

    def succeeded(self, name: str) -> None:
        """Forget the failures of a name."""
        for key in (name, _ALL):
            self.orders.failures.pop(key, None)
        self.orders.causes.pop(name, None)

    def forget_failures(self, now: float) -> None:
        """Clear the backoff of all names, because the operator may have fixed the causes. A backoff for an unavailable
        CA stays.

        A repeated call within :data:`FORGOTTEN` seconds does nothing: the next attempts are due soon anyway, and CAs
        would not allow more.
        """
        if now < self._remembers_until <= now + FORGOTTEN:
            return
        self._remembers_until = now + FORGOTTEN
        self.orders.causes = {}
        self.orders.failures = {key: last for key, last in self.orders.failures.items() if key == _ALL}

    def reason(self, name: str) -> str:
        """Why the last orders for a name have failed; empty if they have not."""
        return self._last(name)[2]

    def _last(self, name: str) -> tuple[int, float, str]:
        return self.orders.failures.get(name, (0, 0.0, ""))

    def _with_cause(self, name: str, reason: str) -> str:
        cause = self.orders.causes.get(name, reason)
        return reason if cause == reason else f"{cause}. Since then: {reason}"

    def _use(self, name: str, now: float, orders: int, *, new: bool, invented: bool) -> None:
        """Charge ``orders`` orders to the rate limits of a name. A negative number refunds them."""
        for limit, own in self._parts(name, invented) if new else ():
            for key in filter(None, (limit, own)):
                _remember(self.orders.full_at, key, now + self._used(key, now) + orders * self._cost(limit))

    def _parts(self, name: str, invented: bool) -> Sequence[tuple[str, str]]:
        """Return the rate limit buckets that a certificate order for ``name`` is charged to, as pairs of a shared
        bucket's name and the name of the endpoint owner's share of it (empty without an owner).

        :param invented: whether clients can choose such hostnames freely. These count against one more bucket, besides
            that of the registered domain.
        """
        owner = self._owner_of(name)
        limits = [registered_domain(name), *([_INVENTED_NAMES] if invented else [])]
        return [(limit, f"{limit} {owner}" if owner else "") for limit in limits]

    def _used(self, key: str, now: float) -> float:
        """Return the seconds until a limit, or an owner's share of it, is fully replenished."""
        full_at = self.orders.full_at.get(key, 0.0)
        return full_at - now if now < full_at <= now + WEEK else 0.0

    def _cost(self, limit: str) -> float:
        """Return the seconds that a limit needs to replenish one order."""
        return WEEK / (max(1.0, self._weekly * INVENTED) if limit == _INVENTED_NAMES else self._weekly)


def _delay(failures: int) -> float:
    """Return the seconds to wait after this many consecutive failures; 0 if there were none."""
    return DELAYS[min(failures, len(DELAYS)) - 1] if failures > 0 else 0


def _remember(known: dict[str, _V], key: str, value: _V) -> None:
    known.pop(key, None)
    known[key] = value
    if len(known) > MAX_REMEMBERED:
        del known[next(iter(known))]
