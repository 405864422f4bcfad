"""Agents that join the fleet of a real node, on a network in memory."""

from __future__ import annotations

import msgspec

from pico.agent.assembly import make_agent
from pico.agent.events import AgentConnected, AgentRefused
from pico.agent.options import Runtime
from pico.config.agent import AgentConfig
from pico.config.listener import HealthConfig, ListenerConfig
from pico.dialing.identity import read_identity
from pico.errors import ConfigError
from pico.runtime.sources import gather
from pico.wire.fleet import RENEW, InvitationText
from tests.unit.agent.joined_agent_case import URL, JoinedAgentTestCase
from tests.unit.agent.managed.played_node import ManagedTestCase, endpoint_of, service
from tests.unit.node.server.network import UPSTREAM

NEW_URL = f"http://10.0.0.1:{UPSTREAM}"


class JoinTests(JoinedAgentTestCase):
    def test_agent_joins_at_its_first_start_and_then_needs_no_invitation(self):
        self.stop(self.start(self.invite(name="a")))
        self.assertEqual((self.identity.name, self.file.stat().st_mode & 0o777), ("a", 0o600))
        self.start()
        self.assert_serves()

    def test_processes_that_start_together_share_one_identity(self):
        invitation = self.invite(endpoints=["e", "f"])
        self.net.cut(self.host, self.net.host("node"))
        self.start(invitation)
        self.start(invitation, "f/4000")
        self.net.heal(self.host, self.net.host("node"))
        self.net.advance(60)
        self.assert_serves("e")
        self.assert_serves("f")
        self.assertEqual(len(self.names()), 1)

    def test_invitation_is_not_used_until_the_key_can_be_stored(self):
        self.file.parent.write_text("not a directory")
        self.start(self.invite(name="a"))
        self.assertEqual(self.names(), [])
        self.file.parent.unlink()
        self.net.advance(30)
        self.assert_serves()

    def test_used_invitation_is_refused_with_the_reason(self):
        invitation = self.invite()
        self.stop(self.start(invitation))
        self.file.unlink()
        self.start(invitation)
        self.assertIn("cannot join the fleet: 403: invitation used", self.events(AgentRefused)[0].reason)

    def test_invitation_of_another_fleet_is_an_error(self):
        self.stop(self.start(self.invite()))
        error = self.assertRaises(ConfigError, self.start, InvitationText(URL, "other", "secret").format())
        self.assertIn("the invitation is for another fleet", str(error))

    def test_next_node_is_asked_if_the_first_is_down(self):
        self.start(self.invite(), url=f"http://node:1,{URL}")
        self.assert_serves()

    def test_removed_agent_returns_only_with_an_invitation_that_it_never_had(self):
        first, second = self.invite(uses=5), self.invite(uses=5)
        for invitation in (first, second):
            self.stop(self.start(invitation))
        former = self.identity
        self.call("DELETE", f"/fleet/agents/{former.name}")
        for invitation in (first, second, ""):
            self.stop(self.start(invitation))
            self.assertIn("410", self.events(AgentRefused)[-1].reason)
            self.assertEqual((self.names(), self.identity.key), ([], former.key))
        self.start(self.invite(name="again"))
        self.assert_serves()
        self.assertNotEqual(self.identity.key, former.key)
        self.assertEqual(read_identity(f"{self.file}.former").key, former.key)

    def test_removed_ephemeral_agent_remembers_that_it_was_not_just_forgotten(self):
        self.start(self.invite(uses=5, ephemeral=True))
        self.assertTrue(self.identity.ephemeral)
        self.call("DELETE", f"/fleet/agents/{self.identity.name}")
        self.net.advance(10)
        self.assertEqual((self.names(), self.identity.ephemeral), ([], False))

    def test_running_agent_adopts_the_identity_with_which_another_process_has_joined_again(self):
        self.start(self.invite(name="a"))
        self.call("DELETE", "/fleet/agents/a")
        self.net.advance(10)
        self.stop(self.start(self.invite(name="b", endpoints=["e", "f"]), "f/4000"))
        self.net.advance(80)
        self.assert_serves()


class ManagedTests(JoinedAgentTestCase):
    def test_agent_whose_only_tunnel_is_suspended_still_gets_instructions(self):
        flags = {"connect.invitation": self.invite(name="a", endpoints=["e", "f"]), "connect.identity": str(self.file)}
        config = gather({**flags, "targets": "localhost"}, {}).load(AgentConfig).config
        down = ListenerConfig(endpoint_id="f", addr="4001", health=HealthConfig(interval=10))
        make_agent(msgspec.structs.replace(config, listeners=(down,)), Runtime(self.host, self.host)).startService()
        self.net.advance(60)
        self.call("PUT", "/fleet/agents/a/services/e", address="http://localhost:4000", public=True)
        self.assert_serves()


class RenewalTests(JoinedAgentTestCase):
    def test_stored_token_that_the_node_refuses_is_renewed(self):
        self.stop(self.start(self.invite()))
        self.file.write_bytes(msgspec.json.encode(msgspec.structs.replace(self.identity, token="a.b.c")))
        self.start()
        self.assert_serves()
        self.assertEqual(self.events(AgentRefused), [])

    def test_narrowed_token_extends_the_tunnels_that_it_permits_and_closes_only_the_others(self):
        self.start(self.invite(name="a", endpoints=["e", "f"]), "e/4000,f/4000")
        self.call("PATCH", "/fleet/agents/a", endpoints=["e"])
        self.net.advance(30)
        self.assertEqual(self.call("GET", "/status/upstream/endpoints"), {"e": 1})
        self.call("PATCH", "/fleet/agents/a", endpoints=["e", "f"])
        self.net.advance(80)
        self.assert_serves("f")
        self.assertEqual(sorted(event.endpoint for event in self.events(AgentConnected)), ["e", "f", "f"])

    def change_the_record_during_a_move(self, **settings):
        """Outdate the token just after a renewal, when the agent is about to dial the fleet's new address."""
        self.start(self.invite(name="a", endpoints=["e", "f", "g"]), **settings)
        moved = msgspec.structs.replace(self.identity, url=NEW_URL)
        self.file.write_bytes(msgspec.json.encode(moved))
        self.call("PATCH", "/fleet/agents/a", endpoints=["e", "f"])
        self.assertNotEqual(self.identity.token, moved.token)
        self.call("PATCH", "/fleet/agents/a", endpoints=["e"])
        self.net.advance(10)

    def test_refused_move_of_a_shared_connection_is_repeated_with_the_next_token(self):
        self.change_the_record_during_a_move()
        self.assertEqual(self.events(AgentConnected)[-1].url, NEW_URL)
        self.assert_serves()

    def test_refused_move_of_a_separate_tunnel_is_repeated_with_the_next_token(self):
        self.change_the_record_during_a_move(shared_tunnels="false")
        self.assertEqual(self.events(AgentConnected)[-1].url, NEW_URL)
        self.assert_serves()

    def test_agent_keeps_renewing_if_its_file_cannot_be_used(self):
        self.start(self.invite(name="a", endpoints=["e", "unused"]))
        self.file.unlink()
        self.file.mkdir()
        self.call("PATCH", "/fleet/agents/a", endpoints=["e"])
        self.net.advance(30)
        self.assert_serves()
        self.assertEqual(len(self.events(AgentConnected)), 1)


class OlderNodeTests(ManagedTestCase):
    """The node cannot take a new token over an open tunnel."""

    def setUp(self):
        super().setUp()
        self.node.lacks.add(RENEW.encode())
        self.start()
        self.grant_new_token(seconds=30)

    def grant_new_token(self, seconds):
        self.instruct(service("db", "tcp://10.0.0.3:5432"), seconds=seconds)

    def test_new_token_replaces_the_tunnel(self):
        former = self.tunnel("db")
        self.grant_new_token(seconds=30)
        self.assertIsNot(self.tunnel("db"), former)

    def test_further_token_does_not_cancel_a_slow_replacement(self):
        self.node.refusals["db"] = b"HTTP/1.1 "  # The rest of the response is late.
        self.node.requests.clear()
        self.grant_new_token(seconds=2)
        self.grant_new_token(seconds=2)
        dialled = [endpoint_of(request) for request in self.node.requests]
        self.assertEqual(dialled.count("db"), 1)
