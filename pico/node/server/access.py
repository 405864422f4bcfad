"""Creates a node's gates: the objects that enforce access rules on requests."""

from __future__ import annotations

import hmac
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from pico.access.auth_methods import INTERACTIVE_METHODS, CheckAuth, LoginAuth, PasswordAuth, TokenAuth, WebhookAuth
from pico.access.authenticators.base import Visitor
from pico.access.authenticators.login import Accounts
from pico.access.authenticators.make import Authenticators, make_authenticators, make_independent, make_threads
from pico.access.gate import Gate, GateSettings
from pico.access.limits import HeldBodies
from pico.access.rules import Rules
from pico.access.sealed import Sealer
from pico.access.sessions import Sessions
from pico.access.store import store_in
from pico.base.names import NODE_COOKIES
from pico.config.addresses import is_own_name, parse_public_url
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.net.http.exchange import Exchange
from pico.net.http.headers import client_scheme
from pico.node.interfaces import Identity
from pico.node.proxy.access import Tables
from pico.node.proxy.attempt import attempt_of
from pico.node.proxy.domains import name_of_host
from pico.node.proxy.port import ProxyPort
from pico.node.proxy.tokens import identify
from pico.node.server.own_keys import cluster_keys
from pico.node.server.shared import Node
from pico.node.server.verifiers import PortVerifiers
from pico.node.tokens.authenticator import TokenHolders

#: The authentication methods that a node's access rules can require.
_KNOWN: Final = (CheckAuth, LoginAuth, PasswordAuth, TokenAuth, WebhookAuth)


def check_access(config: ServerConfig, tables: Tables[Rules]) -> None:
    """Check the access rules of a node against its other settings.

    :raises ConfigError: a rule asks for something that this node cannot check.
    """
    public = parse_public_url(config.proxy.public_url) if config.proxy.public_url else None
    readable = public is not None and public.scheme != "https" and not is_own_name(public.host)
    for rule in (rule for sections in tables.values() for _, rules in sections for rule in rules.rules):
        for auth_method in rule.auth_methods:
            if isinstance(auth_method, LoginAuth) and not config.login.issuer:
                raise ConfigError(f"{rule.origin}: access: set login.issuer, where people have their accounts")
            if not isinstance(auth_method, _KNOWN):
                raise ConfigError(f"{rule.origin}: access: nodes cannot ask for this; write the rule for the agent")
            if readable and isinstance(auth_method, INTERACTIVE_METHODS):
                raise ConfigError(
                    f"{rule.origin}: access: clients use http:// (proxy.public_url), where anyone could read the "
                    "password; set proxy.tls, or an https:// URL if something in front of the node adds TLS"
                )


class VisitorSecrets:
    """Provides the secrets that protect visitors' cookies and login state, which all nodes of a cluster accept."""

    def __init__(self, state_dir: str) -> None:
        """:param state_dir: the directory where a node without cluster secrets stores its own secret."""
        self._own: Sequence[bytes] = ()
        self._state_dir = state_dir

    def find(self, config: ServerConfig) -> Sequence[bytes]:
        """Return the keys that encrypt visitors' cookies, derived from the cluster secrets or else from this node's own
        stored secret. The first key encrypts, and all of them can decrypt.
        """
        if config.cluster.secret_keys:
            former = config.cluster.former_keys.visitors
            keys = cluster_keys(config.cluster.secret_keys, config.cluster.name)
            return _derive([*keys, bytes.fromhex(former)] if former else keys)
        if not self._own:
            # A running node may have lost the privilege to read it again.
            self._own = _derive([store_in(self._state_dir).secret])
        return self._own


def _derive(keys: Sequence[bytes]) -> Sequence[bytes]:
    # An agent of this machine has the same key, and its links must not open what the node protects.
    return [hmac.digest(key, b"pico visitors 1", "sha256") for key in keys]


def _note_token(exchange: Exchange, identity: Identity) -> None:
    """Tell the authorizer about a token that only an access rule has asked for."""
    attempt = attempt_of(exchange)
    attempt.token = attempt.token or identity


class Gates:
    """Creates a node's gates, the objects that each enforce one set of access rules, and holds the sessions and
    authenticators that they share.
    """

    def __init__(
        self,
        node: Node,
        port: ProxyPort,
        verifiers: PortVerifiers,
        check_token: Callable[[Exchange, Identity], str],
    ) -> None:
        """:param check_token: see :class:`TokenHolders`."""
        self._port = port
        self._node = node
        self._tokens = TokenHolders(partial(identify, verifiers.access), check_token, on_admitted=_note_token)
        self._secrets = VisitorSecrets(node.config.state_dir)
        threads = make_threads(node.reactor, node.clock, os.urandom)
        sealer = Sealer(*self._secrets.find(node.config))
        # A request may need to pass the rules of the operator and of a tenant.
        self._sessions = [
            Sessions(cookie, sealer, time_of_day=node.time_of_day, random_bytes=os.urandom) for cookie in NODE_COOKIES
        ]
        independent = make_independent(node.reactor, node.clock, node.time_of_day)
        self._authenticators: list[Authenticators] = [
            {**make_authenticators(sessions, threads), **independent, TokenAuth: self._tokens}
            for sessions in self._sessions
        ]
        self._bodies = HeldBodies()
        self.configure(node.config)

    def configure(self, config: ServerConfig) -> None:
        """Apply the secrets and the public URL of a new configuration."""
        sealer = Sealer(*self._secrets.find(config))
        for sessions in self._sessions:
            sessions.sealer = sealer
        public = parse_public_url(config.proxy.public_url) if config.proxy.public_url else None
        self._secure = public.scheme == "https" if public is not None else self._node.config.proxy.tls.enabled

    def use_accounts(self, accounts: Accounts | None) -> None:
        """Enable login as an authentication method, unless ``accounts`` is ``None``."""
        if accounts is not None:
            for authenticators in self._authenticators:
                authenticators[LoginAuth] = accounts

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        """Switch to new token verifiers."""
        self._tokens.identify = partial(identify, verifiers.access)

    def make(self, rules: Rules, of_tenant: bool) -> Gate:
        """Create a gate that enforces the given access rules.

        :param of_tenant: whether the rules are a tenant's rather than the operator's.
        """
        gate = Gate(
            GateSettings(rules, links=False),
            visitor_of=self._visitor_of,
            authenticators=self._authenticators[of_tenant],
            sessions=self._sessions[of_tenant],
            deadlines=self._node.deadlines,
            bodies=self._bodies,
        )
        gate.decided = self._port.decided
        return gate

    def _visitor_of(self, exchange: Exchange) -> Visitor:
        """Return the client's address, and the host and scheme that the client used for a request."""
        headers = exchange.head.headers
        peer = exchange.peer_host
        trusted = self._port.errors.trusted
        host = name_of_host(exchange.head.host or b"")
        scheme = client_scheme(headers) if peer in trusted else b""
        secure = scheme == b"https" if scheme else self._secure
        origin = f"{'https' if secure else 'http'}://{(exchange.head.host or b'').decode('latin-1')}"
        routed = self._port.routed_host(exchange).decode("ascii")
        return Visitor(trusted.client_of(peer, headers), host, secure or is_own_name(host), origin, routed)
