"""Ends at the CAs what ``pico keys retire`` has retired: the keys of accounts, and certificates.

- A retired certificate is served until it is replaced, but it is never copied to or from another node.
- It is replaced only after all running nodes have retired the same secrets. Until then, a leaked secret could fetch the
  new key from one of them.
- It is revoked once every other node has confirmed that it serves another certificate. The question also tells a node
  that has missed the retirement.
- All of this is stored, and is tried again until it succeeds or the certificate expires.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.base.names import NodeId
from pico.errors import PicoError
from pico.node.acme.messages import CertificateFiles, IAuthorities
from pico.node.acme.peers import CertificateAnswer, CertificateQuestion, Peers
from pico.node.acme.store import CertificateStore, Issued, read_issued

_log = Logger(namespace="acme")

#: The seconds before the first repetition of a step, which double up to the second number.
FIRST_RETRY: Final = 5.0
_LAST_RETRY: Final = 900.0


@attrs.define(eq=False, kw_only=True)
class RetiredCertificates:
    """Knows which certificates are retired, and keeps the replaced certificates until they are revoked or expire.

    :ivar fingerprints: the keys are the fingerprints of the retired certificates, the most recent last.
    :ivar is_settled: returns whether retired certificates may be replaced now.
    """

    fingerprints: dict[str, None]
    is_settled: Callable[[], bool]
    #: Stores fingerprints that another node has reported.
    _remember: Callable[[Sequence[str]], object]
    #: Lists the other nodes that clients may reach, even if this node does not.
    _nodes: Callable[[], Sequence[NodeId]]
    _is_restored: bool
    _authorities: IAuthorities
    _store: CertificateStore
    _peers: Peers | None
    _clock: IReactorTime
    _time_of_day: Callable[[], float]
    _replaced: dict[str, Issued] = attrs.field(init=False, factory=dict)

    def __contains__(self, issued: Issued) -> bool:
        return bool(self.fingerprints) and issued.fingerprint in self.fingerprints

    def open(self, served: Sequence[Issued]) -> None:
        """Load the replaced certificates. After a crash, one of them may still be the stored one for its name."""
        self._replaced = {each.fingerprint: each for each in self._store.load_replaced()}
        for issued in served:
            self._replaced.pop(issued.fingerprint, None)

    def add(self, issued: Issued) -> None:
        """Retire a certificate whose retirement this node has missed."""
        self.fingerprints[issued.fingerprint] = None
        self._remember([issued.fingerprint])

    def keep_replaced(self, issued: Issued) -> None:
        """Keep a certificate that this node no longer serves, and delete those that have expired."""
        self._replaced[issued.fingerprint] = issued
        self._store.save_replaced(issued)
        for expired in [each for each in self._replaced.values() if self._has_expired(each)]:
            self._forget(expired)

    def unrevoked(self) -> list[Issued]:
        """Return the retired certificates that this node has replaced, and that are still valid."""
        return [each for each in self._replaced.values() if each in self and not self._has_expired(each)]

    async def check_accounts(self) -> bool:
        """Return once no retired key has an account, with whether the node is restored from before a retirement."""
        delay = FIRST_RETRY
        while True:
            try:
                await self._authorities.end_retired_keys()
                return self._is_restored and await self._authorities.has_lost_key()
            except PicoError as error:
                _log.warn("cannot check or change the key of an account: {reason}; trying again", reason=str(error))
            delay = await self._wait(delay)

    async def revoke_all(self) -> None:
        """Revoke the retired certificates that were replaced, and retry until each is revoked or has expired."""
        delay = FIRST_RETRY
        while self.unrevoked():
            delay = await self._wait(delay)
            for issued in self.unrevoked():
                try:
                    await self._check_unused(issued)
                    await self._authorities.revoke(CertificateFiles(issued.chain, issued.key))
                except PicoError as error:
                    text = "the retired certificate for {name} is not revoked yet: {reason}"
                    _log.warn(text, name=issued.name, reason=str(error))
                else:
                    _log.info("revoked the retired certificate for {name}", name=issued.name)
                    self._forget(issued)

    async def _check_unused(self, issued: Issued) -> None:
        if self._peers is None:
            return
        question = CertificateQuestion(issued.name, retired=issued.fingerprint)
        for node in self._nodes():
            answer = await self._peers.ask(node, question, CertificateAnswer)
            served = answer.retired
            if answer.chain:
                served = read_issued(issued.name, CertificateFiles(answer.chain, answer.key)).fingerprint
            if served == issued.fingerprint:
                raise PicoError(f"node {node} still serves it")

    async def _wait(self, seconds: float) -> float:
        """Wait, and return the length of the next wait."""
        pause: Deferred[None] = deferLater(self._clock, seconds)
        await pause
        return min(2 * seconds, _LAST_RETRY)

    def _has_expired(self, issued: Issued) -> bool:
        return issued.expires.timestamp() <= self._time_of_day()

    def _forget(self, issued: Issued) -> None:
        self._replaced.pop(issued.fingerprint, None)
        self._store.remove_replaced(issued)
