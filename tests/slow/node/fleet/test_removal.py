"""Removing and restricting agents, and what a restored or separate database can and cannot undo."""

from __future__ import annotations

import shutil
from pathlib import Path

from pico.config.fleet import DatabaseSettings, FleetSettings
from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from pico.node.fleet.membership.mark import MARK_FILE
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.memory_fleet import DAY, Device, FleetTestCase, admin_token, json_of


@on_both_databases
class RemovalTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet("ab")
        self.device, self.token = self.fleet.member()
        self.tunnels = [self.fleet.tunnel(self.token, node=node) for node in "ab"]

    def assert_gone(self):
        self.assertEqual([bool(each.lost) for each in self.tunnels], [True, True])
        for node in "ab":
            self.assert_refused(self.fleet.tunnel(self.token, node=node), 401, "agent removed")

    def test_removal_closes_tunnels_on_all_nodes_and_frees_the_name(self):
        _, neighbour = self.fleet.member(tenant="other")
        began = self.fleet.clock.seconds()
        removal = json_of(self.fleet.api("DELETE", "/fleet/agents/hq"))
        self.fleet.advance(began + 2 - self.fleet.clock.seconds())
        self.assertEqual((len(removal["confirmed"]), removal["unconfirmed"]), (2, []))
        self.assert_gone()
        self.assert_refused(self.fleet.renew(self.device), 410, "agent removed")
        self.assert_refused(self.fleet.join(self.device), 410, "agent removed")
        self.assert_refused(self.fleet.api("DELETE", "/fleet/agents/hq"), 404, "no such agent")
        _, successor = self.fleet.member()
        self.assertEqual([self.fleet.tunnel(each, node="b").status for each in (neighbour, successor)], [101, 101])
        self.assert_gone()

    def test_removal_without_the_database_lasts_through_restarts_and_is_recorded_later(self):
        self.fleet.set_database(works=False)
        self.assertIsNone(json_of(self.fleet.api("DELETE", "/fleet/agents/hq"))["id"])
        self.fleet.advance(2)
        for node in "ab":
            self.fleet.machines[node].crash()
        for node in "ab":
            self.fleet.machines[node].start()
        self.assert_gone()
        for _ in range(100):
            self.fleet.skip(5 * DAY)
        self.fleet.set_database(works=True)
        self.assertEqual(self.fleet.names(), [])
        self.assert_refused(self.fleet.renew(self.device, node="b"), 410, "agent removed")

    def test_token_that_a_node_issues_before_it_learns_of_the_removal_is_refused(self):
        self.fleet.set_link(works=False)
        self.fleet.set_database(works=False)
        self.assertEqual(self.fleet.api("DELETE", "/fleet/agents/hq").status, 200)
        self.fleet.machines["a"].crash()
        self.fleet.set_database(works=True)
        self.fleet.advance(60)
        self.token = json_of(self.fleet.renew(self.device, node="b"))["token"]
        self.fleet.set_link(works=True)
        self.fleet.machines["a"].start()
        self.fleet.advance(2 * CHECK_INTERVAL + 1)
        self.assert_gone()

    def test_node_that_is_cut_off_learns_of_a_removal_from_the_database(self):
        self.fleet.set_link(works=False)
        removal = json_of(self.fleet.api("DELETE", "/fleet/agents/hq"))
        self.assertEqual(len(removal["unconfirmed"]), 1)
        self.fleet.advance(CHECK_INTERVAL + 2)
        self.assert_gone()

    def test_removal_withdraws_the_invitations_for_the_name_even_if_nobody_has_joined(self):
        fleet = self.fleet
        for name, joins, works in [("a", True, True), ("b", False, True), ("c", True, False), ("d", False, False)]:
            spare, other_tenant = Device(fleet.invite(name)), Device(fleet.invite(name, tenant="acme"))
            if joins:
                fleet.member(name)
            fleet.set_database(works=works)
            self.assertEqual(fleet.api("DELETE", f"/fleet/agents/{name}").status, 200)
            fleet.set_database(works=True)
            self.assert_refused(fleet.join(spare), 403, "invitation withdrawn")
            later = Device(fleet.invite(name))
            fleet.restart()
            self.assertEqual([fleet.join(each).status for each in (other_tenant, later)], [200, 200])

    def test_token_with_bounds_cannot_remove_without_the_database(self):
        self.fleet.set_database(works=False)
        response = self.fleet.api("DELETE", "/fleet/agents/hq", token=admin_token("fleet", endpoints=("x",)))
        self.assert_refused(response, 503, "database unavailable")
        self.assertEqual(self.fleet.tunnel(self.token).status, 101)

    def test_restriction_outdates_old_tokens_and_keeps_the_tunnels_that_are_still_allowed(self):
        self.fleet.power_on("kept", self.fleet.invite("kept"))
        self.fleet.power_on("lost", self.fleet.invite("lost"))
        for name in ("hq", "kept", "lost"):
            self.assertEqual(self.fleet.api("PATCH", f"/fleet/agents/{name}", {"endpoints": ["kept"]}).status, 200)
        answers = []
        for _ in range(20):
            self.fleet.advance(0.5)
            answers.append(self.fleet.get(endpoint="kept", node="b").status)
        self.assertEqual(set(answers), {200})
        self.assertEqual(self.fleet.get(endpoint="lost", node="b").status, 502)
        self.assertEqual([bool(each.lost) for each in self.tunnels], [True, True])
        self.assertEqual(self.fleet.tunnel(self.token, node="b").status, 401)
        self.assertEqual(json_of(self.fleet.renew(self.device))["endpoints"], ["kept"])


@on_both_databases
class RestoreTests(FleetTestCase):
    def setUp(self):
        self.fleet = fleet = self.make_fleet("ab")
        (self.kept, self.kept_token), (self.removed, _) = fleet.member("kept"), fleet.member("removed")
        self.invitation = fleet.invite("late")
        self.backup = fleet.back_up()
        fleet.join(Device(self.invitation))
        fleet.api("DELETE", "/fleet/agents/removed")
        fleet.advance(CHECK_INTERVAL)

    def assert_distrusted(self, node="a"):
        self.assert_refused(self.fleet.renew(self.kept, node=node), 503, "database restored")
        self.assert_refused(self.fleet.join(Device(self.invitation), node=node), 503, "database restored")

    def test_old_backup_stops_joining_and_renewal_until_it_is_accepted(self):
        self.fleet.restore(self.backup)
        self.assert_distrusted()
        self.fleet.advance(CHECK_INTERVAL)
        self.assertIn(b"\npico_database_complete 0", self.fleet.api("GET", "/metrics").body)
        self.assertIn("pico database accept", json_of(self.fleet.api("GET", "/fleet/database"))["problem"])
        self.assertEqual(self.fleet.tunnel(self.kept_token).status, 101)
        accepted = json_of(self.fleet.api("POST", "/fleet/database/accept"))
        self.assertEqual(list(accepted.values()), [2, 1, ["removed"], [], [], [], []])
        self.assertEqual(self.fleet.renew(self.kept, node="b").status, 200)
        self.assert_refused(self.fleet.renew(self.removed), 410, "agent removed")
        self.assert_refused(self.fleet.join(Device(self.invitation)), 403, "invitation withdrawn")
        self.assert_refused(self.fleet.api("POST", "/fleet/database/accept"), 409, "nothing to accept")

    def test_accepting_disconnects_only_the_agents_that_the_backup_lacks(self):
        self.fleet.power_on("e", self.fleet.invite("e"))
        backup = self.fleet.back_up()
        _, token = self.fleet.member("newest")
        tunnel = self.fleet.tunnel(token, "other", node="b")
        self.fleet.restore(backup)
        self.assertEqual(self.fleet.api("POST", "/fleet/database/accept").status, 200)
        for _ in range(20):
            self.fleet.advance(0.5)
            self.assertEqual(self.fleet.get(node="b").status, 200)
        self.assertEqual((bool(tunnel.lost), self.fleet.tunnel(token).status), (True, 401))

    def test_whatever_was_taken_away_stays_away_after_a_restore_a_year_later(self):
        fleet, many = self.fleet, [f"{number}-{'x' * 90}" for number in range(4)]
        changes = {
            "narrowed": ({"endpoints": ["web", "billing"]}, [{"endpoints": ["web"]}], ["web"]),
            "patterns": ({"endpoints": ["a-*", "db"]}, [{"endpoints": ["*"]}, {"endpoints": ["a-1"]}], ["a-1"]),
            "widened": ({"endpoints": ["web"]}, [{"endpoints": ["*"]}], ["web"]),
            "long": ({"endpoints": many}, [{"endpoints": many[1:]}], many[1:]),
            "closed": ({"ports": True}, [{"ports": False}, {"private": True}], ["*"]),
        }
        for name, (terms, _, _) in changes.items():
            fleet.member(name, **terms)
        backup = fleet.back_up()
        fleet.member("kept", replace=True)
        for name, (_, steps, _) in changes.items():
            for step in steps:
                self.assertEqual(fleet.api("PATCH", f"/fleet/agents/{name}", step).status, 200)
        fleet.skip(365 * DAY)
        fleet.restart()
        fleet.restore(backup)
        accepted = json_of(fleet.api("POST", "/fleet/database/accept"))
        self.assertEqual(accepted["removed_agents"], ["kept"])
        self.assertEqual(sorted(accepted["restricted_agents"]), ["closed", "long", "narrowed", "patterns"])
        for name, (_, _, endpoints) in changes.items():
            agent = json_of(fleet.api("GET", f"/fleet/agents/{name}"))
            self.assertEqual(
                (agent["endpoints"], agent["ports"], agent["private"]), (endpoints, False, name == "closed")
            )
        self.assert_refused(fleet.renew(self.kept), 410, "agent removed")

    def test_agent_that_a_restore_has_lost_does_not_return_after_another_agent_has_taken_its_name(self):
        fleet = self.fleet
        (former, token), (untouched, _) = fleet.member("shop"), fleet.member("cabin")
        newer_backup = fleet.back_up("newer")
        fleet.restore(self.backup)
        fleet.api("POST", "/fleet/database/accept")
        successor, _ = fleet.member("shop")
        fleet.restart()
        self.assertEqual(fleet.renew(successor).status, 200)
        fleet.restore(newer_backup)
        accepted = json_of(fleet.api("POST", "/fleet/database/accept", node="b"))
        self.assertEqual(accepted["removed_agents"], ["shop"])
        self.assert_refused(fleet.renew(former), 410, "agent removed")
        self.assertEqual((fleet.tunnel(token).status, fleet.renew(untouched).status), (401, 200))

    def test_removal_is_recorded_again_if_the_node_that_accepts_a_restore_has_not_heard_of_it(self):
        fleet, backup = self.fleet, self.fleet.back_up()
        fleet.set_link(works=False)
        fleet.store.set_link("b", works=False)
        fleet.api("DELETE", "/fleet/agents/kept")
        fleet.advance(2 * CHECK_INTERVAL)
        fleet.restore(backup)
        fleet.store.set_link("b", works=True)
        self.assertEqual(json_of(fleet.api("POST", "/fleet/database/accept", node="b"))["removed_agents"], [])
        fleet.advance(3 * CHECK_INTERVAL)
        self.assertEqual(fleet.names(), ["late"])
        self.assert_refused(fleet.renew(self.kept, node="b"), 410, "agent removed")

    def test_node_that_has_not_heard_of_a_change_notices_that_the_copy_command_has_undone_it(self):
        invitation, backup = self.fleet.invite("unheard"), self.fleet.back_up()
        self.fleet.set_link(works=False)
        self.fleet.store.set_link("b", works=False)
        self.assertEqual(self.fleet.join(Device(invitation)).status, 200)
        self.fleet.restore(backup)
        self.fleet.restore(backup)
        self.fleet.store.set_link("b", works=True)
        self.assert_refused(self.fleet.join(Device(invitation), node="b"), 503, "database restored")

    def test_node_with_a_damaged_count_learns_it_from_another_node(self):
        (self.fleet.directory / "b" / MARK_FILE).write_text("{")
        self.fleet.restart("b")
        self.assertEqual(self.fleet.renew(self.kept, node="b").status, 200)

    def test_restore_is_noticed_after_all_nodes_were_down_and_one_has_lost_its_state(self):
        for machine in self.fleet.machines.values():
            machine.crash()
        self.fleet.restore(self.backup)
        shutil.rmtree(self.fleet.directory / "b")
        for machine in self.fleet.machines.values():
            machine.start()
        for node in "ba":
            self.assert_distrusted(node)

    def test_damaged_count_opens_nothing(self):
        for name, machine in self.fleet.machines.items():
            machine.crash()
            (self.fleet.directory / name / MARK_FILE).write_text("{")
        self.fleet.restore(self.backup)
        for machine in self.fleet.machines.values():
            machine.start()
        self.fleet.advance(CHECK_INTERVAL)
        self.assertEqual(self.fleet.renew(self.kept).status, 503)
        self.assertIn(MARK_FILE, json_of(self.fleet.api("GET", "/fleet/database"))["problem"])
        self.assertEqual(self.fleet.api("POST", "/fleet/database/accept").status, 200)
        self.fleet.advance(2 * CHECK_INTERVAL)
        for node in "ab":
            self.assertEqual(
                [self.fleet.renew(each, node=node).status for each in (self.kept, self.removed)], [200, 410]
            )

    def test_reader_of_events_misses_none_of_those_after_a_restore(self):
        cursor = json_of(self.fleet.api("GET", "/fleet/events"))["cursor"]
        self.fleet.restore(self.backup)
        self.fleet.api("POST", "/fleet/database/accept")
        events = json_of(self.fleet.api("GET", f"/fleet/events?after={cursor}"))["events"]
        self.assertEqual([(each["type"], each["data"]["name"]) for each in events], [("agent.removed", "removed")])

    def test_current_backup_needs_no_acceptance(self):
        self.fleet.restore(self.fleet.back_up())
        self.assertEqual(self.fleet.renew(self.kept).status, 200)


class DeletedFileTests(FleetTestCase):
    setUp, assert_distrusted = RestoreTests.setUp, RestoreTests.assert_distrusted

    def test_deleted_database_is_not_replaced_by_an_empty_one(self):
        for path in self.fleet.directory.glob("working/*"):
            path.unlink()
        self.fleet.restart()
        self.assert_distrusted()
        self.assertEqual(list(self.fleet.directory.glob("working/*.db")), [])
        self.fleet.restore(self.backup)
        self.assertEqual(self.fleet.api("POST", "/fleet/database/accept").status, 200)
        self.assertEqual(self.fleet.renew(self.kept).status, 200)


class NewDatabaseTests(FleetTestCase):
    def test_nodes_that_start_before_their_empty_database_use_it_later(self):
        obstacle = Path(self.mktemp()).absolute()
        obstacle.touch()
        # With a short offline_after, a heartbeat finds the empty database before a check does.
        fleet = self.make_fleet(
            "ab",
            database=DatabaseSettings(url=f"sqlite://{obstacle}/fleet.db"),
            fleet=FleetSettings(url="http://a:8001", offline_after=1),
        )
        obstacle.unlink()
        obstacle.mkdir()
        fleet.advance(CHECK_INTERVAL + 2)
        device, _ = fleet.member()
        self.assertEqual(fleet.renew(device, node="b").status, 200)


class DefaultDatabaseTests(FleetTestCase):
    def test_single_node_creates_its_file_with_the_first_invitation(self):
        fleet = self.make_fleet(database=DatabaseSettings())
        self.assertEqual(list(fleet.directory.glob("a/**/*.db")), [])
        self.assertNotIn(b"\npico_database_up", fleet.api("GET", "/metrics").body)
        device, _ = fleet.member()
        fleet.restart()
        self.assertEqual(fleet.renew(device).status, 200)
        self.assertEqual({path.stat().st_mode & 0o077 for path in fleet.directory.glob("a/fleet/*")}, {0})

    def test_cluster_without_a_shared_database_refuses_and_says_what_to_set(self):
        fleet = self.make_fleet("ab", database=DatabaseSettings())
        for method, path, body in [
            ("POST", "/fleet/invitations", {"endpoints": ["*"]}),
            ("DELETE", "/fleet/agents/x", None),
        ]:
            response = fleet.api(method, path, body)
            self.assert_refused(response, 409, "no shared database")
            self.assertIn("database.url", json_of(response)["detail"])
        self.assertEqual(list(fleet.directory.glob("*/fleet/*")), [])

    def test_node_without_a_state_directory_serves_as_before(self):
        fleet = self.make_fleet(database=DatabaseSettings(), state_dir="")
        self.assert_refused(fleet.api("POST", "/fleet/invitations", {"endpoints": ["*"]}), 409, "no database")


class InterleavedRemovalTests(RemovalTests):
    interleaves = True


class InterleavedRestoreTests(RestoreTests):
    interleaves = True
