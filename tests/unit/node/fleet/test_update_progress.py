"""The state machine of one agent's update, as tables."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.node.fleet.releases.progress import (
    ANSWER_TIMEOUT,
    MAX_ABSENCE,
    SECOND_LOOK,
    UPDATE_TIMEOUT,
    WINDOW_TIMEOUT,
    Chosen,
    Reported,
    Settled,
    Statement,
    TimePassed,
    TurnCame,
    UpdateRecord,
    UpdateState,
    decide,
    way_back,
)
from pico.wire.check_in import OUTSIDE_WINDOW, UpdateReport

OLD, NEW, OTHER = "1.0.0", "1.1.0", "1.2.0"
NOW, SETTLE = 100_000, 600


def record(state, **fields):
    usual = UpdateRecord("a", "", 1, NEW, UpdateState(state), former=OLD, attempt="7", due=NOW + 1)
    return replace(usual, **fields)


def answer(state, running=OLD, **fields):
    return Statement(running, UpdateReport(**{"version": NEW, "attempt": "7", "state": state, **fields}))


RUNS_OLD = Statement(OLD, UpdateReport())
RUNS_NEW = Statement(NEW, UpdateReport())
OLD_UNABLE = Statement(OLD, UpdateReport(unable="has no update key"))
NEW_UNABLE = Statement(NEW, UpdateReport(unable="has no update key"))


class ProgressTests(SynchronousTestCase):
    def check(self, *rows):
        """Each row has a record, an event, the new state, the effects, and optionally other new fields."""
        for old, event, state, effects, *fields in rows:
            new, found = decide(old, event, NOW, SETTLE)
            self.assertEqual(new.state, state, (old, event))
            self.assertEqual(" ".join(each.name for each in found), effects, (old, event))
            for expected in fields:
                self.assertEqual(new, replace(new, **expected), (old, event))

    def test_new_rollout_keeps_only_the_progress_towards_its_own_version(self):
        self.check(
            (record("downloading"), Chosen(2, NEW, RUNS_OLD, True), "downloading", "", {"rollout": 2}),
            (record("downloading"), Chosen(2, OTHER, RUNS_OLD, True), "pending", "WITHDRAW", {"former": ""}),
            (record("updated"), Chosen(2, NEW, RUNS_NEW, True), "updated", "", {"attempt": "7"}),
            (record("updated"), Chosen(2, NEW, RUNS_OLD, True), "pending", "WITHDRAW", {"attempt": ""}),
            (record("failed"), Chosen(2, NEW, RUNS_OLD, True), "pending", "WITHDRAW", {"attempt": ""}),
            (record("failed"), Chosen(2, NEW, RUNS_NEW, True), "pending", "WITHDRAW", {"attempt": "7"}),
            (record("lost"), Chosen(2, NEW, RUNS_OLD, False), "lost", "", {"due": 0}),
        )

    def test_agent_without_an_update_is_classified_when_it_is_chosen(self):
        none = UpdateRecord("a", "")
        self.check(
            (none, Chosen(2, NEW, RUNS_OLD, True), "pending", ""),
            (none, Chosen(2, NEW, RUNS_NEW, True), "updated", ""),
            (none, Chosen(2, NEW, NEW_UNABLE, False), "pending", ""),
            (none, Chosen(2, NEW, OLD_UNABLE, True), "unable", ""),
        )

    def test_turn_leads_to_a_request_only_if_that_is_possible_and_needed(self):
        pending = record("pending", attempt="", former=OTHER)
        asked = {"attempt": "8", "former": OLD, "due": NOW + ANSWER_TIMEOUT}
        self.check(
            (pending, TurnCame("8", RUNS_OLD, True), "requested", "ASK NOTE_SERVICES", asked),
            (pending, TurnCame("8", answer("on trial"), True), "requested", "ASK NOTE_SERVICES", {"former": OTHER}),
            (pending, TurnCame("8", RUNS_OLD, False), "offline", "WITHDRAW"),
            (pending, TurnCame("8", OLD_UNABLE, True), "unable", ""),
            (pending, TurnCame("8", NEW_UNABLE, True), "updated", ""),
            (record("pending"), TurnCame("8", RUNS_NEW, True), "applied", ""),
        )

    def test_only_an_answer_to_the_latest_request_moves_it_on(self):
        requested = record("requested")
        window = answer("waiting", problem=OUTSIDE_WINDOW)
        self.check(
            (requested, Reported(answer("downloading")), "downloading", "NOTE_SERVICES", {"due": NOW + UPDATE_TIMEOUT}),
            (requested, Reported(window), "waiting", "NOTE_SERVICES", {"due": NOW + WINDOW_TIMEOUT}),
            (record("waiting"), Reported(answer("on trial", NEW)), "on trial", "NOTE_SERVICES", {"due": NOW + 1}),
            (record("waiting"), Reported(answer("waiting", problem="busy")), "waiting", "", {"problem": "busy"}),
            (record("waiting"), Reported(answer("requested")), "waiting", ""),
            (requested, Reported(answer("on trial", NEW, version=OTHER)), "requested", ""),
            (requested, Reported(answer("waiting", NEW)), "waiting", "NOTE_SERVICES"),
            (requested, Reported(answer("applied")), "applied", "", {"due": NOW + SETTLE}),
            (requested, Reported(answer("refused")), "refused", "RECORD_FAILURE"),
            (requested, Reported(answer("failed")), "failed", "RECORD_FAILURE BLAME"),
            (requested, Reported(answer("failed", attempt="6")), "requested", ""),
            (requested, Reported(answer("failed", version=OTHER)), "requested", ""),
            (record("pending", attempt=""), Reported(answer("failed", attempt="")), "pending", ""),
            (record("failed"), Reported(RUNS_NEW), "failed", ""),
        )

    def test_services_are_checked_again_when_the_update_window_opens(self):
        waiting = record("waiting", problem=OUTSIDE_WINDOW)
        self.check(
            (waiting, Reported(answer("downloading")), "downloading", "NOTE_SERVICES CHECK_SERVICES"),
            (waiting, Reported(answer("refused")), "refused", "RECORD_FAILURE"),
        )

    def test_report_corrects_a_record_that_it_contradicts(self):
        self.check(
            (record("applied"), Reported(RUNS_NEW), "applied", ""),
            (record("applied"), Reported(RUNS_OLD), "pending", "WITHDRAW", {"attempt": "7"}),
            (record("updated"), Reported(RUNS_OLD), "pending", "WITHDRAW", {"attempt": ""}),
            (record("updated"), Reported(OLD_UNABLE), "unable", "WITHDRAW"),
            (record("updated"), Reported(answer("failed", attempt="6")), "failed", "RECORD_FAILURE BLAME"),
            (record("offline"), Reported(RUNS_OLD), "pending", ""),
        )

    def test_lost_agent_is_pardoned_only_while_its_loss_counts(self):
        self.check(
            (record("lost"), Reported(RUNS_NEW), "applied", "PARDON"),
            (record("lost", due=0), Reported(RUNS_NEW), "applied", ""),
        )

    def test_time_ends_requests_and_absences(self):
        long_ago = NOW - MAX_ABSENCE
        lost = "WITHDRAW RECORD_FAILURE BLAME"
        self.check(
            (record("waiting"), TimePassed(True, None), "waiting", ""),
            (record("waiting"), TimePassed(False, None), "pending", "WITHDRAW"),
            (record("waiting"), TimePassed(True, NOW), "pending", "WITHDRAW"),
            (record("waiting", due=NOW, problem="x"), TimePassed(True, None), "pending", "WITHDRAW", {"problem": "x"}),
            (
                record("on trial", due=NOW),
                TimePassed(True, None),
                "pending",
                "WITHDRAW",
                {"problem": "made no progress while on trial"},
            ),
            (record("on trial"), TimePassed(False, long_ago + 1), "on trial", ""),
            (record("on trial"), TimePassed(True, long_ago), "lost", lost),
            (record("applied"), TimePassed(True, long_ago), "lost", lost),
            (record("applied", due=NOW + SETTLE), TimePassed(True, long_ago), "applied", ""),
            (record("applied", due=NOW), TimePassed(True, None), "applied", ""),
        )

    def test_settled_version_needs_a_tunnel_and_fails_only_at_the_second_look(self):
        overdue = record("applied", due=NOW - MAX_ABSENCE)
        self.check(
            (record("applied"), Settled({NEW}, ""), "updated", "SUCCEED"),
            (record("applied"), Settled({NEW}, "x"), "applied", "CHECK_SERVICES", {"due": NOW + SECOND_LOOK}),
            (record("applied", problem="x"), Settled({NEW}, "x"), "failed", "RECORD_FAILURE BLAME"),
            (record("applied"), Settled({OLD}, ""), "applied", ""),
            (overdue, Settled({OLD}, ""), "pending", "WITHDRAW"),
            (overdue, Settled(set(), ""), "applied", ""),
        )

    def test_way_back_leads_to_the_version_before(self):
        for update, said, is_of_version, expected in (
            (record("updated"), answer("applied", NEW, previous="1.0.5"), True, "1.0.5"),
            (record("updated"), answer("applied", NEW), True, OLD),
            (record("updated"), answer("applied", NEW, installed="0.9.0"), False, "0.9.0"),
            (record("on trial"), answer("on trial"), False, OLD),
            (record("on trial", former=NEW), answer("on trial", version=OTHER, previous=OLD), False, OLD),
            (record("requested"), RUNS_OLD, True, OLD),
            (record("failed"), RUNS_OLD, True, ""),
        ):
            self.assertEqual(way_back(update, said, NEW, is_of_version=is_of_version), expected, (update, said))
