"""Reads and shows invitations, for ``pico fleet invitations`` and ``pico token revoke``."""

from __future__ import annotations

import re
from collections.abc import Sequence

from pico.cli.admin_client import AdminURL, route
from pico.cli.fleet.client import PAGE, call, table
from pico.config.text import format_time
from pico.node.fleet.model import Invitation, InvitationPage, full_name


def fetch_invitations(url: AdminURL, **wanted: str) -> list[Invitation]:
    """Return all invitations that the parameters of the API select, the oldest first."""
    found: list[Invitation] = []
    after: str | None = ""
    while after is not None:
        page = call(url, "GET", route("fleet", "invitations", after=after, limit=PAGE, **wanted), InvitationPage)
        found += page.invitations
        after = page.next
    return sorted(found, key=lambda each: each.created)


def is_author(subject: str, author: str) -> bool:
    """Return whether revoking a subject revokes the author of an invitation. For staff, case does not matter, and a
    person without a verified address has several names.
    """
    unverified = re.fullmatch(r"(.*?) ?\(unverified, (id:\S+)\)", author.lower())
    if unverified is not None:
        return subject.lower() in (unverified[0], *unverified.groups())
    return subject == author or ("@" in author and subject.lower() == author)


def invitation_table(invitations: Sequence[Invitation]) -> str:
    columns = ("ID", "AGENT", "STATE", "USED", "EXPIRES", "ENDPOINTS", "LABELS", "BY")
    return table(columns, map(_row, invitations), spare=["LABELS", "BY"])


def _row(each: Invitation) -> list[str]:
    name = each.name if each.name and each.uses == 1 else f"{each.name or 'HOST'}-*"
    labels = ", ".join(f"{label}={value}" for label, value in each.labels.items())
    used = f"{each.used} of {each.uses}"
    expires = format_time(each.expires)
    return [each.id, full_name(each.tenant, name), each.state, used, expires, _endpoints(each), labels, each.by]


def _endpoints(invitation: Invitation) -> str:
    endpoints = ", ".join(invitation.endpoints)
    return f"{endpoints} (private)" if invitation.private else endpoints
