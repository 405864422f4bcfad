"""An endpoint with routes, on a network in memory."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.http.headers import with_prefix
from pico.agent.options import DialOptions, Runtime
from pico.config.access import AccessRule
from pico.config.agent import AgentConfig
from pico.config.listener import HeaderChanges, Headers, HealthConfig, RouteConfig
from pico.dialing.dialer import LocalNode
from pico.errors import ConfigError
from pico.node.ssh.arguments import parse_arguments
from pico.testing import MemoryNetwork
from tests.unit.agent.agent_network import LISTENER, OK, AgentNetwork, request

API = RouteConfig(path="/api/*", addr="service:8080")
STRIPPED = replace(API, strip_prefix=True)


class RouterTests(SynchronousTestCase):
    def start(self, *routes: RouteConfig, answer: bytes = OK, **settings: object) -> AgentNetwork:
        network = AgentNetwork(replace(LISTENER, routes=routes, **settings))
        self.main, self.api = network.service(answer=OK), network.service(8080, answer)
        network.start()
        return network

    def test_first_matching_route_gets_the_request_with_its_own_target(self) -> None:
        exact = RouteConfig(path="/api/own", addr="service:4000")
        based = RouteConfig(path="/é/v1/*", addr="http://service:8080/base", strip_prefix=True)
        network = self.start(exact, STRIPPED, based, replace(API, path="/kept/*"))
        for target, service, sent, route in [
            (b"/", self.main, b"/", ""),
            (b"/apiary", self.main, b"/apiary", ""),
            (b"/page?next=/api/x", self.main, b"/page?next=/api/x", ""),
            (b"/api/own", self.main, b"/api/own", "/api/own"),
            (b"/api", self.api, b"/", "/api/*"),
            (b"/api?a=/b", self.api, b"/?a=/b", "/api/*"),
            (b"/api/users/", self.api, b"/users/", "/api/*"),
            (b"/%c3%a9/v1/a%20b", self.api, b"/base/a%20b", "/é/v1/*"),
            (b"/kept/x", self.api, b"/kept/x", "/kept/*"),
        ]:
            self.assertIn(b"200 OK", network.fetch(request(b"GET " + target)))
            self.assertIn(b"GET " + sent + b" HTTP", service.last.received, target)
            self.assertEqual(network.served[-1].route, route)
        network.stop_all()
        self.assertEqual([*self.main.open, *self.api.open], [])

    def test_path_that_does_not_plainly_match_a_route_goes_to_the_main_service(self) -> None:
        network = self.start(API)
        for target in (b"/API/x", b"/%61pi/x", b"/x/../api/x", b"/api/../x", b"//api/x", b"/api%2Fx", b"/api;a/x"):
            self.assertIn(b"200 OK", network.fetch(request(b"GET " + target)), target)
            self.assertIn(b"GET " + target + b" HTTP", self.main.last.received)
        self.assertEqual(self.api.peers, [])

    def test_route_does_not_inherit_host_or_headers_even_if_requests_repeat_their_headers(self) -> None:
        secret, own = (Headers(request=HeaderChanges(set=(line,))) for line in ("X-Secret: main", "X-Own: api"))
        network = self.start(replace(API, headers=own), headers=secret, host_header="main.internal")
        client = network.open()
        for target in (b"/", b"/api/x") * 3:
            network.send(client, request(b"GET " + target))
        for line, counts in [
            (b"X-Secret", [3, 0]),
            (b"main.internal", [3, 0]),
            (b"X-Own", [0, 3]),
            (b"e.test", [0, 3]),
        ]:
            self.assertEqual([each.last.received.count(line) for each in (self.main, self.api)], counts, line)

    def test_connection_that_a_client_has_authenticated_is_not_used_for_another_service(self) -> None:
        network = self.start(API)
        client = network.open()
        for target in (b"/", b"/api/x", b"/"):
            network.send(client, request(b"GET " + target, b"Authorization: NTLM abcd"))
        self.assertEqual(
            [sum(peer.received.count(b"GET") for peer in each.peers) for each in (self.main, self.api)], [2, 1]
        )

    def test_stripped_prefix_returns_in_redirects_and_cookies(self) -> None:
        for line, expected in [
            (b"Location: /login?a=b", b"Location: /api/login?a=b"),
            (b"Location: http://e.test/x/?a", b"Location: http://e.test/api/x/?a"),
            (b"Location: http://e.test/login", b"Location: http://e.test/login"),
            (b"Location: http://e.test/", b"Location: http://e.test/"),
            (b"Content-Location: http://e.test/y", b"Content-Location: http://e.test/api/y"),
            (b"Location: /api/knows-its-prefix", b"Location: /api/knows-its-prefix"),
            (b"Location: /apiary", b"Location: /api/apiary"),
            (b"Location: next", b"Location: next"),
            (b"Location: ?page=2", b"Location: ?page=2"),
            (b"Location: //other.test/x", b"Location: //other.test/x"),
            (b"Set-Cookie: a=b; Path=/auth", b"Set-Cookie: a=b; Path=/api/auth"),
            (b"Set-Cookie: a=b; Path=/", b"Set-Cookie: a=b; Path=/"),
        ]:
            network = self.start(STRIPPED, answer=b"HTTP/1.1 302 Found\r\n%b\r\nContent-Length: 0\r\n\r\n" % line)
            self.assertIn(expected + b"\r\n", network.fetch(request(b"GET /api/x")))

    def test_browser_is_redirected_to_the_slash_after_a_stripped_prefix(self) -> None:
        network = self.start(STRIPPED, replace(API, path="/kept/*"), replace(STRIPPED, path="/exact"))
        page = b"Accept: text/html"
        self.assertIn(b"Location: /api/?a=/\r\n", network.fetch(request(b"GET /api?a=/", page)))
        for start in (b"GET /api/", b"GET /api/x", b"DELETE /api", b"GET /kept", b"GET /exact"):
            self.assertIn(b" 200 ", network.fetch(request(start, page)), start)

    def test_redirects_keep_the_prefix_of_a_proxy_in_front(self) -> None:
        answer = b"HTTP/1.1 302 Found\r\nLocation: /outer/api/login\r\nContent-Length: 0\r\n\r\n"
        network, lines = self.start(STRIPPED, answer=answer), (b"X-Forwarded-Prefix: /outer", b"Accept: text/html")
        self.assertIn(b"Location: /outer/api/login\r\n", network.fetch(request(b"GET /api/x", *lines)))
        self.assertIn(b"Location: ./api/?a\r\n", network.fetch(request(b"GET /api?a", *lines)))

    def test_service_is_told_the_stripped_prefix(self) -> None:
        for given, trusted, expected in [
            ([], True, b"/api"),
            ([b"x-forwarded-prefix: /outer/"], True, b"/outer/api"),
            ([b"X-Forwarded-Prefix: /outer/api"], True, b"/outer/api"),
            ([b"X-Forwarded-Prefix: /outer"], False, b"/api"),
            ([b"X-Forwarded-Prefix: //evil.example"], True, b"/api"),
            ([b"X-Forwarded-Prefix: /a", b"X-Forwarded-Prefix: /b"], True, b"/api"),
        ]:
            self.assertEqual(with_prefix(given, b"/api", trusted=trusted), [b"X-Forwarded-Prefix: " + expected])
        self.start(STRIPPED).fetch(request(b"GET /api/x"))
        self.assertIn(b"X-Forwarded-Prefix: /api\r\n", self.api.last.received)

    def test_rules_see_the_public_path(self) -> None:
        rules = (AccessRule(deny=("everyone",), path=("/api/admin/*",)), AccessRule(allow=("everyone",)))
        network = self.start(STRIPPED, access=rules)
        self.assertIn(b" 403 ", network.fetch(request(b"GET /api/admin/x")))
        self.assertEqual(self.api.peers, [])
        self.assertIn(b" 200 ", network.fetch(request(b"GET /api/x")))

    def test_route_that_is_down_affects_neither_health_nor_the_main_service(self) -> None:
        network = self.start(replace(API, addr="service:9"), health=HealthConfig(interval=1.0))
        self.assertIn(b" 502 ", network.fetch(request(b"GET /api/x")))
        network.advance(10)
        self.assertTrue(network.agent.endpoints.current[0].status.service_up)
        self.assertIn(b" 200 ", network.fetch(request(b"GET /")))

    def test_removed_endpoint_closes_the_connections_of_its_routes(self) -> None:
        network = self.start(API)
        network.fetch(request(b"GET /api/x"))
        self.assertEqual(len(self.api.open), 1)
        network.agent.endpoints.use([LISTENER])
        network.advance(70)
        self.assertEqual(self.api.open, [])

    def test_settings_that_do_not_suit_the_service_are_errors(self) -> None:
        for settings, message in [
            ({"routes": (API,), "protocol": "tcp"}, "routes need HTTP"),
            ({"routes": (replace(API, addr="tcp://service:1"),)}, "must be a port"),
            ({"routes": (replace(API, path="api"),)}, "is not a path"),
            ({"routes": (replace(API, addr="./no-such-folder"),)}, "does not exist"),
            ({"spa": True}, "need a folder"),
            ({"addr": "/"}, "not a folder that can be served"),
            ({"addr": "./", "protocol": "tcp"}, "needs HTTP"),
            ({"addr": "unix:"}, "names no socket"),
            ({"addr": "unix:/run/a", "protocol": "udp"}, "must be a port"),
        ]:
            self.assertIn(message, str(self.assertRaises(ConfigError, AgentNetwork, replace(LISTENER, **settings))))

    def test_ssh_clients_can_name_no_route_folder_or_socket(self) -> None:
        for text in ("http --route /a=80", "http --routes /a=80", "http --addr ./", "http --addr unix:/a", "spa", "./"):
            self.assertRaises(ConfigError, parse_arguments, text)
        host = MemoryNetwork().host("node")
        inside_node = DialOptions(node=LocalNode(self.fail, self.fail))
        for settings in ({"routes": (API,)}, {"addr": "./"}, {"addr": "unix:/run/a"}):
            config = AgentConfig(listeners=(replace(LISTENER, **settings),))
            error = self.assertRaises(ConfigError, make_agent, config, Runtime(host, host), dial=inside_node)
            self.assertIn("inside a node", str(error))
