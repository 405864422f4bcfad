"""Tests for :mod:`pico.node.admin.port` and the routes to drain a node."""

from __future__ import annotations

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from pico.base.metrics import Metrics
from pico.base.names import DEFAULT_TENANT, NodeId
from pico.errors import ConfigError, PicoError
from pico.net.pages.site import PageRequest
from pico.node.admin.forward import AdminForwarder
from pico.node.admin.port import AdminAccess, drain_actions, make_admin_site, parse_networks
from pico.node.interfaces import Identity, NodeStatus
from pico.node.server.verifiers import AllowAll
from pico.testing import MemoryNetwork
from tests.log_events import keep_log_events
from tests.unit.node.admin.fake_node import FakeNode, Response, fetch, serve


class TokenHolders(AllowAll):
    """Accepts everyone as the holder of a token."""

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        return Identity(DEFAULT_TENANT, authorization=b"Bearer token")


class DrainTests(SynchronousTestCase):
    """Nodes "n1" and "n2", which know each other."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.changes: list[str] = []
        self.too_late = False
        self.operator = self.network.host("operator").address
        self.start("n1", self.operator)
        self.start("n2", self.network.host("n1").address)

    def start(self, name: str, *allow_control_from: str) -> None:
        node = FakeNode()
        other = "n2" if name == "n1" else "n1"
        node.known = [NodeStatus(NodeId(each), "active", "", f"{each}:8002", {"e": 3}) for each in (name, other)]

        def change(what: str) -> bool:
            if self.too_late:
                raise PicoError("the node is stopping")
            self.changes.append(f"{name} {what}")
            return self.changes.count(f"{name} {what}") == 1

        access = AdminAccess(NodeId(name), allow_control_from, status=AllowAll(), operate=AllowAll())
        host = self.network.host(name)
        site = make_admin_site(
            node,
            node,
            node,
            Metrics(),
            clock=host,
            forward=AdminForwarder(node, host, host),
            actions=drain_actions(node, lambda: change("drain"), lambda: change("undrain")),
            check=access.check,
        )
        serve(self.network, site, name)

    def post(self, path: str, *headers: str, host: str = "n1") -> Response:
        return fetch(self.network, path, "POST", *headers, host=host)

    def assert_refused(self, response: Response, *words: str) -> None:
        self.assertEqual((response.status, self.changes), (403, []))
        for word in words:
            self.assertIn(word, response.body.decode())

    def test_response_says_whether_anything_changed(self) -> None:
        for name in ("drain", "undrain"):
            for changed in (True, False):
                response = self.post(f"/{name}")
                self.assertEqual(response.status, 200)
                self.assertEqual(response.json, {"id": "n1", "status": "active", "changed": changed, "upstreams": 3})
        self.assertEqual(self.changes, ["n1 drain"] * 2 + ["n1 undrain"] * 2)

    def test_other_methods_change_nothing(self) -> None:
        for method in ("GET", "HEAD", "PUT"):
            response = fetch(self.network, "/drain", method, host="n1")
            self.assertEqual((response.status, response.headers["allow"], self.changes), (405, "POST", []))

    def test_address_that_is_not_allowed_is_refused(self) -> None:
        self.assert_refused(self.post("/drain", host="n2"), "node n2", "admin.allow_control_from", self.operator)

    def test_web_pages_and_proxies_are_refused(self) -> None:
        for header, word in (
            ("Origin: http://localhost:8002", "web pages"),
            ("X-Forwarded-For: 127.0.0.1", "proxy"),
            ("Forwarded: for=127.0.0.1", "proxy"),
        ):
            self.assert_refused(self.post("/undrain", header), word)

    def test_commands_and_refusals_are_in_the_audit_log(self) -> None:
        events = keep_log_events(self)
        self.post("/drain?forward=n2")
        self.post("/undrain", "Origin: http://elsewhere")
        peers = self.operator, self.network.host("n1").address
        told = [
            f"info: POST /drain for node n2 requested by {peers[0]}",
            f"info: POST /drain for node n2 requested by {peers[1]}",
            f"info: admin: {peers[0]} refused: not permitted: node n1 does not accept this from web pages",
        ]
        self.assertEqual(events.messages("audit"), told)
        self.assertEqual([event.get("node") for event in events.events if "event" in event], ["n2", "n2", None])

    def test_change_that_comes_too_late_is_a_conflict(self) -> None:
        self.too_late = True
        response = self.post("/undrain")
        self.assertEqual(
            (response.status, response.json), (409, {"error": "too late", "detail": "the node is stopping"})
        )

    def test_request_is_forwarded_only_if_both_nodes_allow_it(self) -> None:
        response = self.post("/drain?forward=n2")
        self.assertEqual((response.status, self.changes), (200, ["n2 drain"]))
        self.changes.clear()
        self.assert_refused(self.post("/drain?forward=n1", host="n2"), "node n2", "admin.allow_control_from")
        self.assert_refused(self.post("/drain?forward=n2", "Origin: http://n1"), "web pages")

    def test_addresses_are_matched_against_networks(self) -> None:
        networks = ["10.0.0.0/8", "::1/128"]
        access = AdminAccess(NodeId("n"), networks, status=AllowAll(), operate=AllowAll())
        for peer, allowed in [
            ("10.1.2.3", True),
            ("11.1.2.3", False),
            ("::1", True),
            ("fe80::1%eth0", False),
            ("", False),
            ("unix", False),
        ]:
            request = PageRequest(method="POST", peer=peer)
            self.assertEqual(access.check(request) is request, allowed, peer)

    def test_other_addresses_of_this_machine_need_a_token(self) -> None:
        # To a container of rootless Podman, all clients seem to have its own address.
        for operate, allowed in ((AllowAll(), False), (TokenHolders(), True)):
            access = AdminAccess(NodeId("n"), ["127.0.0.1"], status=AllowAll(), operate=operate)
            request = PageRequest(method="POST", peer="10.0.2.100", own=True)
            self.assertEqual(access.check(request) is request, allowed)

    def test_without_addresses_this_machine_is_refused_too(self) -> None:
        access = AdminAccess(NodeId("n"), [], status=AllowAll(), operate=AllowAll())
        request = PageRequest(method="POST", peer="10.0.0.1", own=True)
        self.assertIsNot(access.check(request), request)

    def test_invalid_network_is_a_configuration_error(self) -> None:
        with self.assertRaisesRegex(ConfigError, "admin.allow_control_from: "):
            parse_networks(["nowhere"])
