from __future__ import annotations

import io
import json

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentConnected, AgentLost, AgentRefused, ConnectionServed, RequestServed
from pico.config.access import simple_rules
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig, RouteConfig
from pico.config.sections import ClientTLS
from pico.runtime.agent_output import AgentLog, AgentProgress, JSONOutput, TextOutput
from pico.tunnel.handshake import NOT_A_NODE, ProxyAddress
from tests.log_events import keep_log_events


class TextOutputTests(SynchronousTestCase):
    def test_links_are_printed_once_and_requests_as_they_are_served(self) -> None:
        stream = io.StringIO()
        listeners = tuple(ListenerConfig(endpoint_id=name, addr="4000") for name in ("e", "ee"))
        output = TextOutput(AgentConfig(listeners=listeners), stream)
        output.event(AgentLost("e", "connection refused", 0.1))
        self.assertEqual(stream.getvalue(), "")
        for endpoint in ("e", "ee", "e"):
            output.event(AgentConnected(endpoint, "http://localhost:8001", "n", ProxyAddress(8000)))
            output.event(AgentLost("e", "the node closed the tunnel", 0.1))
        lines = [f"  http://{name}.localhost:8000 → http://localhost:4000" for name in ("e", "ee")]
        self.assertEqual(stream.getvalue().splitlines(), lines)
        self.assertFalse(output.shows_requests)
        output.event(RequestServed("e", "GET", "/x", 502, 0.25, 7, "unreachable"))
        self.assertRegex(stream.getvalue(), r"502  GET     e/x  250\.0ms  7B  unreachable\n$")

    def test_route_for_an_exact_path_gets_a_note(self) -> None:
        stream = io.StringIO()
        listener = ListenerConfig(endpoint_id="e", addr="4000", routes=(RouteConfig(path="/api", addr="8080"),))
        TextOutput(AgentConfig(listeners=(listener,)), stream).event(AgentConnected("e", "https://node:8001", ""))
        self.assertIn("(only this path; /api/* includes the paths below)", stream.getvalue())

    def test_command_is_printed_if_a_browser_cannot_open_the_endpoint(self) -> None:
        plain = AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="4000"),))
        private = Connect(tenant_id="acme", tls=ClientTLS(root_cas="my ca.pem"))
        for connect, proxy, line in (
            (
                Connect(),
                ProxyAddress(),
                "  e → http://localhost:4000   (curl https://node:8000 -H 'x-pico-endpoint: e')",
            ),
            (
                private,
                ProxyAddress(443, secure=True, host="e.acme.example", needs="token"),
                "  https://e.acme.example → http://localhost:4000   "
                "(curl https://e.acme.example --cacert 'my ca.pem' -H 'Authorization: Bearer TOKEN')",
            ),
            (
                private,
                ProxyAddress(needs="host"),
                "  e → http://localhost:4000   (no host leads to it; set tenants[].domains on the node)",
            ),
        ):
            stream = io.StringIO()
            TextOutput(replace(plain, connect=connect), stream).event(
                AgentConnected("e", "https://node:8001", "n", proxy)
            )
            self.assertEqual(stream.getvalue(), f"{line}\n")

    def test_endpoints_for_tcp_have_no_link_for_browsers(self) -> None:
        stream = io.StringIO()
        config = AgentConfig(listeners=(ListenerConfig(endpoint_id="db", addr="5432", protocol="tcp"),))
        for output in (TextOutput(config, stream, qr=True), JSONOutput(config, stream)):
            output.event(AgentConnected("db", "http://localhost:8001", "n"))
            output.event(ConnectionServed("db", "192.0.2.1:999", 1.25, 10, 2000, "client gone"))
        link, connection, *objects = stream.getvalue().splitlines()
        self.assertEqual(link, "  db → tcp://localhost:5432   (pico forward tcp 15432 db)")
        self.assertEqual(connection[8:], "  TCP  db  192.0.2.1:999  1.2s  10B in, 2000B out  client gone")
        connected, ended = map(json.loads, objects)
        self.assertEqual((connected["url"], connected["service"]), ("", "tcp://localhost:5432"))
        self.assertEqual((ended["event"], ended["bytes_out"]), ("connection", 2000))

    def test_endpoints_for_udp_are_forwarded_by_another_command(self) -> None:
        stream = io.StringIO()
        config = AgentConfig(listeners=(ListenerConfig(endpoint_id="dns", addr="53", protocol="udp"),))
        output = TextOutput(config, stream)
        output.event(AgentConnected("dns", "http://localhost:8001", "n"))
        output.event(ConnectionServed("dns", "192.0.2.1:999", 1, 10, 20, "", protocol="udp"))
        link, session = stream.getvalue().splitlines()
        self.assertEqual(link, "  dns → udp://localhost:53   (pico forward udp 10053 dns)")
        self.assertEqual(session[8:], "  UDP  dns  192.0.2.1:999  1.0s  10B in, 20B out")

    def test_link_to_a_tcp_endpoint_has_the_port_that_the_node_gave_it(self) -> None:
        stream = io.StringIO()
        config = AgentConfig(listeners=(ListenerConfig(endpoint_id="db", addr="5432", protocol="tcp"),))
        output = TextOutput(config, stream)
        output.event(AgentConnected("db", "https://example.com", "n", ProxyAddress(20_017, protocol="tcp")))
        self.assertEqual(stream.getvalue(), "  tcp://example.com:20017 → tcp://localhost:5432\n")

    def test_command_for_other_machines_is_printed_for_tcp(self) -> None:
        listener = ListenerConfig(endpoint_id="ssh", addr="22", protocol="tcp")
        private = Connect(tenant_id="acme", tls=ClientTLS(root_cas="ca.pem"))
        for connect, url, proxy, options in (
            (Connect(), "http://node:8001", ProxyAddress(), " --connect.url http://node:8000"),
            (
                Connect(),
                "https://example.com",
                ProxyAddress(443, secure=True, host="ssh.example.com"),
                " --connect.url https://example.com",
            ),
            (
                private,
                "https://node:8001",
                ProxyAddress(8443, secure=True, needs="token"),
                " --connect.url https://node:8443 --connect.tls.root-cas ca.pem --connect.token TOKEN "
                "--connect.tenant-id acme",
            ),
        ):
            stream = io.StringIO()
            output = TextOutput(AgentConfig(listeners=(listener,), connect=connect), stream)
            output.event(AgentConnected("ssh", url, "n", proxy))
            self.assertEqual(stream.getvalue(), f"  ssh → tcp://localhost:22   (pico forward tcp 10022 ssh{options})\n")

    def test_endpoints_for_tls_have_a_link_if_a_port_of_the_node_leads_to_them(self) -> None:
        config = AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="8443", protocol="tls"),))
        hint = "the node has no port for it; set proxy.tls_passthrough.bind_addr there"
        for url, proxy, line in (
            ("http://localhost:8001", ProxyAddress(), f"  e → tls://localhost:8443   ({hint})"),
            (
                "http://localhost:8001",
                ProxyAddress(9443, secure=True),
                "  https://e.localhost:9443 → tls://localhost:8443",
            ),
            (
                "https://node",
                ProxyAddress(443, secure=True, host="e.acme.example", needs="token"),
                "  https://e.acme.example → tls://localhost:8443",
            ),
            ("https://node", ProxyAddress(443, secure=True), "  e → tls://localhost:8443"),
        ):
            stream = io.StringIO()
            TextOutput(config, stream).event(AgentConnected("e", url, "n", proxy))
            self.assertEqual(stream.getvalue(), f"{line}\n")

    def test_terminal_without_unicode_gets_an_ascii_arrow(self) -> None:
        written = io.BytesIO()
        config = AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="4000"),))
        output = TextOutput(config, io.TextIOWrapper(written, encoding="ascii"))
        output.event(AgentConnected("e", "http://localhost:8001", "n"))
        self.assertEqual(written.getvalue(), b"  http://e.localhost:8000 -> http://localhost:4000\n")

    def test_qr_code_follows_a_link(self) -> None:
        config = AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="4000"),))
        for url, has_code in (("http://localhost:8001", True), ("http://node:8001", False)):
            stream = io.StringIO()
            TextOutput(config, stream, qr=True).event(AgentConnected("e", url, "n"))
            self.assertIs("█▄▄▄█" in stream.getvalue(), has_code)


class JSONOutputTests(SynchronousTestCase):
    def test_each_event_is_an_object_on_a_line(self) -> None:
        stream = io.StringIO()
        output = JSONOutput(AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="4000"),)), stream)
        output.event(AgentConnected("e", "http://localhost:8001", "n1"))
        output.event(RequestServed("e", "GET", "/x", 200, 0.25, 7, ""))
        output.event(AgentLost("e", "gone", 0.1))
        output.event(AgentRefused("e", "no"))
        found = [json.loads(line) for line in stream.getvalue().splitlines()]
        self.assertEqual([event.pop("event") for event in found], ["connected", "request", "disconnected", "refused"])
        self.assertEqual(
            found[0],
            {
                "endpoint": "e",
                "url": "http://e.localhost:8000",
                "headers": {},
                "service": "http://localhost:4000",
                "node": "n1",
                "node_url": "http://localhost:8001",
                "tunnels": 1,
            },
        )
        self.assertEqual((found[1]["target"], found[2]["reason"], found[3]["endpoint"]), ("/x", "gone", "e"))

    def test_password_that_was_made_comes_with_the_link(self) -> None:
        stream = io.StringIO()
        config = AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="4000"),))
        JSONOutput(config, stream, password="otter").event(AgentConnected("e", "http://localhost:8001", "n1"))
        self.assertEqual(json.loads(stream.getvalue())["password"], "otter")


class AgentLogTests(SynchronousTestCase):
    def test_likely_reason_is_logged_if_no_node_answers(self) -> None:
        for url, event, message in (
            ("localhost", None, "warn: no answer from http://localhost:8001 yet; is this the upstream port of a node?"),
            (
                "example.com",
                None,
                "warn: no answer from https://example.com yet; a firewall may block the port, or connect.url is wrong",
            ),
            ("localhost", AgentConnected("e", "http://localhost:8001", ""), ""),
        ):
            log = AgentLog(AgentConfig(connect=Connect(url=(url,))))
            if event is not None:
                log.event(event)
            events = keep_log_events(self)
            log.check_answer()
            self.assertEqual(events.messages("client"), [message] if message else [])

    def test_repeated_failure_is_a_short_line_without_the_reason(self) -> None:
        events = keep_log_events(self)
        log = AgentLog(AgentConfig())
        for reason, delay in (("no node", 0.1), ("no node", 0.2), ("no node", 3), ("no token", 4), ("no token", 5)):
            log.event(AgentLost("e", reason, delay))
        log.event(AgentLost("f", "no node", 0.1))
        log.event(AgentConnected("e", "http://localhost:8001", ""))
        log.event(AgentLost("e", "no token", 0.1))
        self.assertEqual(
            events.messages("client"),
            [
                "warn: e: no node; reconnecting in 0.1s",
                "warn: e: still no connection; retrying in 3.0s",
                "warn: e: no token; reconnecting in 4.0s",
                "warn: e: still no connection; retrying in 5.0s",
                "warn: f: no node; reconnecting in 0.1s",
                "info: e: connected to http://localhost:8001",
                "warn: e: no token; reconnecting in 0.1s",
            ],
        )

    def test_agent_says_which_requests_it_finishes(self) -> None:
        events = keep_log_events(self)
        log = AgentLog(AgentConfig(grace_period=20))
        for requests, connections in ((0, 0), (1, 0), (2, 0), (0, 1), (1, 2)):
            log.stopping(requests, connections)
        self.assertEqual(
            events.messages("client"),
            [
                f"info: finishing {what}; waiting at most 20s"
                for what in ("1 request", "2 requests", "1 connection", "1 request and 2 connections")
            ],
        )

    def test_reasons_have_the_next_step(self) -> None:
        output = AgentLog(AgentConfig())
        proxy_port = "; this port is for clients; set connect.url to the upstream port, usually 8001"
        for reason, advice in (
            ("400: missing endpoint id", proxy_port),
            ("502: no available upstreams", proxy_port),
            ("TLS: tlsv1 alert internal error", "; the node may have no certificate yet; its log tells why"),
            ("connection refused", ""),
        ):
            events = keep_log_events(self)
            output.event(AgentRefused("e", reason))
            output.event(AgentLost("e", reason, 1.0))
            refused = f"error: e: the node refused the connection: {reason}{advice}; retrying at growing intervals"
            self.assertEqual(events.messages("client"), [refused, f"warn: e: {reason}{advice}; reconnecting in 1.0s"])

    def test_page_of_a_filter_is_not_blamed_on_the_node(self) -> None:
        events = keep_log_events(self)
        AgentLog(AgentConfig()).event(AgentRefused("e", f"403: Forbidden; {NOT_A_NODE}"))
        (message,) = events.messages("client")
        self.assertIn("e: cannot reach the node: 403", message)

    def test_password_behind_a_node_that_requires_tokens_causes_one_warning(self) -> None:
        for rules, needs, count in (
            (simple_rules(password="long enough"), "token", 1),
            ((), "token", 0),
            (simple_rules(password="long enough"), "nothing", 0),
        ):
            events = keep_log_events(self)
            output = AgentLog(AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="4000", access=rules),)))
            for _ in range(2):
                output.event(AgentConnected("e", "http://n", "n1", ProxyAddress(8000, needs=needs)))
            self.assertEqual(sum("browsers cannot" in each for each in events.messages("client")), count)

    def test_silence_behind_a_proxy_names_the_proxy(self) -> None:
        events = keep_log_events(self)
        config = AgentConfig(connect=Connect(url=("https://example.com",)))
        AgentLog(config, environment={"HTTPS_PROXY": "http://proxy:3128"}).check_answer()
        (message,) = events.messages("client")
        self.assertIn("the proxy http://proxy:3128 does not respond, or cannot reach the node", message)

    def test_refusal_names_the_file_that_is_read_again(self) -> None:
        events = keep_log_events(self)
        AgentLog(AgentConfig(), "/etc/token").event(AgentRefused("e", "401: expired token"))
        (message,) = events.messages("client")
        self.assertTrue(message.endswith("; retrying at growing intervals, and when /etc/token changes"), message)

    def test_log_counts_the_tunnels_of_an_endpoint(self) -> None:
        output = AgentLog(AgentConfig())
        events = keep_log_events(self)
        output.event(AgentConnected("e", "http://n", "n1", tunnels=1, wanted=1))
        output.event(AgentConnected("e", "http://n", "n1", tunnels=2, wanted=3))
        for left in (2, 1, 0):
            output.event(AgentLost("e", "gone", 0.25, left))
        self.assertEqual(
            events.messages("client"),
            [
                "info: e: connected to http://n (node n1)",
                "info: e: connected to http://n (node n1), tunnel 2 of 3",
                "warn: e: gone; still connected by 2 other tunnels; reconnecting in 0.2s",
                "warn: e: gone; still connected by another tunnel; reconnecting in 0.2s",
                "warn: e: gone; reconnecting in 0.2s",
            ],
        )


class AgentProgressTests(SynchronousTestCase):
    def test_status_counts_connected_endpoints_and_explains_the_first_other(self) -> None:
        progress = AgentProgress(["a", "b"])
        self.assertEqual(progress.status, "0 of 2 endpoints connected; a: connecting")
        for event, expected in (
            (AgentConnected("a", "http://n", "n1"), "1 of 2 endpoints connected; b: connecting"),
            (AgentRefused("b", "no"), "1 of 2 endpoints connected; b: no"),
            (AgentConnected("b", "http://n", "n1"), "2 of 2 endpoints connected"),
            (AgentLost("a", "gone", 1.0, tunnels=1), "2 of 2 endpoints connected"),
            (AgentRefused("a", "no", tunnels=1), "2 of 2 endpoints connected"),
            (AgentLost("a", "gone", 1.0), "1 of 2 endpoints connected; a: gone"),
        ):
            progress.event(event)
            self.assertEqual(progress.status, expected)

    def test_ready_when_each_endpoint_has_tried_to_connect_once(self) -> None:
        progress = AgentProgress(["a", "b"])
        tried = progress.when_tried()
        progress.event(AgentConnected("a", "http://n", "n1"))
        progress.event(AgentLost("a", "gone", 1.0))
        progress.event(
            RequestServed(endpoint="b", method="GET", target="/", status=200, duration=0.1, bytes_out=0, failure="")
        )
        self.assertNoResult(tried)
        progress.event(AgentLost("b", "refused", 1.0))
        self.successResultOf(tried)
        self.successResultOf(progress.when_tried())
