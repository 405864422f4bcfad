"""Joins a fleet once, without running an agent."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from typing import Final

import msgspec

from pico.aio.fleet import make_joined_agent
from pico.config.connect import Connect
from pico.dialing.identity import digest_of
from pico.dialing.joined_agent import GONE, REVOKED, JoinedAgent, JoinLog
from pico.errors import PicoError
from pico.tunnel.handshake import DialError
from pico.wire.fleet import InvitationText

#: Seconds for which a join is repeated while the node asks for that.
_RETRY_TIME: Final = 10.0


async def join_fleet(connect: Connect, replace: bool, warn: Callable[[str], None]) -> JoinedAgent:
    """Join, and try again for a short time if the node is busy.

    :param replace: whether to give up an identity that still works.
    """
    deadline = time.monotonic() + _RETRY_TIME
    while True:
        try:
            return await _join(connect, replace, warn)
        except DialError as error:
            delay = error.retry_after * (1 + random.random() / 4)
            if not delay or time.monotonic() + delay > deadline:
                raise PicoError(f"cannot join the fleet: {error}") from None
        await asyncio.sleep(delay)


async def _join(connect: Connect, replace: bool, warn: Callable[[str], None]) -> JoinedAgent:
    joined = make_joined_agent(connect, JoinLog(warn=warn))
    former = joined.identity
    if former.id and not replace:
        joined.check_invitation()
        if digest_of(InvitationText.parse(connect.invitation)) in former.invitations:
            await joined.renew()
            return joined
        already = f"this machine has already joined as {former.full_name}"
        advice = "to join as a new agent, add --replace"
        try:
            await make_joined_agent(msgspec.structs.replace(connect, invitation="")).renew()
        except DialError as error:
            if error.status not in (REVOKED, GONE):
                problem = f"{already}, and cannot tell whether it is still a member: {error}; {advice}"
                raise DialError(problem, error.status, error.retry_after) from None
        else:
            raise PicoError(f"{already}, so the invitation was not used; {advice}")
    await joined.join()
    if former.id:
        warn(f"this replaces {former.full_name}; restart the agents that run on this machine")
    return joined
