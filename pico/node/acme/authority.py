"""Obtains certificates from CAs: orders, challenges and renewal times (RFC 8555 section 7.4, RFC 9773)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack
from math import inf
from typing import TypeVar

from cryptography.x509 import Certificate
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.config.sections import ClientTLS
from pico.config.server import ACME
from pico.errors import ConfigError, PicoError
from pico.net.tls_endpoint import make_trust
from pico.net.web_client import MAX_REDIRECTS, WebClient
from pico.node.acme.account import Account, CAUnavailable, Refused, retry_after
from pico.node.acme.account_files import AccountFiles
from pico.node.acme.messages import (
    Authorization,
    CertificateFiles,
    Challenge,
    DNSRecord,
    Fault,
    IResponder,
    NewOrder,
    Offer,
    Order,
    OrderFailed,
    Problem,
    RenewalInfo,
    Window,
    authorize,
    certificate_id,
    check_chain,
    check_window,
    delegation_record,
    dump_key,
    encode,
    leaf_of,
    make_key,
    make_request,
    parse,
    renewal_time,
)

_Resource = TypeVar("_Resource", Order, Authorization)

#: The timeout for a whole order in seconds. CAs validate a name from several locations, and may be busy.
_ORDER_TIMEOUT = 300.0

#: The minimum and maximum seconds between two polls of an order.
_MIN_POLL = 0.25
_MAX_POLL = 10.0

#: The minimum and maximum backoff in seconds after a CA has failed. The backoff doubles with each failure.
_MIN_BACKOFF = 15.0
_MAX_BACKOFF = 3600.0

#: The longest wait in seconds that a failing CA can request. The limit keeps renewals from coming too late.
_MAX_PAUSE = 86_400.0

#: The timeouts in seconds for connecting to a CA, and for keeping an idle connection.
_CONNECT_TIMEOUT = 10.0
_IDLE_TIMEOUT = 5

#: Maximum size of a response in bytes. A certificate with its chain has less than 10,000.
_MAX_RESPONSE = 262_144

#: The staging environment of Let's Encrypt.
STAGING = "https://acme-staging-v02.api.letsencrypt.org/directory"

_PERSISTENT = "dns-persist-01"

_log = Logger(namespace="acme")


class NotAuthorized(Refused):
    """Control of a name could not be proved with one challenge type. Another type may succeed.

    :ivar offered: whether the CA offered this challenge type.
    """

    def __init__(self, problem: Problem, advice: str = "", *, offered: bool = True) -> None:
        super().__init__(problem, advice=advice)
        self.offered = offered


class Authority:
    """One certificate authority.

    :ivar name: the hostname in the CA's directory URL, which is used in messages.
    """

    def __init__(self, account: Account, clock: IReactorTime, challenge: str) -> None:
        """:param challenge: the value of ``acme.challenge``: a challenge type, or ``auto``."""
        self.name = account.authority.split("/")[2]
        self.account = account
        self._clock = clock
        self._challenge = challenge
        self._succeeded = ""
        self._failures = 0
        self._resume = -inf
        self._problem = ""

    @property
    def retry_after(self) -> float:
        """The seconds until the CA may be contacted again after a failure; 0 if it may be contacted now."""
        return max(0.0, self._resume - self._clock.seconds())

    async def order(self, names: Sequence[str], responder: IResponder, replaces: bytes) -> CertificateFiles:
        """Order a certificate for ``names`` from this CA, trying one challenge type after another, and return its chain
        and private key. See :meth:`Authorities.order` for the parameters.
        """
        if self.retry_after:
            reason = f"it has failed ({self._problem}); the next attempt is in {self.retry_after:.0f}s"
            raise OrderFailed(reason, self.retry_after, Fault.AUTHORITY)
        refusals: list[NotAuthorized] = []
        for kind in self._kinds(names):
            ordered = Deferred.fromCoroutine(self._order(names, kind, responder, replaces))
            try:
                files = await ordered.addTimeout(_ORDER_TIMEOUT, self._clock, _timed_out)
            except NotAuthorized as error:
                refusals.append(error)
            except PicoError as error:
                raise self._failed(error, refusals) from None
            else:
                self._succeeded = kind
                self._failures = 0
                return files
        # Report the first refusal of a challenge type that the CA offered.
        raise self._failed(max(refusals, key=lambda refusal: refusal.offered))

    def _failed(self, error: PicoError, refusals: Sequence[NotAuthorized] = ()) -> OrderFailed:
        """Convert an error to :class:`OrderFailed`, and start a backoff if the CA itself is at fault.

        :param refusals: the failures of earlier attempts with other challenge types, which may have caused this error.
        """
        if isinstance(error, Refused):
            self._failures = 0
            wait = error.retry_after
            fault = Fault.LIMIT if error.problem.kind == "rateLimited" else Fault.NAME
        else:
            asked = min(error.retry_after, _MAX_PAUSE) if isinstance(error, CAUnavailable) else 0
            wait = max(asked, min(_MIN_BACKOFF * 2**self._failures, _MAX_BACKOFF))
            fault = Fault.AUTHORITY
            self._resume = self._clock.seconds() + wait
            self._problem = str(error)
            self._failures += 1
        reasons = [str(refusal) for refusal in refusals if refusal.offered][:1]
        return OrderFailed(". Then: ".join([*reasons, str(error)]), wait, Fault.NAME if reasons else fault)

    async def suggested_window(self, leaf: Certificate) -> Window | None:
        """Fetch the CA's suggested renewal window for a certificate. Return ``None`` if no valid window is
        available.
        """
        identifier = certificate_id(leaf)
        try:
            url = (await self.account.directory()).renewal_info
            if not url or not identifier:
                return None
            document = await self.account.get(f"{url}/{identifier}")
            window = parse(document.body, RenewalInfo).suggested_window
            check_window(window, leaf)
            return window
        except PicoError as error:
            _log.debug("{authority} suggests no renewal time: {reason}", authority=self.name, reason=str(error))
            return None

    async def persistent_records(self, domain: str, issuers: Sequence[str] = ()) -> Sequence[DNSRecord]:
        """Return the DNS records for ``dns-persist-01``. Creating any one of them is sufficient.

        :param issuers: the issuer names from a challenge; by default the names in the CA's directory.
        """
        return (await self.account.saved()).records(domain, issuers)

    def _kinds(self, names: Sequence[str]) -> Sequence[str]:
        """Return the challenge types to try, starting with the type that succeeded last."""
        if self._challenge != "auto":
            return (self._challenge,)
        wildcard = any(name.startswith("*.") for name in names)
        kinds = (_PERSISTENT, "dns-01") if wildcard else ("http-01", "tls-alpn-01")
        return sorted(kinds, key=lambda kind: kind != self._succeeded)

    async def _order(self, names: Sequence[str], kind: str, responder: IResponder, replaces: bytes) -> CertificateFiles:
        url, order = await self._new_order(names, replaces)
        if order.status == "pending":
            for authorization in order.authorizations:
                await self._authorize(authorization, kind, responder)
            order = await self._settled(url, Order, "pending")
        key = make_key()
        if order.status == "ready":
            document = await self.account.post(order.finalize, {"csr": encode(make_request(key, names))})
            order = parse(document.body, Order)
        if order.status == "processing":
            order = await self._settled(url, Order, "processing")
        if order.status != "valid":
            raise Refused(order.error or Problem(detail=f"the order is {order.status}"))
        chain = (await self.account.post(order.certificate)).body
        check_chain(chain, key, names)
        return CertificateFiles(chain, dump_key(key))

    async def _new_order(self, names: Sequence[str], replaces: bytes) -> tuple[str, Order]:
        directory = await self.account.directory()
        order = NewOrder(tuple({"type": "dns", "value": name} for name in names))
        previous = ""
        if replaces and directory.renewal_info:
            previous = certificate_id(leaf_of(replaces))
        if previous:
            try:
                return await self._send_order(directory.new_order, NewOrder(order.identifiers, previous))
            except Refused as error:
                if error.problem.kind == "rateLimited":
                    raise
                # The certificate was already replaced, or belongs to another account or CA.
                _log.debug("{authority} orders no replacement: {reason}", authority=self.name, reason=str(error))
        return await self._send_order(directory.new_order, order)

    async def _send_order(self, url: str, order: NewOrder) -> tuple[str, Order]:
        document = await self.account.post(url, order)
        return document.header("location"), parse(document.body, Order)

    async def _authorize(self, url: str, kind: str, responder: IResponder) -> None:
        """Prove control of a name.

        :raises NotAuthorized: the authority does not accept the proof.
        """
        authorization = parse((await self.account.post(url)).body, Authorization)
        if authorization.status == "valid":
            return
        name = authorization.identifier.value
        offer = next((offer for offer in authorization.challenges if offer.type == kind), None)
        if offer is None:
            raise NotAuthorized(Problem(detail=f"it does not offer {kind} for {name}"), offered=False)
        async with AsyncExitStack() as published:
            if kind != _PERSISTENT:
                await self._publish(name, offer, responder, published)
            await self.account.post(offer.url, {})
            authorization = await self._settled(url, Authorization, "pending")
        if authorization.status != "valid":
            record = await self._record_for(offer, name)
            raise NotAuthorized(authorization.problem, f"check this DNS record: {record}" if record else "")

    async def _publish(self, name: str, offer: Offer, responder: IResponder, published: AsyncExitStack) -> None:
        challenge = Challenge(offer.type, name, offer.token, authorize(self.account.key, offer.token))
        published.callback(responder.withdraw, challenge)
        await responder.publish(challenge)

    async def _record_for(self, offer: Offer, domain: str) -> DNSRecord | None:
        """Return the DNS record that the operator must create for a challenge, or ``None`` if it needs no record."""
        if offer.type == _PERSISTENT:
            return next(iter(await self.persistent_records(domain, offer.issuers)), None)
        return delegation_record(domain) if offer.type == "dns-01" else None

    async def _settled(self, url: str, kind: type[_Resource], *unsettled: str) -> _Resource:
        """Poll a resource until its status is not in ``unsettled``, and return it."""
        delay = _MIN_POLL
        while True:
            document = await self.account.post(url)
            resource = parse(document.body, kind)
            if resource.status not in unsettled:
                return resource
            await deferLater(self._clock, min(retry_after(document) or delay, _MAX_POLL))
            delay *= 2


class Authorities:
    """The configured certificate authorities. If a CA fails, the next CA is tried."""

    def __init__(self, authorities: Sequence[Authority], client: WebClient) -> None:
        """:param client: the HTTP client that the CAs' accounts share."""
        self._authorities = authorities
        self._client = client

    def close(self) -> None:
        """Close idle connections."""
        self._client.close()

    async def order(self, names: Sequence[str], responder: IResponder, replaces: bytes = b"") -> CertificateFiles:
        """Get a certificate from the first authority that issues it.

        :param names: DNS names; wildcards begin with ``*.``.
        :param replaces: the chain of the certificate that is renewed, if there is one.
        :raises OrderFailed: with the reason of each authority, and what to do next.
        """
        reasons = []
        failures = []
        for authority in self._authorities:
            try:
                return await authority.order(names, responder, replaces)
            except OrderFailed as error:
                reasons.append(f"{authority.name} issued no certificate for {', '.join(names)}: {error}")
                failures.append(error)
        wait = min(each.retry_after for each in failures)
        fault = min(each.fault for each in failures)
        raise OrderFailed(". ".join(reasons), wait, fault)

    async def renew_at(self, chain: bytes) -> float:
        """Return the time at which to renew a certificate, in seconds since the epoch.

        The CA's suggestion (RFC 9773) is used if there is one. Otherwise the time is about two thirds into the
        certificate's lifetime, or half for a short-lived certificate.
        """
        leaf = leaf_of(chain)
        for authority in self._authorities:
            window = await authority.suggested_window(leaf)
            if window is not None:
                return renewal_time(leaf, window)
        return renewal_time(leaf, None)

    async def revoke(self, files: CertificateFiles) -> None:
        reasons = []
        for authority in self._authorities:
            try:
                return await authority.account.revoke(files)
            except PicoError as error:
                reasons.append(f"{authority.name}: {error}")
        raise PicoError(". ".join(reasons))

    async def has_lost_key(self) -> bool:
        for authority in self._authorities:
            if await authority.account.has_lost_key():
                return True
        return False

    async def end_retired_keys(self) -> None:
        reasons = []
        for authority in self._authorities:
            try:
                await authority.account.end_retired_keys()
            except PicoError as error:
                reasons.append(f"{authority.name}: {error}")
        if reasons:
            raise PicoError(". ".join(reasons))

    async def persistent_records(self, domain: str) -> Sequence[DNSRecord]:
        """Return the records that ``dns-persist-01`` needs: one for each authority that offers it."""
        return [record for authority in self._authorities for record in await authority.persistent_records(domain)]


def directories(config: ACME) -> Sequence[str]:
    """Return the directory URLs of the configured CAs."""
    return (STAGING,) if config.staging else config.directory


def make_authorities(reactor: IReactorTCP, clock: IReactorTime, config: ACME, files: AccountFiles) -> Authorities:
    """Make the configured authorities.

    :raises ConfigError: ``acme.ca_file`` cannot be used.
    """
    try:
        trust = make_trust(ClientTLS(root_cas=config.ca_file), "acme") if config.ca_file else None
    except ConfigError as error:
        raise ConfigError(str(error).replace("acme.root_cas", "acme.ca_file")) from None
    client = WebClient(
        reactor,
        connect_timeout=_CONNECT_TIMEOUT,
        max_body=_MAX_RESPONSE,
        trust=trust,
        idle_timeout=_IDLE_TIMEOUT,
        max_redirects=MAX_REDIRECTS,
    )
    accounts = [Account(url, config, files, client, clock) for url in directories(config)]
    return Authorities([Authority(account, clock, config.challenge) for account in accounts], client)


def _timed_out(_: object, seconds: float) -> CertificateFiles:
    # Not a failure of the authority: it may wait for the servers of the name.
    raise Refused(Problem(detail=f"the order was not completed within {seconds:g}s"))
