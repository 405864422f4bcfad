"""Forwards the files of releases on the port for agents.

A joined agent sends its token. The line that installs an agent sends a *ticket*, which the nodes derive from the
invitation's ID. A ticket allows only downloads, so the invitation's secret goes to no program but ``pico join``. Both
are verified before they can cause any other work.
"""

from __future__ import annotations

import hmac
import re
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.access.limits import RequestRate
from pico.base.names import authorization_of
from pico.errors import RemoteProtocolError, RequestError, Unavailable
from pico.net.http.responses import error_response
from pico.net.http.server import HTTPServerProtocol, RequestHandler
from pico.net.waiters import Waiters, background
from pico.node.fleet.database.transaction import ALL_TENANTS, Transaction
from pico.node.fleet.membership.invitations import select_invitations
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.tokens import AgentTokens
from pico.node.fleet.releases.store import CHUNK_BYTES, Release, ReleaseStore
from pico.node.tokens.audit import log_refusal
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Header
from pico.wire.releases import MANIFEST, RELEASES_PATH, SIGNATURE

_log: Final = Logger(namespace="fleet")

#: Files up to this size, such as manifests and scripts, neither wait for the bandwidth nor count as archives.
SMALL_BYTES: Final = 65_536

#: The maximum numbers of simultaneous downloads from one node: in total, of archives, for one agent, and for one
#: invitation.
MAX_DOWNLOADS: Final = 128
MAX_ARCHIVES: Final = 64
MAX_PER_AGENT: Final = 2
MAX_PER_INVITATION: Final = 8

#: The bytes per second that each archive gets at least, because agents give up a download that is much slower.
MIN_SHARE: Final = 2048

#: The maximum number of requests in a minute with one agent's token or one ticket.
MAX_REQUESTS: Final = 120

#: Seconds in which a client has to accept a chunk.
STALL_TIMEOUT: Final = 300.0

_TICKET: Final = re.compile(rb"Bearer (([a-z0-9]{1,32})\.[A-Za-z0-9_-]{32})")
_RANGE: Final = re.compile(rb"bytes=([0-9]{1,15})-")


def tickets_of(tokens: AgentTokens, invitation: str) -> list[str]:
    """Return the ticket for an invitation's ID, and the tickets that the nodes' former keys give."""
    return [f"{invitation}.{each}" for each in tokens.derive_secrets(f"download {invitation}")]


class Downloads:
    """Responds to the requests under ``RELEASES_PATH``.

    :ivar bandwidth: the bytes per second that all archives share; 0 for no limit.
    """

    def __init__(
        self, store: ReleaseStore, ledger: Ledger, tokens: AgentTokens, clock: IReactorTime, bandwidth: int
    ) -> None:
        self.bandwidth = bandwidth
        self._store = store
        self._ledger = ledger
        self._tokens = tokens
        self._clock = clock
        self._rate = RequestRate(MAX_REQUESTS, 60)
        self._transfers: set[_Transfer] = set()
        self._archives: set[_Transfer] = set()
        #: The number of downloads of each agent and invitation.
        self._held: Counter[str] = Counter()
        #: The time until which the chunks that were sent so far use up the bandwidth.
        self._busy_until = 0.0

    def stop(self) -> None:
        for transfer in list(self._transfers):
            transfer.server.abort()

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler:
        transfer = _Transfer(server, lambda: Deferred.fromCoroutine(self._respond(transfer, head)))
        server.set_deadline(STALL_TIMEOUT)
        return transfer

    async def _respond(self, transfer: _Transfer, head: RequestHead) -> None:
        server = transfer.server
        self._transfers.add(transfer)
        try:
            holder, is_ticket = self._admit(head)
            self._held[holder] += 1
            try:
                if is_ticket:
                    await self._check_invitation(holder)
                await self._send(transfer, head)
            finally:
                self._held -= Counter([holder])
        except RequestError as error:
            if error.code in (401, 403):
                log_refusal("upstream", server.peer_host, error.reason, error.detail, sender=error.sender)
            if server.response_started:
                _log.warn("a download was aborted: {problem}", problem=error.detail)
                server.abort()
            else:
                lines = {405: [b"Allow: GET"], 429: [b"Retry-After: 15"], 503: [b"Retry-After: 15"]}.get(error.code, [])
                server.respond(error_response(error.code, error.reason, error.detail, lines=tuple(lines), close=True))
        except CancelledError:
            pass
        finally:
            self._transfers.discard(transfer)
            self._archives.discard(transfer)

    def _admit(self, head: RequestHead) -> tuple[str, bool]:
        """Return the ID of the agent or invitation that a request is for, and whether it is an invitation."""
        if head.method != b"GET":
            raise RemoteProtocolError(405, "method not allowed", "use GET")
        authorization = authorization_of(head.fields.value)
        ticket = _TICKET.fullmatch(authorization)
        if ticket is None:
            holder = self._tokens.verify(authorization).subject
            limit = MAX_PER_AGENT
        else:
            holder = ticket[2].decode()
            limit = MAX_PER_INVITATION
            known = tickets_of(self._tokens, holder) if self._ledger.keeps_records else []
            if not any(hmac.compare_digest(each.encode(), ticket[1]) for each in known):
                raise RemoteProtocolError(401, "invalid ticket", "ask the operator for a new install command")
        is_full = self._held[holder] >= limit or self._held.total() >= MAX_DOWNLOADS
        if is_full or self._rate.begin(holder, self._clock.seconds()):
            raise RemoteProtocolError(429, "too many downloads", "try again")
        return holder, ticket is not None

    async def _check_invitation(self, invitation: str) -> None:
        try:
            is_valid = await self._ledger.change(ALL_TENANTS, partial(_may_download, invitation))
        except RequestError as error:
            raise Unavailable(error.reason, "the node's log says more; try again") from None
        if not is_valid:
            raise RemoteProtocolError(403, "invitation not valid", "ask the operator for a new install command")

    async def _send(self, transfer: _Transfer, head: RequestHead) -> None:
        version, _, name = head.path.decode("latin-1").removeprefix(RELEASES_PATH).partition("/")
        release = await self._store.release(version)
        server = transfer.server
        content = await self._small_file(release, name)
        size = release.manifest.files[name].size if content is None else len(content)
        wanted = _RANGE.fullmatch(head.fields.value(b"range"))
        position = int(wanted[1]) if wanted else 0
        lines = [b"Cache-Control: no-store", b"Accept-Ranges: bytes"]
        if wanted and position >= size:
            server.respond(error_response(416, "range not satisfiable", lines=(b"Content-Range: bytes */%d" % size,)))
            return
        lines += [b"Content-Range: bytes %d-%d/%d" % (position, size - 1, size)] if wanted else []
        if size > SMALL_BYTES:
            self._admit_archive(transfer)
        if content is None:
            # The head waits for a short first chunk, so that a missing file gets a status of its own.
            content = await self._store.chunk(release, name, position, SMALL_BYTES) if size else b""
        else:
            content = content[position:]
        server.send_head(206 if wanted else 200, b"", lines, length=size - position)
        while True:
            await self._send_chunk(transfer, content)
            position += len(content)
            if position == size:
                break
            if server.full:
                await transfer.room.wait()
            content = await self._store.chunk(release, name, position)
        server.set_deadline(0)
        server.send_end()
        server.flush()

    def _admit_archive(self, transfer: _Transfer) -> None:
        limit = min(max(self.bandwidth // MIN_SHARE, 1), MAX_ARCHIVES) if self.bandwidth else MAX_ARCHIVES
        if len(self._archives) >= limit:
            raise RemoteProtocolError(429, "too many downloads", "try again")
        self._archives.add(transfer)

    async def _send_chunk(self, transfer: _Transfer, data: bytes) -> None:
        """Send a chunk in parts that take an eighth of a second, so that all archives get their turns often."""
        server = transfer.server
        is_paced = transfer in self._archives
        if self.bandwidth and is_paced:
            step = max(self.bandwidth // 8, 1)
        else:
            step = CHUNK_BYTES
        for start in range(0, len(data), step):
            part = data[start : start + step]
            if is_paced:
                await self._pace(len(part))
            server.send_data(part)
            server.flush()
            server.set_deadline(STALL_TIMEOUT)

    async def _small_file(self, release: Release, name: str) -> bytes | None:
        """Return the manifest or its signature, or ``None`` for a file that the manifest names."""
        if name in (MANIFEST, SIGNATURE):
            return release.data if name == MANIFEST else await self._store.signature(release)
        if name not in release.manifest.files:
            raise RemoteProtocolError(404, "no such file", f"the release's {MANIFEST} does not name this file")
        return None

    def _pace(self, size: int) -> Deferred[None]:
        """Wait for the turn of some bytes. Even without a limit, this lets the reactor serve others."""
        now = self._clock.seconds()
        turn = max(now, self._busy_until)
        self._busy_until = turn + (size / self.bandwidth if self.bandwidth else 0)
        return deferLater(self._clock, turn - now)


def _may_download(invitation_id: str, transaction: Transaction) -> bool:
    """Allow an open invitation. So that its line can repair a machine, also allow an invitation that is used up or has
    expired, as long as an agent that has joined with it is a member.
    """
    invitation = next(iter(select_invitations(transaction, "id = ? AND withdrawn IS NULL", invitation_id)), None)
    if invitation is None:
        return False
    members = "SELECT 1 FROM agents WHERE invitation = ? AND removed IS NULL LIMIT 1"
    return invitation.state(transaction.now) == "open" or bool(transaction.execute(members, invitation_id))


class _Transfer:
    """The :class:`RequestHandler` of one download, which begins when the request is complete.

    :ivar room: is notified when the client can accept more data.
    """

    def __init__(self, server: HTTPServerProtocol, respond: Callable[[], Deferred[None]]) -> None:
        self.server = server
        self.room: Waiters[None] = Waiters()
        self._respond = respond
        self._responding: Deferred[None] | None = None

    def body_received(self, data: bytes) -> None:
        self.server.abort()

    def body_ended(self, trailers: Sequence[Header]) -> None:
        self._responding = self._respond()
        background(self._responding, _log, "a download")

    def flush_request(self) -> None:
        pass

    def client_failed(self, status: int, reason: str) -> None:
        self.server.abort()
        self.client_lost()

    def client_lost(self) -> None:
        if self._responding is not None:
            self._responding.cancel()

    def pause_response(self) -> None:
        pass

    def resume_response(self) -> None:
        self.room.notify(None)

    def timed_out(self) -> None:
        self.server.abort()
