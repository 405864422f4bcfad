"""Decides when the targets from ``pico service allow --for`` end. Pure.

Invariants:

- The start and the end come only from the administrator's file. Nodes have no influence on either.
- A target that has ended never returns, whatever the clock says later.
- Between two observations, the time of day has to advance at least as far as the machine's uptime. If it has not, the
  clock was set back, and the target ends. After a reboot, the time of day at least must not be earlier than before.
- Without a record of a target, its clock can be trusted only if it has run in step with the uptime since the start.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from math import ceil
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from pico.wire.check_in import (
    CLOCK_CHANGED,
    EXPIRED,
    MAX_TARGET_DURATION,
    MAX_TIMED_TARGETS,
    WITHDRAWN,
    Text,
    TimedTarget,
)

#: Seconds by which the two clocks may disagree, as they do after a leap second.
_TOLERANCE: Final = 2.0


def allow_command(target: str, expires: float, now: float) -> str:
    """Return the command, without ``pico``, with which a customer agrees to a request for a target.

    A request that ends gets ``--for`` with its remaining hours, up to the longest duration that the flag accepts.

    :param expires: when the request ends, in seconds since the epoch; 0 for never.
    """
    command = f"service allow {shlex.quote(target)}"
    if not expires:
        return command
    # This machine's clock may be a little behind the node's.
    seconds = min(expires - now - 60, MAX_TARGET_DURATION)
    hours = max(1, ceil(seconds / 3600))
    return f"{command} --for {hours}h"


class Moment(msgspec.Struct, frozen=True):
    """The time of day, and the monotonic clock, which all processes of a machine share."""

    time: float
    uptime: float


class Approval(msgspec.Struct, frozen=True, kw_only=True):
    """One use of ``pico service allow --for``."""

    id: Annotated[str, msgspec.Meta(max_length=32)]
    target: Text
    start: Moment
    end: Annotated[int, msgspec.Meta(ge=0, le=10**11)]


Approvals = Annotated[tuple[Approval, ...], msgspec.Meta(max_length=MAX_TIMED_TARGETS)]


class Progress(msgspec.Struct, frozen=True):
    """The agent's record of an approval.

    :ivar seen: the last moment at which the target was allowed.
    """

    timed: TimedTarget
    seen: Moment


def advance(records: Mapping[str, Progress], approvals: Sequence[Approval], now: Moment) -> dict[str, Progress]:
    """Return the records of all approvals and of the latest former approvals, the oldest first."""
    present = {each.id for each in approvals}
    former = [_ended(each, WITHDRAWN) for key, each in records.items() if key not in present]
    current = [_follow(each, records.get(each.id), now) for each in approvals]
    return {each.timed.id: each for each in (*former[-MAX_TIMED_TARGETS:], *current)}


def _follow(approval: Approval, record: Progress | None, now: Moment) -> Progress:
    if record is not None and record.timed.ended:
        return record
    timed = TimedTarget(id=approval.id, target=approval.target, end=approval.end)
    if now.time >= approval.end:
        return _ended(Progress(timed, now), EXPIRED)
    seen = record.seen if record is not None else approval.start
    lead = now.time - seen.time - max(0.0, now.uptime - seen.uptime)
    is_trusted = lead >= -_TOLERANCE and (record is not None or lead <= _TOLERANCE)
    if is_trusted:
        return Progress(timed, now)
    return _ended(Progress(timed, seen), CLOCK_CHANGED)


def _ended(record: Progress, reason: str) -> Progress:
    return replace(record, timed=replace(record.timed, ended=record.timed.ended or reason))
