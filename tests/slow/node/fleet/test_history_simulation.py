"""Random failures of agents, nodes, the network, the database and the receiver, which overlap in time."""

from __future__ import annotations

from functools import partial

from tests.seeds import seeded
from tests.unit.node.fleet.history import JOINED, OFFLINE, ONLINE, HistoryTestCase

NODES = "abc"

#: So few that damping never applies.
ROUNDS = 5

#: Seconds after which a fleet has noticed whatever is left of a failure.
SETTLING = 100


class Round:
    """A plan of failures, and of their ends.

    :ivar steps: what to do at which second.
    :ivar absent: the agents that are really absent.
    """

    def __init__(self, fleet, devices):
        self._fleet, self._rng = fleet, fleet.rng
        self.steps, self.absent = [], []
        self._victim = self._rng.choice(NODES)
        # A node that reaches neither the database nor the other nodes counts as dead, so that is no combination.
        database = self._rng.choice([None, self.lose_database, self.lose_database_at_one_node])
        nodes = [None, self.kill_node, self.kill_all_nodes, self.restart_all_nodes, self.replace_process, self.drain]
        nodes = self._rng.choice(nodes + [self.partition] * (database != self.lose_database_at_one_node))
        self.failures = [each for each in (database, nodes, self._rng.choice([None, self.break_receiver])) if each]
        for failure in self.failures:
            failure()
        # Nodes that are lost while the database is down may have had any tunnel, so only lasting absences are known.
        is_hidden = nodes == self.kill_all_nodes or (database and nodes not in (None, self.drain))
        known_at = max(time for time, _ in self.steps) + SETTLING if is_hidden else 0
        for name, device in devices.items():
            begin, end = self._rng.choice([(device.switch_off, device.switch_on), (device.unplug, device.plug_in)])
            start, chance = self._rng.uniform(0, 100), self._rng.random()
            if chance < 0.4:
                self.steps += [(start, begin), (max(start + self._rng.uniform(80, 150), known_at), end)]
                self.absent.append(name)
            elif chance < 0.7:
                self.steps += [(start, begin), (start + self._rng.uniform(0, 8), end)]

    def run(self):
        began = self._fleet.clock.seconds()
        for time, step in sorted(self.steps, key=lambda each: each[0]):
            self._fleet.advance(max(0, began + time - self._fleet.clock.seconds()))
            step()
        self._fleet.advance(SETTLING)

    def _during(self, begin, end):
        start = self._rng.uniform(0, 100)
        self.steps += [(start, begin), (start + self._rng.choice([2, 20, 60, 150]), end)]

    def lose_database(self):
        self._during(partial(self._fleet.disconnect_database, *NODES), partial(self._fleet.connect_database, *NODES))

    def lose_database_at_one_node(self):
        node = self._rng.choice(NODES)
        self._during(partial(self._fleet.disconnect_database, node), partial(self._fleet.connect_database, node))

    def kill_node(self):
        machine = self._fleet.machines[self._victim]
        self._during(machine.crash, machine.start)

    def kill_all_nodes(self):
        machines = self._fleet.machines.values()
        self._during(lambda: [each.crash() for each in machines], lambda: [each.start() for each in machines])

    def restart_all_nodes(self):
        start = self._rng.uniform(0, 60)
        for number, machine in enumerate(self._fleet.machines.values()):
            self.steps += [(start + 20 * number, machine.stop), (start + 20 * number + 5, machine.start)]

    def replace_process(self):
        self.steps.append((self._rng.uniform(0, 100), self._fleet.machines[self._victim].replace))

    def drain(self):
        def manager():
            return self._fleet.machines[self._victim].processes[-1].service.drain_manager

        self._during(lambda: manager().drain(), lambda: manager().undrain())

    def partition(self):
        pairs = [(self._fleet.host(self._victim), self._fleet.host(each)) for each in NODES if each != self._victim]
        self._during(
            lambda: [self._fleet.cut(*each) for each in pairs], lambda: [self._fleet.heal(*each) for each in pairs]
        )

    def break_receiver(self):
        respond = partial(setattr, self._fleet.receiver, "respond")
        self._during(partial(respond, lambda _: self._rng.choice([None, 500, 429])), partial(respond, lambda _: 204))


class SimulationTests(HistoryTestCase):
    @seeded(0, 1, 2)
    def test_each_absence_causes_two_events_and_nothing_else_causes_any(self, seed):
        fleet = self.start(NODES, seed=seed)
        devices = {name: fleet.device(name) for name in ("w", "x", "y", "z")}
        expected = {name: [JOINED] for name in devices}
        for number in range(ROUNDS):
            plan = Round(fleet, devices)
            plan.run()
            for name in plan.absent:
                expected[name] += [OFFLINE, ONLINE]
            recorded = fleet.call("/fleet/events")["events"]
            found = {name: [each["type"] for each in recorded if each["data"]["name"] == name] for name in devices}
            self.assertEqual(found, expected, f"round {number}: {[each.__name__ for each in plan.failures]}")
        fleet.advance(2 * SETTLING)
        self.assertEqual({name: fleet.receiver.types(name) for name in devices}, expected)
        self.assertEqual(sorted(fleet.receiver.events, key=lambda event: event["cursor"]), recorded)
        for node in NODES:
            self.assertEqual(fleet.states(node=node), [(name, "online") for name in devices])
