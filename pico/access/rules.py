"""The access rules of an endpoint, and what they decide about a request.

Rules are checked in order, and the first match wins. A request that matches no rule is denied. A rule matches if the
request meets all of its conditions (:mod:`pico.access.conditions`). If the result depends on how the service reads the
path (:mod:`pico.access.paths`), the request is ambiguous and gets status 400.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeVar

import attrs

from pico.access.auth_methods import AuthMethod, CheckAuth, TokenAuth, auth_methods_of
from pico.access.conditions import (
    CONDITIONS,
    AddressCondition,
    Condition,
    MethodCondition,
    Networks,
    PathCondition,
    RuleInput,
    Source,
)
from pico.access.paths import Match, PathPattern
from pico.base.bounded import BoundedDict
from pico.config.access import AccessRule
from pico.config.kinds import EVERYONE
from pico.errors import ConfigError

C = TypeVar("C", bound=Condition)


class Verdict(enum.Enum):
    """The outcome of the access rules for a request. Each value describes what happens to the request."""

    ALLOW = "goes on"
    DENY = "403"
    ASK = "goes on with credentials"
    AMBIGUOUS = "400, because services read its path differently"


@attrs.frozen
class Rule:
    """One access rule: its conditions, and its verdict for the requests that match them.

    :ivar origin: where the rule was written, as a file and line or as a flag.
    :ivar conditions: a request must meet all of them. A rule has at most one condition of each class.
    :ivar auth_methods: the authentication methods that admit a client, if the verdict is :attr:`Verdict.ASK`.
    """

    verdict: Verdict
    origin: str
    conditions: Sequence[Condition] = ()
    auth_methods: Sequence[AuthMethod] = ()

    def __str__(self) -> str:
        """Describe the rule as it is written in a configuration, without its secrets."""
        if self.auth_methods:
            return " ".join([" or ".join(map(str, self.auth_methods)), *map(str, self.conditions)])
        clients = ", ".join(map(str, self.networks)) or EVERYONE
        others = (str(each) for each in self.conditions if not isinstance(each, AddressCondition))
        return " ".join([f"{'allow' if self.verdict is Verdict.ALLOW else 'deny'}: {clients}", *others])

    @property
    def networks(self) -> Networks:
        """The networks that the rule names. Like ``paths`` and ``methods``, they are only one of its conditions."""
        return [network for each in self._conditions_of(AddressCondition) for network in each.networks]

    @property
    def paths(self) -> Sequence[PathPattern]:
        return [pattern for each in self._conditions_of(PathCondition) for pattern in each.patterns]

    @property
    def methods(self) -> frozenset[str]:
        return frozenset(method for each in self._conditions_of(MethodCondition) for method in each.methods)

    def _conditions_of(self, kind: type[C]) -> Sequence[C]:
        return [each for each in self.conditions if isinstance(each, kind)]

    def match(self, request: RuleInput) -> Match:
        """Return whether a request meets all conditions; ``SOMETIMES`` if that depends on how a service reads paths."""
        result = Match.ALWAYS
        for condition in self.conditions:
            result = min(result, condition.match(request))
            if result is Match.NEVER:
                break
        return result

    def match_any_client(self, request: RuleInput) -> Match:
        """Do what :meth:`match` does, but return ``SOMETIMES`` also if the result depends on who sends the request."""
        result = Match.ALWAYS
        for condition in self.conditions:
            if condition.source is Source.REQUEST_LINE:
                result = min(result, condition.match(request))
            elif not condition.matches_everything:
                result = min(result, Match.SOMETIMES)
        return result

    def asks_for(self, auth_methods: tuple[type[AuthMethod], ...]) -> bool:
        """Whether this rule has an authentication method that is an instance of one of the given classes."""
        return any(isinstance(auth_method, auth_methods) for auth_method in self.auth_methods)

    def hides(self, later: Rule) -> bool:
        """Whether this rule matches every request that a later rule matches, so that the later rule never applies."""
        return all(
            own.matches_everything or any(map(own.covers, later._conditions_of(type(own)))) for own in self.conditions
        )


@attrs.frozen
class Decision:
    """The verdict of the access rules about one request.

    :ivar rule: the rule that matched; ``None`` if no rule did, the path is ambiguous or the address is unknown.
    :ivar reason: explains a decision that has no rule.
    :ivar is_public: whether the rules allow the same request from every client, so that shared caches may store the
        response.
    """

    verdict: Verdict
    rule: Rule | None = None
    reason: str = "no rule fits"
    is_public: bool = False

    def __str__(self) -> str:
        """Return where the deciding rule was written, or the rule itself if a program has created it."""
        return (self.rule.origin or str(self.rule)) if self.rule is not None else self.reason


#: Rules that depend on the client's address deny a request whose address is unknown.
_NO_ADDRESS: Final = Decision(Verdict.DENY, reason="the client's address is unknown")
_AMBIGUOUS: Final = Decision(Verdict.AMBIGUOUS, reason="the path is ambiguous")
_NO_RULE: Final = Decision(Verdict.DENY)
_DENY_THE_REST: Final = Rule(Verdict.DENY, "")


#: The number of decisions that are cached, and the maximum length of the method and path of a cached decision.
_MAX_DECIDED: Final = 1024
_MAX_REMEMBERED: Final = 256


class Rules:
    """The access rules of one endpoint, in order.

    :ivar needs_address: whether the rules need the client's IP address to decide.
    :ivar needs_http: the first rule that makes sense only for HTTP, because of a condition or credentials.
    :ivar always: the decision for every request, if the first rule has no conditions.
    """

    def __init__(self, rules: Sequence[Rule]) -> None:
        self.rules = rules
        sources = {each.source for rule in rules for each in rule.conditions}
        # A service that decides would take an unknown client for the agent itself.
        self.needs_address = Source.ADDRESS in sources or self.ask_for((CheckAuth,))
        self._depends_on_client = bool(sources - {Source.REQUEST_LINE})
        self.needs_http = next(filter(_needs_http, rules), None)
        self.always: Decision | None = None
        if rules and not rules[0].conditions and not self.needs_address:
            self.always = Decision(rules[0].verdict, rules[0], is_public=rules[0].verdict is Verdict.ALLOW)
        #: Recent decisions. A decision is computed from its key alone, and rules never change.
        self._decided: BoundedDict[tuple[bytes, bytes, str], Decision] = BoundedDict(_MAX_DECIDED)

    def ask_for(self, auth_methods: tuple[type[AuthMethod], ...]) -> bool:
        """Whether any rule uses one of these authentication methods."""
        return any(rule.asks_for(auth_methods) for rule in self.rules)

    def decide(self, method: bytes, target: bytes, client: str) -> Decision:
        """Decide whether a request is allowed, denied, or needs credentials.

        :param client: the client's IP address as the node has determined it; empty if unknown.
        """
        if self.always is not None:
            return self.always
        path = target.partition(b"?")[0]
        key = method, path, client
        decision = self._decided.get(key)
        if decision is None:
            decision = self._decide(RuleInput.parse(*key))
            if len(method) + len(path) <= _MAX_REMEMBERED:
                self._decided.put(key, decision)
        return decision

    def _decide(self, request: RuleInput) -> Decision:
        if request.client is None and self.needs_address:
            return _NO_ADDRESS
        rule, *others = _candidates(self.rules, request, Rule.match)
        # An authentication service has path rules of its own, and may take /public/../admin for a public path.
        may_mislead_service = not request.path.prefix and rule.asks_for((CheckAuth,))
        if may_mislead_service or not all(_agree(rule, each) for each in others):
            return _AMBIGUOUS
        if rule is _DENY_THE_REST:
            return _NO_RULE
        return Decision(rule.verdict, rule, is_public=rule.verdict is Verdict.ALLOW and self._allows_everyone(request))

    def _allows_everyone(self, request: RuleInput) -> bool:
        if not self._depends_on_client:
            return True
        return all(rule.verdict is Verdict.ALLOW for rule in _candidates(self.rules, request, Rule.match_any_client))

    def decide_stream(self, client: str, *, has_token: bool = False) -> Decision:
        """Return whether the access rules allow or deny a TCP, TLS or UDP connection from the IP address ``client``.
        The connection is denied if any rule needs HTTP, because it has a path, a method or credentials.

        :param has_token: whether the client has a token for the endpoint. If a rule asks for tokens, only a path or a
            method denies such a client in advance.
        """
        conditions = (each for rule in self.rules for each in rule.conditions)
        if has_token and self.ask_for((TokenAuth,)) and all(each.source is Source.ADDRESS for each in conditions):
            decision = self.decide(b"", b"/", client)
            accepts = decision.rule is not None and decision.rule.asks_for((TokenAuth,))
            return Decision(Verdict.ALLOW, decision.rule) if accepts else decision
        if self.needs_http is not None:
            return Decision(Verdict.DENY, self.needs_http)
        return self.decide(b"", b"/", client)


def rules_for_any_client(rules: Sequence[Rule], request: RuleInput) -> Sequence[Rule]:
    """Return the rules that could be the first match for a request's method and path, for any client. A
    final deny rule is added if some clients would match none of them.
    """
    return list(_candidates(rules, request, Rule.match_any_client))


def _candidates(rules: Sequence[Rule], request: RuleInput, match: Callable[[Rule, RuleInput], Match]) -> Iterator[Rule]:
    """Yield the rules that may match a request, up to the first rule that certainly does."""
    for rule in (*rules, _DENY_THE_REST):
        found = match(rule, request)
        if found is not Match.NEVER:
            yield rule
        if found is Match.ALWAYS:
            return


def _needs_http(rule: Rule) -> bool:
    return rule.verdict is Verdict.ASK or any(each.source is not Source.ADDRESS for each in rule.conditions)


def _agree(one: Rule, other: Rule) -> bool:
    """Return whether two rules have the same effect. Different rules that ask for credentials do not, because each
    accepts different guest links.
    """
    return one.verdict is other.verdict and (one.verdict is not Verdict.ASK or one is other)


def make_rule(line: AccessRule) -> Rule:
    """Create a rule from its configuration.

    :raises ConfigError: the rule is invalid. The message names its file and line.
    """
    if line.problem:
        raise ConfigError(f"{line.origin}: access: {line.problem}" if line.origin else f"access: {line.problem}")
    conditions = line.conditions
    if line.allow:
        verdict = Verdict.ALLOW
    elif line.deny:
        verdict = Verdict.DENY
    else:
        verdict = Verdict.ASK
    return Rule(
        verdict,
        line.origin,
        [CONDITIONS[name].parse(conditions[name]) for name in sorted(conditions, key=list(CONDITIONS).index)],
        auth_methods_of(line),
    )
