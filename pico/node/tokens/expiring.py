"""Finds the long-lived tokens that are in use and about to expire. The module performs no I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from math import inf
from typing import Final

from pico.node.interfaces import SeenToken
from pico.wire.jwt import notice_period

#: Seconds after its last use for which a token counts as in use. This covers a job that runs every week.
IN_USE: Final = 8 * 86_400

#: The maximum number of tokens that are reported, and of one tenant's tokens among them.
MAX_REPORTED: Final = 20
MAX_PER_TENANT: Final = 3


def find_expiring(
    tokens: Collection[SeenToken], now: float, connected: Callable[[], Iterable[SeenToken | None]]
) -> list[SeenToken]:
    """Return the tokens to warn about, beginning with those of the node's own operators. A token is left out once its
    subject has used a later token, and the earlier one no more.

    :param tokens: the accepted tokens that are not revoked.
    :param connected: returns the tokens of open connections, which are not verified again.
    """
    ending = [each for each in tokens if now < _end_of(each) <= now + notice_period(each.issued, each.expires)]
    if not ending:
        return []
    still_open = set(connected())
    latest: dict[tuple[str, str], SeenToken] = {}
    for token in sorted(tokens, key=lambda each: each.last_used):
        latest[token.tenant, token.subject] = token
    found: list[SeenToken] = []
    for token in sorted(ending, key=lambda each: (bool(each.tenant), _end_of(each))):
        is_replaced = bool(token.subject) and _end_of(latest[token.tenant, token.subject]) > _end_of(token)
        is_used = token in still_open or (now - token.last_used < IN_USE and not is_replaced)
        has_room = not token.tenant or sum(each.tenant == token.tenant for each in found) < MAX_PER_TENANT
        if is_used and has_room and len(found) < MAX_REPORTED:
            found.append(token)
    return found


def name_of(token: SeenToken) -> str:
    """Return the name by which an operator knows a token, with only the characters that are safe anywhere."""
    name = "/".join(filter(None, (token.tenant, token.subject or token.id or "unnamed")))
    return "".join(each if each.isalnum() or each in "/@._-+" else "_" for each in name[:100])


def _end_of(token: SeenToken) -> float:
    return inf if token.expires is None else token.expires
