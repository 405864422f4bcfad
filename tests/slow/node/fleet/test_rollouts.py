"""Rollouts, with devices that check in only when a node tells them to, or when they have news."""

from __future__ import annotations

from pico.config.tenants import TenantDefaults
from pico.node.fleet.api import updating
from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from pico.node.fleet.releases.progress import ANSWER_TIMEOUT, MAX_ABSENCE, SECOND_LOOK, UPDATE_TIMEOUT
from pico.wire.check_in import CHECK_LIFETIME
from tests.slow.node.fleet.rollout_case import NEW, OLD, UPDATER, RolloutTestCase
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.memory_fleet import admin_token, json_of
from tests.unit.node.fleet.releases import ARCHIVE, publish


@on_both_databases
class RolloutTests(RolloutTestCase):
    def test_groups_grow_as_agents_settle_and_a_finished_rollout_writes_nothing(self):
        self.start(8, "ab")
        self.update(group=4)
        self.assert_progress("running", applied=3, pending=5)
        self.wait(35)
        self.assert_progress("running", updated=3, applied=3, pending=2)
        self.wait(80)
        self.assert_progress("running", updated=8)
        self.assertEqual(
            ([len(each.asked) for each in self.plants], self.events().count("agent.updated")), ([1] * 8, 8)
        )
        before = self.fleet.store.execute("SELECT changes FROM fleet")
        self.wait(30)
        self.assertEqual(self.fleet.store.execute("SELECT changes FROM fleet"), before)

    def test_failure_while_the_first_group_settles_stops_the_rollout_until_it_is_resumed(self):
        self.start(5)
        rollout = self.update()
        self.asked()[0].say("failed")
        self.wait(60)
        self.assert_progress("stopped", updated=2, failed=1, pending=2)
        self.assertEqual([self.events().count(each) for each in ("agent.update_failed", "rollout.stopped")], [1, 1])
        listed = json_of(self.fleet.api("GET", "/fleet/agents"))["agents"]
        self.assertEqual([each["update"]["problem"] for each in listed].count("<no space>"), 1)
        updating = json_of(self.fleet.api("GET", "/fleet/agents?state=updating"))["agents"]
        self.assertEqual([each["update"]["state"] for each in updating], ["failed"])
        self.steer(rollout, "resume")
        self.wait(40)
        self.assert_progress("running", updated=4, failed=1)
        self.update()
        self.assertEqual(sorted(len(each.asked) for each in self.plants), [1, 1, 1, 1, 2])
        self.assertEqual(len(self.rollouts()), 1)

    def lose_one_of_two(self):
        self.start(2)
        rollout = self.update(group=1)
        (plant := self.asked()[0]).disconnect()
        self.wait(MAX_ABSENCE + 20)
        self.assert_progress("stopped", lost=1, pending=1)
        return rollout, plant

    def test_agent_that_does_not_come_back_stops_the_rollout_until_it_does(self):
        _, plant = self.lose_one_of_two()
        plant.connect()
        self.wait()
        self.assert_progress("running", applied=1, pending=1)
        self.wait(80)
        self.assert_progress("running", updated=2)

    def test_stopped_rollout_that_is_paused_stays_so_when_its_lost_agent_returns(self):
        rollout, plant = self.lose_one_of_two()
        self.steer(rollout, "pause")
        plant.connect()
        self.wait(80)
        self.assert_progress("paused", updated=1, pending=1)

    def test_lost_agent_stays_lost_in_a_new_rollout_and_goes_back_when_it_returns(self):
        _, plant = self.lose_one_of_two()
        self.update()
        self.wait(40)
        self.assert_progress("running", lost=1, updated=1)
        self.go_back()
        plant.connect()
        self.wait(30)
        self.assertEqual([each.version for each in self.plants], [OLD, OLD])

    def test_agents_that_do_not_answer_or_cannot_download_give_up_their_places_and_stop_nothing(self):
        self.start(2, outcome="waiting")
        self.add("deaf").listen = lambda: None
        self.wait()
        self.update()
        healthy = self.add("healthy")
        self.wait()
        self.update()
        self.assert_progress("running", waiting=2, requested=1, pending=1)
        self.assertEqual([each["problem"] for each in self.rollouts()[0]["delays"]], ["404: no file"] * 2)
        self.fleet.skip(ANSWER_TIMEOUT)
        self.wait(60)
        self.assertEqual((healthy.version, self.rollouts()[0]["state"]), (NEW, "running"))
        for state in ("downloading", "waiting"):
            self.plants[0].say(state)
        self.fleet.skip(UPDATE_TIMEOUT - ANSWER_TIMEOUT)
        self.wait()
        self.assertEqual([len(each.asked) for each in self.plants[:2]], [2, 2])

    def test_version_fails_only_if_a_service_that_worked_keeps_failing(self):
        self.start(3, outcome="on trial")
        broken, was_down, recovering = self.plants
        for plant in self.plants:
            plant.notify("service fails: refused" if plant is was_down else "service works")
        self.wait()
        self.update()
        for plant in self.plants:
            plant.say("applied")
            plant.notify("service fails: refused")
        self.wait(40)
        self.assert_progress("running", applied=2, updated=1)
        recovering.notify("service works")
        self.wait(SECOND_LOOK)
        self.assert_progress("stopped", failed=1, updated=2)
        self.assertIn("the service e has been failing since the update: refused", self.rollouts()[0]["reason"])
        self.update()
        self.wait(40 + SECOND_LOOK)
        self.assert_progress("stopped", failed=1, updated=2)
        broken.outcome = "applied"
        self.go_back()
        self.assertEqual(broken.version, OLD)

    def test_service_that_works_at_one_tunnel_is_not_broken(self):
        plant = self.begin_trial("service works")
        plant.say("applied")
        plant.notify("service fails: refused")
        plant.connect()
        plant.notify("service works")
        self.wait(50 + SECOND_LOOK)
        self.assert_progress("running", updated=1)

    def test_service_that_is_not_used_after_the_update_is_not_broken(self):
        self.begin_trial("service works").say("applied")
        self.wait(50 + SECOND_LOOK)
        self.assert_progress("running", updated=1)

    def test_closed_udp_port_is_not_blamed_on_the_version(self):
        plant = self.begin_trial("service works")
        plant.say("applied")
        plant.notify("service fails: nothing listens on its port")
        self.wait(50 + SECOND_LOOK)
        self.assert_progress("running", updated=1)

    def begin_trial(self, notice):
        self.start(1, outcome="on trial")
        self.plants[0].notify(notice)
        self.wait()
        self.update()
        return self.plants[0]

    def ask_managed_agent(self, notice="service works"):
        self.start(1, outcome="downloading")
        [plant] = self.plants
        plant.report["targets"] = ["10.0.0.0/24"]
        plant.check_in()
        plant.notify(notice)
        self.wait()
        self.update()
        self.assertEqual(plant.asked, [])
        return plant

    def answer_check(self, plant, **problems):
        results = [
            {"endpoint": name, "address": "a", "step": "name", "problem": each} for name, each in problems.items()
        ]
        plant.report["diagnosis"] = {"id": plant.check["id"], "results": results}
        plant.check_in()

    def apply_without_opening(self, plant, problem):
        del plant.report["diagnosis"]
        service = {"endpoint": "db", "address": "tcp://db:5432"}
        plant.report["services"] = [{"service": service, "state": "failed", "problem": problem}]
        plant.say("applied")
        self.assertIsNotNone(plant.request)
        self.wait(50 + SECOND_LOOK)

    def test_service_that_has_died_since_its_last_use_is_not_blamed_on_the_version(self):
        plant = self.ask_managed_agent()
        self.answer_check(plant, e="refused", db="no address for its name")
        plant.say("applied")
        plant.notify("service fails: refused")
        self.apply_without_opening(plant, "there is no address for the name db")
        self.assert_progress("running", updated=1)

    def test_service_that_dies_between_the_check_and_the_trial_is_not_blamed_on_the_version(self):
        plant = self.ask_managed_agent()
        self.answer_check(plant, e="")
        plant.notify("service fails: refused")
        self.wait()
        plant.say("on trial")
        plant.say("applied")
        plant.notify("service fails: refused")
        self.wait(50 + SECOND_LOOK)
        self.assert_progress("running", updated=1)

    def test_version_that_cannot_resolve_the_name_of_a_working_service_fails(self):
        plant = self.ask_managed_agent()
        self.answer_check(plant, db="")
        self.apply_without_opening(plant, "there is no address for the name db")
        self.assert_progress("stopped", failed=1)

    def test_service_that_expires_after_the_update_is_not_blamed_on_the_version(self):
        plant = self.ask_managed_agent()
        self.answer_check(plant, db="")
        self.apply_without_opening(plant, "it has expired")
        self.assert_progress("running", updated=1)

    def test_agent_that_does_not_answer_the_check_gets_its_request_later_and_an_old_answer_proves_nothing(self):
        plant = self.ask_managed_agent()
        plant.check = {"id": "earlier"}
        self.answer_check(plant, db="")
        self.assertEqual(plant.asked, [])
        self.wait(CHECK_LIFETIME + 10)
        self.apply_without_opening(plant, "there is no address for the name db")
        self.assert_progress("running", updated=1)

    def test_agent_is_not_updated_while_a_process_without_a_key_reports_the_installed_version(self):
        self.start(1)
        self.update()
        self.wait(40)
        self.fleet.renew(self.plants[0].device, version=OLD, report={"update": {"unable": "has no update key"}})
        self.assert_progress("running", unable=1)
        self.wait()  # The process that follows the instructions is still there.
        self.assert_progress("running", updated=1)
        self.assertEqual(self.events().count("agent.updated"), 1)

    def test_version_on_trial_does_not_count_against_its_tenants_limit(self):
        self.start(tenant_defaults=TenantDefaults(max_tunnels=2))
        first, second = (self.add(name, tenant="acme") for name in ("first", "second"))
        self.assertEqual([first.dial(version).status for version in (OLD, NEW, NEW, "2.0.0")], [429, 101, 429, 429])
        second.disconnect()
        self.assertEqual([second.dial(OLD).status for _ in range(2)], [101, 429])

    def test_offline_agent_updates_when_it_returns_and_others_count_as_unable(self):
        self.start(1)
        self.add("pip", unable="was installed with pip")
        self.fleet.member("old")
        self.plants[0].disconnect()
        self.wait(60)
        self.update()
        self.assert_progress("running", offline=1, unable=2)
        self.plants[0].connect()
        self.wait(60)
        self.assert_progress("running", updated=1, unable=2)

    def test_agents_that_have_left_the_version_on_purpose_are_not_updated_and_stop_nothing(self):
        self.start(2)
        self.update()
        self.wait(40)
        self.plants[0].say("refused")
        self.plants[1].version, self.plants[1].report["update"] = OLD, {"unable": "has no update key"}
        self.plants[1].check_in()
        self.wait()
        self.assert_progress("running", refused=1, unable=1)

    def test_pause_withdraws_the_requests_of_waiting_agents(self):
        self.start(4, outcome="waiting")
        rollout = self.update(group=1)
        self.wait()
        self.assert_progress("running", waiting=3, pending=1)
        self.steer(rollout, "pause")
        self.assert_progress("paused", pending=4)
        self.assertEqual([each.request for each in self.plants], [None] * 4)

    def test_going_back_asks_only_the_agents_that_were_updated(self):
        self.start(4)
        self.patch(updating, "_PAGE", 2)
        rollout = self.update()
        self.steer(rollout, "back")
        self.assert_progress("running", updated=3)
        self.assertEqual([each["version"] for each in self.asked()[0].asked], [NEW, OLD])
        self.assertEqual(([each.version for each in self.plants], len(self.asked())), ([OLD] * 4, 3))
        self.assert_refused(self.steer(rollout, "resume"), 409, "cannot resume")

    def test_going_back_from_a_version_works_after_a_refused_fix_and_after_a_failed_attempt(self):
        self.start(2)
        publish(self.releases, "1.2.0")
        self.update()
        for plant in self.plants:
            plant.outcome = "refused"
        self.update(version="1.2.0")
        self.plants[0].outcome, self.plants[1].outcome = "failed", "applied"
        self.go_back()
        self.wait()
        self.assert_progress("running", failed=1, updated=1)
        self.plants[0].outcome = "applied"
        self.go_back()
        self.assertEqual([each.version for each in self.plants], [OLD, OLD])
        self.assert_refused(self.go_back(), 404, "no such agent")
        self.assert_refused(self.go_back(version=OLD), 404, "no such agent")

    def test_tenant_that_goes_back_leaves_a_rollout_for_all_tenants_and_touches_no_other_agent(self):
        self.start()
        acme = [self.add(name, tenant="acme", endpoints=["e"]) for name in "abcd"]
        others = [self.add("wide", tenant="acme"), self.add("other", tenant="globex", endpoints=["e"])]
        self.wait()
        self.update()
        self.go_back(admin_token("update", tenant="acme", endpoints=("e",)))
        self.wait(120)
        self.assertEqual([each.version for each in (*acme, *others)], [OLD] * 4 + [NEW] * 2)

    def test_restored_backup_repeats_no_request_and_restarts_no_rollout(self):
        self.start(4)
        rollout = self.update()
        backup = self.fleet.back_up()
        self.steer(rollout, "back")
        self.fleet.restore(backup)
        self.fleet.advance(CHECK_INTERVAL + 1)
        self.assertEqual(self.fleet.api("POST", "/fleet/database/accept").status, 200)
        for plant in self.plants:
            plant.check_in()
        self.assertEqual([each.request for each in self.plants], [None] * 4)
        self.wait(60)
        self.assertEqual((self.rollouts()[0]["state"], len(self.asked())), ("paused", 3))

    def test_agents_are_chosen_by_name_label_tenant_and_the_bounds_of_the_token(self):
        self.start()
        self.add("early", labels={"ring": "early"})
        self.add("plant", tenant="acme", endpoints=["e"])
        self.add("wide", tenant="acme")
        narrow = admin_token("update", tenant="acme", endpoints=("e",))
        for token, wanted, count in (
            (UPDATER, {"agents": ["early", "acme/wide"]}, 2),
            (UPDATER, {"labels": ["ring=early"]}, 1),
            (narrow, {}, 1),
            (UPDATER, {"tenant": "acme"}, 2),
        ):
            rollout = json_of(self.post(token, **wanted))
            self.assertEqual(sum(rollout["agents"].values()), count, wanted)
        self.assertEqual([each["tenant"] for each in self.rollouts(narrow)], ["acme"])
        self.assert_refused(self.steer(rollout["id"], "pause", narrow), 403, "not permitted")
        self.assert_refused(self.post(narrow, agents=["wide"]), 403, "not permitted")
        self.assert_refused(self.post(narrow, agents=["other/early"]), 403, "not permitted")
        self.assert_refused(self.post(labels=["ring=late"]), 404, "no such agent")
        self.assertEqual(self.post(admin_token("fleet", "expose", "operate", endpoints=("*",))).status, 401)

    def test_release_that_is_missing_damaged_or_unsigned_is_refused(self):
        self.start(1)
        for version, name, content, status, text in (
            ("2.0.0", "release.json", None, 404, "has no 2.0.0/release.json"),
            ("2.0.1", "release.json.sig", None, 409, "sign it with"),
            ("2.0.2", "release.json.sig", (self.releases / NEW / "release.json.sig").read_bytes(), 409, "was changed"),
            ("2.0.3", "release.json", (self.releases / NEW / "release.json").read_bytes(), 409, f"version {NEW}"),
            ("2.0.4", ARCHIVE, b"Program", 409, "does not have the checksum"),
            ("2.0.5", ARCHIVE, b"", 409, "is shorter"),
        ):
            path = publish(self.releases, version) / name
            path.unlink() if content is None else path.write_bytes(content)
            response = self.post(version=version)
            self.assertEqual(response.status, status, version)
            self.assertIn(text, json_of(response)["detail"])
        self.assertEqual(self.rollouts(), [])
