"""A public server is rebuilt, moved and given new keys for years, while its agents are switched on and off.

No change may strand an agent by surprise: a change is either refused with the number of agents that it would cut off,
or every agent gets in when it returns.
"""

from __future__ import annotations

import random
import shutil
from collections import Counter
from functools import partial

from msgspec.structs import replace

from pico.errors import ConfigError
from pico.maintenance.restore import mark_as_rebuilt
from pico.node.fleet.database.backup import copy_database
from pico.node.fleet.membership.evidence import TOKEN_GRACE
from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from tests.seeds import seeded
from tests.unit.node.fleet.memory_fleet import DAY, Device, FleetTestCase, json_of
from tests.unit.node.server.public_fleet import FIRST, PublicFleet
from tests.unit.node.tokens.signed_tokens import NOW


class Customer:
    """An agent that keeps to the protocol: it moves to another address once a renewal there has succeeded.

    :ivar returns: the time until which it is switched off.
    """

    def __init__(self, fleet, tenant, host):
        self.tenant = tenant
        self.host = host
        self.returns = 0.0
        self._fleet = fleet
        self._device = Device(fleet.invite(tenant=tenant))
        self.token = json_of(fleet.join(self._device, report={"url": f"https://{host}"}))["token"]

    def renew(self):
        """Return the status of the renewal."""
        response = self._fleet.renew(self._device, report={"url": f"https://{self.host}"})
        if response.status != 200:
            return response.status
        answer = json_of(response)
        self.token = answer["token"]
        host = (answer.get("url") or self.host).removeprefix("https://")
        if host == self.host:
            return 200
        self.host = host
        return self.renew()

    def connects(self):
        tunnel = self._fleet.dial(self.token, self.host)
        self._fleet.advance(1)
        return tunnel.status == 101


class Operator:
    """Does the jobs of "Keep the server running" in random order, and checks each outcome.

    :ivar recorded: by tenant, the host that the database has for its agent.
    """

    def __init__(self, test, seed):
        self.test = test
        self.fleet = test.make_fleet(kind=PublicFleet, seed=seed, secret_keys=(FIRST,))
        self.machine = self.fleet.machines["a"]
        self.rng = random.Random(seed)
        self.counts = Counter()
        self.customers = {}
        self.erased = {}
        self.recorded = {}
        self.invite()
        self.back_up()

    @property
    def now(self):
        return self.fleet.clock.seconds()

    def step(self):
        jobs = (self.invite, self.switch_off, self.back_up, self.rebuild, self.move, self.drop, self.rotate)
        job = self.rng.choice((*jobs, self.retire, self.erase))
        self.counts[job.__name__] += 1
        job()
        self.fleet.skip(self.rng.choice((1, 5, 20)) * DAY)
        for customer in list(self.customers.values()):
            if customer.returns <= self.now:
                self.serve(customer)
        for customer in self.erased.values():
            self.test.assertNotEqual(customer.renew(), 200)
            self.test.assertFalse(customer.connects())
        self.fleet.advance(6)

    def serve(self, customer):
        if customer.tenant not in self.recorded:
            customer.connects()
            # While other agents are unknown too, the node updates its list only once per interval.
            self.fleet.advance(CHECK_INTERVAL)
            self.call("POST", f"/fleet/unknown/hq/adopt?tenant={customer.tenant}")
            self.counts["adopted"] += 1
        self.test.assertIn(customer.host, self.machine.config.own_domains)
        status = customer.renew()
        if status == 503:
            # After a rebuild, the node waits for the agent's token, whose secret may have been retired.
            customer.connects()
            self.fleet.skip(TOKEN_GRACE)
            status = customer.renew()
        self.test.assertEqual(status, 200)
        self.test.assertTrue(customer.connects())
        self.recorded[customer.tenant] = customer.host

    def call(self, method, path):
        response = self.fleet.api(method, path)
        self.test.assertEqual(response.status, 200, response.body)

    def invite(self):
        tenant = f"customer-{self.counts.total()}"
        self.customers[tenant] = Customer(self.fleet, tenant, self.machine.config.domain)
        self.recorded[tenant] = self.machine.config.domain

    def switch_off(self):
        known = [each for each in self.customers.values() if each.tenant in self._saved_hosts]
        # The manual promises to list an agent that the backup lacks only for 60 days after its token's end.
        for customer in self.rng.sample(known, min(len(known), 2)):
            customer.returns = self.now + self.rng.choice((10, 90, 400)) * DAY

    def back_up(self):
        self.fleet.advance(6)
        self._saved_config = self.machine.config
        self._saved_hosts = dict(self.recorded)
        self._saved_database = self.fleet.back_up()
        shutil.rmtree(self.fleet.directory / "saved", ignore_errors=True)
        shutil.copytree(self.fleet.directory / "a", self.fleet.directory / "saved")

    def rebuild(self):
        self.machine.crash()
        shutil.rmtree(self.fleet.directory / "a")
        shutil.copytree(self.fleet.directory / "saved", self.fleet.directory / "a")
        copy_database(
            self._saved_database, self.fleet.database, replace=True, finish=partial(mark_as_rebuilt, NOW + self.now)
        )
        self.machine.config = self._saved_config
        self.recorded = dict(self._saved_hosts)
        self.machine.start()
        self.fleet.advance(6)
        self.call("POST", "/fleet/database/accept")

    def move(self):
        former = self.machine.config.own_domains if self.rng.random() < 0.7 else self.machine.config.former_domains
        self.set_domains(f"example-{self.counts.total()}.com", former)

    def drop(self):
        self.set_domains(self.machine.config.domain, self.machine.config.former_domains[:-1])

    def set_domains(self, domain, former):
        config = self.machine.config
        proxy = replace(config.proxy, public_url=f"https://*.{domain}")
        changes = {"domain": domain, "former_domains": tuple(former), "proxy": proxy}
        cut_off = sum(host not in (domain, *former) for host in self.recorded.values())
        try:
            self.fleet.reloader.check(replace(config, **changes))
        except ConfigError as error:
            self.test.assertRegex(str(error), rf"^{cut_off} joined agent.* write 'former_domains: \[")
            self.counts["refused"] += 1
            return
        self.test.assertEqual(cut_off, 0)
        self.fleet.restart_with(**changes)
        self.renew_and_back_up()

    def rotate(self):
        self.fleet.use_secrets(f"{self.counts.total():064}", *self.machine.config.cluster.secret_keys[:2])
        self.renew_and_back_up()

    def retire(self):
        self.fleet.use_secrets(self.machine.config.cluster.secret_keys[0])
        self.renew_and_back_up()

    def erase(self):
        if len(self.customers) > 2:
            tenant = self.rng.choice(list(self.customers))
            self.call("DELETE", f"/fleet/tenants/{tenant}")
            self.erased[tenant] = self.customers.pop(tenant)
            del self.recorded[tenant]
            self.back_up()

    def renew_and_back_up(self):
        """The daily backup comes after the daily renewals."""
        self.fleet.skip(DAY)
        for customer in self.customers.values():
            if customer.returns <= self.now:
                self.serve(customer)
        self.back_up()


class ServerYearsTests(FleetTestCase):
    @seeded(1, 3783771170)
    def test_no_change_at_the_server_strands_an_agent_by_surprise(self, seed):
        operator = Operator(self, seed)
        for _ in range(80):
            operator.step()
            self.log.events.clear()
        for customer in operator.customers.values():
            operator.serve(customer)
        if seed == 1:
            self.assertEqual(len(operator.counts), 11, operator.counts)
