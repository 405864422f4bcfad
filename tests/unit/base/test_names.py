"""Tests for :mod:`pico.base.names`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import (
    DEFAULT_TENANT,
    EndpointKey,
    TenantId,
    host_of_key,
    is_host,
    is_public_host,
    key_of_host,
    split_name,
    tenant_header,
    tenant_header_value,
)


class EndpointKeyTests(SynchronousTestCase):
    def test_keys_are_equal_if_tenant_and_endpoint_are(self) -> None:
        key = EndpointKey(TenantId("t"), "e")
        for other, equal in (
            (EndpointKey(TenantId("t"), "e"), True),
            (EndpointKey(TenantId("t"), "f"), False),
            (EndpointKey(DEFAULT_TENANT, "e"), False),
            (EndpointKey(DEFAULT_TENANT, "t/e"), False),
            ("t/e", False),
        ):
            self.assertEqual(key == other, equal, other)


class HostTests(SynchronousTestCase):
    def test_host_may_be_valid_for_browsers_and_public(self) -> None:
        for name, for_browsers, public in (
            ("app.example.com", True, True),
            ("xn--bcher-kva.example", True, True),
            ("app", True, False),
            ("my_app.example.com", True, False),
            ("-app.example.com", True, False),
            ("App.example.com", False, False),
            ("app..com", False, False),
            ("app.example.com.", False, False),
            (f"{'a' * 63}.com", True, True),
            (f"{'a' * 64}.com", False, False),
            (f"{'a.' * 126}a", True, True),
            (f"{'a.' * 126}ab", False, False),
            ("", False, False),
            ("a.com\n", False, False),
        ):
            self.assertEqual((is_host(name), is_public_host(name)), (for_browsers, public), name)


class HostnameTests(SynchronousTestCase):
    def test_last_of_several_labels_is_always_the_tenant(self):
        for name, host in (
            ("acme/db", "db.acme"),
            ("acme/one.device", "one.device.acme"),
            ("acme/db.globex", "db.globex.acme"),
            ("db", "db"),
            ("db.globex", "x--db-2eglobex"),
            ("Acme/db", "db.x---41cme"),
            ("a.b/db", "db.x--a-2eb"),
            ("*/Admin", "x---41dmin.x---2a"),
            ("Müller GmbH/db", "db.x---4d-c3-bcller-20-47mb-48"),
            ("x--a/db", "db.x--x-2d-2da"),
        ):
            self.assertEqual((host_of_key(split_name(name)), key_of_host(host.upper())), (host, split_name(name)))

    def test_each_endpoint_has_at_most_one_hostname(self):
        self.assertEqual(host_of_key(split_name("Ü" * 11 + "/db")), "")
        for host in (
            "",
            ".",
            "db..acme",
            ".acme",
            "db.x--acme",
            "x--db",
            "db.x--",
            "db.x--a-2fb",
            "db.x---ff",
            "d b",
            "\u212a",
        ):
            self.assertIsNone(key_of_host(host), host)

    def test_header_carries_every_tenant(self):
        for tenant in ("acme", "Müller GmbH", " a ", "a%20b", "*"):
            value = tenant_header_value(tenant)
            self.assertEqual(tenant_header(lambda name, value=value: value.strip().encode("ascii")), tenant.encode())
