"""How routes are written, and the warnings about them."""

from __future__ import annotations

import os

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.http.route_rules import route_warnings, with_index_rules
from pico.config.access import AccessRule
from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.listener import ListenerConfig, RouteConfig, parse_route
from pico.config.load import load

EVERYONE = AccessRule(allow=("everyone",))


def deny(*paths: str, method: tuple[str, ...] = ()) -> AccessRule:
    return AccessRule(deny=("everyone",), path=paths, method=method)


class RouteTableTests(SynchronousTestCase):
    def test_flag_covers_everything_below_its_path(self) -> None:
        for text, path in [("/api=80", "/api/*"), ("/api/=80", "/api/*"), ("/api/*=80", "/api/*"), ("/=80", "/*")]:
            self.assertEqual(parse_route(text), RouteConfig(path=path, addr="80"))
        for text in ("", "/api", "=80", "/api=", "api=80", "/api*=80", "/a/../b=80", "/a/:id=80", "/api=site"):
            self.assertRaises(ValueError, parse_route, text)

    def test_folders_and_sockets_are_relative_to_the_file(self) -> None:
        text = "listeners: [a/./site, b/unix:8080, {endpoint_id: c, addr: 'unix:a', routes: [{path: /, addr: ../up}]}]"
        for source, expected in [
            ("agent.yaml", ["./site", "unix:8080", "unix:a", "../up"]),
            ("etc/agent.yaml", ["./etc/site", "unix:8080", "unix:etc/a", "./etc/../up"]),
            ("/etc/agent.yaml", ["/etc/site", "unix:8080", "unix:/etc/a", "/etc/../up"]),
        ]:
            listeners = load(AgentConfig, yaml_text=text, yaml_source=source).config.listeners
            addresses = [service.addr.replace(os.sep, "/") for each in listeners for service in each.services]
            self.assertEqual(addresses, expected)

    def test_path_in_a_listener_points_to_routes(self) -> None:
        text = "listeners: [{endpoint_id: a, addr: 1, path: /api/*}]"
        self.assertIn("routes: [{path", str(self.assertRaises(InvalidConfig, load, AgentConfig, yaml_text=text)))

    def test_second_address_of_a_protected_path_is_reported(self) -> None:
        for main, addr, strip, rules, expected in [
            ("3000", "127.0.0.1:3000", True, (deny("/admin/*"), EVERYONE), "/admin can also be reached as /v1/admin"),
            ("3000", "3000", True, (deny("/a", method=("POST",)), EVERYONE), "/a can also be reached as /v1/a"),
            ("3000", "3000", True, (deny("/v1/admin/*"), EVERYONE), "/v1/admin can also be reached as /admin"),
            ("3000", "http://localhost:3000/a/b", True, (deny("/a/*"), EVERYONE), "/a/b can also be reached as /v1"),
            ("./site", "./site/a", None, (deny("/a/*"), EVERYONE), "/a can also be reached as /v1"),
            ("3000", "3000", True, (deny("/admin/*", "/v1/admin/*"), EVERYONE), ""),
            ("3000", "3000", False, (deny("/admin/*"), EVERYONE), ""),
            ("3000", "8080", True, (deny("/admin/*"), EVERYONE), ""),
            ("3000", "3000", True, (AccessRule(password="otter"),), ""),
            ("3000", "3000", True, (), ""),
        ]:
            route = RouteConfig(path="/v1/*", addr=addr, strip_prefix=strip)
            warnings = "".join(
                route_warnings(ListenerConfig(endpoint_id="e", addr=main, routes=(route,), access=rules))
            )
            self.assertIn(expected, warnings)
            self.assertEqual(bool(warnings), bool(expected), warnings)

    def test_many_routes_to_one_service_cause_one_warning_for_each_protected_route(self) -> None:
        routes = tuple(RouteConfig(path=f"/r{number}/*", addr="1", strip_prefix=True) for number in range(60))
        config = ListenerConfig(endpoint_id="e", addr="1", routes=routes, access=(deny("/r7/admin/*"), EVERYONE))
        [warning] = route_warnings(config)
        self.assertIn("/r7/admin can also be reached as /admin", warning)

    def test_hidden_route_is_reported(self) -> None:
        config = ListenerConfig(endpoint_id="e", addr="1", routes=(parse_route("/a=2"), parse_route("/a/b=3")))
        self.assertIn("/a/b/* never applies", "".join(route_warnings(config)))

    def test_rule_for_an_index_file_covers_its_directory_only_in_folders(self) -> None:
        rule = deny("/index.html", "/files/a/index.html")
        config = ListenerConfig(endpoint_id="e", addr="1", routes=(parse_route("/files=./public"),), access=(rule,))
        self.assertEqual(with_index_rules(config).access[0].path, (*rule.path, "/files/a"))
