"""The limits, timing settings and event counters of a member of the gossip protocol."""

from __future__ import annotations

from random import Random

import attrs

#: Bytes of a datagram besides ID, host, key and value: header and tag, delta, member, record.
_OVERHEAD = 39 + 27 + 16 + 9


@attrs.frozen
class GossipLimits:
    """The limits of a gossip member. Anything that exceeds a limit is rejected and counted, never queued.

    :ivar max_packet_size: the maximum size of a sent datagram in bytes. Larger datagrams are still accepted.
    :ivar max_datagrams: the maximum number of datagrams sent in response to one datagram.
    :ivar max_members: the maximum number of known members, including the local member.
    :ivar max_keys: the maximum number of keys per member. The same number of deleted keys may be kept in addition.
    :ivar max_bytes: the maximum total size of one member's keys and values.
    :ivar max_key: the maximum length of a key in bytes.
    :ivar max_value: the maximum length of a value in bytes.
    :ivar max_id: the maximum length in bytes of a member's ID, and of its hostname.
    :ivar max_datagrams_per_second: the rate limit for each source IP address, over all its ports.
    :ivar max_addresses: the number of source addresses tracked per second. Beyond it, only known members are accepted.
    :ivar max_tombstones: the maximum number of removed members that are remembered.
    :ivar max_indirect_probes: the maximum number of concurrent probes on behalf of other members.
    :ivar push_pull_threshold: the number of missing changes from which a full state exchange (push-pull) is worthwhile.
    """

    max_packet_size: int = 1400
    max_datagrams: int = 8
    max_members: int = 1000
    max_keys: int = 100_000
    max_bytes: int = 32 * 1024 * 1024
    max_key: int = 512
    max_value: int = 512
    max_id: int = 128
    max_datagrams_per_second: int = 5000
    max_addresses: int = 4096
    max_tombstones: int = 4096
    max_indirect_probes: int = 1000
    push_pull_threshold: int = 5000

    def __attrs_post_init__(self) -> None:
        """Check that the longest record fits into a datagram."""
        needed = _OVERHEAD + 2 * self.max_id + self.max_key + self.max_value
        if self.max_packet_size < needed:
            raise ValueError(
                f"datagrams of {self.max_packet_size} bytes are too small: IDs of {self.max_id} bytes, keys of "
                f"{self.max_key} and values of {self.max_value} need {needed}"
            )


@attrs.frozen
class Timing:
    """Intervals and timeouts of a member, in seconds.

    The defaults detect a failed member in less than three seconds, and cause no false positives at 20 % packet loss.

    :ivar interval: the time between two probes.
    :ivar fanout: the number of digests sent per interval for ``active_time`` after a change. Otherwise one is sent.
    :ivar ack_timeout: the time without an Ack after which other members are asked to probe indirectly.
    :ivar probe_timeout: the time without an Ack after which the probed member is suspected.
    :ivar indirect_probes: the number of members that are asked to probe indirectly.
    :ivar min_suspicion: the time until a suspected member is declared unreachable, if ``confirmations`` other members
        share the suspicion.
    :ivar max_suspicion: the time until a suspected member is declared unreachable, if no other member confirms it.
    :ivar max_health_score: the highest local health score. Probe timeouts are multiplied by one plus the score, which
        rises when the local network seems to be at fault.
    :ivar max_lag: if the timer fires later than this, the process was stopped, and pending probes are discarded.
    :ivar stream_interval: the time between attempts to reach a member over a stream while it does not answer datagrams.
    :ivar stream_lifetime: how long a response over a stream counts as proof that the member is alive.
    :ivar retry_interval: the time between probes of unreachable members.
    :ivar expiry: how long members that left or are unreachable are kept.
    :ivar seed_interval: the time between attempts to reach seeds that are not members. A member that knows no other
        live member uses a tenth of it.
    :ivar leave_timeout: how long a leaving member waits for acknowledgements.
    """

    interval: float = 0.1
    fanout: int = 3
    active_time: float = 1.0
    ack_timeout: float = 0.2
    probe_timeout: float = 0.6
    indirect_probes: int = 3
    min_suspicion: float = 1.0
    max_suspicion: float = 2.0
    confirmations: int = 3
    max_health_score: int = 2
    max_lag: float = 0.5
    stream_interval: float = 0.5
    stream_lifetime: float = 2.0
    retry_interval: float = 1.0
    expiry: float = 60.0
    seed_interval: float = 5.0
    leave_timeout: float = 1.0

    @property
    def tick(self) -> float:
        """The interval of the member's timer, in seconds, while it has work to do that has no exact deadline."""
        return self.interval / 4


def jitter(rng: Random) -> float:
    """Return a random factor from 0.9 to 1.1 for an interval, so that members do not act at the same time."""
    return 0.9 + 0.2 * rng.random()


DEFAULT_LIMITS = GossipLimits()
DEFAULT_TIMING = Timing()


@attrs.define(eq=False)
class Counters:
    """Event counters of a member, for metrics.

    :ivar push_pulls_in: push-pulls that other members started.
    :ivar push_pulls_out: push-pulls that this member started.
    :ivar unverified: datagrams that no known secret decrypts.
    :ivar retired: datagrams from an instance that was replaced or has left.
    :ivar misdirected: datagrams addressed to another instance, possibly an earlier instance of the local member.
    :ivar limited: datagrams above the rate limit of their address.
    :ivar malformed: datagrams that were decrypted but could not be parsed.
    :ivar challenged: datagrams answered with a cookie.
    :ivar own: datagrams that this member sent to itself.
    :ivar refused_members: members that were refused because ``max_members`` was reached.
    :ivar deaths: members that became unreachable.
    :ivar reached_by_stream: responses over a stream of members that did not respond to datagrams.
    """

    datagrams_in: int = 0
    datagrams_out: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    digest_entries_in: int = 0
    digest_entries_out: int = 0
    records_in: int = 0
    records_out: int = 0
    push_pulls_in: int = 0
    push_pulls_out: int = 0
    stream_bytes_in: int = 0
    stream_bytes_out: int = 0
    unverified: int = 0
    replayed: int = 0
    retired: int = 0
    misdirected: int = 0
    limited: int = 0
    malformed: int = 0
    challenged: int = 0
    own: int = 0
    refused_members: int = 0
    probes: int = 0
    failed_probes: int = 0
    suspicions: int = 0
    refutations: int = 0
    deaths: int = 0
    reached_by_stream: int = 0
