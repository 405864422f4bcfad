"""Logs in the visitors of a node's endpoints, if the configuration names a provider."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from twisted.logger import Logger

from pico.base.names import is_host
from pico.config.addresses import is_local
from pico.config.exposure import login_address
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.net.web_client import MAX_REDIRECTS, WebClient
from pico.node.facts import FactKey, FactKind
from pico.node.proxy.domains import name_of_host
from pico.node.server.base import Node, Part
from pico.node.server.clients import Clients

if TYPE_CHECKING:
    # Other nodes do not need PyJWT.
    from pico.access.sealed import Scope
    from pico.node.login.flow import Flow
    from pico.node.login.provider import IdentityProvider
    from pico.node.login.sessions import LoginSessions
    from pico.node.server.access import VisitorSecrets

_log: Final = Logger(namespace="login")

#: The timeout in seconds for connecting to the identity provider, and the maximum size of its responses in bytes.
_CONNECT_TIMEOUT: Final = 5.0
_MAX_ANSWER: Final = 1024 * 1024


def check_trust(issuer: str, trusted: Sequence[str]) -> None:
    """Validate the list of trusted email domains, and warn if unverified email addresses are accepted by default.

    :raises ConfigError: an entry is not a domain.
    """
    from pico.node.login.addresses import TRUST_SETTING, is_trusted_by_default

    for domain in trusted:
        if domain != "*" and not all(label.replace("-", "").isalnum() for label in domain.split(".")):
            raise ConfigError(f"{TRUST_SETTING}: {domain!r} is not a domain; write example.org, or * for all domains")
    if is_trusted_by_default(issuer, trusted):
        _log.warn(
            "Entra does not verify email addresses, and all addresses of this tenant are accepted, also those of "
            "guests; list your own domains in {setting}",
            setting=TRUST_SETTING,
        )


class Logins(Part):
    """The part of a node that adds the login middleware to the proxy port."""

    def __init__(self, node: Node, clients: Clients) -> None:
        self._clients = clients
        self._node = node
        self._secrets: VisitorSecrets | None = None
        self._sessions: LoginSessions | None = None
        #: The provider name and callback URL that were last logged.
        self._shown = ("", "")
        node.facts.observers.append(self._facts_changed)
        self.prepare(node.config)()

    def _make(self, config: ServerConfig) -> tuple[Flow, IdentityProvider, str]:
        """Create the login flow and the identity provider, and return them with the login host.

        :raises ConfigError: a setting cannot be used.
        """
        from pico.access.sealed import Sealer
        from pico.node.login.flow import Flow
        from pico.node.login.github import GITHUB, GitHub
        from pico.node.login.provider import OpenIDProvider
        from pico.node.server.access import VisitorSecrets

        login, node = config.login, self._node
        issuer = urlsplit(login.issuer)
        if issuer.scheme not in ("http", "https") or not issuer.hostname:
            raise ConfigError(f"login.issuer: {login.issuer!r} must be a URL such as https://accounts.google.com")
        if issuer.scheme == "http" and not is_local(issuer.hostname):
            _log.warn("login.issuer has no TLS, so the network can log anyone in; use https")
        if not login.client_id:
            raise ConfigError("login.client_id: missing; the provider shows it when you register this cluster there")
        check_trust(login.issuer, login.trusted_email_domains)
        if config.cluster.join and not config.cluster.secret_keys:
            raise ConfigError("login: needs cluster.secret_keys, so that each node can continue the logins of others")
        address = login_address(config)
        self._secrets = self._secrets or VisitorSecrets(node.config.state_dir)
        flow = Flow(Sealer(*self._secrets.find(config)), str(address), login.session_time)
        client = WebClient(
            node.reactor, connect_timeout=_CONNECT_TIMEOUT, max_body=_MAX_ANSWER, max_redirects=MAX_REDIRECTS
        )
        if login.issuer.rstrip("/") == GITHUB:
            return flow, GitHub(login, flow.callback, client, node.clock), address.host
        provider = OpenIDProvider(login, flow.callback, client, clock=node.clock, time_of_day=node.time_of_day)
        return flow, provider, address.host

    def _scopes_of(self, host: bytes) -> Sequence[Scope]:
        """Return the tenant, endpoint and host of each endpoint to which a Host header alone can route. Login sessions
        are bound to these three values.
        """
        from pico.access.sealed import Scope

        name = name_of_host(host)
        keys = self._clients.port.endpoints_of(name) if is_host(name) else ()
        return [Scope(key.tenant, key.endpoint, name) for key in keys]

    # Ended sessions

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        if self._sessions is not None and any(key.kind is FactKind.ENDED_SESSION for key in keys):
            self._sessions.used.check()

    # Part

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        if not config.login.issuer:
            return lambda: self._clients.use_login(None, None)
        from pico.access.authenticators.login import Accounts
        from pico.node.login.pages import LoginPages
        from pico.node.login.sessions import LoginSessions
        from pico.node.proxy.login import LoginMiddleware

        node, port = self._node, self._clients.port
        flow, accounts, host = self._make(config)

        def commit() -> None:
            if self._sessions is None:
                self._sessions = LoginSessions(
                    flow,
                    node.facts,
                    deadlines=node.deadlines,
                    time_of_day=node.time_of_day,
                    random_bytes=os.urandom,
                )
            self._sessions.configure(flow, config.revoked_tokens)
            pages = LoginPages(
                flow,
                accounts,
                self._sessions,
                client_of=lambda exchange: port.errors.trusted.client_of(exchange.peer_host, exchange.head.headers),
                scopes_of=self._scopes_of,
                answer=port.decided,
                time_of_day=node.time_of_day,
                random_bytes=os.urandom,
            )
            login = LoginMiddleware(host, pages, self._sessions, self._clients.authorizer.with_rules)
            self._clients.use_login(login, Accounts(login.person_of, login.begin))
            if self._shown != (accounts.name, flow.callback):
                self._shown = accounts.name, flow.callback
                _log.info(
                    "visitors log in at {provider}, which must know {url}", provider=accounts.name, url=flow.callback
                )

        return commit
