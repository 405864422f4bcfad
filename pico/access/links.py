"""Decides which access rule a guest link or a device address applies to.

A link replaces the password, login or approval of exactly one rule, which it names by one of the rule's paths. ``/*``
names the catch-all rule. A link with an empty path names the only rule that asks people for credentials, or the
catch-all rule if there are several such rules.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from pico.access.auth_methods import INTERACTIVE_METHODS
from pico.access.conditions import PathCondition
from pico.access.rules import Rule

CATCH_ALL: Final = "/*"


class LinkTargets:
    """The rules of an endpoint whose credentials a guest link can replace.

    :ivar paths: the paths of all links that are accepted.
    :ivar for_new_links: the paths that a new link can have. With several rules, a new link names its rule explicitly,
        so that the link does not come to open a stricter rule when its own rule is removed.
    """

    def __init__(self, rules: Sequence[Rule]) -> None:
        asking = [rule for rule in rules if rule.asks_for(INTERACTIVE_METHODS)]
        # A path that several rules have, with different methods or addresses, names none of them.
        uses = Counter(path for rule in asking for path in _names_of(rule))
        self._targets: list[tuple[Rule, Sequence[str]]] = []
        for rule in asking:
            names = [path for path in _names_of(rule) if uses[path] == 1]
            self._targets.append((rule, ["", *names] if len(asking) == 1 or CATCH_ALL in names else names))
        self.paths = [path for _, paths in self._targets for path in paths]
        self.for_new_links = tuple(path for path in self.paths if path or len(asking) == 1)

    def paths_of(self, rule: Rule | None) -> Sequence[str]:
        """Return the paths that a guest link can name in order to admit visitors to this rule without its usual
        credentials.
        """
        return next((paths for target, paths in self._targets if target is rule), ())


def _names_of(rule: Rule) -> Sequence[str]:
    paths = list(dict.fromkeys(map(str, rule.paths))) or [CATCH_ALL]
    # A rule that matches only some methods or clients is not the catch-all rule.
    has_only_paths = all(isinstance(each, PathCondition) for each in rule.conditions)
    return [path for path in paths if path != CATCH_ALL or has_only_paths]


def link_secret(path: str) -> str:
    """Return the value that takes the place of a password when a guest link for ``path`` and its sessions are
    encrypted. It is empty or contains a NUL character, so it never equals a real password.
    """
    return f"\0link {path}" if path else ""


def device_entry(key: str, path: str) -> str:
    """Return ``"KEY PATH"``, the form in which the agent stores the credential of a device (an app that gets a secret
    hostname instead of a login).

    Older agents read the whole text as the key, and so reject a device that has a path.

    :param key: the secret part of the device's hostname.
    :param path: the URL path pattern of the access rule whose login the key replaces. If it is empty, only the key is
        returned.
    """
    return f"{key} {path}" if path else key


def split_device_entry(entry: str) -> tuple[str, str]:
    """Split ``"KEY PATH"``, the stored credential of an app that uses a secret hostname instead of a login, at the
    space.

    :return: the secret part of the hostname, and the URL path pattern of the access rule whose login it replaces. The
        path is empty if none was stored.
    """
    key, _, path = entry.partition(" ")
    return key, path
