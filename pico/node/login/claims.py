"""Validates an ID token's claims (OpenID Connect Core section 3.1.3.7) and derives the person, without any I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

import msgspec

from pico.access.authenticators.login_accounts import Person, is_address
from pico.errors import PicoError
from pico.node.login.addresses import address_problem
from pico.node.login.groups import read_groups

#: The clock skew that is tolerated between the provider and this node, in seconds.
LEEWAY: Final = 60.0

#: The number of characters of a user name that are kept.
_MAX_NAME: Final = 200


class LoginFailed(PicoError):
    """The provider's answer cannot be used. The text says why, for the operator."""


class AddressRefused(LoginFailed):
    """The provider has authenticated the person, but has verified no email address. Retrying would not help.

    :ivar address: the unverified address; empty if the provider sent none.
    """

    def __init__(self, reason: str, address: str) -> None:
        super().__init__(reason)
        self.address = address


class _Times(msgspec.Struct, frozen=True):
    exp: float
    iat: float


def parse_claims(payload: bytes) -> dict[str, object]:
    """Parse the payload of an ID token.

    :raises LoginFailed: the payload is no JSON object.
    """
    try:
        return msgspec.json.decode(payload, type=dict[str, object])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise LoginFailed(f"the provider's answer is malformed: {error}") from None


def check_claims(claims: Mapping[str, object], issuer: str, client_id: str, nonce: str, now: float) -> None:
    """Check that an ID token's issuer, audience, nonce and validity period match this login.

    :param now: the current time in seconds since the epoch.
    :raises LoginFailed: a claim does not match.
    """
    audience = claims.get("aud")
    audiences = audience if isinstance(audience, list) else [audience]
    if claims.get("iss") != issuer:
        raise LoginFailed(f"the ID token is from {claims.get('iss')!r}, not from {issuer!r}")
    if client_id not in audiences or claims.get("azp", client_id) != client_id:
        raise LoginFailed(f"the ID token is not for {client_id!r}, but for {audience!r}")
    if claims.get("nonce") != nonce:
        raise LoginFailed("the ID token belongs to another login (nonce)")
    try:
        times = msgspec.convert({name: claims.get(name) for name in ("exp", "iat")}, _Times)
    except msgspec.ValidationError as error:
        raise LoginFailed(f"the ID token has no valid times: {error}") from None
    if now >= times.exp + LEEWAY or now < times.iat - LEEWAY:
        raise LoginFailed(
            f"the clocks differ: the ID token is valid from {_time(times.iat)} to {_time(times.exp)}, but here it is "
            f"{_time(now)}"
        )


def merge_claims(token: Mapping[str, object], userinfo: Mapping[str, object]) -> dict[str, object]:
    """Complete the claims of an ID token with those of the userinfo endpoint, if both describe the same account."""
    if userinfo.get("sub") != token.get("sub"):
        return dict(token)
    merged = {**userinfo, **token}
    # A verification counts only for the address that it came with.
    sources = [each for each in (token, userinfo) if each.get("email") == merged.get("email")]
    verdicts = (each.get("email_verified") for each in sources)
    merged["email_verified"] = next((each for each in verdicts if each is not None), None)
    return merged


def make_person(
    claims: Mapping[str, object], issuer: str, groups_claim: str, asked: Sequence[str], trusted: Collection[str] = ()
) -> Person:
    """Return the person that the claims describe.

    :param asked: the groups that the access rules name. Membership in other groups is not recorded.
    :param trusted: the domains whose email addresses the operator trusts.
    :raises LoginFailed: the claims prove neither an email address nor membership in one of the ``asked`` groups.
    """
    email = str(claims.get("email"))
    subject = claims.get("sub")
    if not isinstance(subject, str) or not subject:
        raise LoginFailed("the provider did not say whose account it is (sub)")
    found = read_groups(claims, groups_claim)
    groups = {group: group in found for group in asked}
    problem = address_problem(claims, issuer, trusted)
    if not problem:
        return Person(email, subject, groups)
    if not any(groups.values()):
        raise AddressRefused(problem, email if is_address(email) else "")
    name = claims.get("preferred_username")
    name = name[:_MAX_NAME] if isinstance(name, str) and name.isprintable() else ""
    return Person("", subject, groups, email if is_address(email) else name)


def _time(seconds: float) -> str:
    try:
        return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S")
    except (ValueError, OverflowError, OSError):
        return str(seconds)
