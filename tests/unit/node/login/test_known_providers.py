"""Logs in with the claims of each provider in the table, using the settings that the manual derives from it."""

from __future__ import annotations

from msgspec.structs import replace

from dev.generate.files import ROOT
from pico.access.authenticators.login_accounts import Person
from pico.config.login import Login
from pico.net.web_client import Document, WebClient
from pico.node.login.flow import PendingLogin
from pico.node.login.github import GitHub
from pico.node.login.provider import IdentityProvider, OpenIDProvider
from tests.unit.node.login.memory_provider import ISSUER, parameters
from tests.unit.node.login.provider_case import CALLBACK, LOGIN, ProviderTestCase
from tests.unit.node.login.providers import ADDRESS, PROVIDERS, KnownProvider
from tests.unit.node.tokens.signed_tokens import NOW

_TENANT = "11111111-2222-3333-4444-555555555555"


class _RedirectingClient(WebClient):
    """Sends the requests for any issuer to the provider in memory, which has no TLS."""

    issuer = ISSUER

    async def request(self, method: str, url: str, *arguments: object) -> Document:
        return await super().request(method, url.replace(self.issuer.rstrip("/"), ISSUER), *arguments)


class KnownProviderTests(ProviderTestCase):
    def make(self, known: KnownProvider, **settings: object) -> IdentityProvider:
        """Let the provider in memory act as a known one, and return Pico's client for it."""
        self.setUp()
        host = self.network.host("node")
        client = _RedirectingClient(host, connect_timeout=3, max_body=100_000, environment={})
        client.issuer = issuer = known.issuer.replace("TENANT_ID", _TENANT)
        config = Login(issuer=issuer, client_id="pico", client_secret="s", **settings)
        if known.api:
            self.provider.others = {"/login/oauth/access_token": {"access_token": "a"}, **known.api}
            return GitHub(config, CALLBACK, client, host, api=issuer)
        paths = {"authorization_endpoint": "authorize", "token_endpoint": "token", "jwks_uri": "jwks"}
        paths["userinfo_endpoint"] = "userinfo"
        self.provider.metadata = {"issuer": issuer, **{key: f"{issuer.rstrip('/')}/{paths[key]}" for key in paths}}
        self.provider.claims = {"iss": issuer, "aud": "pico", "sub": "1", "exp": NOW + 300, "iat": NOW}
        self.provider.claims.update(known.id_token)
        self.provider.userinfo = {"sub": "1", **known.userinfo}
        return OpenIDProvider(config, CALLBACK, client, clock=host, time_of_day=lambda: NOW)

    def begin(self, known: KnownProvider, accounts: IdentityProvider, *groups: str) -> PendingLogin:
        """Begin a login. The provider sends the groups only if Pico requests their scope."""
        login = replace(LOGIN, note=replace(LOGIN.note, groups=groups))
        scopes = parameters(self.result(accounts.login_url(login, "state")))["scope"].split()
        self.provider.expect(login)
        if known.groups is not None and known.groups.scope in ("", *scopes):
            self.provider.claims.update(known.groups.id_token)
            self.provider.userinfo.update(known.groups.userinfo)
        return login

    def test_address_counts_by_default_or_the_refusal_names_the_setting_that_helps(self) -> None:
        for known in PROVIDERS:
            with self.subTest(known.name):
                accounts = self.make(known)
                if not known.address_counts:
                    refusal = self.failure(accounts.identify(self.begin(known, accounts), "c", ""))
                    self.assertIn("add example.com to login.trusted_email_domains", refusal)
                    accounts = self.make(known, trusted_email_domains=("example.com",))
                person = self.result(accounts.identify(self.begin(known, accounts), "c", ""))
                self.assertEqual(person, Person(ADDRESS, "1"))

    def test_group_rule_works_with_the_documented_settings(self) -> None:
        for known in PROVIDERS:
            if (groups := known.groups) is None:
                continue
            with self.subTest(known.name):
                accounts = self.make(known, groups_claim=groups.claim, scopes=tuple(groups.scope.split()))
                person = self.result(accounts.identify(self.begin(known, accounts, groups.name, "other"), "c", ""))
                self.assertEqual(person.groups, {groups.name: True, "other": False})
                self.assertEqual(person.email, ADDRESS if known.address_counts else "")

    def test_every_row_has_a_source_and_its_real_test_exists(self) -> None:
        for known in PROVIDERS:
            self.assertTrue(known.sources, known.name)
            self.assertTrue(not known.real_test or (ROOT / known.real_test).is_file(), known.name)
