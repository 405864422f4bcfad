"""Builds the gate that enforces an endpoint's access rules in the agent, and rejects nodes that cannot support the
rules.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Callable, Collection, Container, Sequence
from functools import lru_cache, partial
from typing import Final
from urllib.parse import urlsplit

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTCP
from twisted.logger import Logger

from pico.access.auth_methods import INTERACTIVE_METHODS, ApprovalAuth, LoginAuth
from pico.access.authenticators.approval import OwnerApproval
from pico.access.authenticators.approval_requests import AccessRequest
from pico.access.authenticators.base import Visitor
from pico.access.authenticators.login import Accounts, login_required
from pico.access.authenticators.login_accounts import Person, read_person
from pico.access.authenticators.make import make_authenticators, make_independent, make_threads
from pico.access.devices import Devices
from pico.access.gate import Gate, GateSettings
from pico.access.gate_responses import is_foreign
from pico.access.limits import HeldBodies
from pico.access.links import LinkTargets
from pico.access.rules import Rules, make_rule
from pico.access.sealed import Scope
from pico.access.sessions import Sessions
from pico.access.store import AccessStore, EndpointRecord
from pico.agent.http.rewriter import client_host
from pico.base.names import (
    ACCESS,
    AGENT_COOKIE,
    CLIENT_HEADER,
    GROUPS_HEADER,
    HOST_HEADER,
    IDENTITY_HEADER,
    IDENTITY_HEADERS,
    LOGIN_HEADER,
    MAX_HOST,
    USER_HEADER,
    split_device_host,
)
from pico.base.state_files import Saver
from pico.config.addresses import is_own_name
from pico.config.agent import AgentConfig
from pico.config.listener import ListenerConfig
from pico.dialing.dialer import Tunnel, TunnelDialer, TunnelUser
from pico.dialing.token import RenewingToken
from pico.errors import ConfigError
from pico.net.deadlines import Deadlines
from pico.net.http.exchange import Exchange
from pico.net.http.headers import client_scheme
from pico.net.http.responses import Response
from pico.tunnel.endpoint import link_to
from pico.tunnel.handshake import DialError
from pico.wire.http1.events import RequestHead

_log: Final = Logger(namespace="access")

#: The status of a refusal that an operator has to resolve.
_NOT_SUPPORTED: Final = 501

#: The maximum length of a host with its port, in characters.
_MAX: Final = MAX_HOST + len(":65535")

_IDENTITY_LINE: Final = re.compile(rb"[A-Za-z0-9_-]+:")


class AccessTools:
    """The objects that the access checks of all of an agent's endpoints share: the key for cookies, the limits on
    password guesses, and the threads that hash passwords.
    """

    def __init__(
        self,
        store: AccessStore,
        config: AgentConfig,
        *,
        reactor: IReactorTCP,
        deadlines: Deadlines,
        on_access_request: Callable[[AccessRequest], None] = lambda request: None,
        time_of_day: Callable[[], float] = time.time,
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        """:param on_access_request: called when a visitor requests access. The owner's reply arrives through the
        store.
        """
        self._deadlines = deadlines
        self._store = store
        self._saver = Saver(deadlines.clock)
        self._key = config.access_key
        self._tenant = config.connect.tenant_id
        # The callbacks do not refer to this object, which would form reference cycles.
        record_of = partial(_record_of, store)
        self._sessions = Sessions(
            AGENT_COOKIE,
            self._store.sealer(self._key),
            time_of_day=time_of_day,
            links_ended=lambda scope: record_of(scope).links_ended,
            random_bytes=random_bytes,
        )
        threads = make_threads(reactor, deadlines.clock, random_bytes)
        self._authenticators = {
            **make_authenticators(self._sessions, threads),
            **make_independent(reactor, deadlines.clock, time_of_day),
            LoginAuth: Accounts(person_of, ask_for_login),
            ApprovalAuth: OwnerApproval(
                self._sessions,
                on_access_request=on_access_request,
                replies_of=lambda scope: record_of(scope).replies,
                time_of_day=time_of_day,
                random_bytes=random_bytes,
            ),
        }
        self._bodies = HeldBodies()
        self._devices = Devices(
            lambda scope: record_of(scope).devices,
            lambda scope, name: store.record_use(scope.tenant, scope.endpoint, name, time_of_day()),
            deadlines.clock.seconds,
        )

    def _rules_of(self, config: ListenerConfig) -> Rules:
        rules = Rules(list(map(make_rule, config.rules)))
        rules.needs_address |= config.counts_addresses
        if rules.needs_http is not None and config.protocol != "http":
            raise ConfigError(
                f"{rules.needs_http.origin}: access: passwords, paths and methods need HTTP, but {config.endpoint_id} "
                f"is a {config.protocol} endpoint; use only addresses"
            )
        for rule in rules.rules:
            if not all(type(auth_method) in self._authenticators for auth_method in rule.auth_methods):
                raise ConfigError(f"{rule.origin}: access: only nodes can check tokens; write the rule into their file")
        return rules

    def protect(self, config: ListenerConfig) -> tuple[Gate, Callable[[TunnelDialer], TunnelDialer]]:
        """Return the gate that enforces an endpoint's access rules, and a function that makes a dialer accept only
        the nodes that support these rules.

        :raises ConfigError: the rules make no sense for its protocol.
        """
        tenant = self._tenant
        endpoint = config.endpoint_id
        rules = self._rules_of(config)
        if config.access_dry_run:
            _log.warn("{endpoint}: access_dry_run lets everyone in, and only logs it", endpoint=endpoint)

        own_host = OwnHost(endpoint)
        origins = frozenset(origin.encode("ascii") for origin in config.cors)
        gate = Gate(
            GateSettings(rules, tenant, endpoint, config.access_dry_run, origins=origins),
            visitor_of=partial(visitor_of, own_host=own_host),
            authenticators=self._authenticators,
            sessions=self._sessions,
            deadlines=self._deadlines,
            bodies=self._bodies,
            devices=self._devices if rules.ask_for(INTERACTIVE_METHODS) else None,
            identity_of=partial(identity_of, origins=origins),
        )

        def connected(tunnel: Tunnel) -> None:
            own_host.announced = tunnel.proxy.host
            # For pico link.
            link = link_to(endpoint, tunnel.url, tunnel.proxy, tenant)
            if rules.ask_for(INTERACTIVE_METHODS) and not link.problem and "x-pico-endpoint" not in link.headers:
                paths = LinkTargets(rules.rules).for_new_links
                private = tunnel.proxy.private
                self._store.note(
                    tenant, endpoint, self._saver, url=link.url, key=self._key, private=private, link_paths=paths
                )

        return gate, partial(CheckedDialer, rules=rules, connected=connected)


def _record_of(store: AccessStore, scope: Scope) -> EndpointRecord:
    return store.find(scope.tenant, scope.endpoint) or EndpointRecord(tenant=scope.tenant, endpoint=scope.endpoint)


def _node_header(exchange: Exchange, header: bytes) -> bytes:
    """Return the value of a header that the node has set.

    The result is empty if the node lacks the access capability, because such a node forwards whatever the client sent.
    """
    session = getattr(exchange.server.transport, "session", None)
    named = session is not None and ACCESS in session.capabilities
    # The first line has the request's id. The others often come again, and are read only once then.
    fields = exchange.head.fields
    return (fields.rest or fields).value(header) if named else b""


def person_of(exchange: Exchange) -> Person | None:
    """Return the logged-in person who sent a request, as the node reports it in a header; ``None`` if there is none."""
    value = _node_header(exchange, USER_HEADER)
    return _read_user(value)[0] if value else None


def identity_of(exchange: Exchange, origins: Container[bytes] = ()) -> Sequence[bytes]:
    """Return the header lines that identify a visitor to the service, from the node's login or ``check`` rule.

    :param origins: the other origins whose pages may use a visitor's login. Requests from other pages are anonymous.
    """
    value = _node_header(exchange, USER_HEADER)
    if value and not is_foreign(exchange.head, _url_of(exchange.head)[0], origins):
        return _read_user(value)[1]
    if not _node_header(exchange, IDENTITY_HEADER):
        return ()
    lines = (header.value for header in exchange.head.headers if header.name == IDENTITY_HEADER)
    return [line for line in lines if _IDENTITY_LINE.match(line) and line.lower().startswith(IDENTITY_HEADERS)]


@lru_cache(maxsize=1024)
def _read_user(value: bytes) -> tuple[Person | None, Sequence[bytes]]:
    """Parse the node's user header into a person and identity header lines. Each request repeats it, so it is
    cached.
    """
    person = read_person(value)
    return person, person.header_lines if person is not None else ()


def ask_for_login(exchange: Exchange, groups: Sequence[str]) -> Response:
    """Return a 401 response that tells the node to start a login. The node replaces the response."""
    lines = [LOGIN_HEADER + b": required", *([GROUPS_HEADER + b": " + json.dumps(groups).encode()] if groups else [])]
    return login_required(exchange, "the server cannot log visitors in; its operator has to set login", lines)


@attrs.define
class OwnHost:
    """What an agent knows about the hosts of an endpoint, for nodes that do not verify the host of each request.

    :ivar announced: the host that a node has named when the tunnel was opened; empty if it has named none.
    """

    endpoint: str
    announced: str = ""

    def routed(self, host: str, origin: str) -> str:
        """Return a hostname that is known to lead to this endpoint, unlike the Host header, which a client can forge.

        That is the host that the node has announced, or else the request's ``host`` if it begins with the endpoint's
        name; otherwise the result is empty. The port in ``origin``, the scheme and authority of the client's URL, is
        appended if the client has used that host.
        """
        port = origin.rpartition(":")[2]
        # A node names no host if it routes by the first label, or if the endpoint has a wildcard.
        named = re.escape(self.endpoint).replace(r"\*", "[a-z0-9_.-]+") + r"(?:\.[a-z0-9_-]+)+"
        plain = split_device_host(host)[0]
        name = self.announced or next((each for each in (host, plain) if re.fullmatch(named, each)), "")
        if name and name in (host, plain) and port.isascii() and port.isdigit():
            return f"{name}:{port}"
        return name


def visitor_of(exchange: Exchange, own_host: OwnHost) -> Visitor:
    """Return the client's address, and the host and scheme that the client used for a request."""
    host, secure, origin = _url_of(exchange.head)
    client = _node_header(exchange, CLIENT_HEADER).decode("ascii", "replace")
    routed = _node_header(exchange, HOST_HEADER).decode("ascii", "replace") or own_host.routed(host, origin)
    return Visitor(client, host, secure, origin, "" if routed == "-" else routed)


def _url_of(head: RequestHead) -> tuple[str, bool, str]:
    return _describe_url(client_scheme(head.headers) or b"https", client_host(head)[:_MAX])


@lru_cache(maxsize=256)
def _describe_url(scheme: bytes, authority: bytes) -> tuple[str, bool, str]:
    """Return three values for a URL: its host in lower case (empty if malformed), whether browsers treat it as secure
    (HTTPS or localhost), and its origin, ``scheme://authority``.
    """
    origin = f"{scheme.decode('latin-1')}://{authority.decode('latin-1')}"
    try:
        host = urlsplit(origin).hostname or ""
    except ValueError:
        host = ""
    return host, scheme != b"http" or is_own_name(host), origin


def problem_with(tunnel: Tunnel, endpoint: str, rules: Rules) -> str:
    """Return why a node cannot serve an endpoint with these rules; empty if it can."""
    proxy = tunnel.proxy
    advice = ""
    if ACCESS not in tunnel.capabilities:
        advice = "it is an older one, or a Piko server: update it"
    if rules.needs_address and advice:
        return f"this node does not tell which addresses clients have, which the access rules need; {advice}"
    if rules.ask_for((LoginAuth,)) and (advice or not proxy.login):
        advice = advice or "set login in its configuration"
        return f"this node cannot log visitors in, which the access rules need; {advice}"
    if rules.ask_for(INTERACTIVE_METHODS) and proxy.port and not proxy.secure:
        host = urlsplit(link_to(endpoint, tunnel.url, proxy).url).hostname or ""
        if not is_own_name(host):
            return (
                "clients of this node use http://, where anyone could read the password; set proxy.tls there, or "
                "proxy.public_url if something in front of it adds TLS"
            )
    return ""


class CheckedDialer:
    """A dialer that closes a new tunnel if its node cannot support the endpoint's access rules."""

    def __init__(self, dialer: TunnelDialer, rules: Rules, connected: Callable[[Tunnel], None]) -> None:
        """:param connected: called with each tunnel that passes the check."""
        self.clock = dialer.clock
        self._connected = connected
        self._dialer = dialer
        self._rules = rules

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]:
        """Connect a tunnel; fail with a :class:`DialError` if its node cannot serve the endpoint."""

        def connected(tunnel: Tunnel) -> Tunnel:
            problem = problem_with(tunnel, endpoint, self._rules)
            if problem:
                tunnel.session.close()
                raise DialError(problem, _NOT_SUPPORTED)
            self._connected(tunnel)
            return tunnel

        return self._dialer.dial(endpoint, user).addCallback(connected)

    def tokens(self) -> Collection[RenewingToken]:
        return self._dialer.tokens()
