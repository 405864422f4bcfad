"""Tests for :class:`pico.node.server.certificates.Permissions`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.config.cluster import Cluster
from pico.config.proxy import Proxy
from pico.config.sections import TLS
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.node.acme.service import Permission
from pico.node.proxy.domains import Domains
from pico.node.server.certificates import Permissions, uses_automatic_certificates

SERVED = {EndpointKey(DEFAULT_TENANT, name) for name in ("web", "shop", "*.preview")}


class PermissionTests(SynchronousTestCase):
    def test_hosts_of_served_endpoints_get_certificates_and_those_that_clients_invent_count_as_such(self) -> None:
        words = ("*.example.com", "*.example.org=shop", "customer.org=shop", "*.gone.org=gone")
        domains = Domains([("proxy.domains", DEFAULT_TENANT, words)])
        permitted = Permissions(lambda: domains, SERVED.__contains__, own_hosts=["example.com"])
        for name, invented in {
            "example.com": False,
            "web.example.com": False,
            "customer.org": False,
            "1.preview.example.com": True,
            "anything.example.org": True,
            "shop.example.org": True,
        }.items():
            self.assertEqual(permitted(name), Permission(name, invented), name)
        for name in ("api.example.com", "a.gone.org", "other.org", "web_.example.com", "com", "", "10.0.0.1"):
            self.assertIsNone(permitted(name), name)

    def test_device_addresses_get_no_certificate_of_their_own(self) -> None:
        key = "k7m2q9xw4tn3hc5vd8"
        domains = Domains([("proxy.domains", DEFAULT_TENANT, ("*.example.com", "*.example.org=shop"))])
        served = {*SERVED, EndpointKey(DEFAULT_TENANT, f"blog--{key}")}
        permitted = Permissions(lambda: domains, served.__contains__)
        for host in (f"shop--{key}.example.com", f"a--{key}.preview.example.com", f"www--{key}.example.org"):
            self.assertIsNone(permitted(host), host)
        endpoint = f"blog--{key}.example.com"
        self.assertEqual(permitted(endpoint), Permission(endpoint, invented=False))
        permitted = Permissions(lambda: domains, served.__contains__, wildcards=True)
        self.assertEqual(permitted(f"shop--{key}.example.com"), Permission("*.example.com"))

    def test_a_domain_for_all_hosts_does_not_permit_any_number_of_certificates(self) -> None:
        domains = Domains([("proxy.domains", DEFAULT_TENANT, ("*=shop",))])
        permitted = Permissions(lambda: domains, SERVED.__contains__)
        self.assertEqual(permitted("a.evil.test"), Permission("a.evil.test", invented=True))

    def test_a_wildcard_certificate_serves_everything_below_a_domain(self) -> None:
        domains = Domains([("proxy.domains", DEFAULT_TENANT, ("*.example.com", "app.customer.org=shop"))])
        permitted = Permissions(lambda: domains, SERVED.__contains__, wildcards=True)
        for name, expected in {
            "unknown.example.com": Permission("*.example.com"),
            "example.com": Permission("*.example.com"),
            "app.customer.org": Permission("app.customer.org"),
            "example.org": None,
        }.items():
            self.assertEqual(permitted(name), expected, name)

    def test_missing_settings_are_named(self) -> None:
        tls, domains = TLS(auto=True), ("*.example.com",)
        for config, problem in (
            (ServerConfig(proxy=Proxy(tls=tls), state_dir="/x"), "proxy.tls.auto: needs proxy.domains"),
            (ServerConfig(proxy=Proxy(tls=tls, domains=domains)), "proxy.tls.auto: needs state_dir"),
            (
                ServerConfig(proxy=Proxy(tls=tls, domains=domains), state_dir="/x", cluster=Cluster(join=("a",))),
                "proxy.tls.auto: needs cluster.secret_keys",
            ),
        ):
            error = self.assertRaises(ConfigError, uses_automatic_certificates, config)
            self.assertIn(problem, str(error))
        self.assertFalse(uses_automatic_certificates(ServerConfig()))

    def test_owner_of_a_host_matters_if_others_need_certificates_for_the_same_domain(self) -> None:
        domains = Domains(
            [
                ("proxy.domains", DEFAULT_TENANT, ["*.example.com"]),
                ("tenants[0].domains", TenantId("acme"), ["*.acme.example.com", "*.acme.org"]),
            ]
        )
        owners = {EndpointKey(DEFAULT_TENANT, "shop"): "anna", EndpointKey(DEFAULT_TENANT, "*.previews"): ""}

        def owner_of(key: EndpointKey) -> str | None:
            return key.tenant or owners.get(key)

        permitted = Permissions(lambda: domains, lambda key: True, own_hosts=["www.example.com"], owner_of=owner_of)
        for host, owner in [
            ("shop.example.com", "anna"),
            ("new.previews.example.com", ""),
            ("api.acme.example.com", "acme"),
            ("api.acme.org", ""),
            ("www.example.com", ""),
            ("*.example.com", ""),
            # Another node knows it already.
            ("unknown.example.com", "?"),
        ]:
            self.assertEqual(permitted.owner(host), owner, host)
