"""Single steps of rollouts on a real database, with the agents of the generated histories."""

from __future__ import annotations

import os
import random
from pathlib import Path

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.node.fleet.membership.records import insert, select_agents, update_agent
from pico.node.fleet.releases import rollouts
from pico.node.fleet.releases.progress import MAX_ABSENCE, NOT_BACK, SECOND_LOOK, UPDATE_TIMEOUT
from pico.node.fleet.remote.instructions import check_before, instruct, read_instructions
from pico.wire.check_in import CHECK_LIFETIME, CheckRequest
from tests.unit.node.fleet.update_model import BREAKS_TRAFFIC, FAILS_TRIAL, GOOD, INSTALLED, SETTLE, World

NEW, NEWER, _ = GOOD


class Choices(random.Random):
    """Gives a world a number of agents, and its rollouts the largest group."""

    def __init__(self, count):
        super().__init__(0)
        self.count = count

    def randint(self, low, high):
        return self.count

    def choice(self, options):
        return options[-1]


class StepTests(SynchronousTestCase):
    def start(self, count, version=NEW):
        self.patch(os, "fsync", lambda descriptor: None)
        self.world = World(self, str(Path(self.mktemp()).absolute()), Choices(count), GOOD)
        self.roll_out(version, self.world.machines)
        return self.world.machines

    def roll_out(self, version, machines):
        self.world.start(version, machines, lambda _: lambda update, said: version)

    def choose(self, version, machines, back=0, scope='["*"]', target=None):
        """Add a rollout that has not begun, and return its ID."""
        with self.world.transaction() as transaction:
            number = transaction.count_change()
            rollout = rollouts.RolloutRecord(number, "", version, back, scope, "", self.world.now, 50, SETTLE)
            insert(transaction, "rollouts", rollout)
            agents = [self.record(transaction, each) for each in machines]
            rollouts.enrol(transaction, rollout, agents, target or (lambda update, said: version))
        return number

    def record(self, transaction, machine):
        [agent] = select_agents(transaction, "id = ?", machine.name)
        return agent

    def instructions(self, machine):
        with self.world.transaction() as transaction:
            return read_instructions(transaction, machine.name)

    def steer(self, state):
        self.world.steer(state, lambda rollout: rollout.id == self.rollout.id)

    def lose(self, *machines):
        for each in machines:
            each.offline_since = self.world.now
        self.world.wait(MAX_ABSENCE + 1)

    def bring_back(self, machine):
        machine.offline_since = None
        machine.restart()

    @property
    def states(self):
        return [state for _, (_, _, state, _) in sorted(self.world.rows().items())]

    @property
    def rollout(self):
        return self.world.rollouts()[-1]

    def test_rollout_asks_at_once_and_writes_nothing_while_no_step_is_due(self):
        self.start(1)
        self.assertEqual(self.states, ["requested"])
        self.world.work(4)
        before = self.world.connection.execute("SELECT changes FROM fleet")
        self.world.wait(5)
        self.assertEqual(self.world.connection.execute("SELECT changes FROM fleet"), before)

    def test_one_transaction_takes_a_limited_number_of_steps(self):
        self.patch(rollouts, "_MAX_STEPS", 2)
        self.lose(*self.start(4)[:2])
        self.assertEqual(self.states, ["pending"] * 4)

    def test_new_rollout_withdraws_only_a_request_for_another_version(self):
        [machine] = self.start(1)
        self.choose(NEW, [machine])
        self.assertEqual(self.instructions(machine).update.version, NEW)
        self.choose(NEWER, [machine])
        self.assertIsNone(self.instructions(machine).update)

    def test_rollout_that_is_paused_while_it_chooses_stays_paused(self):
        number = self.choose(NEWER, self.start(1))
        self.steer("paused")
        with self.world.transaction() as transaction:
            rollouts.begin(number, transaction)
        self.assertEqual(self.rollout.state, "paused")

    def test_rollout_without_agents_is_forgotten(self):
        self.start(1)
        self.roll_out(NEWER, [])
        self.assertEqual(self.rollout.version, NEW)

    def test_restore_pauses_only_running_rollouts(self):
        self.start(1)
        self.steer("undone")
        self.world.back_up_or_restore()
        self.world.back_up_or_restore()
        self.assertEqual(self.rollout.state, "undone")

    def test_going_back_from_one_rollout_leaves_the_agents_of_others(self):
        first, second = self.start(2)
        self.world.work(4)
        number = self.choose(NEW, [second])
        with self.world.transaction() as transaction:
            target = rollouts.back_from(transaction, NEW, only=number)
        self.choose(NEW, [first, second], back=1, target=target)
        self.assertEqual([self.world.rows()[each.name][1] for each in (first, second)], [NEW, INSTALLED])

    def add_way_back(self, scope='["*"]', version=NEW):
        self.choose(version, [], back=rollouts.ALL_GO_BACK, scope=scope)
        self.steer("running")

    def test_agent_that_reports_a_withdrawn_version_later_goes_back_if_the_rollout_covers_it(self):
        [machine] = self.start(1)
        self.world.work(4)
        for scope, version in (('["other"]', NEW), ('["*"]', INSTALLED)):
            self.add_way_back(scope)
            machine.check_in()
            self.world.work(4)
            self.assertEqual(machine.version, version)

    def test_lost_agent_that_returns_with_a_withdrawn_version_goes_back_at_once_after_a_restore(self):
        [machine] = self.start(1)
        self.world.work(4)
        self.world.back_up_or_restore()
        self.roll_out(NEWER, [machine])
        self.world.work(4)
        machine.offline_since = self.world.now
        self.world.back_up_or_restore()
        self.lose(machine)
        self.assertEqual((self.states, machine.version), (["lost"], NEWER))
        self.add_way_back(version=NEWER)
        self.bring_back(machine)
        self.world.work(4)
        self.assertEqual((self.states, machine.version), (["applied"], NEW))

    def go_back_with_outdated_records(self, back):
        [machine] = self.start(1)
        self.world.work(4)
        self.roll_out(NEWER, [machine])
        self.world.work(4)
        self.choose(NEWER, [machine], back=back, target=lambda update, said: INSTALLED)
        self.steer("running")
        self.world.work(4)
        return machine

    def test_agent_goes_back_to_its_previous_version_if_outdated_records_have_suggested_another(self):
        machine = self.go_back_with_outdated_records(rollouts.ALL_GO_BACK)
        self.assertEqual((self.states, machine.version), (["applied"], NEW))

    def test_rollback_that_takes_no_later_agents_also_corrects_an_outdated_target(self):
        machine = self.go_back_with_outdated_records(back=1)
        self.assertEqual((self.states, machine.version), (["applied"], NEW))

    def test_rollback_that_takes_no_later_agents_leaves_other_agents_alone(self):
        chosen, other = self.start(2)
        self.world.work(4)
        self.choose(NEW, [chosen], back=1, target=lambda update, said: INSTALLED)
        self.steer("running")
        other.check_in()
        self.world.work(4)
        self.assertEqual((chosen.version, other.version), (INSTALLED, NEW))

    def test_agent_that_fails_to_go_back_is_not_asked_again(self):
        [machine] = self.start(1)
        self.world.work(4)
        self.world.go_back(NEW)
        machine.check_in()
        machine.say("failed", "exited")
        machine.check_in()
        self.world.work(4)
        self.assertEqual((self.states, machine.version), (["failed"], NEW))

    def test_report_of_an_agent_that_cannot_go_back_still_counts(self):
        [machine] = self.start(1)
        self.world.work(2)
        self.add_way_back()
        machine.floor = NEW
        self.world.work(1)
        self.assertEqual(self.states, ["applied"])
        self.assertFalse(self.rollout.busy)

    def test_removed_agents_leave_their_rollout(self):
        machines = self.start(2)
        with self.world.transaction() as transaction:
            agents = [self.record(transaction, each) for each in machines]
            rollouts.forget_removed(transaction, agents[0])
            rollouts.forget_removed(transaction, replace(agents[1], removed=1))
        self.assertEqual(list(self.world.rows()), [machines[0].name])
        with self.world.transaction() as transaction:
            update_agent(transaction, agents[0], removed=1)
        self.lose(machines[0])
        self.assertEqual(self.states, [])

    def test_agent_that_is_offline_when_it_should_settle_is_lost(self):
        [machine] = self.start(1)
        self.world.work(4)
        machine.offline_since = self.world.now
        self.world.wait(SETTLE + MAX_ABSENCE)
        self.assertEqual(self.states, ["lost"])

    def test_check_before_an_update_outlives_other_changes_and_delays_no_process_that_has_begun(self):
        [machine] = self.start(1)
        check = check_before(self.instructions(machine).update.attempt)
        with self.world.transaction() as transaction:
            instruct(transaction, self.record(transaction, machine), check=check)
            instruct(transaction, self.record(transaction, machine), by="ada")
        machine.check_in()
        self.assertIsNone(machine.request)
        machine.say("on trial", request=self.instructions(machine).update)
        self.assertIsNotNone(machine.request)

    def test_agent_that_checks_in_late_gets_its_request_without_the_check(self):
        [machine] = self.start(1)
        check = check_before(self.instructions(machine).update.attempt)
        with self.world.transaction() as transaction:
            instruct(transaction, self.record(transaction, machine), check=check)
        self.world.now += CHECK_LIFETIME
        machine.check_in()
        self.assertIsNotNone(machine.request)

    def test_other_checks_delay_no_update_and_end_with_the_next_change(self):
        [machine] = self.start(1)
        with self.world.transaction() as transaction:
            instruct(transaction, self.record(transaction, machine), check=CheckRequest(id="other"))
        machine.check_in()
        self.assertIsNotNone(machine.request)
        with self.world.transaction() as transaction:
            self.assertIsNone(instruct(transaction, self.record(transaction, machine), by="ada").check)

    def test_overdue_request_is_renewed(self):
        [machine] = self.start(1)
        self.world.work(1)
        self.world.wait(UPDATE_TIMEOUT)
        self.assertNotEqual(self.instructions(machine).update, machine.request)

    def test_broken_service_is_checked_again_even_if_the_former_tunnels_were_gone_during_the_trial(self):
        [machine] = self.start(1, BREAKS_TRAFFIC)
        self.world.work(1)
        self.world.connection.execute("DELETE FROM visits")
        machine.work()
        self.world.work(1)
        self.world.wait(SETTLE)
        self.assertIsNotNone(self.instructions(machine).check)
        self.world.wait(SECOND_LOOK)
        self.assertEqual(self.states, ["failed"])

    def test_failure_leaves_a_paused_rollout_paused(self):
        self.start(1, FAILS_TRIAL)
        self.world.work(2)
        self.steer("paused")
        self.world.work(1)
        self.assertEqual(self.states, ["failed"])
        self.assertEqual(self.rollout.state, "paused")

    def test_rollout_tolerates_a_failure_after_ten_successes(self):
        machines = self.start(11)
        for _ in range(3):
            self.world.work(4)
            self.world.wait(SETTLE)
        machines[0].say("failed", "crashed")
        self.assertEqual(self.states.count("failed"), 1)
        self.assertEqual(self.rollout.state, "running")

    def test_rollout_that_goes_back_never_stops(self):
        [machine] = self.start(1)
        self.world.work(4)
        self.world.go_back(NEW)
        machine.check_in()
        machine.say("failed", "exited")
        self.assertEqual(self.states, ["failed"])
        self.assertEqual(self.rollout.state, "running")

    def test_rollout_names_its_first_failure(self):
        machines = self.start(2)
        self.world.work(4)
        for each in machines:
            each.say("failed", "crashed")
        self.assertEqual(self.rollout.reason, "m0: crashed")

    def test_rollout_names_an_agent_that_is_still_lost_and_continues_when_all_have_returned(self):
        first, second = self.start(2)
        self.world.work(4)
        self.lose(first)
        self.lose(second)
        self.assertEqual(self.rollout.reason, f"m1: {NOT_BACK}")
        self.bring_back(second)
        self.assertEqual(self.rollout.reason, f"m0: {NOT_BACK}")
        self.bring_back(first)
        self.assertEqual(self.rollout.state, "running")

    def test_lost_agent_is_pardoned_only_once(self):
        first, second = self.start(2)
        self.world.work(4)
        self.lose(first)
        self.steer("running")
        self.lose(second)
        self.bring_back(first)
        self.assertEqual(self.rollout.state, "stopped")
