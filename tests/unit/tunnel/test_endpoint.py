from __future__ import annotations

import os
import re

from twisted.trial.unittest import SynchronousTestCase

from pico.config.addresses import parse_service
from pico.tunnel.endpoint import Link, default_name, link_to, name_for_browsers, readable_name
from pico.tunnel.handshake import ProxyAddress


class DefaultNameTests(SynchronousTestCase):
    def test_names_are_readable_and_fit_into_a_host(self) -> None:
        names = {readable_name(str(seed)) for seed in range(1000)}
        self.assertEqual(len(names), 1000)
        for name in names:
            self.assertRegex(name, "^[a-z]+-[a-z]+-[a-z0-9]{4}$")

    def test_name_stays_the_same_for_a_directory_and_service(self) -> None:
        here = os.getcwd()
        self.addCleanup(os.chdir, here)
        name = default_name(parse_service("3000"))
        self.assertEqual(default_name(parse_service("localhost:3000")), name)
        self.assertNotEqual(default_name(parse_service("3001")), name)
        os.chdir("/")
        self.assertNotEqual(default_name(parse_service("3000")), name)


class NameForBrowsersTests(SynchronousTestCase):
    def test_name_that_no_host_can_have_gets_a_similar_one(self) -> None:
        for name, similar in {
            "myapp": "",
            "my-app_2": "",
            "app.customer.com": "",
            "*.previews": "",
            "MyApp": "myapp",
            "my app": "my-app",
            " Crème brûlée! ": "creme-brulee",
            "a..b": "a-b",
            "x" * 64: "x" * 63,
            "日本": "app",
        }.items():
            self.assertEqual(name_for_browsers(name), similar, name)
            self.assertEqual(name_for_browsers(similar or "e"), "")
            self.assertTrue(re.fullmatch("[a-z0-9-]*", similar))


class LinkTests(SynchronousTestCase):
    def test_link_is_what_the_node_says_or_a_name_on_this_machine(self) -> None:
        token = {"Authorization": "Bearer TOKEN"}
        by_header = {"x-pico-endpoint": "e"}
        for url, proxy, expected in (
            ("http://localhost:8001", ProxyAddress(), Link("http://e.localhost:8000")),
            ("http://127.0.0.1:8001", ProxyAddress(80), Link("http://e.localhost")),
            ("http://[::1]:8001", ProxyAddress(9000, secure=True), Link("https://e.localhost:9000")),
            ("http://localhost:8001", ProxyAddress(needs="token"), Link("http://e.localhost:8000", token)),
            (
                "https://example.com",
                ProxyAddress(443, secure=True, host="e.example.com"),
                Link("https://e.example.com"),
            ),
            ("http://localhost:8001", ProxyAddress(8000, host="e.acme.example"), Link("http://e.acme.example:8000")),
            ("http://node:8001", ProxyAddress(), Link("http://node:8000", by_header)),
            # A port for this endpoint alone.
            ("http://node:8001", ProxyAddress(5432, protocol="tcp", needs="token"), Link("tcp://node:5432")),
            ("http://node:8001", ProxyAddress(5432, host="e.example", protocol="udp"), Link("udp://e.example:5432")),
            (
                "http://node:8001",
                ProxyAddress(needs="token"),
                Link("http://node:8000", {**by_header, **token, "x-pico-tenant-id": "acme"}),
            ),
            (
                "http://localhost:8001",
                ProxyAddress(needs="host"),
                Link("http://localhost:8000", by_header, "no host leads to it; set tenants[].domains on the node"),
            ),
        ):
            self.assertEqual(link_to("e", url, proxy, "acme"), expected)
        link = link_to("My.App", "http://localhost:8001", ProxyAddress())
        self.assertEqual(link, Link("http://localhost:8000", {"x-pico-endpoint": "My.App"}))
