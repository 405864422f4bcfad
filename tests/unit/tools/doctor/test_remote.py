from __future__ import annotations

import contextlib
import socket
import ssl
import threading
import warnings
from collections.abc import Sequence

import trustme
from twisted.trial.unittest import SynchronousTestCase

from pico.config.listener import ListenerConfig, ServiceTLS
from pico.tools.doctor.finding import Finding, Level
from pico.tools.doctor.probe import Reply
from pico.tools.doctor.remote import check_seeds, check_service, judge_reply
from pico.tunnel.handshake import NOT_A_NODE

OK, WARN, FAIL = Level.OK, Level.WARN, Level.FAIL

NAMES = {
    "one": ["10.0.0.1"],
    "many": ["10.0.0.1", "10.0.0.2"],
    "crowd": [f"10.1.0.{number}" for number in range(100)],
    "10.0.0.9": ["10.0.0.9"],
    "::1": ["::1"],
}


def look_up(host: str, port: int) -> Sequence[str]:
    try:
        return NAMES[host]
    except KeyError:
        raise OSError(-2, "Name or service not known") from None


class SeedTests(SynchronousTestCase):
    def check(self, *seeds: str, up: Sequence[str] = (), must_join: bool = True) -> list[Finding]:
        self.dialled: list[str] = []

        def can_connect(host: str, port: int, limit: float) -> bool:
            self.dialled.append(f"{host} {port}")
            self.limit = limit
            return host in up

        found = check_seeds(seeds, 8003, must_join=must_join, limit=1.0, look_up=look_up, can_connect=can_connect)
        return list(found)

    def test_all_addresses_of_all_seeds_are_tried(self) -> None:
        found = self.check("many", "10.0.0.9:9000", "[::1]:1", up=["10.0.0.2"])
        self.assertEqual(
            [(each.level, each.subject, each.text) for each in found],
            [
                (OK, "seed many", "many resolves to 10.0.0.1, 10.0.0.2"),
                (OK, "other nodes", "1 of 4 addresses in cluster.join accept connections"),
            ],
        )
        self.assertEqual(self.dialled, ["10.0.0.1 8003", "10.0.0.2 8003", "10.0.0.9 9000", "::1 1"])
        self.assertEqual(self.limit, 0.25)

    def test_no_other_node_is_a_warning(self) -> None:
        *_, finding = self.check("one")
        self.assertEqual(finding.level, WARN)
        self.assertIn("none of 1 addresses", finding.text)
        self.assertIn("cluster.abort_if_join_fails=false", finding.text)
        *_, finding = self.check("one", must_join=False)
        self.assertNotIn("abort_if_join_fails", finding.text)

    def test_unknown_name_fails_if_no_other_seed_is_left(self) -> None:
        for seeds, must_join, level in ((["x"], True, FAIL), (["x"], False, WARN), (["x", "one"], True, WARN)):
            found = {each.subject: each for each in self.check(*seeds, must_join=must_join, up=["10.0.0.1"])}
            self.assertEqual(found["seed x"].level, level)
            self.assertEqual(found["seed x"].text, "cannot look up x: name or service not known")

    def test_number_of_connections_is_limited(self) -> None:
        self.check("crowd")
        self.assertEqual(len(self.dialled), 8)


class NodeTests(SynchronousTestCase):
    def test_refusals(self) -> None:
        for reply, token, level, text, advice in (
            (Reply(426, "WebSocket version 13 is needed", "13"), False, OK, "would accept", ""),
            (Reply(400, "Bad Request", "13"), False, OK, "would accept", ""),
            (Reply(426, "this path is for WebSockets: …", "13"), False, FAIL, "removes the Upgrade header", "nginx"),
            (Reply(426, "Upgrade Required"), False, FAIL, "removes the Upgrade header", "nginx"),
            (Reply(401, "missing authorization"), False, FAIL, "401 missing authorization", "--connect.token-file"),
            (Reply(401, "invalid token"), True, FAIL, "401 invalid token", "use a token"),
            (Reply(403, "x"), True, FAIL, "403 x", "use a token"),
            (Reply(404, "not found"), False, FAIL, "does not accept agents: 404", "8001"),
            (Reply(400, "missing endpoint id"), False, FAIL, "does not accept agents: 400", "8001"),
            (Reply(400, "this port needs TLS; use https://"), False, FAIL, "this port needs TLS", "use https:// in"),
            (Reply(407, "x"), False, FAIL, "a proxy in front of the node requires", "ask"),
            (Reply(502, "Bad Gateway"), False, FAIL, "no node is available at this URL: 502", "load balancer"),
            (Reply(502, "no available upstreams: …"), False, FAIL, "does not accept agents: 502", "8001"),
            (Reply(200, "OK"), False, FAIL, "does not accept agents: 200 OK", "8001"),
            (Reply(403, f'No; {NOT_A_NODE}; it says "Blocked"'), True, FAIL, 'it says "Blocked"', "administrator"),
            (Reply(101), False, WARN, "not a node", "8001"),
        ):
            finding = judge_reply(reply, "endpoint e", token=token)
            self.assertEqual((finding.level, finding.subject), (level, "endpoint e"), reply)
            self.assertIn(text, finding.text, reply)
            self.assertIn(advice, finding.advice, reply)

    def test_advice_of_the_node_is_not_repeated(self) -> None:
        error = "missing authorization: the node requires a token; use --connect.token-file"
        finding = judge_reply(Reply(401, error), "endpoint e", token=False)
        said = "the node refuses the agent: 401 missing authorization: the node requires a token"
        self.assertEqual(finding.text, said)


class ServiceTests(SynchronousTestCase):
    def test_effect_of_a_stopped_service_depends_on_its_protocol(self) -> None:
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            addr = f"127.0.0.1:{unused.getsockname()[1]}"
            for protocol, effect in (("http", "clients get 502"), ("tcp", "clients cannot connect")):
                listener = ListenerConfig(endpoint_id="e", addr=addr, protocol=protocol)
                (finding,) = check_service(listener, 1.0)
                self.assertEqual((finding.level, finding.advice[-len(effect) :]), (FAIL, effect))

    def serve_old_tls(self, ca: trustme.CA) -> str:
        """Start a service that only has TLS 1.0, and return its URL."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_ciphers("ALL:@SECLEVEL=0")
        with warnings.catch_warnings(action="ignore"):
            context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1
        ca.issue_cert("127.0.0.1").configure_cert(context)
        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        address, stopped = server.getsockname(), threading.Event()

        def serve() -> None:
            while True:
                with server.accept()[0] as connection, contextlib.suppress(OSError):
                    if stopped.is_set():
                        return
                    context.wrap_socket(connection, server_side=True).close()

        def stop() -> None:
            stopped.set()
            with contextlib.suppress(OSError):
                socket.create_connection(address, 1).close()
            thread.join()

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        self.addCleanup(stop)
        return f"https://127.0.0.1:{address[1]}"

    def test_service_with_outdated_tls_needs_the_legacy_setting_and_is_still_verified(self) -> None:
        ca = trustme.CA()
        url, root = self.serve_old_tls(ca), self.enterContext(ca.cert_pem.tempfile())
        for tls, level, advice in (
            (ServiceTLS(root_cas=root, legacy=True), OK, ""),
            (ServiceTLS(root_cas=root), FAIL, "--tls-legacy"),
            (ServiceTLS(legacy=True), FAIL, "tls.root_cas"),
        ):
            (finding,) = check_service(ListenerConfig(endpoint_id="e", addr=url, tls=tls), 30.0)
            self.assertEqual(finding.level, level, finding)
            self.assertIn(advice, finding.advice)

    def test_service_that_uses_udp_is_not_tried_by_tcp(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as service:
            service.bind(("127.0.0.1", 0))
            listener = ListenerConfig(endpoint_id="e", addr=f"127.0.0.1:{service.getsockname()[1]}", protocol="udp")
            (finding,) = check_service(listener, 1.0)
        self.assertEqual(finding.level, OK)
        self.assertIn("was not tried", finding.text)
