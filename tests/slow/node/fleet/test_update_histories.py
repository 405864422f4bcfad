"""Generated histories of rollouts, on a real database, with a model of the agent that follows the updater's rules.

Agents lose their network, their power and their keys, their reports come late or twice, and the operator repeats
commands, pauses, goes back and restores backups.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.seeds import seeded
from tests.unit.node.fleet.update_model import BAD, GOOD, HOUR, World

#: The number of histories for each seed.
HISTORIES = 10


class HistoryTests(SynchronousTestCase):
    def histories(self, seed, versions):
        """Yield worlds after a random history. Each has checked the rules that hold at all times."""
        self.patch(os, "fsync", lambda descriptor: None)
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        for number in range(HISTORIES):
            rng = random.Random(HISTORIES * seed + number)
            world = World(self, str(directory / f"{number}.db"), rng, versions)
            for machine in world.machines:
                machine.service_works = rng.random() < 0.8
                world.observe(machine)
            world.roll_out()
            for _ in range(rng.randint(5, 80)):
                (world.command if rng.random() < 0.15 else world.disturb)()
            yield world

    @seeded(0)
    def test_agents_count_as_updated_only_while_they_run_the_version(self, seed):
        for world in self.histories(seed, GOOD + BAD):
            world.calm_down(2)
            for machine in world.machines:
                _, version, state, _ = world.rows().get(machine.name, (0, "", "", ""))
                if state in ("applied", "updated"):
                    self.assertEqual(machine.version, version)
                self.assertNotEqual(state, "lost")

    @seeded(0)
    def test_going_back_reaches_every_agent_that_runs_the_version_and_can_go_back(self, seed):
        for world in self.histories(seed, GOOD + BAD):
            able = [each for each in world.machines if each.can_go_back and each.obstacle != "deaf"]
            able = [each for each in able if each.attempt.state != "on trial"]
            if not able:
                continue
            version = world.rng.choice(able).version
            expected = {each: each.previous for each in able if each.version == version}
            if not world.go_back(version):  # The command says that it knows of no such agent.
                self.assertEqual([each for each in expected if world.is_known(each)], [])
                continue
            for _ in range(20):
                world.disturb()
            world.calm_down(len(world.machines))
            self.assertEqual({each: each.version for each in expected}, expected)

    @seeded(0)
    def test_agents_that_make_no_progress_leave_room_for_the_others(self, seed):
        for world in self.histories(seed, GOOD):
            healthy = world.machines[-1]
            healthy.obstacle, healthy.has_key = "", True
            for machine in world.machines[:-1]:
                machine.obstacle = world.rng.choice(["filter", "filter", "window", "deaf"])
            healthy.offline_since = world.now - HOUR  # The others take the places first.
            world.observe(healthy)
            world.start("2.0.0", world.machines, lambda _: lambda update, said: "2.0.0")
            world.work(3)
            healthy.offline_since = None
            healthy.restart()
            for _ in range(len(world.machines) * 5):
                world.work(6)
                world.wait(5.5 * HOUR)
            self.assertEqual(healthy.version, "2.0.0")

    @seeded(0)
    def test_good_versions_are_never_blamed_in_the_end(self, seed):
        for world in self.histories(seed, GOOD):
            world.calm_down(2)
            self.assertNotIn("failed", [state for _, _, state, _ in world.rows().values()])
            in_use = {rollout for rollout, *_ in world.rows().values()} - world.unsure
            for rollout in (each for each in world.rollouts() if each.id in in_use):
                self.assertEqual((rollout.state == "stopped", rollout.strikes), (False, 0), rollout)
