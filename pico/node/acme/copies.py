"""Copies the certificates of the other nodes, so that this node can serve every name after those nodes have stopped.

A new order may fail at that time, because the CA may try to validate the name at a node that has stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.base.names import NodeId, is_public_host
from pico.errors import PicoError
from pico.node.acme.messages import CertificateFiles
from pico.node.acme.peers import (
    MAX_LISTED,
    CertificateAnswer,
    CertificateQuestion,
    ListAnswer,
    ListQuestion,
    Peers,
    UnusableCertificate,
)
from pico.node.acme.store import Issued, read_issued

_log = Logger(namespace="acme")

#: The minimum seconds between two comparisons with the same node.
INTERVAL: Final = 60.0

#: The seconds to wait before choosing the next node to compare with.
PAUSE: Final = 2.0


class Copier:
    """Compares this node's certificates with those of one other node at a time, and fetches what is missing or newer.

    A node that has just appeared comes first.
    """

    def __init__(
        self,
        peers: Peers,
        others: Callable[[], Sequence[NodeId]],
        clock: IReactorTime,
        *,
        is_wanted: Callable[[str, float], bool],
        keep: Callable[[Issued], None],
        retire: Callable[[Sequence[str]], None],
    ) -> None:
        """:param others: lists the other nodes that are active.
        :param is_wanted: decides by a certificate's name and expiry time whether to fetch it.
        :param retire: gets the fingerprints of the certificates that another node has retired.
        """
        self._peers = peers
        self._others = others
        self._clock = clock
        self._is_wanted = is_wanted
        self._keep = keep
        self._retire = retire

    async def run(self) -> None:
        """Copy certificates until cancelled."""
        compared: dict[NodeId, float] = {}
        while True:
            compared = {node: compared.get(node, -inf) for node in self._others()}
            node = min(compared, key=compared.__getitem__, default=None)
            if node is not None and self._clock.seconds() >= compared[node] + INTERVAL:
                compared[node] = self._clock.seconds()
                try:
                    await self._copy_from(node)
                except PicoError as error:
                    # This is normal for a node of an earlier version, or without automatic certificates.
                    _log.debug("cannot copy certificates: {reason}", reason=str(error))
            pause: Deferred[None] = deferLater(self._clock, PAUSE)
            await pause

    async def _copy_from(self, node: NodeId) -> None:
        after = ""
        while True:
            answer = await self._peers.ask(node, ListQuestion(after), ListAnswer)
            self._retire(answer.retired)
            listed = answer.certificates
            for name, expires in listed:
                # The name becomes the name of a file.
                if is_public_host(name.removeprefix("*.")) and self._is_wanted(name, expires):
                    await self._copy(node, name)
            if len(listed) < MAX_LISTED or listed[-1][0] <= after:
                return
            after = listed[-1][0]

    async def _copy(self, node: NodeId, name: str) -> None:
        with suppress(UnusableCertificate):
            answer = await self._peers.ask(node, CertificateQuestion(name), CertificateAnswer)
            if answer.chain:
                self._keep(read_issued(name, CertificateFiles(answer.chain, answer.key)))
