"""Decides whether a client may reach an endpoint: for every entry point, and again while the connection is open.

An entry point describes its client as an :class:`~pico.node.proxy.attempt.Attempt`, and gets ``None`` or a
:class:`~pico.node.proxy.attempt.Refusal`. :meth:`Authorizer.authenticate` and :meth:`Authorizer.authorize` have all
checks in their order. An HTTP request also passes the middleware, whose access rules may ask for a password or a login.

The only ways to an agent are :class:`~pico.node.proxy.request_checks.RequestChecks` for requests and
:class:`~pico.node.proxy.streams.ClientStream` for everything else. Both ask the authorizer themselves.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from math import inf
from typing import Final, Protocol, cast

import attrs
from twisted.logger import Logger

from pico.base.names import CAPITALS_HEADER, DEFAULT_TENANT, EndpointKey, TenantId, tenant_header
from pico.errors import RemoteProtocolError, RequestError, TenantNotCovered, TokenExpired, TokenRevoked
from pico.net.deadlines import Deadlines
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import preflight_response
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.attempt import (
    HIDDEN,
    PROTECTED_HOST,
    AllowList,
    Attempt,
    HeaderLookup,
    Refusal,
    RequestAttempt,
    attempt_of,
    refusal_for,
)
from pico.node.proxy.domains import HostRoute, key_of
from pico.node.proxy.middleware import Middleware
from pico.node.proxy.oauth import ProtectedResource
from pico.node.proxy.responses import has_token_of_tenant
from pico.node.proxy.tokens import (
    OptionalTokens,
    check_other_site,
    check_permitted,
    identify,
    is_for_tenant,
    not_permitted,
)
from pico.node.tokens.audit import log_refusal
from pico.node.tokens.authorized_connections import AuthorizedConnections, is_withdrawal
from pico.wire.link_streams import Kind

_log: Final = Logger(namespace="proxy")

_ANONYMOUS: Final = Identity(DEFAULT_TENANT)
_NOT_LISTED: Final = "the allow list of this endpoint's port does not contain your address; send a token"
_AMBIGUOUS: Final = (
    "a hostname cannot tell tenants apart whose names differ only in case; write TENANT/ENDPOINT, or the hostname that "
    "'pico fleet show' gives"
)
_RULES_CHANGED: Final = "the rules of this endpoint do not permit this request any more"


class RawConnection(Protocol):
    """A TCP connection or UDP session of a client."""

    @property
    def attempt(self) -> Attempt: ...
    def abort(self, reason: str) -> None: ...


class Policy:
    """The node's settings that decide who may connect. A reload replaces them all at once.

    :ivar verifier: verifies the token that every client of the proxy port needs; ``None`` if clients need no token.
    :ivar optional: verifies the tokens that clients send although they need none; ``None`` if there is no key for that.
    :ivar resources: the endpoints whose clients need a token from an OAuth authorization server instead.
    :ivar stream_rule: takes an endpoint, an IP address and whether the client has a token, and returns the access rule
        that refuses the client's TCP connection or UDP session; empty if there is none.
    :ivar middleware: the steps that HTTP requests pass, in order.
    :ivar sites: the middleware that only answers requests for reserved paths, and so costs other requests nothing.
    :ivar required: whether ``proxy.auth`` requires tokens, as opposed to a program that has passed its own verifier.
    :ivar ends_with_token: whether a long-lived connection ends when its token expires.
    """

    def __init__(
        self,
        *,
        verifier: IVerifier | None,
        optional: OptionalTokens | None,
        resources: Mapping[EndpointKey, ProtectedResource],
        stream_rule: Callable[[EndpointKey, str, bool], str],
        middleware: Sequence[Middleware],
        sites: Sequence[Middleware] = (),
        required: bool,
        ends_with_token: bool,
    ) -> None:
        self.verifier = verifier
        self.optional = optional
        self.resources = dict(resources)
        self.stream_rule = stream_rule
        self.middleware = tuple(middleware)
        self.sites = tuple(sites)
        self.required = required
        self.ends_with_token = ends_with_token

    def oauth_key_of(self, route: HostRoute) -> EndpointKey | None:
        """Return the first of a route's candidate endpoints that uses OAuth."""
        return next((key for key in route.keys if key in self.resources), None)


class Authorizer:
    """Answers the question whether a client may reach an endpoint now, and writes refusals to the audit log.

    :ivar policy: has no default, so no client is admitted before it has been assigned. It cannot be an argument,
        because its middleware needs the proxy port, which needs this object.
    """

    policy: Policy

    def __init__(
        self,
        *,
        private: set[EndpointKey],
        with_rules: set[EndpointKey],
        is_known: Callable[[EndpointKey], bool],
        port_refusal: Callable[[EndpointKey, Kind, str], str],
        namesakes: Container[str],
        deadlines: Deadlines,
    ) -> None:
        """:param private: the private endpoints of all nodes; see :class:`pico.node.upstream.privacy.Privacy`.
        :param with_rules: the endpoints whose agents have access rules.
        :param is_known: returns whether an endpoint is served, or has only just lost its last upstream.
        :param port_refusal: returns the setting whose allow lists refuse a client's IP address at all public ports of
            an endpoint; empty if one allows it, or if there is no such port.
        :param namesakes: see :class:`pico.node.proxy.namesakes.Namesakes`.
        """
        self._namesakes = namesakes
        self._port_refusal = port_refusal
        self._private = private
        self.with_rules = with_rules
        self._is_known = is_known
        self._clock = deadlines.clock
        self._reviewed = -inf
        self._watched: AuthorizedConnections[Exchange | RawConnection] = AuthorizedConnections(
            self._verify_watched, self._token_expired, self._close, deadlines=deadlines
        )

    # The decision

    def authenticate(self, attempt: Attempt) -> Refusal | None:
        """Find out who a client is, and so which tenant it reaches. Refuse it if its credentials do not suffice."""
        policy = self.policy
        route = attempt.route
        credentials = attempt.credentials
        request = attempt if isinstance(attempt, RequestAttempt) else None
        if request is not None and policy.resources:
            attempt.oauth_key = policy.oauth_key_of(route)
        else:
            attempt.oauth_key = None
        resource = policy.resources[attempt.oauth_key] if attempt.oauth_key is not None else None
        verifier = policy.verifier if attempt.verifier is None else attempt.verifier
        has_credentials = request is None or request.head.fields.has_credentials
        try:
            if credentials is not None and isinstance(credentials, AllowList):
                if not credentials.allows(attempt.client):
                    return self._logged(attempt, Refusal(403, "not allowed", credentials.advice))
            elif request is not None and request.by_host is not route and self._has_protected_host(request):
                return self._logged(attempt, PROTECTED_HOST)
            elif request is not None and resource is not None:
                self._accept(attempt, resource.identify(request.head))
            elif verifier is not None:
                self._accept(attempt, identify(verifier, route.tenant, attempt.header))
            elif has_credentials and not self._use_optional_token(attempt):
                return HIDDEN
        except RequestError as error:
            return self._refuse_token(attempt, error, resource)
        token_chooses_tenant = attempt.token is not None and not route.tenant
        if has_credentials and not token_chooses_tenant and self._names_other_tenant(attempt):
            return HIDDEN
        if token_chooses_tenant and self._may_mean_namesake(attempt):
            return self._logged(attempt, Refusal(403, "ambiguous tenant", _AMBIGUOUS))
        attempt.is_authenticated = True
        return None

    def authorize(self, attempt: Attempt, key: EndpointKey, *, as_bytes: bool = True) -> Refusal | None:
        """Decide whether an authenticated client may reach one of its candidate endpoints.

        :param as_bytes: whether the endpoint's agent may pass on what the client sends without reading it as HTTP.
        """
        attempt.key = key
        refusal = self._check_endpoint(attempt, as_bytes) if attempt.is_authenticated else HIDDEN
        if refusal is not None:
            self.note_refusal(attempt, refusal)
            return refusal
        return self._check_issuer(attempt) if self.policy.resources else None

    def _check_endpoint(self, attempt: Attempt, as_bytes: bool) -> Refusal | None:
        # The node's rules come first, because they say the same about every name and so reveal no private endpoint.
        rule = "" if isinstance(attempt, RequestAttempt) else self._stream_rule(attempt, attempt.key)
        if rule:
            return Refusal(403, "access denied", "the rules of this node do not permit it", rule=rule)
        if attempt.token is not None:
            return None
        if self.is_private(attempt.key):
            return HIDDEN
        # Without this, the proxy port would be a way around the allow lists of the endpoint's public ports.
        if as_bytes and not isinstance(attempt.credentials, AllowList):
            rule = self._port_refusal(attempt.key, attempt.kind, attempt.client)
        return Refusal(403, "access denied", _NOT_LISTED, rule=rule) if rule else None

    def admit(self, connection: RawConnection, endpoint: str) -> Refusal | None:
        """Make the whole decision about a TCP or UDP client, and watch its connection until :meth:`release`."""
        attempt = connection.attempt
        refusal = None if attempt.is_authenticated else self.authenticate(attempt)
        refusal = refusal or self.authorize(attempt, key_of(attempt.tenant, endpoint))
        if refusal is None:
            self.watch(connection)
        return refusal

    def is_private(self, key: EndpointKey) -> bool:
        """Return whether only clients with a token can reach an endpoint. To decide about one, use :meth:`hides`."""
        return len(self._private) > 0 and key in self._private

    def hides(self, attempt: Attempt, key: EndpointKey, *, is_final: bool = True) -> bool:
        """Return whether an endpoint does not exist for a client, which may then try its next candidate.

        :param is_final: false if the client can still send a token, so that there is no refusal to log yet.
        """
        if attempt.token is not None or not self.is_private(key):
            return False
        if is_final:
            attempt.key = key
            self.note_refusal(attempt, HIDDEN)
        return True

    def explain_absence(self, attempt: Attempt) -> Refusal | None:
        """Return what to tell a client instead of "no agent serves this endpoint": that its token has expired, is
        revoked, or is for several tenants but not for this. The result does not depend on whether the endpoint exists.
        """
        optional = self.policy.optional
        route = attempt.route
        if optional is None or attempt.token is not None:
            return None
        found = optional.verify(route.tenant, attempt.header)
        if isinstance(found, Identity):
            is_outside_grants = found.grants is not None and not found.may_use(route.endpoints[0])
            if is_outside_grants:
                return self._logged(attempt, refusal_for(not_permitted(found)))
        if isinstance(found, TokenExpired | TokenRevoked | TenantNotCovered) or _has_grants(found):
            return self._logged(attempt, refusal_for(cast(RequestError, found)))
        if isinstance(found, RequestError) and has_token_of_tenant(attempt.header):
            self._logged(attempt, refusal_for(found))  # The response sends such clients to the log.
        named = route.tenant or TenantId(tenant_header(attempt.header).decode("utf-8", "replace"))
        self.hides(attempt, EndpointKey(named, route.endpoints[0]))
        return None

    # The checks

    def _accept(self, attempt: Attempt, identity: Identity) -> None:
        """Let a client act as an identity.

        :raises RemoteProtocolError: it does not cover the endpoint, or another endpoint that the host belongs to.
        """
        name = attempt.route.endpoints[0]
        is_for_one_endpoint = attempt.oauth_key is not None and self.policy.required
        is_limited = is_for_one_endpoint or identity.endpoints is not None
        check_permitted(identity, name)
        if isinstance(attempt, RequestAttempt) and is_limited:
            other = self.other_site(attempt, identity.tenant, name)
            check_other_site(identity, other, alone=is_for_one_endpoint)
        attempt.tenant = attempt.route.tenant or identity.tenant
        if identity.authorization:
            attempt.token = identity

    def _use_optional_token(self, attempt: Attempt) -> bool:
        """Accept a token that the port does not require, if it selects a tenant or opens what is closed to others. Any
        other ``Authorization`` header belongs to the service.

        :return: false if the token is meant for this endpoint of a tenant, but is not valid. The client must not reach
            the public endpoint of the same name instead.
        """
        optional = self.policy.optional
        owner = attempt.route.tenant
        name = attempt.route.endpoints[0]
        if optional is None:
            return True
        if owner and not self._needs_token(attempt):
            return True  # The host has chosen the tenant, and the endpoint is open.
        found = optional.verify(owner, attempt.header)
        if found is None:
            return True
        if isinstance(found, RequestError):
            misleads = not owner and is_for_tenant(found, attempt.header, name)
            if misleads or self._needs_token(attempt):
                self._logged(attempt, refusal_for(found))
            return not misleads
        if owner or found.tenant or self._needs_token(attempt):
            try:
                check_permitted(found, name)
            except RequestError as error:
                self._logged(attempt, refusal_for(error))
                return True
            self._accept(attempt, found)
        return True

    def _names_other_tenant(self, attempt: Attempt) -> bool:
        """Return whether a client asks for another tenant than it would reach. Nodes without keys ignore the name."""
        named = tenant_header(attempt.header)
        has_keys = self.policy.required or self.policy.optional is not None
        return bool(named) and has_keys and named != attempt.tenant.encode()

    def _may_mean_namesake(self, attempt: Attempt) -> bool:
        """Return whether a client has typed its tenant with capitals, and another tenant differs only in case."""
        header = attempt.header  # mypyc would take attempt.header(...) for the call of a method.
        return bool(header(CAPITALS_HEADER)) and attempt.tenant in self._namesakes

    def _needs_token(self, attempt: Attempt) -> bool:
        """Return whether one of a client's candidate endpoints would refuse it without a token."""
        for key in attempt.route.keys_in(attempt.tenant):
            attempt.key = key
            if self._check_endpoint(attempt, True) is not None:
                return True
        return False

    def _stream_rule(self, attempt: Attempt, key: EndpointKey) -> str:
        """Return the rule or setting of this node that refuses a TCP or UDP client; empty if there is none."""
        policy = self.policy
        has_token = attempt.token is not None
        # An agent of *.previews also serves names that have rules of their own.
        for each in dict.fromkeys((key, attempt.route.keys_in(key.tenant)[0])):
            rule = "proxy.oauth" if each in policy.resources else policy.stream_rule(each, attempt.client, has_token)
            if rule:
                return rule
        return ""

    def _has_protected_host(self, request: RequestAttempt) -> bool:
        """Return whether a request's host belongs to another endpoint, which is private or has rules or OAuth."""
        keys = request.by_host.keys
        if not keys or keys[0].endpoint == request.route.keys[0].endpoint:
            return False
        return any(key in self.with_rules or key in self.policy.resources or key in self._private for key in keys)

    def other_site(self, request: RequestAttempt, tenant: TenantId, endpoint: str) -> str:
        """Return the name of the endpoint that a request's host belongs to, if that is served and is not ``endpoint``.
        Otherwise return an empty string.
        """
        route = request.by_host
        if not route.keys or route.keys[0].endpoint == endpoint:
            return ""
        is_served = any(map(self._is_known, route.keys_in(route.tenant or tenant)))
        return route.endpoints[0] if is_served else ""

    def _check_issuer(self, attempt: Attempt) -> Refusal | None:
        """Refuse a token of another tenant, or for a more specific endpoint, if it is from the wrong issuer."""
        policy = self.policy
        resource = policy.resources.get(attempt.key)
        issuer_key = attempt.key if resource is not None else None
        needs_token = resource is not None or policy.required or attempt.key in self._private
        if attempt.oauth_key == issuer_key or not needs_token:
            return None
        issuer = "Pico" if resource is None else "its authorization server"
        error = RemoteProtocolError(401, "invalid token", f"the endpoint needs a token of {issuer}")
        return self._refuse_token(attempt, error, resource)

    def has_own_token(self, attempt: Attempt) -> bool:
        """Return whether the node has accepted one of Pico's tokens, which the service must not get."""
        if self.policy.required:
            return attempt.key not in self.policy.resources
        return self.has_optional_token(attempt)

    def has_optional_token(self, attempt: Attempt) -> bool:
        """Return whether the node has accepted one of Pico's tokens, although not every client needs one."""
        return attempt.token is not None and attempt.oauth_key is None and self.policy.optional is not None

    # Open connections

    def watch(self, connection: Exchange | RawConnection, *, expires: bool = True) -> None:
        """Track a long-lived connection until :meth:`release`, and close it as soon as it would be refused.

        :param expires: whether the connection also ends when its token expires.
        """
        attempt = _attempt_of(connection)
        attempt.is_watched = True
        identity = attempt.token or _ANONYMOUS
        expires = expires and self.policy.ends_with_token
        verified = connection.started if isinstance(connection, Exchange) else inf
        self._watched.add(connection, key_of(identity.tenant, ""), identity, expires=expires, verified=verified)

    def release(self, connection: Exchange | RawConnection) -> None:
        """Forget a connection that has ended."""
        self._watched.remove(connection)

    def identities(self) -> list[Identity]:
        """Return the identity of each long-lived connection."""
        return self._watched.identities()

    def review(self, requests: Iterable[Exchange]) -> None:
        """Decide again about the long-lived connections and these requests, because a token, a rule or an endpoint has
        changed. If a request to a public endpoint waits for its response, :meth:`review_response` decides.
        """
        self._reviewed = self._clock.seconds()
        for exchange in requests:
            uses_private_endpoint = exchange.caller is not None and exchange.endpoint in self._private
            is_due = exchange.in_transit or uses_private_endpoint
            if is_due and exchange.endpoint.endpoint and not attempt_of(exchange).is_watched:
                refusal = self._decide_again(exchange)
                if refusal is not None:
                    self._close(exchange, _describe(refusal))
        self._watched.check_all()

    def review_response(self, exchange: Exchange) -> Refusal | None:
        """Decide again about a request whose response begins, if something has changed since the request arrived."""
        if self.hides(attempt_of(exchange), exchange.endpoint):
            return HIDDEN
        return self._decide_again(exchange) if exchange.started <= self._reviewed else None

    def _decide_again(self, connection: Exchange | RawConnection) -> Refusal | None:
        """Return why an open connection has to end.

        :raises RequestError: the token of a long-lived connection has expired, or cannot be verified at the moment.
        """
        attempt = _attempt_of(connection)
        refusal = self._check_endpoint(attempt, not isinstance(connection, Exchange))
        depends_on_token = not isinstance(attempt.credentials, AllowList)
        if isinstance(connection, Exchange):
            if refusal is None and any(step.refuses(connection, attempt.route) for step in self.policy.middleware):
                refusal = Refusal(403, "access denied", _RULES_CHANGED, rule="rules that have changed")
            # At a public endpoint, a request that has been forwarded completely gets its response.
            is_sending = connection.uploading or connection.stage is Stage.PENDING
            depends_on_token = is_sending or attempt.is_watched or attempt.key in self._private
        try:
            if refusal is None and depends_on_token:
                self._verify_again(attempt)
        except RequestError as error:
            if attempt.is_watched and not is_withdrawal(error):
                raise
            refusal = refusal_for(error) if is_withdrawal(error) else None
        if refusal is not None:
            self.note_refusal(attempt, refusal)
        return refusal

    def _verify_again(self, attempt: Attempt) -> None:
        """Check that an admitted client still has a token that the current settings accept, or needs none."""
        policy = self.policy
        route = attempt.route
        token = attempt.token
        # A long-lived connection cannot rely on a token that was passed over, because its expiry is not watched.
        if token is not None:
            header: HeaderLookup = token.header
        elif attempt.is_watched:
            header = _ANONYMOUS.header
        else:
            header = attempt.header
        resource = policy.resources.get(attempt.key) or policy.resources.get(attempt.oauth_key or attempt.key)
        verifier = attempt.verifier or policy.verifier
        if resource is not None:
            found = resource.verifier.verify(header)
        elif verifier is not None:
            found = identify(verifier, route.tenant, header)
        elif policy.optional is not None and token is not None:
            found = identify(policy.optional.verifier, route.tenant, header)
        else:
            return
        check_permitted(found, route.endpoints[0])
        if (route.tenant or found.tenant) != attempt.tenant:
            raise RemoteProtocolError(401, "unknown tenant", "the token is for another tenant now", found)
        if token is not None and found.expires < token.expires:
            attempt.token = found

    def _verify_watched(self, connection: Exchange | RawConnection, identity: Identity) -> Identity:
        refusal = self._decide_again(connection)
        if refusal is not None:
            raise RemoteProtocolError(refusal.status, _describe(refusal))
        token = _attempt_of(connection).token
        return identity if token is None else attrs.evolve(identity, expires=token.expires)

    def _token_expired(self, connection: Exchange | RawConnection) -> None:
        attempt = _attempt_of(connection)
        self.note_refusal(attempt, Refusal(401, "expired token", "its connection is closed"))
        self._close(connection, "its token has expired")

    def _close(self, connection: Exchange | RawConnection, reason: str) -> None:
        attempt = _attempt_of(connection)
        _log.info(
            "{endpoint}: connection of {client} closed: {reason}",
            endpoint=attempt.key.name,
            client=attempt.client,
            reason=reason,
        )
        if isinstance(connection, Exchange):
            connection.server.abort()
        else:
            connection.abort(reason)

    # The audit log

    def note_refusal(self, attempt: Attempt, refusal: Refusal) -> None:
        """Write a refusal to the audit log if its endpoint is private."""
        if attempt.key in self._private:
            if refusal is HIDDEN:
                refusal = Refusal(502, "token required", f"{attempt.key.name} is private, and the client has no token")
            self._logged(attempt, refusal, attempt.key)

    def _logged(self, attempt: Attempt, refusal: Refusal, key: EndpointKey | None = None) -> Refusal:
        """Write a refusal to the audit log, unless that has a reason for this attempt already.

        :param key: the endpoint; by default, the first candidate.
        """
        if not attempt.is_logged:
            sender = refusal.sender or attempt.token
            attempt.is_logged = True
            key = key or attempt.route.keys_in(attempt.tenant)[0]
            shows_tenant = sender is None and (key in self._private or isinstance(attempt.credentials, AllowList))
            name = key.name if shows_tenant else key.endpoint
            detail = f"by {refusal.rule}" if refusal.rule else refusal.detail
            log_refusal(attempt.port, attempt.client, refusal.reason, detail, endpoint=name, sender=sender)
        return refusal

    def _refuse_token(self, attempt: Attempt, error: RequestError, resource: ProtectedResource | None) -> Refusal:
        refusal = refusal_for(error)
        if isinstance(attempt, RequestAttempt):
            refusal.challenge = resource.challenge(attempt.head) if resource is not None else b""
            # A preflight request never has a token, and the node answers it.
            attempt.is_logged = attempt.is_logged or preflight_response(attempt.head) is not None
        return self._logged(attempt, refusal)


def _has_grants(found: Identity | RequestError | None) -> bool:
    """Return whether the refusal of a token concerns staff, or a token for several tenants."""
    return isinstance(found, RequestError) and getattr(found.sender, "grants", None) is not None


def _describe(refusal: Refusal) -> str:
    """Say why an open connection is closed."""
    if refusal is HIDDEN or refusal.rule:
        return "the access rules refuse it now"
    return f"{refusal.reason}: {refusal.detail}"


def _attempt_of(connection: Exchange | RawConnection) -> Attempt:
    return attempt_of(connection) if isinstance(connection, Exchange) else connection.attempt
