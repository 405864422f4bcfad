"""Explains why the access rules refused a request, and suggests a rule that would allow it."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Final

import msgspec

from pico.access.auth_methods import LoginAuth
from pico.access.rules import Decision, Rule, Rules, Verdict, make_rule
from pico.agent.inspector.masking import mask_target
from pico.agent.inspector.signatures import signature_problem, webhook_of
from pico.agent.inspector.store import Entry
from pico.agent.inspector.views import client_of, target_of
from pico.config.access import AccessRule

#: Matches paths without characters that are special in a rule. Visitors choose the path, and owners copy the
#: suggestion.
_PLAIN: Final = re.compile(r"(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)+/?|/")


class RuleResult(msgspec.Struct, frozen=True, kw_only=True):
    """How one access rule applies to a request.

    :ivar result: ``differs``, ``decides`` or ``not reached``.
    :ivar verdict: the verdict, such as ``deny``, if this is the first matching rule; empty otherwise.
    """

    origin: str
    rule: str
    result: str
    verdict: str = ""


class RefusalExplanation(msgspec.Struct, frozen=True, kw_only=True):
    """The explanation of a refused request: how each access rule applied, and what would allow the request.

    :ivar advice: where to put ``line``, the suggested rule that would allow the request; empty if no single rule would.
    :ivar needed: the credentials that the deciding rule asks for, such as ``a signature``.
    :ivar problem: what is wrong with the signature of a webhook.
    """

    rules: Sequence[RuleResult] = ()
    advice: str = ""
    line: str = ""
    needed: str = ""
    problem: str = ""


def explain_refusal(entry: Entry, rules: Rules) -> RefusalExplanation:
    decision = rules.decide(entry.method, entry.path, client_of(entry))
    if decision.rule is not None:
        decisive = rules.rules.index(decision.rule)
    else:
        decisive = len(rules.rules)
    webhook = webhook_of(entry, rules)
    # A rule for the address of a webhook's sender would also admit the author of a forged request.
    advice, line = _suggest(entry, rules, decision) if webhook is None else ("", "")
    auth_methods = decision.rule.auth_methods if decision.rule is not None else ()
    results = []
    for place, rule in enumerate(rules.rules):
        if place < decisive:
            result = RuleResult(origin=rule.origin, rule=str(rule), result="differs", verdict="")
        elif place == decisive:
            verdict = decision.verdict.name.lower()
            result = RuleResult(origin=rule.origin, rule=str(rule), result="decides", verdict=verdict)
        else:
            result = RuleResult(origin=rule.origin, rule=str(rule), result="not reached", verdict="")
        results.append(result)
    return RefusalExplanation(
        rules=results,
        advice=advice,
        line=line,
        needed=" or ".join(dict.fromkeys(auth_method.needed for auth_method in auth_methods)),
        problem=signature_problem(entry, webhook) if webhook is not None else "",
    )


def _suggest(entry: Entry, rules: Rules, decision: Decision) -> tuple[str, str]:
    """Return instructions and the text of a rule that would allow a request, or two empty strings.

    The suggestion is tested against the request first, because other rules might prevent it from matching.
    """
    client = client_of(entry)
    path = mask_target(target_of(entry)).partition("?")[0]
    if not client or _PLAIN.fullmatch(path) is None:
        return "", ""
    accounts = next(
        (
            auth_method.who
            for rule in rules.rules
            for auth_method in rule.auth_methods
            if isinstance(auth_method, LoginAuth)
        ),
        (),
    )
    if decision.verdict is Verdict.DENY and accounts and all(":" in rule.origin for rule in rules.rules):
        if decision.rule is not None:
            paths = [str(each) for each in decision.rule.paths]
        else:
            paths = [path]
        new = AccessRule(login=tuple(accounts), path=tuple(paths))
        who = "people in who log in"
        text = f"- login: {json.dumps(accounts)}"
        text += f"\n  path: {json.dumps(paths)}" if paths else ""
    elif decision.verdict in (Verdict.DENY, Verdict.ASK):
        new = AccessRule(allow=(client,), path=(path,))
        who = "this client in"
        text = f"- allow: {client}\n  path: {path}"
    else:
        return "", ""
    first = make_rule(new)
    if Rules([first, *rules.rules]).decide(entry.method, entry.path, client).rule is not first:
        return "", ""
    return _place(rules.rules, decision, who, text, client)


def _place(rules: Sequence[Rule], decision: Decision, who: str, text: str, client: str) -> tuple[str, str]:
    """Return instructions for where to put a suggested rule, and its text: a flag if the rules came from flags."""
    if any(rule.origin.startswith("--") for rule in rules):
        allowed = [str(each) for rule in rules if rule.origin == "--allow" for each in rule.networks]
        return "To let this client in, start the agent with:", f"--allow {','.join([*allowed, client])}"
    line = decision.rule.origin.rpartition(":")[2] if decision.rule is not None else ""
    return f"To let {who}, {f'put this before line {line}' if line.isdecimal() else 'add this rule'}:", text
