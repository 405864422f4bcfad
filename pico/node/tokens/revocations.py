"""The subjects whose tokens an operator has revoked with ``pico token revoke``. The module performs no I/O.

A revocation is a fact (:mod:`pico.node.facts`) that never expires, because it may cover tokens that never expire. When
there are too many revocations, new ones are refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from statistics import median_low
from typing import Final, NamedTuple

from pico.base.names import MAX_NAME, TENANT_RULE, is_tenant
from pico.base.notifier import Notifier
from pico.node.facts import FactKey, FactKind, Facts

#: The maximum number of revoked subjects of one tenant, and of all tenants together.
MAX_PER_TENANT: Final = 2000
MAX_REVOCATIONS: Final = 10_000


class Subject(NamedTuple):
    """Identifies the holder of tokens by the JWT claims ``pico.tenant`` and ``sub``. A revocation applies to one such
    holder.
    """

    tenant: str
    name: str

    @property
    def key(self) -> FactKey:
        """The key of this subject's revocation in the table of facts."""
        return FactKey(FactKind.REVOKED_SUBJECT, self.tenant, self.name)

    @property
    def problem(self) -> str:
        """The reason why this subject cannot be revoked; empty if it can."""
        if not (self.name.strip() and _is_valid_name(self.name)):
            return f"the subject must have 1 to {MAX_NAME} bytes of printable text; list others in revoked_tokens"
        if not is_tenant(self.tenant):
            return f"the tenant must have {TENANT_RULE}"
        return ""


def _is_valid_name(text: str) -> bool:
    return text.isprintable() and len(text.encode()) <= MAX_NAME


class AgreedTime(NamedTuple):
    """The time on which most clocks agree.

    :ivar time: the latest of the agreeing clocks, in seconds since the epoch.
    :ivar wrong: by how many seconds each other clock is ahead; negative if it is behind.
    :ivar is_certain: whether more nodes agree on the time than there are clocks ahead of it.
    """

    time: float
    wrong: Mapping[str, int]
    is_certain: bool


def agree_on_time(nodes: Mapping[str, float], client: float | None, tolerance: float) -> AgreedTime:
    """Choose the time up to which tokens are revoked, although some clocks may be wrong.

    A time that is too early leaves tokens valid, and a time that is too late refuses new tokens. Only the first mistake
    can be corrected by revoking again, so the earlier clock wins a tie.

    :param nodes: the clock of each node by its ID.
    :param client: the clock of the machine that sent the command. It only breaks ties, and is named by an empty string.
    :param tolerance: the seconds by which two clocks may differ and still agree.
    """
    clocks = {**nodes, **({"": client} if client is not None else {})}
    middle = median_low((nodes if len(nodes) % 2 else clocks).values())
    agreeing = {name: clock for name, clock in clocks.items() if abs(clock - middle) <= tolerance}
    wrong = {name: round(clock - middle) for name, clock in sorted(clocks.items()) if name not in agreeing}
    is_certain = len(agreeing.keys() - {""}) > sum(ahead > 0 for ahead in wrong.values())
    return AgreedTime(max(agreeing.values()), wrong, is_certain)


class Revocations:
    """Answers questions about the revocations in a table of facts.

    :ivar version: increases with each change, so that verifiers know when to clear their caches.
    :ivar changed: reports that new revocations apply, so that the connections that they cover have to be closed.
    """

    def __init__(self, facts: Facts | None = None) -> None:
        """:param facts: the table; without it, nothing is revoked."""
        self.version = 0
        self.changed: Notifier[[]] = Notifier()
        #: The latest cutoff for each lower-case subject without a tenant; ``None`` until it is needed.
        self._folded: dict[str, int] | None = None
        self._facts = facts or Facts(float)
        if facts is not None:
            facts.changed.subscribe(self._facts_changed)

    @property
    def cutoffs(self) -> dict[Subject, int]:
        """For each revoked subject, the time before which its tokens were issued, in seconds since the epoch."""
        found = self._facts.items([FactKind.REVOKED_SUBJECT])
        return {Subject(key.tenant or "", key.name): period.recorded for key, period in found}

    def covers(self, subject: Subject, issued: float | None) -> bool:
        """Return whether a token is revoked.

        :param issued: the token's ``iat`` claim. Without it, a token cannot prove that it is newer than a revocation.
        """
        period = self._facts.get(subject.key)
        return period is not None and (issued is None or issued < period.recorded)

    def covers_person(self, names: Iterable[str], issued: float) -> bool:
        """Return whether the token of a member of staff is revoked, however the operator has capitalized the name.

        :param names: the person's names, in lower case.
        """
        if self._folded is None:
            cutoffs = sorted(self.cutoffs.items(), key=lambda item: item[1])
            self._folded = {subject.name.lower(): cutoff for subject, cutoff in cutoffs if not subject.tenant}
        return any(name in self._folded and issued < self._folded[name] for name in names)

    def exceeded_limit(self, subject: Subject) -> str:
        """Describe the limit that revoking a subject would exceed; return an empty string if there is room."""
        revoked = self.cutoffs
        if subject in revoked:
            return ""
        if sum(each.tenant == subject.tenant for each in revoked) >= MAX_PER_TENANT:
            return f"a tenant can have at most {MAX_PER_TENANT} revoked subjects"
        if len(revoked) >= MAX_REVOCATIONS:
            return f"a cluster can have at most {MAX_REVOCATIONS} revoked subjects"
        return ""

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        if any(key.kind is FactKind.REVOKED_SUBJECT for key in keys):
            self.version += 1
            self._folded = None
            self.changed.notify()
