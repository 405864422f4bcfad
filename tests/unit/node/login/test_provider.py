"""The code flow with an OpenID provider."""

from __future__ import annotations

from base64 import b64encode

from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from pico.access.authenticators.login_accounts import Person
from pico.config.login import Login
from pico.node.login.github import MAX_PAGES, GitHub
from pico.node.login.provider import MAX_AGE, RETRY, OpenIDProvider
from tests.unit.node.login.memory_provider import ISSUER, parameters
from tests.unit.node.login.provider_case import CALLBACK, LOGIN, ProviderTestCase
from tests.unit.node.tokens.signed_tokens import NOW


class ProviderTests(ProviderTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.provider.expect(LOGIN)
        self.accounts = self.make()

    def make(self, **settings: object) -> OpenIDProvider:
        host = self.network.host("node")
        config = Login(**{"issuer": ISSUER, "client_id": "pico", "client_secret": "s/1", **settings})
        return OpenIDProvider(config, CALLBACK, self.client, clock=host, time_of_day=lambda: NOW)

    def test_browser_goes_to_the_provider_with_a_challenge(self) -> None:
        url = self.result(self.make(scopes=("groups",)).login_url(LOGIN, "state"))
        self.assertTrue(url.startswith(f"{ISSUER}/authorize?tenant=1&"), url)
        self.assertEqual(
            parameters(url),
            {
                "tenant": "1",
                "response_type": "code",
                "client_id": "pico",
                "redirect_uri": CALLBACK,
                "scope": "openid email groups",
                "state": "state",
                "nonce": LOGIN.nonce,
                "code_challenge": LOGIN.challenge,
                "code_challenge_method": "S256",
            },
        )

    def test_code_is_exchanged_for_a_person(self) -> None:
        self.provider.claims["groups"] = ["shop", "other"]
        person = self.result(self.accounts.identify(LOGIN, "c", ""))
        self.assertEqual(person, Person("ada@example.com", "1", {"shop": True}))
        self.assertEqual(
            self.provider.forms,
            [
                {
                    "grant_type": "authorization_code",
                    "code": "c",
                    "redirect_uri": CALLBACK,
                    "code_verifier": LOGIN.verifier,
                }
            ],
        )

    def test_secret_is_sent_as_the_provider_wants_it(self) -> None:
        for methods, secret, authorization, sent in [
            ([], "s/1", f"basic {b64encode(b'pico:s%2F1').decode().lower()}", {}),
            (["client_secret_post"], "s/1", None, {"client_id": "pico", "client_secret": "s/1"}),
            ([], "", None, {"client_id": "pico"}),
        ]:
            with self.subTest(methods=methods, secret=secret):
                self.provider.metadata["token_endpoint_auth_methods_supported"] = methods
                self.result(self.make(client_secret=secret).identify(LOGIN, "c", ""))
                form = self.provider.forms[-1]
                self.assertEqual({name: form[name] for name in form if name.startswith("client")}, sent)
                self.assertEqual(self.provider.headers["/token"].get("authorization"), authorization)

    def test_userinfo_completes_the_id_token_only_for_the_same_account(self) -> None:
        del self.provider.claims["email"]
        self.provider.metadata["userinfo_endpoint"] = f"{ISSUER}/userinfo"
        self.provider.userinfo = {"sub": "1", "email": "ada@example.com", "email_verified": True, "groups": ["shop"]}
        person = self.result(self.accounts.identify(LOGIN, "c", ""))
        self.assertEqual(person, Person("ada@example.com", "1", {"shop": True}))
        self.assertEqual(self.provider.headers["/userinfo"]["authorization"], "bearer a")
        self.provider.userinfo["sub"] = "2"
        self.assertIn("no valid email address", self.failure(self.accounts.identify(LOGIN, "c", "")))

    def test_userinfo_verifies_only_the_address_that_it_names(self) -> None:
        del self.provider.claims["email_verified"]
        self.provider.claims["groups"] = []
        self.provider.metadata["userinfo_endpoint"] = f"{ISSUER}/userinfo"
        self.provider.userinfo = {"sub": "1", "email": "ada@example.com", "email_verified": True}
        self.assertEqual(self.result(self.accounts.identify(LOGIN, "c", "")).email, "ada@example.com")
        for email, verified in (("ada@example.com", False), ("eve@example.com", True)):
            self.provider.userinfo.update(email=email, email_verified=verified)
            self.assertIn("login.trusted_email_domains", self.failure(self.accounts.identify(LOGIN, "c", "")))
        trusting = self.make(trusted_email_domains=("example.com",))
        self.assertEqual(self.result(trusting.identify(LOGIN, "c", "")).email, "ada@example.com")

    def test_answer_of_another_provider_is_refused(self) -> None:
        self.assertIn("not from 'http://id", self.failure(self.accounts.identify(LOGIN, "c", "https://evil.test")))
        self.provider.metadata["authorization_response_iss_parameter_supported"] = True
        accounts = self.make()
        self.assertIn("not from 'http://id", self.failure(accounts.identify(LOGIN, "c", "")))
        self.assertEqual(self.provider.forms, [])
        self.assertIsInstance(self.result(accounts.identify(LOGIN, "c", ISSUER)), Person)

    def test_refused_code_is_explained(self) -> None:
        self.provider.refusal = {"error": "invalid_client", "error_description": "unknown client"}
        found = self.failure(self.accounts.identify(LOGIN, "c", ""))
        self.assertEqual(found, "id.example.com refuses the code: invalid_client: unknown client")

    def test_new_key_of_the_provider_is_fetched(self) -> None:
        self.result(self.accounts.identify(LOGIN, "c", ""))
        self.provider.key, self.provider.kid = "EdDSA", "2"
        self.result(self.accounts.identify(LOGIN, "c", ""))
        self.assertEqual(self.provider.paths.count("/jwks"), 2)

    def test_token_that_is_signed_with_the_client_secret_is_explained(self) -> None:
        self.result(self.accounts.identify(LOGIN, "c", ""))
        self.provider.key, self.provider.signer = "HS256", "s" * 64
        self.provider.published = "ES256"
        self.assertIn("signed with the client secret (HS256)", self.failure(self.accounts.identify(LOGIN, "c", "")))

    def test_forged_token_is_refused(self) -> None:
        self.result(self.accounts.identify(LOGIN, "c", ""))
        self.provider.signer = ec.generate_private_key(ec.SECP256R1())
        self.assertIn("cannot be verified", self.failure(self.accounts.identify(LOGIN, "c", "")))

    def test_metadata_are_read_once_an_hour_and_stay_valid_without_the_provider(self) -> None:
        both = [Deferred.fromCoroutine(self.accounts.login_url(LOGIN, "s")) for _ in range(2)]
        self.network.pump()
        for each in both:
            self.successResultOf(each)
        self.assertEqual(len(self.provider.paths), 1)
        self.provider.stop_listening()
        self.network.advance(MAX_AGE)
        self.result(self.accounts.login_url(LOGIN, "s"))

    def test_provider_that_cannot_be_used_is_asked_again_soon(self) -> None:
        for change, reason in [
            ({"issuer": "https://other"}, "it calls itself 'https://other'; write login.issuer like that"),
            ({"issuer": ISSUER + "/{tenantid}/v2.0"}, "set login.issuer to that of your own tenant"),
            ({"issuer": ISSUER, "token_endpoint": None}, "its answer is malformed"),
        ]:
            self.provider.metadata.update(change)
            self.assertIn(reason, self.failure(self.accounts.login_url(LOGIN, "s")))
            self.network.advance(RETRY)
        self.provider.metadata["token_endpoint"] = f"{ISSUER}/token"
        self.assertIn(ISSUER, str(self.result(self.accounts.login_url(LOGIN, "s"))))

    def test_person_can_log_out_of_the_provider(self) -> None:
        self.assertEqual(self.result(self.accounts.logout_url()), "")
        self.provider.metadata["end_session_endpoint"] = f"{ISSUER}/logout"
        url = self.result(self.make().logout_url())
        self.assertEqual(parameters(str(url)), {"client_id": "pico"})
        url = self.result(self.make().logout_url("t"))
        self.assertEqual(
            parameters(str(url)), {"client_id": "pico", "id_token_hint": "t", "post_logout_redirect_uri": CALLBACK}
        )


class GitHubTests(ProviderTestCase):
    def setUp(self) -> None:
        super().setUp()
        config = Login(issuer="https://github.com", client_id="pico", client_secret="s")
        clock = self.network.host("node")
        self.accounts = GitHub(config, CALLBACK, self.client, clock, site=ISSUER, api=ISSUER)
        self.provider.others = {
            "/login/oauth/access_token": {"access_token": "a", "token_type": "bearer", "scope": "user:email"},
            "/user": {"id": 7, "login": "ada"},
            "/user/emails": [
                {"email": "ada@home.example", "primary": False, "verified": True},
                {"email": "ada@example.com", "primary": True, "verified": True},
            ],
            "/user/orgs": [{"login": "acme"}],
            "/user/teams": [{"slug": "ops", "organization": {"login": "acme"}}],
        }

    def identify(self, *groups: str) -> object:
        login = replace(LOGIN, note=replace(LOGIN.note, groups=groups))
        return self.result(self.accounts.identify(login, "c", ""))

    def test_person_has_the_primary_address_and_teams_as_groups(self) -> None:
        self.assertEqual(self.identify(), Person("ada@example.com", "7"))
        self.assertNotIn("/user/teams", self.provider.paths)
        person = Person("ada@example.com", "7", {"acme": True, "acme/ops": True, "acme/dev": False})
        self.assertEqual(self.identify("acme", "acme/ops", "acme/dev"), person)
        self.assertEqual(self.provider.headers["/user"]["authorization"], "bearer a")

    def test_names_ignore_case_and_lists_have_a_limited_number_of_pages(self) -> None:
        self.provider.pages["/user/orgs"] = [[{"login": f"Org{number}"}] for number in range(1, MAX_PAGES + 2)]
        groups = {"org1": True, f"ORG{MAX_PAGES}": True, f"Org{MAX_PAGES + 1}": False, "Acme/Ops": True}
        self.assertEqual(self.identify(*groups).groups, groups)

    def test_browser_goes_there_with_a_challenge(self) -> None:
        url = self.result(self.accounts.login_url(LOGIN, "state"))
        self.assertEqual(
            parameters(url),
            {
                "client_id": "pico",
                "redirect_uri": CALLBACK,
                "scope": "user:email read:org",
                "state": "state",
                "code_challenge": LOGIN.challenge,
                "code_challenge_method": "S256",
            },
        )

    def test_refusals_are_explained(self) -> None:
        self.provider.others["/user/emails"][1]["verified"] = False
        self.assertEqual(self.identify("acme"), Person("", "7", {"acme": True}, "ada@example.com"))
        self.assertIn("has not verified", self.failure(self.accounts.identify(LOGIN, "c", "")))
        del self.provider.others["/user"]
        self.assertIn("/user responded with status 404", self.failure(self.accounts.identify(LOGIN, "c", "")))
        self.provider.others["/login/oauth/access_token"] = {"error": "bad_verification_code"}
        self.assertIn("bad_verification_code", self.failure(self.accounts.identify(LOGIN, "c", "")))
