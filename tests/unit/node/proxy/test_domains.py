"""Tests for :mod:`pico.node.proxy.domains`."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import EndpointKey, TenantId, split_device_host
from pico.errors import ConfigError
from pico.node.proxy.domains import MAX_HOSTS, Domains, access_lines

#: Of a device address.
KEY = "k7m2q9xw4tn3hc5vd8"


def domains(**words: Sequence[str]) -> Domains:
    """Make the domains of tenants; those of the default tenant are called ``node``."""
    return Domains((f"{name}.domains", TenantId("" if name == "node" else name), each) for name, each in words.items())


class DomainsTests(SynchronousTestCase):
    def find(self, found: Domains, host: str) -> tuple[str, list[str]]:
        route = found.find(host.encode())
        return route.tenant, list(route.endpoints)

    def test_host_belongs_to_the_most_specific_domain(self) -> None:
        found = domains(
            node=["*.example.com", "www.customer.com=site"],
            acme=["*.acme.example.com", "app.customer.com=app", "*.customer.com=rest"],
            others=["*"],
        )
        for host, route in [
            ("api.example.com", ("", ["api"])),
            ("API.Example.com.:8000", ("", ["api"])),
            ("acme.example.com", ("", ["acme"])),
            ("api.acme.example.com", ("acme", ["api"])),
            ("www.customer.com", ("", ["site"])),
            ("app.customer.com", ("acme", ["app"])),
            ("x.app.customer.com", ("acme", ["rest"])),
            ("shop.customer.org", ("others", ["shop.customer.org", "*.customer.org", "*.org"])),
            ("example.com", ("others", ["example.com", "*.com"])),
        ]:
            self.assertEqual(self.find(found, host), route, host)
            self.assertEqual(self.find(found, host), route, host)

    def test_device_address_leads_where_its_plain_host_does(self) -> None:
        found = domains(
            node=["*.example.com", f"own--{KEY}.example.com=own"],
            acme=["*.acme.example.com", "app.customer.com=App", "*.site.com=site"],
            beta=["shop.shared.com=shop"],
            others=["*.shared.com"],
        )
        for host, tenant, endpoints, literal in [
            (f"Photos--{KEY.upper()}.example.com:8443", "", ["photos"], f"photos--{KEY}"),
            (f"a--b--{KEY}.example.com", "", ["a--b"], f"a--b--{KEY}"),
            (f"a--{KEY}.b.acme.example.com", "acme", ["a.b", "*.b"], f"a--{KEY}.b"),
            (f"app--{KEY}.customer.com", "acme", ["App"], ""),
            (f"www--{KEY}.site.com", "acme", ["site"], ""),
            # Not for others, and no device addresses
            (f"shop--{KEY}.shared.com", "others", [f"shop--{KEY}"], None),
            (f"own--{KEY}.example.com", "", ["own"], None),
            (f"photos--{KEY}x.example.com", "", [f"photos--{KEY}x"], None),
            (f"photos--{KEY[1:]}1.example.com", "", [f"photos--{KEY[1:]}1"], None),
            (f"xn--{KEY}.example.com", "", [f"xn--{KEY}"], None),
            (f"photos--{KEY}.other.com", "", [], None),
        ]:
            self.assertEqual(self.find(found, host), (tenant, endpoints), host)
            self.assertEqual(found.find(host.encode()).literal, literal, host)
        self.assertEqual(self.find(domains(), f"photos--{KEY}.localhost"), ("", ["photos"]))
        # An endpoint may have such a name.
        self.assertEqual(found.host_of(EndpointKey(TenantId(""), f"a--{KEY}")), f"a--{KEY}.example.com")

    def test_agent_learns_whether_there_can_be_device_addresses(self) -> None:
        node, shared = domains(node=["*.example.com"]), domains(beta=["shop.shared.com=shop"], others=["*.shared.com"])
        asked = []

        def certified(host: str) -> bool:
            asked.append(host)
            return len(asked) > 1

        for found, tenant, expected in (
            (node, "", b"certificate"),
            (node, "", b"yes"),
            (domains(), "", b"yes"),
            (shared, "beta", None),
            (node, "unknown", None),
        ):
            key = EndpointKey(TenantId(tenant), "shop")
            lines = access_lines(key, found, "", needs_token=False, has_certificate=certified)
            private = dict(line.split(b": ") for line in lines).get(b"x-pico-proxy-private")
            self.assertEqual(private, expected, tenant)
        self.assertEqual(len(asked), 2)
        self.assertEqual(split_device_host(asked[0])[0], "shop.example.com")

    def test_domain_is_shared_if_several_tenants_have_hosts_there(self) -> None:
        found = domains(node=["*.example.com"], acme=["*.acme.example.com", "acme.org=app"], beta=["*.notacme.org"])
        shared = [name for name in ("example.com", "acme.example.com", "acme.org", "x.org") if found.is_shared(name)]
        self.assertEqual(shared, ["example.com"])

    def test_hosts_in_the_domains_are_owned(self) -> None:
        found = domains(node=["*.example.com", "www.customer.com=site"])
        for host, owned in [
            ("api.example.com", True),
            ("www.customer.com", True),
            ("example.com", False),
            ("customer.com", False),
            ("203.0.113.7", False),
            ("localhost", False),
        ]:
            self.assertEqual(found.owns(host), owned, host)

    def test_endpoint_has_a_host_if_a_domain_leads_to_it(self) -> None:
        found = domains(
            node=["*.example.com"],
            acme=["*.shop.com=shop", "*.acme.example.com", "app.customer.com=App", "taken.others.com=x"],
            others=["*.others.com"],
            custom=["app.custom.com=app"],
        )
        for tenant, endpoint, host in [
            ("", "api", "api.example.com"),
            ("", "acme", "acme.example.com"),
            ("acme", "api", "api.acme.example.com"),
            ("acme", "a.b", "a.b.acme.example.com"),
            ("acme", "App", "app.customer.com"),
            ("acme", "Api", ""),
            ("acme", "*.previews", ""),
            ("acme", "ä", ""),
            ("others", "api", "api.others.com"),
            ("others", "taken", ""),
            ("custom", "app", "app.custom.com"),
            ("custom", "api", ""),
            ("unknown", "api", ""),
        ]:
            self.assertEqual(found.host_of(EndpointKey(TenantId(tenant), endpoint)), host, (tenant, endpoint))

    def test_wildcard_endpoints_serve_what_is_below_them(self) -> None:
        found = domains(node=["*.example.com"])
        for name, endpoints in [
            ("a.b.previews", ["a.b.previews", "*.b.previews", "*.previews"]),
            (".previews", []),
            ("a..previews", []),
            (".".join("123456789"), []),
        ]:
            self.assertEqual(self.find(found, f"{name}.example.com"), ("", endpoints), name)

    def test_other_hosts_name_an_endpoint_only_if_no_domain_is_configured(self) -> None:
        self.assertEqual(self.find(domains(node=[], acme=[]), "app.other.com"), ("", ["app"]))
        for configured in ({"acme": ["*.acme.example.com"]}, {"node": ["app.customer.com=app"]}, {"node": ["*.x.com"]}):
            self.assertEqual(self.find(domains(**configured), "app.other.com"), ("", []), configured)

    def test_addresses_and_single_names_belong_to_no_domain(self) -> None:
        found = domains(node=["*.example.com"], others=["*"])
        for host in ("10.0.0.1:8000", "[::1]:8000", "localhost", "", "a" * 300 + ".com"):
            self.assertEqual(self.find(found, host), ("", []), host)

    def test_without_domains_the_first_of_two_or_more_labels_names_the_endpoint(self) -> None:
        found = domains()
        for host, label in [
            ("my-endpoint.piko.com:9000", "my-endpoint"),
            ("A.B", "a"),
            ("foo", ""),
            (".foo", ""),
            ("10.0.0.1", ""),
            ("10.0.0.1.nip.io", "10"),
            ("1.example.com", "1"),
            ("127.0.0.1.", ""),
            ("localhost.", ""),
            ("Shop.example.com.:80", "shop"),
            ("[fe80::1.2]", ""),
            ("[::ffff:1.2.3.4]:80", ""),
            ("", ""),
            ("e" * 256 + ".b", ""),
        ]:
            self.assertEqual(self.find(found, host), ("", [label] if label else []), host)

    def test_domain_belongs_to_one_tenant(self) -> None:
        for words, problem in [
            ({"a": ["*.x.com"], "b": ["*.x.com=e"]}, "b.domains: '\\*.x.com' is already in a.domains"),
            ({"a": ["x.com=e", "x.com=f"]}, "a.domains: 'x.com' is already in a.domains"),
            ({"a": ["*", "*.x.com"]}, "a.domains: '\\*' cannot be combined with other wildcards"),
        ]:
            with self.assertRaisesRegex(ConfigError, problem):
                domains(**words)
        domains(a=["x.com=e", "*.x.com", "*.y.com"], b=["*=e", "*.z.com"])

    def test_only_some_hosts_are_remembered(self) -> None:
        found = domains(node=["*.example.com"])
        for number in range(2 * MAX_HOSTS):
            found.find(b"%d.example.com" % number)
        self.assertEqual(self.find(found, "1.example.com"), ("", ["1"]))
