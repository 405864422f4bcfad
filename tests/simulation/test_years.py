"""Complete agents and nodes, through three years of key changes, power cuts, outages, removals, changes of
services and restored backups.
"""

from __future__ import annotations

import random
from collections import Counter

from msgspec.structs import replace

from pico.dialing.identity import read_identity
from tests.seeds import seeded
from tests.unit.node.fleet.memory_fleet import DAY, Fleet, FleetTestCase, json_of

YEAR = 365 * DAY
STEP = DAY / 2

#: The agents that have to stay reachable. "steady" always has power, and "shop" is managed.
NAMES = ("steady", "shop", "cabin")

#: The services that come and go at "shop".
SERVICES = ("shop-1", "shop-2", "shop-3")


class Years:
    """The fleet, and what happens to it.

    :ivar counts: how often each kind of event has happened.
    :ivar removed: the last token of each removed agent. These agents keep their identities, and keep trying.
    :ivar exposed: the services of "shop" that the operator wants.
    """

    def __init__(self, fleet: Fleet, seed: int) -> None:
        self.fleet, self.rng, self.counts = fleet, random.Random(seed), Counter()
        self._starts = Counter()
        self.running = {name: self.power_on(name, fleet.invite(name, endpoints=[f"{name}*"])) for name in NAMES}
        self.exposed: set[str] = set()
        self._unheard: set[str] = set()
        self.change("shop")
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
            self.running[name] = self.power_on(name)
            if name == "shop":
                self.repeat_lost_requests()
        events = (self.cut_power, self.change_key, self.stop_database, self.remove_and_restore, self.restart_node)
        events += (self.change_service,)
        if self.rng.random() < 0.05:
            event = self.rng.choice(events)
            self.counts[event.__name__] += 1
            # An outage of six days is only promised to be harmless if the agents could renew before it.
            self.fleet.advance(400)
            event()
            self.fleet.advance(40)

    def power_on(self, name: str, invitation: str = ""):
        """Start an agent. After one start in three, its services do not share a connection."""
        targets = ("localhost",) if name == "shop" else ()
        shares = self._starts[name] % 3 != 1
        self._starts[name] += 1
        return self.fleet.power_on(name, invitation, targets=targets, seconds=4, shares=shares)

    def change(self, endpoint: str) -> None:
        """Expose a service of "shop", or close it if it is exposed."""
        terms = None if endpoint in self.exposed else {"address": "http://localhost:4000", "public": True}
        path = f"/fleet/agents/shop/services/{endpoint}"
        response = self.fleet.api("PUT" if terms else "DELETE", path, terms, node=self.rng.choice("ab"))
        # A restore drops a request that the agent has never received, and then there is nothing to close.
        is_dropped = response.status == 404 and not terms and endpoint in self._unheard
        assert response.status == 200 or is_dropped, (response.body, self.now / DAY)
        self.exposed ^= {endpoint}
        if "shop" not in self.running:
            self._unheard.add(endpoint)

    def change_service(self) -> None:
        self.change(self.rng.choice(SERVICES))

    def repeat_lost_requests(self) -> None:
        """Expose the services again whose request a restore has dropped, because the agent had never received it."""
        listed = json_of(self.fleet.api("GET", "/fleet/agents/shop/services"))["services"]
        for endpoint in sorted(self.exposed & self._unheard - {each["endpoint"] for each in listed}):
            self.exposed.remove(endpoint)
            self.change(endpoint)
        self._unheard.clear()
        self.fleet.advance(2)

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
        """Remove a new agent at the moment at which it renews, then restore a backup in which it is a member,
        and which lacks a change of a service.
        """
        fleet, name = self.fleet, f"former-{len(self.removed)}"
        fleet.power_on(name, fleet.invite(name, endpoints=[name])).stopService()
        backup = fleet.back_up()
        self.change_service()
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
        return client.status == 200 and client.body == (b"shop" if name in SERVICES else name.encode())

    def returns(self, name: str) -> bool:
        """Return whether a removed agent gets in with its last token, or with its identity."""
        agent = self.fleet.power_on(name, seconds=5)
        is_back = self.serves(name) or self.fleet.tunnel(self.removed[name], name).status == 101
        agent.stopService()
        return is_back


class ThreeYearsTests(FleetTestCase):
    @seeded(1)
    def test_no_agent_needs_a_person_and_no_removed_agent_or_closed_service_returns(self, seed):
        years = Years(self.make_fleet("ab"), seed)
        years.cut_power("cabin", days=400)
        while years.now < 3 * YEAR:
            years.step()
            for name in years.running:
                self.assertTrue(years.serves(name), (name, years.now / DAY))
            if "shop" in years.running:
                self.assertEqual(set(filter(years.serves, SERVICES)), years.exposed - {"shop"}, years.now / DAY)
            if years.removed and years.rng.random() < 0.03:
                self.assertFalse(years.returns(years.rng.choice(list(years.removed))), years.now / DAY)
            self.log.events.clear()
        self.assertIn("cabin", years.running)
        self.assertEqual(list(filter(years.returns, years.removed)), [])
        if seed == 1:
            self.assertEqual((len(years.counts), min(years.counts.values()) >= 5), (6, True), years.counts)
