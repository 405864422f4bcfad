from __future__ import annotations

import msgspec

from pico.node.fleet.history.absences import DAMPING_INTERVAL
from pico.node.fleet.remote.timed_targets import MAX_EVENTS
from pico.wire.check_in import Report, TimedTarget
from tests.unit.node.fleet.memory_fleet import FleetTestCase, json_of


class TimedTargetTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet("a")
        self.device, _ = self.fleet.member()

    def report(self, *timed):
        report = msgspec.to_builtins(Report(revision=0, timed_targets=timed, takes_requests=True))
        self.assertEqual(self.fleet.renew(self.device, report=report).status, 200)
        found = json_of(self.fleet.api("GET", "/fleet/events?after=0"))["events"]
        return [each for each in found if each["type"].startswith("target.")]

    def test_start_and_end_are_recorded_once_in_no_operators_name(self):
        started, ended = (TimedTarget(id="a", target="db:22", end=1_800_000_000, ended=each) for each in ("", "by ada"))
        for timed in ([started], [started, started], [ended], [started], [TimedTarget(id="b", target="by ada", end=1)]):
            events = self.report(*timed)
        data = {"target": "db:22", "expires": "2027-01-15T08:00:00Z"}
        self.assertEqual(
            [
                (each["type"], {name: each["data"][name] for name in each["data"].keys() & {*data, "reason", "by"}})
                for each in events
            ],
            [("target.allowed", data), ("target.ended", {**data, "reason": "unknown"})],
        )

    def test_target_that_gets_a_later_end_has_not_ended(self):
        first = TimedTarget(id="a", target="db:22", end=1_800_000_000, ended="withdrawn")
        second = TimedTarget(id="b", target="db:22", end=1_800_003_600)
        self.assertEqual([each["type"] for each in self.report(first, second)], ["target.allowed"] * 2)
        services = json_of(self.fleet.api("GET", "/fleet/agents/hq/services"))
        self.assertEqual(services["timed_targets"], {"db:22": "2027-01-15T09:00:00Z"})
        events = self.report(first, msgspec.structs.replace(second, ended="withdrawn"))
        self.assertEqual([each["type"] for each in events[2:]], ["target.ended"])

    def test_events_beyond_the_limit_wait_for_a_later_report(self):
        for batch in range(3):
            timed = [TimedTarget(id=f"{batch} {number}", target="db", end=1, ended="expired") for number in range(16)]
            self.assertEqual(len(self.report(*timed)), MAX_EVENTS)
        self.fleet.advance(DAMPING_INTERVAL + 1)
        self.assertEqual(len(self.report(*timed)), 2 * MAX_EVENTS)

    def test_agent_without_targets_can_be_asked_for_a_service(self):
        self.report()
        response = self.fleet.api("PUT", "/fleet/agents/hq/services/ssh", {"address": "tcp://db:22"})
        self.assertEqual(json_of(response)["service"]["state"], "requested")
