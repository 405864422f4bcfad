"""Tests for :mod:`pico.node.fleet.history.absences`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.node.fleet.history.absences import (
    COMEBACK,
    COPIED_AFTER,
    DAMPING_BURST,
    DAMPING_INTERVAL,
    AgentState,
    ConnectedPeriod,
    Times,
)

OFFLINE, ONLINE = "agent.offline", "agent.online"


def judge(state, visits, now, horizon=None, resumed=0.0):
    times = Times(now, now if horizon is None else horizon, resumed, offline_after=30)
    return [(change.type, change.time) for change in state.judge([ConnectedPeriod(*each) for each in visits], times)]


class AbsenceTests(SynchronousTestCase):
    def test_only_a_gap_of_the_configured_length_causes_events(self):
        for visits, expected in [
            ([(10, None)], []),
            ([(10, 100), (129, None)], []),
            ([(10, 100), (130, None)], [(OFFLINE, 100), (ONLINE, 130)]),
            ([(10, 100), (90, 200), (220, None)], []),
            ([(10, None), (20, 30)], []),
            ([(10, 971)], []),
            ([(10, 970)], [(OFFLINE, 970)]),
            ([(10, 100), (200, 300)], [(OFFLINE, 100), (ONLINE, 200), (OFFLINE, 300)]),
            ([], []),
        ]:
            self.assertEqual(judge(AgentState(), visits, 1000), expected, visits)

    def test_absence_waits_for_a_node_that_has_not_reported(self):
        state = AgentState()
        self.assertEqual(judge(state, [(10, 100), (200, None)], 210, horizon=120), [])
        self.assertEqual(state.due, 130)
        self.assertEqual(judge(state, [(110, 190), (200, None)], 220), [])
        self.assertEqual((state.online, state.since, state.due), (True, 10, None))

    def test_agents_get_more_time_after_the_cluster_was_down(self):
        state, deadline = AgentState(), 500 + COMEBACK + 30
        self.assertEqual(judge(state, [(10, 100)], deadline - 1, resumed=500), [])
        self.assertEqual(judge(state, [], deadline, resumed=500), [(OFFLINE, 100)])

    def test_second_machine_is_reported_once_and_only_if_it_stays(self):
        for counts, expected in [
            ([(0, 2), (COPIED_AFTER - 1, 2)], []),
            ([(0, 2), (60, 1), (70, 2), (COPIED_AFTER, 2)], []),
            ([(0, 2), (COPIED_AFTER, 2), (900, 3)], [0]),
            ([(0, 2), (COPIED_AFTER, 2), (500, 1), (600, 2), (900, 2)], [0, 600]),
        ]:
            state = AgentState()
            times = [change.time for now, count in counts for change in state.judge_machines(count, now)]
            self.assertEqual(times, expected, counts)

    def test_repeated_report_causes_no_further_event(self):
        state = AgentState()
        self.assertEqual(judge(state, [(10, 100)], 200), [(OFFLINE, 100)])
        self.assertEqual(judge(state, [(10.1, 100.1)], 210), [])

    def test_unsteady_connection_is_damped_and_ends_in_its_true_state(self):
        state, visits = AgentState(), [(10 + 40 * number, 15 + 40 * number) for number in range(10)]
        self.assertEqual([kind for kind, _ in judge(state, visits, 500)], [OFFLINE, ONLINE] * DAMPING_BURST)
        self.assertEqual((state.online, state.due), (False, 45 + DAMPING_INTERVAL))
        self.assertEqual(judge(state, [], state.due), [(OFFLINE, visits[-1][1])])
        self.assertEqual(judge(state, [(700, None)], 700), [(ONLINE, 700)])


class ServiceTests(SynchronousTestCase):
    def test_state_changes_only_if_the_settled_tunnels_agree(self):
        state = AgentState()
        for problems, expected in [
            ([""], []),
            (["refused", ""], []),
            (["refused", None], ["service.down"]),
            (["timed out"], []),
            ([None], []),
            (["", "refused"], []),
            (["", None], ["service.up"]),
        ]:
            self.assertEqual([each.type for each in state.judge_services({"e": problems}, 100)], expected, problems)

    def test_unsteady_service_is_damped_and_ends_in_its_true_state(self):
        state = AgentState()
        changes = [each for problem in ["", "refused"] * 10 for each in state.judge_services({"e": [problem]}, 100)]
        self.assertEqual([each.type for each in changes], ["service.down", "service.up"] * DAMPING_BURST)
        self.assertEqual([each.type for each in state.judge_services({"e": ["refused"]}, state.due)], ["service.down"])
