"""Complete agents and nodes, through three years of key changes, power cuts, outages, removals and restored backups."""

from __future__ import annotations

import random
from collections import Counter

from msgspec.structs import replace

from pico.agent.connect.identity import read_identity
from tests.node.fleet.support import DAY, Fleet, FleetTestCase, json_of

YEAR = 365 * DAY
STEP = DAY / 2

#: The agents that have to stay reachable. "steady" always has power.
NAMES = ("steady", "shop", "cabin")


class Years:
    """The fleet, and what happens to it.

    :ivar counts: how often each kind of event has happened.
    :ivar removed: the last token of each removed agent. These agents keep their identities, and keep trying.
    """

    def __init__(self, fleet: Fleet, seed: int) -> None:
        self.fleet, self.rng, self.counts = fleet, random.Random(seed), Counter()
        self.running = {name: fleet.power_on(name, fleet.invite(name, endpoints=[name])) for name in NAMES}
        self.removed: dict[str, str] = {}
        self._power_returns: dict[str, float] = {}
        self._database_returns = 0.0
        self._is_database_down = False

    @property
    def now(self) -> float:
        return self.fleet.clock.seconds()

    def step(self) -> None:
        self.fleet.skip(STEP)
        if self._is_database_down:
            if self.now >= self._database_returns:
                self._set_database(works=True)
            return
        for name in [name for name, time in self._power_returns.items() if time <= self.now]:
            del self._power_returns[name]
            self.running[name] = self.fleet.power_on(name)
        events = (self.cut_power, self.change_key, self.stop_database, self.remove_and_restore, self.restart_node)
        if self.rng.random() < 0.04:
            event = self.rng.choice(events)
            self.counts[event.__name__] += 1
            # An outage of six days is only promised to be harmless if the agents could renew before it.
            self.fleet.advance(400)
            event()
            self.fleet.advance(40)

    def cut_power(self, name: str = "shop", days: float = 0) -> None:
        if name in self.running:
            self.running.pop(name).stopService()
            self.fleet.abort_connections(f"device-{name}")
            self._power_returns[name] = self.now + (days or self.rng.choice((0.5, 8, 30, 90))) * DAY

    def change_key(self) -> None:
        """Replace the cluster's secret at once, so that no token is valid any more."""
        for machine in self.fleet.machines.values():
            machine.crash()
        for machine in self.fleet.machines.values():
            keys = (f"the secret of this cluster, number {self.counts.total()}",)
            machine.reload(cluster=replace(machine.config.cluster, secret_keys=keys))
            machine.start()

    def stop_database(self) -> None:
        self._database_returns = self.now + self.rng.choice((0.5, 2, 5)) * DAY
        self._set_database(works=False)
        self.restart_node()

    def restart_node(self) -> None:
        self.fleet.restart(self.rng.choice("ab"))

    def remove_and_restore(self) -> None:
        """Remove a new agent at the moment at which it renews, then restore a backup in which it is a member."""
        fleet, name = self.fleet, f"former-{len(self.removed)}"
        fleet.power_on(name, fleet.invite(name, endpoints=[name])).stopService()
        backup = fleet.back_up()
        if self.rng.random() < 0.5:
            self._set_database(works=False)
        agent = fleet.power_on(name, seconds=self.rng.random())
        assert fleet.api("DELETE", f"/fleet/agents/{name}", node="b").status == 200
        self._set_database(works=True)
        agent.stopService()
        fleet.restore(backup)
        agent = fleet.power_on(name, seconds=10)
        assert not self.serves(name)
        assert name in json_of(fleet.api("POST", "/fleet/database/accept"))["removed_agents"]
        agent.stopService()
        self.removed[name] = read_identity(str(fleet.directory / f"{name}.json")).token

    def _set_database(self, *, works: bool) -> None:
        self._is_database_down = not works
        self.fleet.set_database(works=works)

    def serves(self, name: str) -> bool:
        client = self.fleet.get("/", "Connection: close", endpoint=name, node=self.rng.choice("ab"))
        return client.status == 200 and client.body == name.encode()

    def returns(self, name: str) -> bool:
        """Return whether a removed agent gets in with its last token, or with its identity."""
        agent = self.fleet.power_on(name, seconds=5)
        is_back = self.serves(name) or self.fleet.tunnel(self.removed[name], name).status == 101
        agent.stopService()
        return is_back


class ThreeYearsTests(FleetTestCase):
    def test_no_agent_needs_a_person_and_no_removed_agent_returns(self):
        years = Years(self.make_fleet("ab"), seed=1)
        years.cut_power("cabin", days=400)
        while years.now < 3 * YEAR:
            years.step()
            for name in years.running:
                self.assertTrue(years.serves(name), (name, years.now / DAY))
            if years.removed and years.rng.random() < 0.03:
                self.assertFalse(years.returns(years.rng.choice(list(years.removed))), years.now / DAY)
            self.log.events.clear()
        self.assertIn("cabin", years.running)
        self.assertEqual(list(filter(years.returns, years.removed)), [])
        self.assertEqual((len(years.counts), min(years.counts.values()) >= 5), (5, True), years.counts)
