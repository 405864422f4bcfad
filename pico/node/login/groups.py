"""Reads the groups of a person from the claims of a provider. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from pico.access.authenticators.login_accounts import is_group


def find_claim(claims: Mapping[str, object], name: str) -> object:
    """Return a claim, or ``None``. Dots in ``name`` select nested objects, unless a claim's own name has dots."""
    if name in claims:
        return claims[name]
    for key, value in claims.items():
        if isinstance(value, dict) and name.startswith(key + "."):
            found = find_claim(value, name[len(key) + 1 :])
            if found is not None:
                return found
    return None


def read_groups(claims: Mapping[str, object], name: str) -> set[str]:
    """Return the groups in a claim.

    A string is never split, because a member of "former admins" must not become a member of "admins".
    """
    found = find_claim(claims, name)
    if isinstance(found, dict):
        # Zitadel maps each role to the organizations that have granted it.
        return {key for key, value in found.items() if value is True or (value and isinstance(value, dict | list))}
    return {group for entry in (found if isinstance(found, list) else [found]) for group in _names(entry)}


def groups_problem(claims: Mapping[str, object], name: str) -> str:
    """Explain why the claims say nothing about groups, or return an empty string if they do."""
    found = find_claim(claims, name)
    elsewhere = claims.get("_claim_names")
    has_too_many = claims.get("hasgroups") or (isinstance(elsewhere, dict) and name in elsewhere)
    if found is None and has_too_many:
        return (
            f"the provider left out the claim {name!r}, because the person is in too many groups; let it send only "
            "the groups that are assigned to the application, or use roles and set login.groups_claim to roles"
        )
    if found is None:
        names = ", ".join(sorted(key for key, value in claims.items() if value is not None and is_group(key)))
        return (
            f"the provider sent no claim {name!r} with groups, only {names[:500]}; if the person is in a group, "
            "check login.groups_claim and login.scopes"
        )
    if found not in ([], {}, "") and not read_groups(claims, name):
        return f"the claim {name!r} contains no names of groups; set login.groups_claim to a claim that does"
    return ""


def spelling_problem(claims: Mapping[str, object], name: str, asked: Collection[str]) -> str:
    """Explain why a person is in none of the groups of the rules despite a similar group, or return an empty string.

    A path such as ``/other/shop`` never matches ``shop``, because anyone who may create a subgroup could choose it.
    """
    found = read_groups(claims, name)
    if found.intersection(asked):
        return ""
    wanted = {_last_segment(group): group for group in asked}
    for group in sorted(filter(is_group, found), key=lambda each: (len(each), each)):
        if rule := wanted.get(_last_segment(group)):
            return (
                f"the rule says group:{rule}, but the provider sent {group[:200]!r}; names must match exactly, "
                f"including their path and case, so write group:{group[:200]} if that group is meant"
            )
    return ""


def _last_segment(group: str) -> str:
    return group.rpartition("/")[2].casefold()


def _names(entry: object) -> Iterator[str]:
    """Yield the names of one group, which is a string, a number, or an object with a name or an ID."""
    for value in [entry.get(key) for key in ("name", "id", "value")] if isinstance(entry, dict) else [entry]:
        if isinstance(value, str | int) and not isinstance(value, bool):
            yield str(value)
