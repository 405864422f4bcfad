"""Tests for ``pico access``, ``pico link``, and the flags for access rules."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import urlsplit

import click
from twisted.trial.unittest import SynchronousTestCase

from pico.access.links import link_secret
from pico.access.sealed import LINK, Scope, Sealer
from pico.access.store import store_in
from pico.cli.agents.access import rules_in
from tests.unit.cli.invoking import Outcome, invoke

FILE = """\
listeners:
  - endpoint_id: shop
    addr: 3000
    access:
      - allow: everyone
        path: /static/*
      - deny: everyone
        path: /admin/*
      - allow: 10.0.0.0/8
      - password: otter
  - blog/4000
"""


class AccessCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.state = Path(self.mktemp()).absolute()
        self.state.mkdir()
        self.environment = {"STATE_DIRECTORY": str(self.state)}

    def run_pico(self, *arguments: str) -> Outcome:
        return invoke(*arguments, environment=self.environment)


class TestCommandTests(AccessCase):
    def test_line_that_decides_is_named(self) -> None:
        path = self.state / "agent.yaml"
        path.write_text(FILE)
        for url, client, expected in (
            ("https://shop.example.com/static/a.css", "203.0.113.9", f"allowed: {path}:5"),
            ("https://shop.example.com/admin/x?y=z", "10.0.0.1", f"refused with 403: {path}:7"),
            ("shop.example.com/static/..%2Fadmin", "10.0.0.1", "refused with 400: the path is ambiguous"),
            ("shop.example.com", "10.0.0.1", f"allowed: {path}:9"),
            ("shop.example.com", "203.0.113.9", f"needs a password: {path}:10"),
            ("blog.example.com", "203.0.113.9", "allowed: blog has no access rules"),
        ):
            result = self.run_pico("access", "test", str(path), url, "--from", client)
            self.assertEqual((result.stdout, result.status), (expected + "\n", 0))
        for arguments, problem in (
            (["shop.example.com"], "add --from ADDRESS"),
            (["www.example.com"], "must begin with the name of an endpoint: shop or blog"),
            (["http://[shop/"], "URL: Invalid IPv6 URL"),
            (["shop.example.com", "--from", "office"], "--from: 'office' is not an IP address"),
            (["shop.example.com", "--from", "127.0.0"], "--from: '127.0.0' is not an IP address"),
        ):
            result = self.run_pico("access", "test", str(path), *arguments)
            self.assertEqual((result.status, result.stdout), (2, ""))
            self.assertIn(problem, result.stderr)

    def test_host_must_name_the_endpoint_even_if_there_is_only_one(self) -> None:
        path = self.state / "agent.yaml"
        path.write_text("listeners: [{endpoint_id: Shop, addr: 3000, access: [{allow: everyone}]}]")
        result = self.run_pico("access", "test", str(path), "http://shpo.localhost:8000/")
        self.assertIn("URL: the host must begin with the name of an endpoint: Shop", result.stderr)
        result = self.run_pico("access", "test", str(path), "http://shop.localhost:8000/")
        self.assertEqual(result.stdout, f"allowed: {path}:1\n")

    def test_rules_of_a_node_and_its_tenants_decide(self) -> None:
        path = self.state / "pico.yaml"
        path.write_text("""\
proxy: {domains: ["*.example.com", www.example.org=wiki-internal]}
access:
  "*-internal":
    - allow: 10.0.0.0/8
  shop:
    - deny: everyone
      path: /admin/*
    - allow: everyone
tenants:
  - id: acme
    domains: ["*.acme.example"]
    access:
      shop:
        - deny: everyone
""")
        for url, expected in (
            ("wiki-internal.example.com", "refused with 403: no rule fits"),
            ("www.example.org", "refused with 403: no rule fits"),
            ("shop.example.com/admin/x", f"refused with 403: {path}:6"),
            ("shop.example.com", f"allowed: {path}:8"),
            ("shop.acme.example", f"refused with 403: {path}:14"),
            ("blog.example.com", "allowed: blog has no access rules"),
        ):
            result = self.run_pico("access", "test", str(path), url, "--from", "203.0.113.9")
            self.assertEqual((result.stdout, result.status), (expected + "\n", 0), result.stderr)
        result = self.run_pico("access", "test", str(path), "shop.example.net")
        self.assertIn("URL: the host names no endpoint of this node", result.stderr)


class LinkTests(AccessCase):
    def test_link_opens_the_endpoint_until_it_ends(self) -> None:
        store_in(str(self.state)).note("acme", "shop", url="https://shop.example.com:8443")
        result = self.run_pico("link", "shop", "--tenant", "acme", "--expires", "2h")
        link = urlsplit(result.stdout.strip())
        self.assertEqual((link.netloc, link.path, link.query[:9]), ("shop.example.com:8443", "/", "pico-key="))
        sealer = Sealer(store_in(str(self.state)).secret)
        scope = Scope("acme", "shop", "shop.example.com")
        grant = sealer.open(LINK, link.query[9:], scope, "", 0)
        assert grant is not None
        self.assertIn(round(grant.ends - grant.began), (7199, 7200, 7201))
        self.assertEqual(self.run_pico("link", "end", "shop", "--tenant", "acme").status, 0)
        notes = store_in(str(self.state)).find("acme", "shop")
        assert notes is not None
        self.assertGreater(notes.links_ended, grant.began)

    def test_link_names_its_rule_if_there_are_several(self) -> None:
        store = store_in(str(self.state))
        store.note("", "shop", url="https://shop.example.com", link_paths=("/admin/*", "/*"))
        for flags, path, said in (((), "/*", "does not open /admin/*"), (("--path", "/admin"), "/admin/*", "")):
            result = self.run_pico("link", "shop", *flags)
            key = urlsplit(result.stdout.strip()).query[9:]
            self.assertTrue(store.sealer().open(LINK, key, Scope("", "shop", "shop.example.com"), link_secret(path), 0))
            self.assertIn(said, result.stderr)
        for wrong in ("/billing", ""):
            self.assertIn("one of these: /admin/*", self.run_pico("link", "shop", "--path", wrong).stderr)

    def test_link_has_the_key_that_agents_on_several_machines_share(self) -> None:
        store_in(str(self.state)).note("", "shop", url="https://shop.example.com", key="shared")
        link = urlsplit(self.run_pico("link", "shop").stdout.strip())
        scope = Scope("", "shop", "shop.example.com")
        for key, valid in (("shared", True), ("other", False), ("", False)):
            grant = store_in("").sealer(key).open(LINK, link.query[9:], scope, "", 0)
            self.assertEqual(grant is not None, valid, key)

    def test_device_has_an_address_until_it_is_ended(self) -> None:
        store = store_in(str(self.state))
        store.note("acme", "photos", url="https://photos.example.com:8443", private="yes")
        device, tenant = ("--device", "Ada's phone"), ("--tenant", "acme")
        first = self.run_pico("link", "photos", *device, *tenant).stdout
        self.assertRegex(first, r"^https://photos--[a-z2-90]{18}\.example\.com:8443\n$")
        self.assertEqual(self.run_pico("link", "photos", *device, *tenant).stdout, first)
        other = self.run_pico("link", "photos", "--device", "Grace", *tenant).stdout
        self.assertNotEqual(other, first)
        store.record_use("acme", "photos", "Grace", 1_800_000_000)
        shown = self.run_pico("link", "list", "photos", *tenant).stdout
        self.assertRegex(shown, r"^Ada's phone: not used yet\nGrace: last used 2027-01-1\d \d\d:\d\d\n$")

        result = self.run_pico("link", "end", "photos", *device, *tenant)
        self.assertEqual(result.stdout, "the address of Ada's phone to photos has ended\n")
        notes = store.find("acme", "photos")
        assert notes is not None
        self.assertEqual((list(notes.devices), notes.links_ended), (["Grace"], 0))
        self.assertIn("there are: 'Grace'", self.run_pico("link", "end", "photos", *device, *tenant).stderr)
        self.assertNotEqual(self.run_pico("link", "photos", *device, *tenant).stdout, first)
        self.run_pico("link", "end", "photos", *tenant)
        self.assertEqual(self.run_pico("link", "list", "photos", *tenant).stdout, "photos has no devices\n")
        self.assertIn("name the endpoint, as in: pico link list shop", self.run_pico("link", "list").stderr)

    def test_address_of_a_device_never_moves_to_another_rule(self) -> None:
        store = store_in(str(self.state))
        store.note("", "shop", url="https://shop.example.com", private="yes", link_paths=("/admin/*", "/*"))
        self.assertEqual(self.run_pico("link", "shop", "--device", "phone").status, 0)
        before = store.find("", "shop")
        result = self.run_pico("link", "shop", "--device", "phone", "--path", "/admin/*")
        self.assertEqual((result.status, result.stdout), (1, ""))
        self.assertIn("'phone' already has an address for /*; choose another name", result.stderr)
        self.assertEqual(store_in(str(self.state)).find("", "shop"), before)

    def test_damaged_record_is_reported(self) -> None:
        store_in(str(self.state)).note("", "shop", url="https://shop.example.com")
        next(self.state.glob("access/*.json")).write_text("{")
        self.assertIn("is missing or damaged; restart its agent", self.run_pico("link", "shop").stderr)

    def test_address_is_the_same_on_machines_that_share_a_key(self) -> None:
        found = []
        for key in ("shared", "shared", "other"):
            self.setUp()
            store_in(str(self.state)).note("", "photos", url="https://photos.example.com", private="yes", key=key)
            found.append(self.run_pico("link", "photos", "--device", "phone").stdout)
        self.assertEqual(found[0], found[1])
        self.assertNotEqual(found[0], found[2])

    def test_reason_why_there_can_be_no_device_address_is_named(self) -> None:
        store = store_in(str(self.state))
        for name, private, problem in (
            ("photos", "", "the node does not know device addresses; update it"),
            ("photos", "certificate", "need a certificate for *.example.com; add one to proxy.tls"),
            ("a" * 44, "yes", "its name may have 43 characters"),
        ):
            store.note("", name, url=f"https://{name}.example.com", private=private)
            result = self.run_pico("link", name, "--device", "phone")
            self.assertEqual((result.status, result.stdout), (1, ""))
            self.assertIn(problem, result.stderr)
        result = self.run_pico("link", "photos", "--device", "phone", "--expires", "2h")
        self.assertIn("--expires: device addresses work until revoked", result.stderr)

    def test_link_needs_an_endpoint_that_was_served_here(self) -> None:
        self.assertIn("has served 'shop' with a password; start one: ", self.run_pico("link", "shop").stderr)
        for words in (["shop"], ["end", "shop"]):
            self.assertIn("--device: it is empty", self.run_pico("link", *words, "--device", "").stderr)
        self.assertIn("replace {name} with the agent's name", self.run_pico("link", "{name}-api").stderr)
        for words in ([], ["end"], ["a", "b"]):
            self.assertIn("name one endpoint", self.run_pico("link", *words).stderr)
        for words in (["http://shop.localhost:8000/"], ["end", "https://shop.example.com"]):
            result = self.run_pico("link", *words)
            self.assertEqual(result.status, 2)
            self.assertIn("write the name of the endpoint instead of its URL; it is probably 'shop'", result.stderr)


class FlagTests(AccessCase):
    def test_flags_become_rules(self) -> None:
        path = self.state / "password"
        path.write_text("otter\n")
        rules, made = rules_in({"allow": ("10.0.0.1", "10.0.1.0/24"), "password_file": str(path)}, "", "shop")
        self.assertEqual(
            [(rule.allow, rule.password) for rule in rules], [(("10.0.0.1", "10.0.1.0/24"), ""), ((), "otter")]
        )
        self.assertEqual((made, rules_in({}, "", "shop")), ("", ((), "")))

    def test_values_that_cannot_be_used_are_refused(self) -> None:
        empty = self.state / "empty"
        empty.write_text("\n")
        for values, problem in (
            ({"allow": ("friends",)}, "--allow: 'friends' is not an IP address"),
            ({"allow": ("",)}, "--allow: it is empty; leave it out to let everyone in"),
            ({"allow": ("10.0.0.0/8", "")}, "--allow: it is empty"),
            ({"login": ("", "")}, "--login: it is empty"),
            ({"password_file": str(empty)}, "is empty"),
            ({"password_file": str(self.state / "missing")}, "cannot read"),
        ):
            error = self.assertRaises(click.UsageError, rules_in, values, "", "shop")
            self.assertIn(problem, error.message)

    def test_password_is_always_the_same_for_an_endpoint_and_differs_from_others(self) -> None:
        made = [store_in(str(self.state)).password_for("", name) for name in ("shop", "shop", "blog")]
        self.assertEqual(made[0], made[1])
        self.assertNotEqual(made[0], made[2])
        self.assertRegex(made[0], r"^[a-z]+-[a-z]+-[a-z0-9]{4}$")
