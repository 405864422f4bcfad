"""Listeners that are added, changed and removed while an agent runs."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.endpoints.endpoint_set import MAX_RETIRED, ListenerChanges
from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig
from pico.errors import ConfigError
from pico.wire.link_streams import Kind, Preamble, encode_preamble
from tests.unit.agent.agent_network import SERVICE_PORT, AgentNetwork, request
from tests.unit.dialing.memory_node import NEW_NODE

ENDLESS = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n"
GRACE = 5.0


def listener(name="e", *allowed, line=1, **settings):
    rules = (AccessRule(allow=allowed, origin=f"a.yaml:{line}"),) if allowed else ()
    return ListenerConfig(**{"endpoint_id": name, "addr": f"service:{SERVICE_PORT}", "access": rules, **settings})


class EndpointSetTests(SynchronousTestCase):
    def start(self, *listeners):
        self.net = AgentNetwork(*listeners, grace_period=GRACE)
        self.net.start_node(*[NEW_NODE] * 10)
        self.net.service(answer=ENDLESS)
        self.net.start_agent()

    def use(self, *listeners):
        changes = self.net.agent.endpoints.use(listeners)
        self.net.advance(1)
        return changes

    def download(self, client="10.0.0.1", *lines, tunnel=-1):
        found = self.net.request(request(b"GET /", b"x-pico-client: " + client.encode(), *lines), tunnel)
        self.net.advance(0.1)
        self.assertTrue(found.received.startswith(b"HTTP/1.1 200"), found.received)
        return found

    def test_unchanged_listener_keeps_its_tunnel_even_if_its_lines_have_moved(self):
        self.start(listener("e", "10.0.0.0/8"), listener("gone"))
        download = self.download(tunnel=0)
        changes = self.use(listener("new"), listener("e", "10.0.0.0/8", line=7))
        self.assertEqual(changes, ListenerChanges(added=["new"], changed=[], removed=["gone"]))
        self.net.advance(2 * GRACE)
        self.assertEqual([event.endpoint for event in self.net.connected], ["e", "gone", "new"])
        self.assertEqual((len(self.net.node.live), download.lost, self.net.lost), (2, None, []))

    def test_stricter_rules_end_only_the_responses_that_they_deny(self):
        self.start(listener("e", "10.0.0.0/8"))
        allowed, denied = self.download("10.0.0.1"), self.download("10.9.0.1")
        self.assertEqual(self.use(listener("e", "10.0.0.0/16")).changed, ["e"])
        self.assertIsNotNone(denied.lost)
        self.net.advance(10 * GRACE)
        self.assertIsNone(allowed.lost)
        self.use(listener("e", "10.1.0.0/16"))
        self.assertIsNotNone(allowed.lost)
        self.net.stop_all()

    def test_first_password_ends_the_responses_of_an_open_endpoint(self):
        self.start(listener())
        download = self.download()
        self.use(listener(access=(AccessRule(password="otter"),)))
        self.assertIsNotNone(download.lost)

    def test_stricter_rules_end_only_the_tcp_connections_that_they_deny(self):
        self.start(listener("e", "10.0.0.0/8", protocol="tcp"))
        key = EndpointKey(DEFAULT_TENANT, "e")
        allowed, denied = (
            self.net.request(encode_preamble(Preamble(kind=Kind.TCP, key=key, client=f"{client}:5000")))
            for client in ("10.0.0.1", "10.9.0.1")
        )
        self.use(listener("e", "10.0.0.0/16", protocol="tcp"))
        self.assertEqual((allowed.lost is None, denied.lost is None), (True, False))

    def test_invalid_listener_changes_nothing(self):
        self.start(listener())
        before = self.net.agent.endpoints.current
        self.assertRaises(ConfigError, self.use, listener("f"), listener("g", protocol="tcp", cors=("*",)))
        self.net.advance(2 * GRACE)
        self.assertEqual((self.net.agent.endpoints.all, len(self.net.node.live)), (before, 1))
        self.net.stop_all()

    def test_removed_listener_finishes_within_the_grace_period(self):
        self.start(listener())
        download = self.download()
        self.use()
        self.assertIsNone(download.lost)
        self.net.advance(GRACE + 2)
        self.assertIsNotNone(download.lost)
        self.assertEqual(self.net.agent.endpoints.all, [])

    def test_only_the_newest_retired_endpoints_keep_their_connections(self):
        self.start(listener())
        downloads = []
        for number in range(1, MAX_RETIRED + 2):
            downloads.append(self.download())
            self.use(listener(timeout=float(number)))
        self.net.advance(GRACE + 2)
        self.assertEqual([each.lost is None for each in downloads], [False, *[True] * MAX_RETIRED])
        self.net.stop_all()
