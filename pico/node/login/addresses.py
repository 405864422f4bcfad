"""Decides whether a provider vouches for the email address in its claims. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final

from pico.access.authenticators.login_accounts import fold_case, is_address

#: The setting by which an operator accepts addresses for which the provider does not vouch.
TRUST_SETTING: Final = "login.trusted_email_domains"

_GOOGLE: Final = "https://accounts.google.com"
_GOOGLE_DOMAINS: Final = (b"gmail.com", b"googlemail.com")

#: The issuer of one tenant of Microsoft Entra, in the global cloud or a national one.
_ENTRA: Final = re.compile(
    r"https://(?:login\.microsoftonline\.(?:com|us)|login\.partner\.microsoftonline\.cn|sts\.windows\.net)"
    r"/(?P<tenant>[0-9a-f-]{36})/(?:v2\.0)?"
)

#: The tenant of Microsoft's personal accounts, in which anyone can have an account.
_PERSONAL_TENANT: Final = "9188040d-6c67-4c5b-b112-36a304b66dad"


def is_google_or_entra(issuer: str) -> bool:
    """Return whether the issuer belongs to Google or to Microsoft Entra."""
    return issuer == _GOOGLE or _ENTRA.fullmatch(issuer) is not None


def is_trusted_by_default(issuer: str, trusted: Collection[str]) -> bool:
    """Return whether to accept an OpenID provider's email addresses without verification. That is the default if the
    issuer is one organization's Microsoft Entra tenant and ``trusted``, the operator's list of email domains, is empty.
    """
    found = _ENTRA.fullmatch(issuer)
    return not trusted and found is not None and found["tenant"] != _PERSONAL_TENANT


def address_problem(claims: Mapping[str, object], issuer: str, trusted: Collection[str]) -> str:
    """Explain why the email address in the claims cannot be accepted, or return an empty string if it can.

    :param trusted: the domains whose addresses the operator trusts; ``*`` stands for all domains.
    """
    email = claims.get("email")
    if not isinstance(email, str) or not is_address(email):
        return "the provider sent no valid email address; let it add the claim email (see login.scopes)"
    domain = email.partition("@")[2]
    # Entra's optional claim says whether the owner of the address's domain is verified.
    owner = claims.get("xms_edov")
    if owner is not None and not (_is_true(owner) or owner in (1, "1")):
        return f"the provider says that the address {email} is not verified (xms_edov is not true)"
    if "*" in trusted or fold_case(domain) in map(fold_case, trusted):
        return ""
    doubt = _doubt(claims, issuer, domain, trusted)
    if not doubt:
        return ""
    return (
        f"the provider has not verified the address {email} ({doubt}); if people cannot choose their own address "
        f"there, add {domain} to {TRUST_SETTING}"
    )


def _doubt(claims: Mapping[str, object], issuer: str, domain: str, trusted: Collection[str]) -> str:
    verified = claims.get("email_verified")
    if verified is None and _ENTRA.fullmatch(issuer):
        is_accepted = claims.get("xms_edov") is not None or is_trusted_by_default(issuer, trusted)
        return "" if is_accepted else "Entra does not verify addresses"
    if not _is_true(verified):
        return "email_verified is missing" if verified is None else "email_verified is not true"
    if issuer == _GOOGLE and not claims.get("hd") and fold_case(domain) not in _GOOGLE_DOMAINS:
        # Google checked the address once, when the account was made. It may have another owner by now.
        return "it belongs to a private Google account, which has no claim hd"
    return ""


def _is_true(value: object) -> bool:
    # Some providers send a string.
    return value is True or value == "true"
