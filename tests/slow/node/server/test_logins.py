"""Logins with a provider, with complete nodes and agents."""

from __future__ import annotations

import json
import re
from base64 import urlsafe_b64decode
from urllib.parse import quote

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.access.page import MARK
from pico.agent.service import AgentService
from pico.config.access import AccessRule, EndpointRules
from pico.config.exposure import login_address
from pico.config.listener import ListenerConfig
from pico.config.login import Login
from pico.config.proxy import Proxy
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.node.login.flow import SESSION_COOKIE
from pico.node.login.pages import MAX_WAITING
from pico.node.server.logins import check_trust
from tests.log_events import keep_log_events
from tests.unit.node.login.memory_provider import ISSUER, Provider, parameters
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.login_browser import LOGIN, PAGE, PROXY, Browser, location_of, main_link
from tests.unit.node.server.network import Client, Service, request_bytes
from tests.unit.node.tokens.signed_tokens import NOW

SCRIPT = ("Accept: */*", "Sec-Fetch-Mode: cors", "Sec-Fetch-Site: same-origin")

SWITCH = b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
SOCKET = ("Connection: Upgrade", "Upgrade: websocket")


class LoginTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.net = GossipCluster()
        self.provider = Provider(self.net)
        self.service = Service()
        self.browser = Browser(self.net)

    def start(self, *names: str, **settings: object) -> None:
        for name in names:
            self.net.start(
                name, *([names[0]] if name != names[0] else []), login=LOGIN, proxy=PROXY, epoch=NOW, **settings
            )
        self.net.advance(2)

    def serve(self, *rules: AccessRule, node: str = "a", endpoint: str = "shop") -> AgentService:
        agent = self.net.agent(
            self.service, node=node, listener=ListenerConfig(endpoint_id=endpoint, addr="4000", access=rules)
        )
        self.net.advance(3)
        return agent

    def open_socket(self, browser: Browser) -> Client:
        """Begin a WebSocket to the service."""
        answer, self.service.response = self.service.response, SWITCH
        socket = browser.get("https://shop.example.com/", *SOCKET, "Origin: https://shop.example.com")
        self.service.response = answer
        self.assertEqual(socket.status, 101)
        return socket

    def open_events(self, browser: Browser) -> Client:
        """Begin a response that does not end."""
        answer, self.service.response = self.service.response, b"HTTP/1.1 200 OK\r\n\r\ndata: 1\n\n"
        events = browser.get("https://shop.example.com/", *SCRIPT)
        self.service.response = answer
        self.assertEqual(events.status, 200)
        return events


class AgentRuleTests(LoginTestCase):
    """The agent decides, and the node logs visitors in."""

    def setUp(self) -> None:
        super().setUp()
        self.start("a")
        self.serve(AccessRule(allow=("everyone",), path=("/open",)), AccessRule(login=("ada@example.com",)))

    def test_visitor_logs_in_and_the_service_knows_the_address(self) -> None:
        self.assertEqual(
            self.browser.log_in(self.provider, "https://shop.example.com/x?y=1"), "https://shop.example.com/x?y=1"
        )
        self.assertIn(b"GET /x?y=1 ", self.service.received)
        self.assertIn(b"\r\nRemote-User: ada@example.com\r\nRemote-Email: ada@example.com\r\n", self.service.received)
        self.assertNotIn(b"__Host-pico", self.service.received)
        self.assertNotIn(b"x-pico-", self.service.received.lower())

    def test_both_access_logs_name_the_visitor(self) -> None:
        self.browser.log_in(self.provider, "https://shop.example.com/")
        served = {
            (bool(each.node), each.subject) for each in self.log.records() if (each.path, each.status) == ("/", 200)
        }
        self.assertEqual(served, {(True, "ada@example.com"), (False, "ada@example.com")})

    def test_only_pages_are_redirected(self) -> None:
        for lines in (SCRIPT, ("Accept: application/json",), (*SOCKET, "Origin: https://shop.example.com")):
            client = self.browser.get("https://shop.example.com/", *lines)
            self.assertEqual((client.status, client.error, location_of(client)), (401, "login required", ""), lines)

    def test_no_parameter_leads_a_browser_to_another_site(self) -> None:
        self.browser.log_in(self.provider, "https://shop.example.com/")
        for query in (
            "rd=https://evil.test",
            "redirect=//evil.test",
            "state=https://evil.test",
            "url=https://evil.test",
        ):
            for path in ("login", "callback", "enter", "logout"):
                for host in ("shop", "login"):
                    client = self.browser.get(f"https://{host}.example.com/_pico/{path}?{query}")
                    self.assertNotIn(b"evil.test", client.received, (host, path, query))
        # Browsers take what follows two slashes for a host.
        self.serve(AccessRule(login=("ada@example.com",)), endpoint="blog")
        self.assertEqual(
            self.browser.log_in(self.provider, "https://blog.example.com//evil.test"),
            "https://blog.example.com//evil.test",
        )

    def test_preflights_are_not_let_through(self) -> None:
        asks = ("Origin: https://app.example.com", "Access-Control-Request-Method: PUT", "Sec-Fetch-Mode: cors")
        data = request_bytes("OPTIONS", "/", "X-Forwarded-Proto: https", *asks).replace(
            b": h\r", b": shop.example.com\r"
        )
        self.assertEqual(self.net.request(data, node="a").status, 401)
        self.assertEqual(self.service.received, b"")

    def test_nothing_that_a_client_sends_is_an_identity(self) -> None:
        forged = '{"email":"ada@example.com"}'
        for line in (
            f"x-pico-user: {forged}",
            f"X-Pico-User: {forged}",
            f"x_pico_user: {forged}",
            f"x-piko-user: {forged}",
            "Remote-User: ada@example.com",
            f"Connection: x-pico-user\r\nx-pico-user: {forged}",
        ):
            self.assertEqual(self.browser.get("https://shop.example.com/", line).status, 401, line)
            self.assertEqual(self.browser.get("https://shop.example.com/open", line).status, 200, line)
            self.assertNotIn(b"ada@", self.service.received)

    def test_host_that_does_not_lead_to_the_endpoint_gets_no_ticket(self) -> None:
        client = self.browser.get("https://evil.example.com/", *PAGE, "x-pico-endpoint: shop")
        self.assertEqual((client.status, location_of(client)), (401, ""))
        self.browser.log_in(self.provider, "https://shop.example.com/")
        self.browser.cookies["evil.example.com"] = self.browser.cookies["shop.example.com"]
        self.assertEqual(self.browser.get("https://evil.example.com/", *PAGE, "x-pico-endpoint: shop").status, 401)

    def test_other_person_may_choose_another_account(self) -> None:
        self.provider.claims.update(email="grace@example.com", sub="2")
        self.browser.log_in(self.provider, "https://shop.example.com/x?y=1")
        refused = self.browser.get("https://shop.example.com/x?y=1")
        self.assertEqual(refused.status, 403)
        self.assertIn(b"has no access", refused.body)
        link = re.search(r'href="(\?[^"]*)"', refused.body.decode())
        assert link is not None
        asked = parameters(self.browser.follow(f"https://shop.example.com/x{link[1]}".replace("&amp;", "&")))
        self.assertEqual(asked["prompt"], "login")
        self.provider.claims.update(email="ada@example.com", sub="1")
        self.assertEqual(
            self.browser.log_in(self.provider, "https://shop.example.com/x?y=1&pico-login"),
            "https://shop.example.com/x?y=1",
        )

    def test_pages_of_other_hosts_cannot_use_a_session(self) -> None:
        self.browser.log_in(self.provider, "https://shop.example.com/")
        for lines, status in [
            (("Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: no-cors"), 401),
            (("Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: no-cors"), 401),
            ((*SOCKET, "Origin: https://evil.example.com"), 401),
            (("Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate"), 200),
            (SCRIPT, 200),
        ]:
            self.assertEqual(self.browser.get("https://shop.example.com/", *lines).status, status, lines)

    def test_pages_of_other_hosts_cannot_send_requests_in_the_name_of_a_visitor(self) -> None:
        self.browser.log_in(self.provider, "https://shop.example.com/")
        script = ("Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: cors", "Origin: https://evil.example.com")
        for lines, expected in ((script, 0), (SCRIPT, 1)):
            before = len(self.service.received)
            self.assertEqual(self.browser.get("https://shop.example.com/open", *lines).status, 200)
            self.assertEqual(self.service.received[before:].count(b"Remote-User: ada@"), expected, lines)

    def test_identity_never_reaches_the_request_of_another_visitor(self) -> None:
        browsers = []
        for number in range(3):
            self.provider.claims.update(email=f"v{number}@example.com", sub=str(number))
            browsers.append(Browser(self.net))
            browsers[-1].log_in(self.provider, "https://shop.example.com/")
        client = self.net.client(node="a")
        for number in (0, 1, 2, None, 1, 0, None, 2):
            cookie = browsers[number].cookies["shop.example.com"][SESSION_COOKIE] if number is not None else "none"
            before = len(self.service.received)
            lines = ("X-Forwarded-Proto: https", f"Cookie: {SESSION_COOKIE}={cookie}")
            self.net.send(client, request_bytes("GET", "/open", *lines).replace(b"Host: h", b"Host: shop.example.com"))
            found = re.findall(rb"Remote-User: v(\d)@", self.service.received[before:])
            self.assertEqual(found, [b"%d" % number] if number is not None else [])

    def test_logout_ends_the_session_and_the_next_login_asks_for_the_account(self) -> None:
        self.browser.log_in(self.provider, "https://shop.example.com/")
        copied = dict(self.browser.cookies["shop.example.com"])
        connections = [self.open_socket(self.browser), self.open_events(self.browser)]
        other = self.browser.get("https://shop.example.com/_pico/logout", "Sec-Fetch-Site: same-site", *PAGE[:2])
        self.assertIn(b"Log out of shop.example.com?", other.body.replace(b"<wbr>", b""))
        self.assertEqual([each.lost for each in connections], [None, None])
        self.assertIn(b"You are logged out", self.browser.get("https://shop.example.com/_pico/logout").body)
        self.assertNotIn(None, [each.lost for each in connections])
        self.assertEqual(parameters(self.browser.follow("https://shop.example.com/"))["prompt"], "login")
        self.browser.cookies["shop.example.com"] = copied
        self.assertEqual(self.browser.get("https://shop.example.com/", *SCRIPT).status, 401)

    def test_ticket_and_consent_page_do_not_work_again_after_a_logout(self) -> None:
        consent = main_link(self.browser.call_back(self.provider, "https://shop.example.com/"))
        ticket = location_of(self.browser.get(consent))
        before = dict(self.browser.cookies["shop.example.com"])
        self.browser.follow(ticket)
        self.assertEqual(self.browser.get("https://shop.example.com/", *SCRIPT).status, 200)
        self.browser.get("https://shop.example.com/_pico/logout")
        self.net.advance(2)
        for url, cookies in ((ticket, {}), (consent, {}), (ticket, before)):
            self.browser.cookies["shop.example.com"].update(cookies)
            self.browser.follow(url)
            self.assertEqual(self.browser.get("https://shop.example.com/", *SCRIPT).status, 401)
        self.browser.log_in(self.provider, "https://shop.example.com/")
        self.assertEqual(self.browser.get("https://shop.example.com/", *SCRIPT).status, 200)

    def test_visitor_is_told_that_a_long_url_is_not_kept(self) -> None:
        url = "https://shop.example.com/x?q=" + "a" * 1200
        notice = self.browser.get(url)
        self.assertEqual(notice.status, 401)
        self.assertIn(b"too long to keep", notice.body)
        self.assertEqual(self.browser.log_in(self.provider, main_link(notice)), "https://shop.example.com/x")
        self.assertEqual(self.browser.get(url).status, 200)

    def test_login_that_another_tab_has_displaced_does_not_drop_the_query_silently(self) -> None:
        asked = parameters(self.browser.follow("https://shop.example.com/x?q=" + "a" * 300))
        self.browser.cookies["login.example.com"].clear()
        self.browser.follow("https://shop.example.com/other")
        answer = self.browser.get(f"{asked['redirect_uri']}?code=c&state={quote(asked['state'])}")
        self.assertIn(b"too long to keep", answer.body)

    def test_visitor_is_told_what_is_wrong_with_the_address(self) -> None:
        for claims, cause in [
            ({"email_verified": False}, b"has not verified your email address, ada@example.com"),
            ({"email": None}, b"did not send your email address"),
        ]:
            self.provider.claims.update(claims)
            refused = self.browser.call_back(self.provider, "https://shop.example.com/")
            self.assertEqual(refused.status, 403)
            self.assertIn(cause, refused.body.replace(b"<wbr>", b""))
            self.assertNotIn(b"Try again", refused.body)
            self.assertEqual(parameters(self.browser.follow(main_link(refused)))["prompt"], "login")

    def test_group_path_does_not_match_its_last_segment_and_the_log_says_so(self) -> None:
        self.serve(AccessRule(login=("group:shop",)), endpoint="blog")
        for group in ("/shop", "/other/shop", "Shop"):
            self.provider.claims["groups"] = ["unrelated", group]
            browser = Browser(self.net)
            browser.log_in(self.provider, "https://blog.example.com/")
            self.assertEqual(browser.get("https://blog.example.com/").status, 403)
            self.assertIn(f"write group:{group} if", str(self.log.messages("login")))

    def test_logout_outlasts_a_restart(self) -> None:
        state = self.mktemp()

        def restart() -> None:
            self.net.stop("a")
            self.net.advance(30)
            self.start("a", state_dir=state)
            self.serve(AccessRule(login=("*@example.com",)))

        restart()
        self.browser.log_in(self.provider, "https://shop.example.com/")
        copied, other = dict(self.browser.cookies["shop.example.com"]), Browser(self.net)
        other.log_in(self.provider, "https://shop.example.com/")
        self.browser.get("https://shop.example.com/_pico/logout")
        restart()
        self.browser.cookies["shop.example.com"] = copied
        for browser, status in ((self.browser, 401), (other, 200)):
            self.assertEqual(browser.get("https://shop.example.com/", *SCRIPT).status, status)

    def test_logout_counts_for_a_process_that_another_one_has_replaced(self) -> None:
        """Both have the same directory, and no cluster."""
        state = self.mktemp()
        for name in "xy":
            self.start(name, state_dir=state)
            self.serve(AccessRule(login=("*@example.com",)), node=name)
        before = Browser(self.net, "x")
        before.log_in(self.provider, "https://shop.example.com/")
        events = self.open_events(before)
        after = Browser(self.net, "y")
        after.cookies = before.cookies
        after.get("https://shop.example.com/_pico/logout")
        self.assertIsNone(events.lost)
        self.net.advance(21)
        self.assertIsNotNone(events.lost)

    def test_websocket_ends_with_its_session(self) -> None:
        reloader = self.net.nodes["a"].service.reloader
        reloader.apply(replace(reloader.config, login=replace(LOGIN, session_time=30)))
        self.browser.log_in(self.provider, "https://shop.example.com/")
        socket = self.open_socket(self.browser)
        for passed, kept in ((20, True), (20, False)):
            self.net.advance(passed)
            self.assertEqual(socket.lost is None, kept)

    def test_logout_also_forgets_that_the_visitor_knew_a_password(self) -> None:
        self.serve(AccessRule(login=("ada@example.com",), password="otter"), endpoint="blog")
        cookies = self.browser.cookies["blog.example.com"] = {"__Host-pico-agent": "x", "theirs": "y"}
        self.assertIn(b"You are logged out", self.browser.get("https://blog.example.com/_pico/logout").body)
        self.assertEqual(cookies, {"__Host-pico-agent": "", "theirs": "y"})

    def test_client_cannot_remove_its_identity(self) -> None:
        self.browser.log_in(self.provider, "https://shop.example.com/")
        before = len(self.service.received)
        self.browser.get("https://shop.example.com/", *PAGE, "Connection: x-pico-user, Remote-User, cookie")
        self.assertIn(b"\r\nRemote-User: ada@example.com\r\n", self.service.received[before:])

    def test_logout_ends_a_websocket_that_began_during_a_reload(self) -> None:
        self.browser.log_in(self.provider, "https://shop.example.com/")
        self.service.response = b""
        socket = self.browser.get("https://shop.example.com/", *SOCKET, "Origin: https://shop.example.com")
        reloader = self.net.nodes["a"].service.reloader
        reloader.apply(reloader.config)
        self.net.send(self.service.connections[-1], SWITCH)
        self.assertEqual(socket.status, 101)
        self.browser.get("https://shop.example.com/_pico/logout")
        self.assertIsNotNone(socket.lost)

    def test_one_client_cannot_keep_others_from_logging_in(self) -> None:
        url = location_of(self.browser.get("https://shop.example.com/"))
        self.provider.silent = True
        many = [self.browser.get(url, *PAGE, "X-Forwarded-For: 198.51.100.1") for _ in range(MAX_WAITING)]
        few = [self.browser.get(url, *PAGE, f"X-Forwarded-For: 203.0.113.{number}") for number in range(3)]
        self.assertEqual([client.status for client in many[:4]], [503, 503, 503, 0])
        self.assertEqual({client.status for client in few}, {0})
        # The others learn that the provider does not answer.
        self.net.advance(15)
        self.assertEqual({client.status for client in few + many[3:]}, {403})

    def test_agent_learns_only_about_the_groups_of_its_rules(self) -> None:
        self.serve(AccessRule(login=("group:Büro", "group:admin")), endpoint="blog")
        self.provider.claims.update(email="zoë@example.com", groups=["Büro", "secret"])
        self.browser.log_in(self.provider, "https://blog.example.com/")
        self.assertIn("\r\nRemote-User: zoë@example.com\r\n".encode(), self.service.received)
        self.assertIn("\r\nRemote-Groups: Büro\r\n".encode(), self.service.received)
        # A rule that names another group needs another login.
        self.net.agents[-1].stopService()
        self.net.advance(1)
        self.provider.claims["groups"] = ["shop"]
        self.serve(AccessRule(login=("group:shop",)), endpoint="blog")
        self.browser.log_in(self.provider, "https://blog.example.com/")
        self.assertIn(b"\r\nRemote-Groups: shop\r\n", self.service.received)

    def test_log_says_how_browsers_get_the_manifest_of_an_app(self) -> None:
        for _ in range(2):
            manifest = ("Sec-Fetch-Mode: cors", "Sec-Fetch-Dest: manifest", "Accept: */*")
            self.assertEqual(self.browser.get("https://shop.example.com/app.webmanifest", *manifest).status, 401)
        (line,) = (line for line in self.log.messages("access") if "manifest" in line)
        self.assertIn("{allow: everyone, path: /app.webmanifest}", line)

    def test_pages_that_the_endpoint_permits_can_open_websockets(self) -> None:
        listener = ListenerConfig(
            endpoint_id="blog",
            addr="4000",
            access=(AccessRule(login=("ada@example.com",)),),
            cors=("https://app.example.com",),
        )
        self.net.agent(self.service, node="a", listener=listener)
        self.net.advance(3)
        self.browser.log_in(self.provider, "https://blog.example.com/")
        self.service.response = SWITCH
        for origin, expected in (("app", 101), ("evil", 401)):
            client = self.browser.get("https://blog.example.com/", *SOCKET, f"Origin: https://{origin}.example.com")
            self.assertEqual(client.status, expected, origin)


class NodeRuleTests(LoginTestCase):
    """The node decides, and the agent has no rules."""

    def begin(self, *rules: AccessRule, **settings: object) -> None:
        self.start("a", access=(EndpointRules(endpoint_id="*", rules=rules),), **settings)
        self.serve()

    def test_service_knows_who_has_logged_in(self) -> None:
        self.begin(AccessRule(allow=("everyone",), path=("/open",)), AccessRule(login=("group:shop",)))
        self.provider.claims["groups"] = ["shop", "secret"]
        self.assertEqual(self.browser.log_in(self.provider, "https://shop.example.com/"), "https://shop.example.com/")
        self.assertIn(b"\r\nRemote-User: ada@example.com\r\n", self.service.received)
        self.assertIn(b"\r\nRemote-Groups: shop\r\n", self.service.received)
        self.assertNotIn(b"__Host-pico", self.service.received)

    def test_no_client_can_set_the_headers_of_an_identity(self) -> None:
        self.begin(AccessRule(allow=("everyone",), path=("/open",)), AccessRule(login=("ada@example.com",)))
        for name in ("Remote-User", "REMOTE-GROUPS", "remote_user", "Remote.User", "X-Remote-User", "x-pico-user"):
            self.assertEqual(self.browser.get("https://shop.example.com/open", f"{name}: root").status, 200)
        self.browser.log_in(self.provider, "https://shop.example.com/")
        self.browser.get("https://shop.example.com/", *PAGE, "Remote-User: root", "Remote_User: root")
        self.assertNotIn(b"root", self.service.received)

    def test_pages_of_other_hosts_cannot_send_requests_in_the_name_of_a_visitor(self) -> None:
        self.begin(AccessRule(allow=("everyone",), path=("/open",)), AccessRule(login=("ada@example.com",)))
        self.browser.log_in(self.provider, "https://shop.example.com/")
        script = ("Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: cors", "Origin: https://evil.example.com")
        for lines, expected in ((script, 0), (SCRIPT, 1)):
            before = len(self.service.received)
            self.assertEqual(self.browser.get("https://shop.example.com/open", *lines).status, 200)
            self.assertEqual(self.service.received[before:].count(b"Remote-User: ada@"), expected, lines)

    def test_revoked_person_is_logged_out(self) -> None:
        self.begin(AccessRule(login=("*@example.com",)), revoked=("Ada@example.com",))
        page = self.browser.call_back(self.provider, "https://shop.example.com/")
        self.assertIn(b"has blocked your account", page.body)
        self.assertEqual(self.browser.get("https://shop.example.com/", *SCRIPT).status, 401)
        self.provider.claims.update(email="grace@example.com", sub="2")
        self.browser.log_in(self.provider, "https://shop.example.com/")
        self.assertEqual(self.browser.get("https://shop.example.com/", *SCRIPT).status, 200)

    def test_revoking_an_unverified_address_keeps_a_member_of_a_group_out(self) -> None:
        self.begin(AccessRule(login=("group:shop",)), revoked=("ada@example.com",))
        self.provider.claims.update(email_verified=False, groups=["shop"])
        for email, status in (("ada@example.com", 401), ("grace@example.com", 200)):
            self.provider.claims.update(email=email)
            self.browser.log_in(self.provider, "https://shop.example.com/")
            self.assertEqual(self.browser.get("https://shop.example.com/", *SCRIPT).status, status)
        self.assertIn(b"Remote-User: 1\r\n", self.service.received)
        self.assertNotIn(b"Remote-Email", self.service.received)

    def test_rule_without_a_provider_refuses_the_start(self) -> None:
        rules = (EndpointRules(endpoint_id="shop", rules=(AccessRule(login=("ada@example.com",)),)),)
        error = self.assertRaises(ConfigError, self.net.make, "a", access=rules)
        self.assertIn("set login.issuer", str(error))

    def test_host_of_the_logins_belongs_to_no_endpoint(self) -> None:
        self.start("a")
        self.serve(endpoint="login")
        self.assertEqual(self.browser.get("https://login.example.com/").status, 404)

    def call(self, *lines: str, method: str = "GET", body: bytes = b"") -> Client:
        """Call the endpoint "shop" at the login host."""
        data = request_bytes(method, "/", "x-pico-endpoint: shop", "X-Forwarded-Proto: https", *lines, body=body)
        return self.net.request(data.replace(b"Host: h", b"Host: LOGIN.example.com.:443"), node="a")

    def assert_leaves_nothing(self, client: Client, status: int) -> None:
        lines = client.head.lower().split(b"\r\n")
        lasting = [line for line in lines if re.match(rb"set-cookie|.*cache-control|expires|clear-site|alt-svc", line)]
        self.assertEqual((client.status, lasting), (status, [b"cache-control: no-store"]))

    def test_service_that_is_called_at_the_login_host_gets_no_cookie_of_pico(self) -> None:
        self.start("a")
        self.serve()
        self.serve(AccessRule(deny=("everyone",)), endpoint="login")
        cookies = "Cookie: __Host-pico-login=a; theme=dark; __Host-pico-agent=b", "cookie: __Host-pico-id=c"
        self.assertEqual(self.call(*cookies).body, b"hello")
        self.assertEqual(re.findall(rb"(?i)cookie: (.*)\r", self.service.received), [b"theme=dark"])

    def test_response_at_the_login_host_leaves_nothing_in_a_browser(self) -> None:
        self.start("a")
        self.net.agent(self.service, node="a", listener=ListenerConfig(endpoint_id="shop", addr="4000", sticky=True))
        self.net.advance(3)
        lines = (
            b"SET-COOKIE: __Host-pico-login=x; Secure; Path=/\r\nCache-Control: public, max-age=600\r\n"
            b'Expires: 1\r\nCDN-Cache-Control: max-age=9\r\nClear-Site-Data: "*"\r\nAlt-Svc: h2=":1"\r\n'
        )
        self.service.response = b"HTTP/1.1 301 Moved\r\n%bContent-Length: 0\r\n\r\n" % lines
        self.assert_leaves_nothing(self.call(), 301)
        self.assertIn(b"__Host-pico-login", self.browser.get("https://shop.example.com/").head)
        self.service.response = SWITCH[:-2] + lines + b"\r\n"
        self.assert_leaves_nothing(self.call(*SOCKET), 101)

    def test_password_form_at_the_login_host_sets_no_cookie(self) -> None:
        rules = (AccessRule(password="otter"),)
        self.start("a", access=(EndpointRules(endpoint_id="shop", rules=rules),))
        self.serve()
        form = ("Content-Type: application/x-www-form-urlencoded", "Sec-Fetch-Site: same-origin", *PAGE[:2])
        self.assert_leaves_nothing(self.call(*form, method="POST", body=f"{MARK}=1&password=otter".encode()), 303)

    def test_login_rule_leads_no_one_to_the_provider_from_the_login_host(self) -> None:
        self.start("a")
        self.serve(AccessRule(login=("*@example.com",)))
        self.assert_leaves_nothing(self.call(*PAGE), 401)


class ClusterTests(LoginTestCase):
    """Three nodes, of which the first has the agent."""

    def setUp(self) -> None:
        super().setUp()
        self.start("a", "b", "c")
        self.serve(AccessRule(login=("*@example.com",)))

    def test_login_that_begins_at_one_node_ends_at_another(self) -> None:
        url = self.browser.follow("https://shop.example.com/")
        self.provider.claims["nonce"] = parameters(url)["nonce"]
        self.browser.node = "b"
        state = quote(parameters(url)["state"])
        answer = self.browser.get(f"https://login.example.com/_pico/callback?code=c&state={state}")
        self.browser.node = "c"
        link = re.search(r'class=main href="([^"]+)"', answer.body.decode())
        assert link is not None
        self.assertEqual(self.browser.follow(link[1]), "https://shop.example.com/")
        for self.browser.node in "abc":
            self.assertEqual(self.browser.get("https://shop.example.com/").status, 200)

    def test_logout_counts_at_all_nodes_also_after_its_own_has_left(self) -> None:
        self.browser.log_in(self.provider, "https://shop.example.com/")
        thief = Browser(self.net, "b")
        thief.cookies["shop.example.com"] = dict(self.browser.cookies["shop.example.com"])
        socket = self.open_socket(thief)
        self.browser.node = "c"
        self.browser.get("https://shop.example.com/_pico/logout")
        self.net.advance(1)
        self.assertIsNotNone(socket.lost)
        self.assertEqual(thief.get("https://shop.example.com/", *SCRIPT).status, 401)
        self.net.stop("c")
        self.net.advance(60)
        self.net.start("c", "a", login=LOGIN, proxy=PROXY, epoch=NOW)
        self.net.advance(5)
        thief.node = "c"
        self.assertEqual(thief.get("https://shop.example.com/", *SCRIPT).status, 401)


class SettingsTests(SynchronousTestCase):
    def test_address_follows_from_other_settings(self) -> None:
        for settings, address in [
            ({"login": Login(url="https://id.example.com:8443")}, "https://id.example.com:8443"),
            ({"domain": "example.com"}, "https://example.com"),
            ({"proxy": Proxy(public_url="https://*.example.com")}, "https://login.example.com"),
            ({"proxy": Proxy(bind_addr=":8000")}, "http://login.localhost:8000"),
        ]:
            with self.subTest(address=address):
                self.assertEqual(str(login_address(ServerConfig(**settings))), address)

    def test_login_that_browsers_would_forget_refuses_the_start(self) -> None:
        for settings, problem in [
            ({"login": Login(url="http://example.com")}, "browsers keep no login of http://example.com"),
            ({"proxy": Proxy(public_url="http://*.example.com")}, "browsers keep no login"),
            ({"proxy": Proxy(bind_addr=":0")}, "login.url: missing"),
            ({"login": Login(url="example.com")}, "login.url: "),
        ]:
            error = self.assertRaises(ConfigError, login_address, ServerConfig(**settings))
            self.assertIn(problem, str(error))


class TrustTests(LoginTestCase):
    def test_entra_tenant_starts_with_a_warning_until_domains_are_listed(self) -> None:
        entra = replace(LOGIN, issuer="https://login.microsoftonline.com/11111111-2222-3333-4444-555555555555/v2.0")
        self.net.start("a", login=replace(entra, trusted_email_domains=("example.com",)), proxy=PROXY)
        self.assertNotIn("login.trusted_email_domains", str(self.log.messages("login")))
        self.net.start("b", login=entra, proxy=PROXY)
        self.assertIn("login.trusted_email_domains", str(self.log.messages("login")))

    def test_entry_that_is_no_domain_is_a_configuration_error(self) -> None:
        for entry in ("*@example.com", "*.example.com", ""):
            error = self.assertRaises(ConfigError, check_trust, ISSUER, [entry])
            self.assertIn(f"login.trusted_email_domains: {entry!r} is not a domain", str(error))


class WithoutAddressTests(LoginTestCase):
    """The provider does not vouch for the address of a member of a group."""

    URL = "https://shop.example.com/"

    def setUp(self) -> None:
        super().setUp()
        self.provider.claims.update(sub="a@b", email_verified=False, groups=["shop"])
        self.rules = AccessRule(login=("*@example.com",), path=("/staff",)), AccessRule(login=("group:shop",))

    def test_group_lets_the_person_in_and_the_address_counts_nowhere(self) -> None:
        self.start("a")
        self.serve(*self.rules)
        self.browser.log_in(self.provider, self.URL)
        self.assertEqual(self.browser.get(self.URL).status, 200)
        refused = self.browser.get(self.URL + "staff")
        self.assertEqual(refused.status, 403)
        self.assertIn(b"no verified address", refused.body)
        self.assertIn("login.trusted_email_domains", str(self.log.messages("login")))

    def test_person_without_groups_is_refused_and_may_use_another_account(self) -> None:
        del self.provider.claims["groups"]
        self.start("a")
        self.serve(*self.rules)
        asked = parameters(self.browser.follow(self.URL))
        self.provider.claims["nonce"] = asked["nonce"]
        refused = self.browser.get(f"{asked['redirect_uri']}?code=c&state={quote(asked['state'])}")
        self.assertEqual(refused.status, 403)
        self.assertIn("login.groups_claim", str(self.log.messages("login")))
        (other,) = re.findall(r'href="([^"]+)"[^>]*>Use another account', refused.body.decode())
        self.assertEqual(parameters(self.browser.follow(other))["prompt"], "login")


class ProviderLogoutTests(LoginTestCase):
    def log_out(self) -> str:
        """Log in and out, and return the URL at the host of the logins that continues the logout."""
        self.provider.metadata["end_session_endpoint"] = f"{ISSUER}/logout"
        self.start("a")
        self.serve(AccessRule(login=("ada@example.com",)))
        self.browser.log_in(self.provider, "https://shop.example.com/")
        return location_of(self.browser.get("https://shop.example.com/_pico/logout"))

    def test_provider_gets_the_id_token_only_from_the_browser_that_has_logged_in(self) -> None:
        url = self.log_out()
        hint = parameters(self.browser.follow(url))["id_token_hint"]
        self.assertEqual(json.loads(urlsafe_b64decode(hint.split(".")[1] + "==")), self.provider.claims)
        self.assertEqual(parameters(Browser(self.net).follow(url)), {"client_id": "pico"})
        self.assertEqual(location_of(self.browser.get(url.replace("logout=", "logout=x"))), "")

    def test_logout_with_a_token_too_large_for_a_cookie_asks_for_no_redirect(self) -> None:
        self.provider.claims["picture"] = "x" * 4000
        self.assertEqual(parameters(self.browser.follow(self.log_out())), {"client_id": "pico"})
