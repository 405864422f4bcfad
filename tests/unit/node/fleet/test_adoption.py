"""Agents that joined after the backup from which a server was rebuilt."""

from __future__ import annotations

from pico.node.fleet.membership.evidence import TOKEN_GRACE
from tests.unit.node.fleet.memory_fleet import DAY, Device, admin_token, json_of
from tests.unit.node.fleet.rebuilding import RebuildTestCase


class AdoptionTests(RebuildTestCase):
    def test_agent_that_is_adopted_before_the_database_is_accepted_keeps_its_id_and_permissions(self):
        device, token = self.fleet.member("late", tenant="acme", endpoints=["e"], private=True)
        before = json_of(self.fleet.api("GET", "/fleet/agents/late?tenant=acme"))
        self.rebuild()
        self.assertIn("restored from a backup of", json_of(self.fleet.api("GET", "/fleet/database"))["problem"])
        self.assertEqual([self.present(each) for each in (token, self.early_token)], [101, 101])
        self.assertEqual(self.unknown(), {"late": "unknown"})
        self.assertIn(b"\npico_fleet_unknown_agents 1", self.fleet.api("GET", "/metrics").body)
        self.assertEqual(json_of(self.adopt("late", "acme"))["state"], "waiting")
        self.assertEqual(self.fleet.names(), ["early"])
        self.assertEqual(self.accept()["adopted_agents"], ["acme/late"])
        self.assertEqual(self.present(json_of(self.fleet.renew(device))["token"]), 101)
        after = json_of(self.fleet.api("GET", "/fleet/agents/late?tenant=acme"))
        for field in ("id", "endpoints", "private", "ports"):
            self.assertEqual(after[field], before[field])
        self.fleet.advance(6)
        self.assertIn(b"\npico_fleet_unknown_agents 0", self.fleet.api("GET", "/metrics").body)

    def test_agent_that_stays_connected_through_a_restore_is_listed_before_the_database_is_accepted(self):
        self.assertEqual(self.present(self.fleet.member("late")[1]), 101)
        self.fleet.restore(self.backup)
        self.fleet.advance(10)
        self.assertEqual(self.unknown(), {"late": "unknown"})

    def test_node_counts_the_unknown_agents_when_it_starts(self):
        _, token = self.fleet.member("late")
        self.rebuild()
        self.present(token)
        self.fleet.restart()
        self.assertIn(b"\npico_fleet_unknown_agents 1", self.fleet.api("GET", "/metrics").body)

    def test_agent_with_an_expired_token_is_listed_and_waits_until_the_operator_has_decided(self):
        kept, kept_token = self.fleet.member("kept")
        gone, gone_token = self.fleet.member("gone")
        self.rebuild()
        self.accept()
        self.fleet.skip(30 * DAY)
        self.assert_refused(self.fleet.renew(kept), 503, "agent not adopted")
        self.assertEqual([self.present(each) for each in (kept_token, gone_token)], [401, 401])
        self.fleet.skip(DAY)
        self.assert_refused(self.fleet.renew(kept), 503, "agent not adopted")
        self.assertEqual(json_of(self.adopt("kept"))["state"], "adopted")
        self.assertEqual(self.fleet.api("DELETE", "/fleet/agents/gone").status, 200)
        self.assertEqual(self.unknown(), {})
        self.assertEqual(self.fleet.renew(kept).status, 200)
        self.assert_refused(self.fleet.renew(gone), 410, "unknown agent")
        self.assert_refused(self.adopt("gone"), 404, "no such agent")

    def test_key_without_any_token_is_told_to_give_up_after_a_while(self):
        stranger = Device(self.fleet.invite("other"))
        self.rebuild()
        self.accept()
        self.assertEqual(self.fleet.renew(stranger).status, 503)
        self.fleet.skip(TOKEN_GRACE)
        self.assertEqual(self.fleet.renew(stranger).status, 410)

    def test_adopting_a_replacement_removes_the_machine_that_it_has_replaced(self):
        _, second_token = self.fleet.member("early", replace=True)
        third, third_token = self.fleet.member("early", replace=True)
        self.rebuild()
        for token in (third_token, second_token):
            self.present(token)
        self.assertTrue(json_of(self.adopt("early"))["replaces"])
        self.accept()
        self.assertEqual(self.fleet.renew(third).status, 200)
        self.assert_refused(self.fleet.renew(self.early), 410, "agent removed")
        self.assertEqual(self.present(second_token), 401)
        self.assertEqual(self.unknown(), {})

    def test_token_from_before_a_restriction_that_the_nodes_remember_cannot_be_adopted(self):
        _, token = self.fleet.member("late")
        self.assertEqual(self.fleet.api("PATCH", "/fleet/agents/late", {"endpoints": ["e"]}).status, 200)
        self.fleet.restore(self.backup)
        self.present(token)
        self.assertEqual(self.unknown(), {})

    def test_ephemeral_agents_and_tokens_that_expired_long_ago_are_not_listed(self):
        tokens = [self.fleet.member("short", ephemeral=True)[1], self.fleet.member("old")[1]]
        self.rebuild()
        self.present(tokens[0])
        self.fleet.skip(68 * DAY)
        self.present(tokens[1])
        self.assertEqual(self.unknown(), {})

    def test_erasing_a_tenant_ends_its_unknown_agents_too(self):
        _, token = self.fleet.member("late", tenant="acme")
        self.fleet.restore(self.backup)
        self.accept()
        self.present(token)
        self.assertEqual(self.fleet.api("DELETE", "/fleet/tenants/acme").status, 200)
        self.present(token)
        self.assertEqual(self.unknown(), {})

    def test_tenant_sees_only_its_own_unknown_agents_and_adopts_none(self):
        tokens = [self.fleet.member(tenant, tenant=tenant)[1] for tenant in ("acme", "globex")]
        self.rebuild()
        for token in tokens:
            self.present(token)
        own = admin_token("fleet", "ports", endpoints=("*",), tenant="acme")
        self.assertEqual(self.unknown(token=own), {"acme": "unknown"})
        self.assert_refused(self.adopt("acme", "acme", token=own), 403, "not permitted")
