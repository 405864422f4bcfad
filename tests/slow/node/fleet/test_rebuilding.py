"""What a rebuilt node learns from the tokens of its agents, and what it says before they have returned."""

from __future__ import annotations

from pico.node.fleet.membership.evidence import TOKEN_GRACE
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.history import WatchedFleet
from tests.unit.node.fleet.memory_fleet import DAY, admin_token, json_of
from tests.unit.node.fleet.rebuilding import RebuildTestCase


@on_both_databases
class EvidenceTests(RebuildTestCase):
    def change(self, **permissions):
        """Change the agent, and return its next token."""
        self.assertEqual(self.fleet.api("PATCH", "/fleet/agents/early", permissions).status, 200)
        return json_of(self.fleet.renew(self.early))["token"]

    def record(self):
        return json_of(self.fleet.api("GET", "/fleet/agents/early"))

    def test_newest_token_narrows_the_record_but_never_widens_it(self):
        older = self.change(endpoints=["e", "f"])
        newer = self.change(private=True, endpoints=["e"], ports=True)
        self.rebuild()
        self.fleet.tunnel(newer)
        for token in (older, older, self.early_token):
            self.present(token)
        self.fleet.restart()
        accepted = self.accept()
        self.assertEqual(accepted["restricted_agents"], ["early"])
        self.assertEqual(accepted["awaited_agents"], [])
        self.assertEqual([self.record()[name] for name in ("private", "endpoints", "ports")], [True, ["e"], False])

    def test_first_renewal_waits_for_an_expired_token_long_after_the_acceptance(self):
        token = self.change(private=True)
        self.rebuild()
        self.assertEqual(self.accept()["awaited_agents"], ["early"])
        for _ in range(2):
            self.fleet.skip(50 * DAY)
            self.assert_refused(self.fleet.renew(self.early), 503, "token not presented")
        self.assertEqual(self.fleet.tunnel(token).status, 401)
        renewed = json_of(self.fleet.renew(self.early))["token"]
        self.assertTrue(self.record()["private"])
        self.assertEqual(self.present(renewed), 101)

    def test_agent_without_its_token_waits_only_for_a_while_and_a_late_token_still_counts(self):
        token = self.change(private=True)
        self.rebuild()
        self.accept()
        for _ in range(2):
            self.assertEqual(self.fleet.renew(self.early).status, 503)
            self.fleet.skip(TOKEN_GRACE / 2)
        public = json_of(self.fleet.renew(self.early))["token"]
        self.present(token)
        self.fleet.advance(6)
        self.assertTrue(self.record()["private"])
        self.assertEqual(self.present(public), 401)

    def test_token_from_an_earlier_use_of_the_backup_is_outdated_and_undoes_no_later_change(self):
        self.rebuild()
        self.present(self.early_token)
        self.accept()
        for name in "abcde":
            token = self.change(endpoints=[name], private=True)
        self.rebuild()
        self.fleet.tunnel(token)
        self.assertEqual(self.accept()["restricted_agents"], ["early"])
        self.change(private=False)
        self.assertEqual(self.present(token), 401)
        self.fleet.advance(6)
        self.assertFalse(self.record()["private"])

    def test_late_token_narrows_only_what_the_operator_has_not_changed_since(self):
        older = self.change(endpoints=["e", "f"])
        newest = self.change(endpoints=["e"], private=True)
        self.rebuild()
        self.present(older)
        self.accept()
        for change in ({"ports": True}, {"endpoints": ["g"]}):
            self.fleet.api("PATCH", "/fleet/agents/early", change)
        self.present(newest)
        self.fleet.advance(6)
        self.assertEqual([self.record()[name] for name in ("private", "endpoints", "ports")], [True, ["g"], True])

    def test_backup_of_a_rebuilt_node_keeps_what_that_node_has_seen_or_waits_for(self):
        token = self.change(private=True)
        self.rebuild()
        self.accept()
        self.fleet.api("PATCH", "/fleet/agents/early", {"ports": True})
        self.save()
        self.rebuild()
        self.present(token)
        self.save()
        self.rebuild()
        self.accept()
        self.assertTrue(self.record()["private"])

    def test_adoption_from_a_backup_waits_for_the_agents_present_token(self):
        device, token = self.fleet.member("late")
        self.rebuild()
        self.present(token)
        self.adopt("late")
        self.save()
        self.accept()
        self.fleet.api("PATCH", "/fleet/agents/late", {"private": True})
        token = json_of(self.fleet.renew(device))["token"]
        self.rebuild()
        self.accept()
        self.assertEqual(self.fleet.renew(device).status, 503)
        self.fleet.tunnel(token)
        self.assertEqual(self.fleet.renew(device).status, 200)
        self.assertTrue(json_of(self.fleet.api("GET", "/fleet/agents/late"))["private"])

    def test_older_tokens_and_equal_permissions_restrict_nothing(self):
        older = self.change(private=True)
        self.change(private=False)
        self.save()
        self.change(private=True)
        equal = self.change(private=False)
        self.rebuild()
        for token in (older, equal):
            self.present(token)
        self.assertEqual(self.accept()["restricted_agents"], [])

    def test_token_counts_even_if_the_database_was_down_when_it_was_presented(self):
        token = self.change(private=True)
        self.rebuild()
        self.accept()
        self.fleet.set_database(works=False)
        self.present(token)
        self.fleet.set_database(works=True)
        self.fleet.advance(11)
        self.assertTrue(self.record()["private"])

    def test_endpoints_that_only_the_token_allows_are_announced(self):
        self.change(endpoints=["a", "b"])
        self.save()
        token = self.change(endpoints=["b", "e"])
        self.rebuild()
        self.fleet.tunnel(token)
        self.assertEqual(json_of(self.fleet.api("GET", "/fleet/unknown"))["lost_endpoints"], {"early": ["e"]})

    def test_each_later_machine_ends_the_earlier_ones_whether_or_not_they_are_adopted(self):
        tokens = [self.fleet.member("late", replace=bool(number))[1] for number in range(3)]
        self.rebuild()
        self.assertEqual([self.present(tokens[each]) for each in (1, 0)], [101, 401])
        self.adopt("late")
        self.assertEqual(self.accept()["unknown_agents"], [])
        self.present(tokens[2])
        self.fleet.advance(11)
        self.assertEqual(self.fleet.names(), ["early"])

    def test_loading_other_records_does_not_end_the_wait(self):
        self.rebuild()
        self.fleet.restore(self.backup)
        self.assertEqual(self.accept()["awaited_agents"], ["early"])

    def test_acceptance_names_the_agents_that_it_disconnects(self):
        _, token = self.fleet.member("late")
        self.rebuild()
        self.fleet.tunnel(token)
        self.assertEqual(self.accept()["unknown_agents"], ["late"])


class ReplacedMachineTests(RebuildTestCase):
    def setUp(self):
        super().setUp()
        self.assert_refused(self.remove_again(), 404, "no such agent")
        self.successor, self.token = self.fleet.member("early", replace=True)
        self.rebuild()

    def remove_again(self, **how):
        return self.fleet.api("DELETE", "/fleet/agents/early?from_backup=true", **how)

    def test_repeated_removal_spares_the_successor_before_and_after_its_adoption(self):
        self.assertEqual(self.remove_again(token=admin_token("fleet", endpoints=("e",))).status, 403)
        removed = json_of(self.remove_again())["id"]
        self.assertEqual([self.present(each) for each in (self.early_token, self.token)], [401, 101])
        self.adopt("early")
        self.accept()
        self.assertEqual([json_of(self.remove_again())[each] for each in ("id", "was_removed")], [removed, True])
        self.assertEqual([self.fleet.renew(each).status for each in (self.early, self.successor)], [410, 200])

    def test_removal_after_the_acceptance_is_recorded_and_names_the_invitation_that_it_ends(self):
        self.accept()
        self.fleet.invite("early", replace=True)
        self.assertEqual(len(json_of(self.remove_again())["withdrawn_invitations"]), 1)
        self.assertEqual(self.fleet.names(), [])

    def test_plain_removal_ends_every_machine_of_the_name(self):
        self.fleet.api("DELETE", "/fleet/agents/early")
        self.assertEqual([self.present(each) for each in (self.early_token, self.token)], [401, 401])

    def test_token_of_the_successor_removes_the_machine_in_the_backup(self):
        self.assertEqual([self.present(each) for each in (self.token, self.early_token)], [101, 401])

    def test_lost_machine_does_not_remove_one_that_has_joined_since_the_restore(self):
        self.accept()
        self.fleet.api("DELETE", "/fleet/agents/early")
        _, lost = self.fleet.member("early")
        self.rebuild()
        self.accept()
        _, current = self.fleet.member("early", replace=True)
        self.assertEqual([self.present(each) for each in (lost, current)], [401, 101])


@on_both_databases
class RestoredPresenceTests(RebuildTestCase):
    def setUp(self):
        self.fleet = self.make_fleet("a", WatchedFleet)
        self.devices = [self.fleet.device(name) for name in ("back", "gone")]
        self.save()
        for device in self.devices:
            device.switch_off()
        self.rebuild()

    def problems(self):
        return " ".join(self.fleet.call("/status/cluster/problems"))

    def test_agents_are_offline_until_they_return_and_only_an_accepted_node_reports_that(self):
        self.assertEqual(self.fleet.states(), [("back", "offline"), ("gone", "offline")])
        self.assertIn("2 agents have not connected since the restore", self.problems())
        self.assertNotIn("offline", self.problems())
        self.fleet.advance(130)
        self.devices[0].switch_on()
        self.fleet.advance(5)
        self.assertIn("1 agent has not connected", self.problems())
        self.assertNotIn("agent.offline", str(self.fleet.call("/fleet/events")))
        self.assertNotIn("fleet.restored", str(self.fleet.receiver.events))
        self.accept()
        self.fleet.advance(75)
        self.assertIn("fleet.restored", str(self.fleet.receiver.events))
        self.assertEqual(self.fleet.receiver.types("back"), ["agent.joined"])
        self.assertEqual(self.fleet.receiver.types("gone"), ["agent.joined", "agent.offline"])
        self.fleet.skip(3 * DAY)
        self.assertRegex(self.problems(), "gone is offline|offline: .*gone")

    def test_agents_get_time_to_return_after_an_early_acceptance(self):
        self.accept()
        self.fleet.advance(30)
        self.assertEqual(self.fleet.receiver.types("gone"), ["agent.joined"])
