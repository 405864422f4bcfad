"""Warnings about access rules that are valid, but probably do not do what their author meant."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from pico.access.auth_methods import WebhookAuth
from pico.access.paths import PathPattern
from pico.access.rules import Rule, Verdict
from pico.config.conditions import KNOWN_METHODS

#: Syntax of regular expressions, or a route parameter of Next.js.
_PATTERN_SYNTAX: Final = re.compile(r"\$\Z|\.\+|[\[(|^]")


def probable_mistakes(rules: Sequence[Rule]) -> Iterator[str]:
    """Yield the warnings about the rules of one endpoint. Each warning begins with the file and line of its rule."""
    for number, rule in enumerate(rules):
        hiding = next((earlier for earlier in rules[:number] if earlier.hides(rule)), None)
        if hiding is not None:
            yield (
                f"{rule.origin}: this access rule never applies, because the one in {hiding.origin} comes first and "
                "covers it; move it up, or remove it"
            )
        for method in sorted(rule.methods - KNOWN_METHODS):
            yield f"{rule.origin}: {method} is not a standard HTTP method; the rule matches only requests that use it"
        for path in rule.paths:
            if _PATTERN_SYNTAX.search(path.literal):
                yield f"{rule.origin}: the path {path} is taken literally; the only wildcard is /* at the end"
        if _restricts(rule, rules[number + 1 :]):
            yield from (f"{rule.origin}: {gap}" for gap in _gaps(rule, rules))


def _restricts(rule: Rule, later: Sequence[Rule]) -> bool:
    """Whether a rule is stricter than some later rule, so that requests that it fails to match get easier access."""
    if rule.verdict is Verdict.ALLOW or rule.asks_for((WebhookAuth,)):
        return False
    return any(each.verdict is not Verdict.DENY for each in later)


def _gaps(rule: Rule, rules: Sequence[Rule]) -> Iterator[str]:
    """Describe the requests that a restrictive rule appears to cover, but does not match."""
    for path in rule.paths:
        wider = PathPattern.parse(f"{path.literal}/*")
        if not path.literal or any(each.covers(wider) for other in rules for each in other.paths if each.literal):
            continue
        if path.trailing_slash:
            yield f"the path {path}/ matches nothing below it, unlike a prefix in nginx; write {wider} for that"
        elif path.folded.endswith(".php"):
            yield f"PHP also runs {path} for {path}/anything, which this rule does not match; write {wider}"
    every = {network.version for network in rule.networks if network.prefixlen == 0}
    if every == {4}:
        yield "0.0.0.0/0 does not match IPv6 clients; add ::/0, or write the rule for everyone"
