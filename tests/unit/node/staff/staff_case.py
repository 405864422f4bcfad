"""The base class for tests in which staff sign in to a fleet in memory."""

from __future__ import annotations

from pico.config.listener import ListenerConfig
from pico.config.tenants import Tenant
from tests.unit.node.login.memory_provider import Provider
from tests.unit.node.server.login_browser import PROXY
from tests.unit.node.server.network import Service
from tests.unit.node.server.private_case import PrivateTestCase
from tests.unit.node.staff.desk import Desk, login_with, rule

EVERYTHING = "connect status fleet expose update"
RULES = (
    rule("group:support", "all", "admin"),
    rule("group:support", ("globex",), "db", "connect expose"),
    rule("group:admins", "all", "*", EVERYTHING),
    rule("bob@example.com", ("globex",), "*", EVERYTHING),
    rule("carol@example.com", (), "*"),
)


class StaffTestCase(PrivateTestCase):
    def start(self, *rules, **settings):
        tenants = (Tenant(id="acme", domains=("*.acme.example.com",)),)
        self.net = self.make_fleet("ab", proxy=PROXY, tenants=tenants, login=login_with(*rules, **settings))
        self.provider, self.service = Provider(self.net), Service()

    def start_customers(self):
        self.start(*RULES)
        listeners = tuple(ListenerConfig(endpoint_id=name, addr="4000") for name in ("admin", "db"))
        for tenant in ("acme", "globex", ""):
            self.start_agent(f"at-{tenant or 'home'}", self.service, listeners, tenant=tenant, private=True)

    def desk(self, email="ada@example.com", groups=("support", "chess")):
        return Desk(self.net, self.provider, email, groups)

    def reload(self, **settings):
        for machine in self.net.machines.values():
            machine.reload(**settings)
        self.net.advance(1)
