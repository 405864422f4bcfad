"""Joins a fleet and renews the agent's token. The code runs on Twisted and on asyncio, which supply the connections.

Invariants:

- A key is on the disk before a node sees it, so a join whose response was lost can be repeated.
- Copies of a disk that has not joined yet join as different agents: a key is generated only once a node has responded,
  and a key from another boot is used only if the invitation accepts no new key.
- An identity is replaced only after a join has succeeded, and the former identity is kept in another file.
- A removed agent joins again only with an invitation that it never had as a member.
- A new address or CA is adopted only after a renewal through it has succeeded. A late renewal of another process does
  not bring the former ones back.
- An agent that has joined keeps working if its file cannot be read or written.
- The time of day is never used. Only a node can tell whether a token has expired.
"""

from __future__ import annotations

import os
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol, TypeVar

import attrs
import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec.structs import replace

from pico import __version__
from pico.base.state_files import write_private
from pico.config.addresses import parse_node_url
from pico.config.connect import Connect
from pico.dialing.core import SLOW_NODE_TIMEOUT, RenewalPlan, refusal_delays
from pico.dialing.identity import KEY_SIZE, Identity, digest_of, identity_file, locate, read_identity, reason_of
from pico.dialing.machine import boot_id, host_name, system_name
from pico.errors import ConfigError, PicoError
from pico.tunnel.handshake import DialError, is_valid_header_value, shown
from pico.wire.backoff import is_permanent
from pico.wire.check_in import MAX_REPORT_BYTES, Report, UpdateReport
from pico.wire.fleet import (
    CHALLENGE_PATH,
    JOIN_PATH,
    TOKEN_PATH,
    UNKNOWN_AGENT,
    Challenge,
    InvitationText,
    JoinResponse,
    Proof,
    encode,
    signed_text,
)

_T = TypeVar("_T")

#: Sends a body to a path of the only node in the settings, and returns the body of the response. It raises
#: :class:`~pico.tunnel.handshake.DialError` like :class:`~pico.dialing.post.Post`.
Send = Callable[[Connect, str, bytes], Awaitable[bytes]]

#: The statuses with which a node says that an identity gets no more tokens: it was revoked, or it was removed.
REVOKED: Final = 403
GONE: Final = 410

#: The number of invitations, of addresses, and of earlier keys that an identity remembers.
_REMEMBERED: Final = 16


@attrs.frozen
class JoinLog:
    """The functions that write a message to the program's log."""

    info: Callable[[str], object] = lambda text: None
    warn: Callable[[str], object] = lambda text: None


class Reporter(Protocol):
    """Turns the renewals of a process that follows instructions into check-ins."""

    def report(self, agent: str) -> Report:
        """Return the report for the agent with this ID, which is empty for a join."""

    def granted(self, grant: JoinResponse) -> None:
        """Take the response to that report. The new token is already in use."""


class JoinedAgent:
    """An agent that has joined a fleet, or is about to.

    :ivar identity: the newest identity; it has no ID until the agent has joined.
    :ivar connect: the settings with which the fleet is reached now. The object is replaced when they change.
    :ivar moves: how often the address, the CAs or the agent's ID have changed. Tunnels are then replaced.
    :ivar update: says why the agent cannot update itself; ``None`` if this program is not ``pico agent``.
    :ivar unsaved: why the identity is not on the disk; empty if it is.
    """

    def __init__(
        self,
        connect: Connect,
        send: Send,
        now: Callable[[], float],
        reports: JoinLog | None = None,
        jitter: Callable[[], float] = random.random,
    ) -> None:
        """:param connect: settings from :func:`pico.dialing.identity.use_identity`.
        :param now: a monotonic clock.
        :raises ConfigError: the identity cannot be read.
        """
        self._send = send
        self._now = now
        self._reports = reports or JoinLog()
        self._jitter = jitter
        self._file = identity_file(connect.identity)
        self._invitation = InvitationText.parse(connect.invitation) if connect.invitation else None
        self._error: DialError | None = None
        #: The content of the file when this process last read or wrote it.
        self._stored = read_identity(connect.identity, must_be_valid=self._invitation is None)
        self.identity = self._stored
        self.connect = locate(connect, self.identity.url, self.identity.ca) if self.identity.id else connect
        self.moves = 0
        self.plan = RenewalPlan(now(), jitter(), refusal_delays(connect.keepalive_interval, joined=True).longest)
        self.unsaved = ""
        self.reporter: Reporter | None = None
        self.update: UpdateReport | None = None

    def check_invitation(self) -> None:
        """Raise :class:`ConfigError` if the agent has joined another fleet than the invitation's."""
        if self.identity.id and self._invitation is not None and self._invitation.database != self.identity.database:
            raise ConfigError(
                f"the invitation is for another fleet than {self.connect.identity}, which has joined "
                f"{parse_node_url(self.identity.url).text}; run pico join --replace, or set connect.identity to "
                "another file"
            )

    def must_renew(self, refused: str) -> bool:
        """Return whether the agent has no usable token, and should call :meth:`refresh` before it opens a tunnel.

        :param refused: a token that a node has just refused; empty before the first attempt.
        """
        self._read_file()
        return self.identity.token in ("", refused) and self.plan.token_refused(self._now())

    def token(self, refused: str = "") -> str:
        """Return the newest token.

        :raises DialError: there is no token, or the token was refused and cannot be renewed.
        """
        if self._error is not None and self.identity.token in ("", refused):
            raise DialError(self._problem, self._error.status, self._error.retry_after)
        if not self.identity.token:
            raise DialError("the agent has no token yet")
        return self.identity.token

    async def refresh(self) -> None:
        """Call :meth:`renew`, log the result, and plan the next renewal."""
        former = self._problem
        self.plan.begin(self._now())
        try:
            renew_after = await self.renew()
        except PicoError as error:
            self._error = error if isinstance(error, DialError) else DialError(str(error))
            self.plan.failed(self._error.status, self._error.retry_after, self._now(), self._jitter())
            if self.identity.token and self._problem != former:  # Without a token, the tunnels report the problem.
                self._reports.warn(self._problem)
        except BaseException:
            # Also after a cancellation or a bug, there has to be another attempt.
            self.plan.failed(None, 0.0, self._now(), self._jitter())
            raise
        else:
            if former:
                self._reports.info("the agent has a new token")
            self._error = None
            self.plan.renewed(renew_after, self._now(), self._jitter())

    @property
    def _problem(self) -> str:
        what = "renew the token" if self.identity.id else "join the fleet"
        return f"cannot {what}: {self._error}" if self._error is not None else ""

    async def renew(self) -> float:
        """Get a new token. Join first if the agent has an invitation and is not a member.

        :return: see :attr:`pico.wire.fleet.JoinResponse.renew_after`.
        :raises PicoError: there is no new token.
        """
        self._read_file()
        identity = self.identity
        invitation = self._invitation
        if not identity.id:
            return await self.join()
        try:
            return await self._prove(identity, self.connect)
        except DialError as error:
            if error.status not in (REVOKED, GONE):
                raise
            if identity.ephemeral and not str(error).startswith(f"{GONE}: {UNKNOWN_AGENT}"):
                # The agent was removed. Later, the fleet will have no record of that.
                self._save(identity := replace(identity, ephemeral=False))
            if invitation is None or (digest_of(invitation) in identity.invitations and not identity.ephemeral):
                raise
        if digest_of(invitation) not in identity.invitations:
            return await self.join()
        return await self._prove(identity, self.connect, invitation.secret)

    async def join(self) -> float:
        """Join with a new key; otherwise like :meth:`renew`."""
        invitation = self._invitation
        if invitation is None:
            raise ConfigError(f"there is no identity in {self.connect.identity}; run pico join")
        ca = tuple(invitation.ca)
        identity = Identity(database=invitation.database, url=invitation.url, ca=ca)
        connect = locate(self.connect, invitation.url, ca)
        try:
            return await self._prove(identity, connect, invitation.secret)
        except DialError as refusal:
            if refusal.status != REVOKED:
                raise
            for key in (self._file.content or identity).earlier_keys:
                try:
                    return await self._prove(replace(identity, key=key), connect, invitation.secret)
                except DialError as error:
                    if error.status != REVOKED:
                        raise
            raise

    def _next_key(self, invitation: InvitationText) -> bytes:
        """Store and return the key for a join. All processes that join at the same time get the same key."""
        digest = digest_of(invitation)
        keys = [os.urandom(KEY_SIZE)]

        def change(stored: Identity | None) -> Identity | None:
            stored = stored or Identity()
            if stored.key != self.identity.key and digest in stored.invitations:
                keys.append(stored.key)  # Another process has just joined.
                return None
            pending = (*stored.earlier_keys, stored.next_key) if stored.next_invitation == digest else ()
            if pending and stored.next_boot == boot_id() and len(stored.next_key) == KEY_SIZE:
                keys.append(stored.next_key)
                return None
            earlier = tuple(key for key in pending if len(key) == KEY_SIZE)[:_REMEMBERED]
            return replace(stored, next_key=keys[0], next_invitation=digest, next_boot=boot_id(), earlier_keys=earlier)

        try:
            self._file.update(change)
        except OSError as error:
            raise PicoError(
                f"cannot write {self._file.path}: {reason_of(error)}; set connect.identity to a file on a writable disk"
            ) from None
        return keys[-1]

    async def _prove(self, identity: Identity, connect: Connect, secret: str = "") -> float:
        """Get a token for an identity and save it, then follow the fleet if it has moved.

        :param secret: the invitation's secret, to join.
        """
        identity, grant = await self._ask_any(identity, connect, secret)
        identity = self._granted(identity, grant, connect)
        if identity.id != self.identity.id:
            self._reports.info(f"joined {parse_node_url(connect.url[0]).text} as {identity.full_name}")
        self._save(identity, joined=bool(secret))
        if self.reporter is not None:
            self.reporter.granted(grant)
        url = grant.url if grant.url and connect.follows_fleet else identity.url
        ca = tuple(grant.ca) if grant.url or grant.ca else identity.ca
        if (url, ca) != (identity.url, identity.ca):
            await self._move(replace(identity, url=url, ca=ca))
        return grant.renew_after

    async def _move(self, identity: Identity) -> None:
        connect = locate(self.connect, identity.url, identity.ca)
        what = "CA" if connect.url == self.connect.url else f"address {shown(identity.url.partition('?')[0])}"
        try:
            if parse_node_url(self.identity.url).secure and not parse_node_url(identity.url).is_private:
                raise PicoError("it has no TLS")
            _, grant = await self._ask_any(identity, connect)
        except PicoError as error:
            self._reports.warn(f"the fleet's new {what} does not work, so the agent keeps the old one: {error}")
            return
        self._reports.info(f"the agent uses the fleet's new {what} from now on")
        self._save(self._granted(identity, grant, connect), moved=True)
        if self.reporter is not None:
            self.reporter.granted(grant)

    def _granted(self, identity: Identity, grant: JoinResponse, connect: Connect) -> Identity:
        """Return the identity with the content of a node's response."""
        digests = [digest_of(self._invitation)] if self._invitation is not None else []
        return replace(
            identity,
            id=grant.id,
            tenant=shown(grant.tenant),
            name=shown(grant.name),
            endpoints=tuple(grant.endpoints),
            token=grant.token,
            ephemeral=grant.ephemeral,
            other_urls=_latest(*identity.other_urls, *connect.url),
            invitations=_latest(*identity.invitations, *digests),
        )

    # The nodes

    async def _ask_any(self, identity: Identity, connect: Connect, secret: str = "") -> tuple[Identity, JoinResponse]:
        """Ask one node after the other, until a node grants a token or refuses for good.

        :return: the identity, with a new key if it had none, and the node's response.
        """
        *first, last = connect.url
        dialled = parse_node_url(connect.url[0]).text[:255]
        for url in first:
            try:
                quick = replace(connect, url=(url,), timeout=min(connect.timeout, SLOW_NODE_TIMEOUT))
                return await self._ask(identity, quick, secret, dialled)
            except DialError as error:
                if is_permanent(error.status):
                    raise
        return await self._ask(identity, replace(connect, url=(last,)), secret, dialled)

    async def _ask(
        self, identity: Identity, connect: Connect, secret: str, dialled: str
    ) -> tuple[Identity, JoinResponse]:
        challenge = _decode(await self._send(connect, CHALLENGE_PATH, b""), Challenge).challenge
        if not identity.key and self._invitation is not None:
            identity = replace(identity, key=self._next_key(self._invitation))
        key = Ed25519PrivateKey.from_private_bytes(identity.key)
        if self.reporter is None:
            report = Report(update=self.update)
        else:
            report = self.reporter.report("" if secret else identity.id)
        proof = Proof(
            database=identity.database,
            key=encode(key.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)),
            challenge=challenge,
            signature=encode(key.sign(signed_text(identity.database, challenge))),
            secret=secret,
            host=host_name(),
            system=system_name(),
            version=__version__,
            report=shortened(replace(report, url=dialled)),
        )
        try:
            body = await self._send(connect, JOIN_PATH if secret else TOKEN_PATH, msgspec.json.encode(proof))
        except DialError as error:
            # The next attempt has a new challenge.
            raise DialError(str(error)) if error.status == 401 else error from None
        grant = _decode(body, JoinResponse)
        if not (grant.id and grant.token and is_valid_header_value(grant.token)):
            raise DialError("the node's response has no valid token")
        return identity, grant

    # The file

    def _use(self, identity: Identity) -> None:
        connect = locate(self.connect, identity.url, identity.ca)
        if self.identity.id and (connect != self.connect or identity.id != self.identity.id):
            self.moves += 1
        if connect != self.connect:
            self.connect = connect
        self.identity = identity

    def _read_file(self) -> None:
        """Adopt what another process has stored: a new address, or a new identity in the same fleet."""
        stored = None
        with suppress(OSError):
            stored = self._file.read()
        database = self.identity.database or (self._invitation.database if self._invitation is not None else "")
        if stored is None or stored == self._stored or not stored.id or stored.database != database:
            return
        self._stored = stored
        if (stored.key, stored.id) == (self.identity.key, self.identity.id):
            stored = replace(stored, token=self.identity.token)  # which may be the newer token
        else:
            self._error = None
            self.plan.renew_now(self._now())
        self._use(stored)

    def _save(self, identity: Identity, *, joined: bool = False, moved: bool = False) -> None:
        """Use an identity, and write it to the file unless the user has deleted or replaced the file.

        A mere renewal keeps the address and the CAs in the file, because another process may have stored newer ones.
        """
        kept = ["next_key", "next_invitation", "next_boot", "earlier_keys"]
        has_unwritten_address = _place_of(self.identity) != _place_of(self._stored)
        if not (joined or moved or has_unwritten_address):
            kept += ["url", "ca"]

        def change(stored: Identity | None) -> Identity | None:
            if stored is None:
                return identity if joined or self._file.damage else None
            if stored.key == identity.key:
                invitations = _latest(*stored.invitations, *identity.invitations)
                return replace(identity, invitations=invitations, **{name: getattr(stored, name) for name in kept})
            if joined and stored.id:
                write_private(self._file.path.with_name(f"{self._file.path.name}.former"), msgspec.json.encode(stored))
            return identity if joined else None

        self._use(identity)
        try:
            self._file.update(change)
        except OSError as error:
            if not self.unsaved:
                self._reports.warn(f"cannot write {self._file.path}: {reason_of(error)}; the token is kept in memory")
            self.unsaved = f"cannot write {self._file.path}: {reason_of(error)}"
        else:
            self.unsaved = ""
            if self._file.content is not None and self._file.content.key == identity.key:
                self._stored = self._file.content
                self._use(self._stored)


def _place_of(identity: Identity) -> tuple[object, ...]:
    """Return the agent's ID, with the URL and the CA certificates of its fleet."""
    return identity.id, identity.url, identity.ca


def shortened(report: Report) -> Report:
    """Return a report of at most :data:`~pico.wire.check_in.MAX_REPORT_BYTES`. It still lists every service."""
    while len(msgspec.json.encode(report)) > MAX_REPORT_BYTES:
        diagnosis = report.diagnosis
        longest = max((len(each.problem) for each in report.services), default=0)
        if diagnosis is not None and diagnosis.warnings:
            report = replace(report, diagnosis=replace(diagnosis, warnings=diagnosis.warnings[1:]))
        elif diagnosis is not None and diagnosis.results and longest < 64:
            diagnosis = replace(diagnosis, results=diagnosis.results[:-1], omitted=diagnosis.omitted + 1)
            report = replace(report, diagnosis=diagnosis)
        elif longest:
            services = tuple(replace(each, problem=each.problem[: longest // 2]) for each in report.services)
            report = replace(report, services=services)
        elif report.targets:
            report = replace(report, targets=report.targets[:-1])
        elif report.timed_targets:
            report = replace(report, timed_targets=report.timed_targets[1:])
        else:
            break
    return report


def _decode(body: bytes, kind: type[_T]) -> _T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
        raise DialError("the response does not come from a node; check the address, and any proxy") from None


def _latest(*items: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(items))[-_REMEMBERED:]


async def try_with_token(get_token: Callable[[str], Awaitable[str]], attempt: Callable[[str], Awaitable[_T]]) -> _T:
    """Make an attempt with a token. If the node refuses the token and a newer one is available, try once more.

    :param get_token: is called with the token that was refused, or at first with an empty string.
    :raises DialError: if a refused token cannot be renewed, the error is permanent only if the failure to renew is.
    """
    token = await get_token("")
    try:
        return await attempt(token)
    except DialError as refusal:
        if refusal.status != 401:
            raise
        try:
            newer = await get_token(token)
        except DialError as failure:
            raise failure if is_permanent(failure.status) else DialError(f"{refusal}; {failure}") from None
        if newer == token:
            raise
    return await attempt(newer)
