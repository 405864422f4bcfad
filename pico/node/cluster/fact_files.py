"""Stores facts (cluster-wide records, such as logouts and revocations) in ``state_dir``, one file per kind.

Several processes of a node use the same files. Each process merges a file into its facts before it replaces the file.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from math import ceil
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import msgspec
from twisted.logger import Logger

from pico.base.state_files import StateFile
from pico.errors import ConfigError
from pico.node.facts import CATCH_ALL, NEVER, FactKey, FactKind, Facts, Period
from pico.node.tokens.revocations import Subject

_log: Final = Logger(namespace="cluster")

#: The file in which earlier versions keep ended sessions, without tenants. It is still read and written, so that a
#: logout lasts through an upgrade and a downgrade.
FORMER_FILE: Final = "ended-logins.json"

_Content = Mapping[FactKey, Period]


class _Loss(NamedTuple):
    """What a node does if the file of one kind of fact is damaged.

    :ivar seconds: for how long a catch-all replaces the file.
    :ivar consequence: the effect of that catch-all, for the log.
    """

    seconds: int
    consequence: str


#: Browsers keep no cookie for longer than 400 days.
_AFTER_DAMAGE: Final = {
    FactKind.ENDED_SESSION: _Loss(400 * 86_400, "all visitors have to log in again"),
    FactKind.PROTECTED_ENDPOINT: _Loss(300, "agents without access rules cannot connect for five minutes"),
}


class FactFile:
    """The file that stores one kind of fact. Each entry has a tenant, a name, the time of recording and the time of
    expiry.
    """

    #: What is at stake while the file cannot be written.
    _consequence = "a restart makes this node forget logouts and protected endpoints that no other node knows"

    def __init__(self, path: Path, kind: FactKind, facts: Facts, time_of_day: Callable[[], float]) -> None:
        self.kind = kind
        self._facts = facts
        self._time_of_day = time_of_day
        self._file = StateFile(path, self._decode, self._encode, self._catch_all)
        #: The content that was last merged into the facts.
        self._learned: _Content | None = None

    def load(self) -> None:
        """Merge the file into the facts of a node that is starting.

        :raises pico.errors.PicoError: the node must not start, because it would forget the file's facts.
        """
        self._learn(self._file.load())

    def save(self) -> bool:
        """Merge the file into the facts, rewrite it if it then differs from them, and return whether that succeeded."""
        return self._file.save(self._merge, self._consequence)

    def holds(self, key: FactKey, period: Period) -> bool:
        """Return whether the file had this version of a fact when it was last read or written."""
        return (self._file.content or {}).get(key) == period

    def _merge(self, stored: _Content | None) -> _Content | None:
        self._learn(stored)
        known = dict(self._facts.items([self.kind]))
        return known if known or stored is not None else None

    def _learn(self, stored: _Content | None) -> None:
        if stored is not None and stored is not self._learned:
            self._learned = stored
            self._facts.learn(stored)

    def _catch_all(self, modified: float) -> _Content | None:
        """Assume the worst about a damaged file: that it had a fact for every name."""
        loss = _AFTER_DAMAGE[self.kind]
        now = ceil(self._time_of_day())
        _log.warn("{path} is damaged, so {consequence}", path=str(self._file.path), consequence=loss.consequence)
        return {FactKey(self.kind, None, CATCH_ALL): Period(now, now + loss.seconds)}

    def _decode(self, data: bytes) -> _Content:
        rows = msgspec.json.decode(data, type=list[tuple[str | None, str, int, int]])
        return {FactKey(self.kind, tenant, name): Period(recorded, expires) for tenant, name, recorded, expires in rows}

    def _encode(self, known: _Content) -> bytes:
        return msgspec.json.encode([(key.tenant, key.name, *period) for key, period in known.items()])


class OrderedFile(FactFile):
    """The file of a kind of fact that operators order, such as the removal of an agent."""

    _consequence = "a restart makes this node accept revoked tokens, unless another node knows them"
    _repair = "repeat the removals that the database does not have yet"

    def load(self) -> None:
        super().load()
        if self._file.damage:
            raise ConfigError(
                f"state_dir: cannot read the revoked tokens in {self._file.path}: {self._file.damage}; restore the "
                f"file from a backup or another node, or delete it and {self._repair}"
            )

    def _catch_all(self, modified: float) -> None:
        """Revoking all tokens could not be undone. A running node restores the file, and no other node starts."""


class RevocationFile(OrderedFile):
    """The file of revocations. Each entry has a tenant, a subject and a cutoff time."""

    _repair = "revoke the tokens again"

    def _decode(self, data: bytes) -> _Content:
        rows = msgspec.json.decode(data, type=list[tuple[str, str, Annotated[int, msgspec.Meta(ge=0, lt=NEVER)]]])
        cutoffs = {Subject(tenant, name): cutoff for tenant, name, cutoff in sorted(rows)}
        for subject in cutoffs:
            if subject.problem:
                raise ValueError(subject.problem)
        return {subject.key: Period(cutoff, NEVER) for subject, cutoff in cutoffs.items()}

    def _encode(self, known: _Content) -> bytes:
        return msgspec.json.encode([(key.tenant, key.name, period.recorded) for key, period in known.items()])


class FormerSessionFile(FactFile):
    """The file :data:`FORMER_FILE`, which maps the ID of each ended session to its expiry."""

    def __init__(self, path: Path, current: FactFile) -> None:
        """:param current: the file that has taken over from this one."""
        super().__init__(path, current.kind, current._facts, current._time_of_day)
        self._current = current

    def save(self) -> bool:
        with suppress(OSError):
            self._learn(self._file.read())
        # This format has no catch-all, so a damaged file must stay until the other file has one.
        return self._current.save() and super().save()

    def _merge(self, stored: _Content | None) -> _Content | None:
        self._learn(stored)
        known = self._facts.items([self.kind])
        wanted = {key._replace(tenant=None): period for key, period in known if key.name != CATCH_ALL}
        if self._file.damage or not wanted.keys() <= (stored or {}).keys():
            return wanted
        return None

    def _learn(self, stored: _Content | None) -> None:
        if stored is not None and stored is not self._learned:
            self._learned = stored
            # Sessions whose tenant is known must not take up room in the table that all tenants share.
            known = {key.name for key, _ in self._facts.items([self.kind])} - {CATCH_ALL}
            self._facts.learn({key: period for key, period in stored.items() if key.name not in known})

    def _decode(self, data: bytes) -> _Content:
        found = msgspec.json.decode(data, type=dict[str, int])
        now = ceil(self._time_of_day())
        return {FactKey(self.kind, None, name): Period(now, found[name]) for name in found if name != CATCH_ALL}

    def _encode(self, known: _Content) -> bytes:
        return msgspec.json.encode({key.name: period.expires for key, period in known.items()})


def make_fact_files(state_dir: Path, facts: Facts, time_of_day: Callable[[], float]) -> list[FactFile]:
    """Return the files that store the facts, in the order in which they have to be loaded."""
    sessions, endpoints = (
        FactFile(state_dir / "facts" / f"{kind.value}.json", kind, facts, time_of_day) for kind in _AFTER_DAMAGE
    )
    revocations = RevocationFile(state_dir / "revocations.json", FactKind.REVOKED_SUBJECT, facts, time_of_day)
    agents = [
        OrderedFile(state_dir / "facts" / f"{kind.value}.json", kind, facts, time_of_day)
        for kind in (FactKind.REMOVED_AGENT, FactKind.RESTRICTED_AGENT)
    ]
    return [revocations, *agents, sessions, endpoints, FormerSessionFile(state_dir / FORMER_FILE, sessions)]
