from __future__ import annotations

from collections.abc import Callable

from twisted.trial.unittest import SynchronousTestCase

from pico.base.metrics import Metrics
from pico.base.names import DEFAULT_TENANT, NodeId, TenantId
from pico.errors import RemoteProtocolError
from pico.net.pages.routes import health_page
from pico.node.admin.dashboard import INTERVAL, MAX_OF_CLIENT, Dashboard
from pico.node.admin.forward import AdminForwarder
from pico.node.admin.overview import NodeOverview, Overview
from pico.node.admin.page import Frame, Selection, parts
from pico.node.admin.port import AdminAccess, make_admin_site
from pico.node.admin.sessions import DashboardSessions
from pico.node.interfaces import Identity, NodeStatus
from pico.testing import MemoryNetwork
from tests.unit.node.admin.fake_node import FakeNode, Request, Response, fetch, serve


class DashboardTests(SynchronousTestCase):
    """Nodes "n1" and "n2", which accept the tokens in ``self.tokens``, each for a tenant."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.nodes: dict[str, FakeNode] = {}
        self.tokens = {"all": "", "acme": "acme"}
        for name in ("n1", "n2"):
            self.start(name)

    def start(self, name: str) -> None:
        node, host = FakeNode(), self.network.host(name)
        self.nodes[name] = node
        other = "n2" if name == "n1" else "n1"
        node.known = [
            NodeStatus(NodeId(each), "active", "", f"{each}:8002", {"acme/e": 1, "f": 1}) for each in (name, other)
        ]
        access = AdminAccess(NodeId(name), (), status=self, operate=self)
        sessions = DashboardSessions(
            access.check,
            "c",
            secrets=[b"x" * 32],
            secure=False,
            api=health_page,
            has_token=lambda request: bool(self.verify(lambda name: request.header(name.decode()).encode())),
        )
        forward = AdminForwarder(node, host, host)

        def report(tenant: str) -> NodeOverview:
            return NodeOverview(name, self.network.clock.seconds(), 0, requests=[] if tenant else [120])

        dashboard = Dashboard(
            node, node, sessions, report=report, url_of=lambda name, local: "", forward=forward, clock=host
        )
        site = make_admin_site(
            node,
            node,
            node,
            Metrics(),
            clock=host,
            forward=forward,
            pages=dashboard.pages,
            actions=dashboard.actions,
            check=sessions.check,
        )
        serve(self.network, site, name)

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        """Verify a token, as of :class:`pico.node.interfaces.IVerifier`."""
        tenant = self.tokens.get(header(b"authorization").decode().removeprefix("Bearer "))
        if tenant is None:
            raise RemoteProtocolError(401, "invalid token", "get another one")
        return Identity(TenantId(tenant) if tenant else DEFAULT_TENANT)

    def fetch(self, path: str = "/dashboard", *headers: str, method: str = "GET") -> Response:
        return fetch(self.network, path, method, *headers, host="n1")

    def follow(self, *headers: str) -> Request:
        return Request(self.network, "/dashboard/events", "GET", "Authorization: Bearer all", *headers, host="n1")

    def test_errors_that_are_counted_but_not_listed_are_explained(self) -> None:
        for errors, explained in ((0, False), (1, True)):
            overview = Overview("n1", 0, [], [], [], [], last_errors=[], requests=[9], errors=[errors])
            side = parts(overview, Frame("n1", str), Selection())["side"]
            self.assertEqual("names that no agent has served" in side, explained)

    def test_page_has_the_reports_of_all_nodes(self) -> None:
        page = self.fetch("/dashboard", "Authorization: Bearer all").body
        self.assertIn(b"<dt>Requests</dt><dd>20/s</dd>", page)
        self.assertIn(b"<dt>Nodes</dt><dd>2</dd>", page)

    def test_other_nodes_check_the_token_of_a_tenant(self) -> None:
        page = self.fetch("/dashboard", "Authorization: Bearer acme").body
        self.assertIn(b"acme/e", page)
        self.assertNotIn(b"n2", page)
        found = self.fetch("/status/overview", "Authorization: Bearer acme").json
        assert isinstance(found, dict)
        self.assertEqual(found["requests"], [])
        self.assertEqual(self.fetch("/status/cluster/problems", "Authorization: Bearer acme").status, 401)

    def test_without_a_token_there_is_only_a_form(self) -> None:
        for headers in ((), ("Cookie: pico-dashboard=x",), ("Authorization: Bearer x",)):
            page = self.fetch("/dashboard", *headers)
            self.assertEqual((page.status, b"Sign in" in page.body, b"acme" in page.body), (401, True, False))
            self.assertEqual(self.fetch("/dashboard/events", *headers).status, 401)
        self.assertEqual(self.fetch("/dashboard/style.css").status, 200)

    def sign_in(self, origin: str) -> str:
        """Return the cookie that a browser gets on a page of this origin."""
        headers = (f"Origin: {origin}", "Sec-Fetch-Site: same-origin", "Content-Length: 9")
        response = Request(self.network, "/dashboard", "POST", *headers, host="n1", body="token=all").response
        return response.headers["set-cookie"].partition(";")[0]

    def test_cookies_of_other_programs_are_ignored(self) -> None:
        cookie = self.sign_in("http://localhost:8002")
        for other in ('g_state={"i_l":0}', "name=Ann Lee", "user[id]=1", "consent", "pico-dashboard=x"):
            for header in (f"Cookie: {cookie}; {other}", f"Cookie: {other}; {cookie}"):
                self.assertEqual(self.fetch("/dashboard", header).status, 200, header)

    def test_cookie_that_other_local_programs_receive_ends_with_the_process(self) -> None:
        for origin, status in (("http://localhost:8002", 401), ("http://[::1]:8002", 401), ("https://a.test", 200)):
            cookie = f"Cookie: {self.sign_in(origin)}"
            self.assertEqual(self.fetch("/dashboard", cookie).status, 200)
            # The other process has the same cluster key, as this node would have after a restart.
            self.assertEqual(fetch(self.network, "/dashboard", "GET", cookie, host="n2").status, status, origin)

    def test_node_that_does_not_respond_is_named(self) -> None:
        self.nodes["n1"].known[1] = NodeStatus(NodeId("n2"), "active", "", "n2:9", {})
        request = Request(self.network, "/status/cluster/problems", "GET", "Authorization: Bearer all", host="n1")
        self.network.advance(5)
        self.assertRegex(request.response.body.decode(), "node n2 has not reported its state; ")

    def test_stream_sends_what_has_changed(self) -> None:
        stream = self.follow()
        first = stream.response.body
        self.assertEqual((first.count(b"id: n1-1\n"), b'"list":' in first), (1, True))
        self.network.advance(INTERVAL + 1)
        later = stream.response.body[len(first) :]
        self.assertEqual((later.count(b"id: n1-2\n"), b'"top":' in later, b'"list":' in later), (1, True, False))
        again = self.follow("Last-Event-ID: n1-2")
        self.assertEqual(again.response.body, b"")
        stream.disconnect()
        again.disconnect()
        self.network.advance(100)
        self.assertEqual(self.fetch("/dashboard", "Authorization: Bearer all").body.count(b'data-last="n1-3"'), 1)

    def test_stream_ends_with_its_token(self) -> None:
        stream = self.follow()
        del self.tokens["all"]
        self.network.advance(INTERVAL + 1)
        self.assertTrue(stream.response.body.endswith(b"\r\n0\r\n\r\n"))

    def test_number_of_streams_of_a_client_is_limited(self) -> None:
        streams = [self.follow() for _ in range(MAX_OF_CLIENT)]
        self.assertEqual(self.follow().response.status, 503)
        streams[0].disconnect()
        self.assertEqual(self.follow().response.status, 200)
