"""Logs in the visitors of a node's endpoints and the company's staff, if the configuration names a provider."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from twisted.logger import Logger

from pico.base.names import is_host
from pico.config.addresses import is_local
from pico.config.exposure import login_address, staff_hosts
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.net.web_client import MAX_REDIRECTS, WebClient
from pico.node.facts import FactKey, FactKind
from pico.node.proxy.domains import name_of_host
from pico.node.server.fleet_api import FleetAPI
from pico.node.server.part import Part
from pico.node.server.proxy import ProxyPart
from pico.node.server.shared import Node
from pico.node.server.verifiers import PortVerifiers

if TYPE_CHECKING:
    # Other nodes do not need PyJWT.
    from pico.access.sealed import Scope, Sealer
    from pico.node.login.flow import Flow
    from pico.node.login.pages import LoginPages
    from pico.node.login.provider import IdentityProvider
    from pico.node.login.sessions import LoginSessions
    from pico.node.server.access import VisitorSecrets
    from pico.node.staff.site import StaffSite
    from pico.node.staff.tokens import StaffTokens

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


class StaffSettings:
    """Creates the rules and keys for staff from each configuration."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._secrets: VisitorSecrets | None = None

    def make_tokens(self, config: ServerConfig) -> StaffTokens | None:
        """:raises ConfigError: the rules cannot be used."""
        if not config.login.staff:
            return None
        from pico.node.server.access import VisitorSecrets
        from pico.node.staff.tokens import StaffTokens

        node = self._node
        self._secrets = self._secrets or VisitorSecrets(node.config.state_dir)
        return StaffTokens(
            config.login,
            str(login_address(config)).removeprefix("https://"),
            self._secrets.find(config),
            config.revoked_tokens,
            facts=node.facts,
            revocations=node.revocations,
            seen=node.seen_tokens,
            now=node.clock.seconds,
            time_of_day=node.time_of_day,
        )


class Logins(Part):
    """The part of a node that adds the login middleware to the proxy port."""

    def __init__(self, node: Node, verifiers: PortVerifiers, proxy_part: ProxyPart, fleet: FleetAPI) -> None:
        self._proxy_part = proxy_part
        self._api = fleet.api
        self._staff = verifiers.staff
        self._site: StaffSite | None = None
        self._node = node
        self._secrets: VisitorSecrets | None = None
        self._sessions: LoginSessions | None = None
        #: The provider name and callback URL that were last logged.
        self._shown = ("", "")
        node.facts.changed.subscribe(self._facts_changed)
        self.prepare(node.config)()

    def _make(self, config: ServerConfig) -> tuple[Flow, IdentityProvider, Sealer]:
        """Create the login flow and the identity provider, and return them with the sealer of the flow.

        :raises ConfigError: a setting cannot be used.
        """
        from pico.access.sealed import Sealer
        from pico.node.login.flow import Flow
        from pico.node.login.github import GITHUB, GitHub
        from pico.node.login.provider import OpenIDProvider
        from pico.node.server.access import VisitorSecrets

        login = config.login
        node = self._node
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
        self._secrets = self._secrets or VisitorSecrets(node.config.state_dir)
        sealer = Sealer(*self._secrets.find(config))
        flow = Flow(sealer, str(login_address(config)), login.session_time)
        client = WebClient(
            node.reactor, connect_timeout=_CONNECT_TIMEOUT, max_body=_MAX_ANSWER, max_redirects=MAX_REDIRECTS
        )
        if login.issuer.rstrip("/") == GITHUB:
            return flow, GitHub(login, flow.callback, client, node.clock), sealer
        provider = OpenIDProvider(login, flow.callback, client, clock=node.clock, time_of_day=node.time_of_day)
        return flow, provider, sealer

    def _scopes_of(self, host: bytes) -> Sequence[Scope]:
        """Return the tenant, endpoint and host of each endpoint to which a Host header alone can route. Login sessions
        are bound to these three values.
        """
        from pico.access.sealed import Scope

        name = name_of_host(host)
        if self._site is not None and name == self._site.sign_in.host:
            return [self._site.sign_in.scope]
        keys = self._proxy_part.port.endpoints_of(name) if is_host(name) else ()
        return [Scope(key.tenant, key.endpoint, name) for key in keys]

    # Ended sessions

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        ended = [key for key in keys if key.kind is FactKind.ENDED_SESSION]
        if self._sessions is not None and ended:
            self._sessions.used.check()
        ids = {key.name for key in ended if not key.tenant}
        if self._staff is not None and ids and self._staff.has_seen(ids):
            self._node.revocations.changed.notify()

    # Staff

    def _serve_staff(self, config: ServerConfig, sealer: Sealer, pages: LoginPages, sessions: LoginSessions) -> None:
        """Create, reconfigure or remove the site for staff. Its requests in progress outlast a reload."""
        if self._staff is None:
            self._site = None
            return
        from pico.node.staff.sign_in import SignIn
        from pico.node.staff.site import StaffSite

        url = str(login_address(config))
        time_of_day = self._node.time_of_day
        answer = self._proxy_part.port.decided
        sign_in = SignIn(url, self._staff, sealer, pages, sessions, time_of_day=time_of_day, random_bytes=os.urandom)
        if self._site is None:
            self._site = StaffSite(sign_in, self._api, client_of=self._proxy_part.client_of, answer=answer)
            _log.info("staff sign in at {url}/_pico/fleet", url=url)
        self._site.sign_in = sign_in
        self._site.hosts = staff_hosts(config)

    # Part

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        self._staff = verifiers.staff
        if self._site is not None and verifiers.staff is not None:
            self._site.sign_in.tokens = verifiers.staff

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        if not config.login.issuer:
            return lambda: self._proxy_part.use_login((), None, None)
        from pico.access.authenticators.login import Accounts
        from pico.node.login.pages import LoginPages
        from pico.node.login.sessions import LoginSessions
        from pico.node.proxy.login import LoginMiddleware

        node = self._node
        port = self._proxy_part.port
        flow, accounts, sealer = self._make(config)
        address = login_address(config)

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
            groups = self._staff.groups if self._staff is not None else ()
            pages = LoginPages(
                flow,
                accounts,
                self._sessions,
                client_of=self._proxy_part.client_of,
                scopes_of=self._scopes_of,
                staff_groups=groups,
                answer=port.decided,
                time_of_day=node.time_of_day,
                random_bytes=os.urandom,
            )
            login = LoginMiddleware(address.host, pages, self._sessions, self._proxy_part.authorizer.with_rules, groups)
            self._serve_staff(config, sealer, pages, self._sessions)
            self._proxy_part.use_login([login], Accounts(login.person_of, login.begin), self._site)
            if self._shown != (accounts.name, flow.callback):
                self._shown = accounts.name, flow.callback
                _log.info(
                    "visitors log in at {provider}, which must know {url}", provider=accounts.name, url=flow.callback
                )

        return commit
