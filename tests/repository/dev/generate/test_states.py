"""Tests for the state machines of the protocol cores."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from dev.generate.states.explore import explore
from dev.generate.states.pages import MACHINES
from dev.generate.states.yamux import STREAM
from pico.wire.yamux.stream import TRANSITIONS, State


class StatesTests(SynchronousTestCase):
    def test_every_state_can_be_reached(self) -> None:
        for machine in MACHINES:
            found = explore(machine)
            for number, meanings in enumerate(machine.axes.values()):
                self.assertEqual({state[number] for state in found}, set(meanings), machine.title)

    def test_yamux_stream_only_makes_the_transitions_of_its_table(self) -> None:
        made = set()
        for state, row in explore(STREAM).items():
            for outcome in set().union(*row.values()):
                if outcome.state and outcome.state[0] not in (state[0], State.RESET.name):
                    made.add((state[0], outcome.state[0]))
        self.assertEqual(made, {(before.name, after.name) for (before, _), after in TRANSITIONS.items()})
