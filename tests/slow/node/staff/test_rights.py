"""Compares the API with a model in which one rule has to cover the state before a change, and one its result."""

from __future__ import annotations

import json
import os
import random
from fnmatch import fnmatchcase

import attrs

from tests.unit.node.fleet.memory_fleet import Device, json_of
from tests.unit.node.staff.desk import login_with, rule
from tests.unit.node.staff.staff_case import StaffTestCase
from tests.unit.node.tokens.signed_tokens import sign

TENANTS = ("acme", "globex")
ENDPOINTS = ("alpha", "altar", "gamma")
PATTERNS = (*ENDPOINTS, "al*", "*")
READING = {"status", "fleet", "expose", "update"}
RIGHTS = ("connect", "status", "fleet", "expose", "ports")

#: More histories can be tried with this variable.
SEEDS = int(os.environ.get("RIGHTS_SEEDS", "12"))


@attrs.define
class Rule:
    tenants: tuple[str, ...]
    patterns: list[str]
    rights: set[str]

    def covers(self, tenant, endpoints, rights):
        is_matched = all(any(fnmatchcase(each, pattern) for pattern in self.patterns) for each in endpoints)
        return tenant in self.tenants and is_matched and rights <= self.rights


@attrs.define
class Agent:
    """:ivar services: the scheme of each service, and whether it is public."""

    endpoints: list[str]
    ports: bool
    services: dict[str, tuple[str, bool]] = attrs.Factory(dict)


class Model:
    """Makes random requests, and predicts whether each is permitted. Each step returns a request and that prediction.

    :ivar is_person: whether the rules belong to a member of staff, and not to a token.
    """

    def __init__(self, rng, rules, is_person):
        self.rng = rng
        self.rules = rules
        self.is_person = is_person
        self.agents = {}

    def covers(self, tenant, endpoints, *rights):
        return any(each.covers(tenant, endpoints, {right for right in rights if right}) for each in self.rules)

    def may_have(self, tenant, agent):
        return self.covers(tenant, agent.endpoints, "fleet", agent.ports and "ports")

    def may_open(self, tenant, endpoint, scheme, is_public):
        needs_ports = is_public and scheme == "tcp"
        needs_connect = is_public and self.is_person
        return self.covers(tenant, [endpoint], "expose", needs_ports and "ports", needs_connect and "connect")

    def hidden(self, tenant):
        return [each for each in ENDPOINTS if not any(self.covers(tenant, [each], right) for right in READING)]

    def new_agent(self):
        return Agent(self.rng.sample(PATTERNS, self.rng.randint(1, 2)), self.rng.random() < 0.4)

    def new_service(self):
        return self.rng.choice(("http", "tcp")), self.rng.random() < 0.5

    def invite(self, tenant, name, agent):
        new = self.new_agent()
        body = {"tenant": tenant, "endpoints": new.endpoints, "ports": new.ports}
        is_permitted = self.may_have(tenant, new)
        if self.rng.random() < 0.5:
            endpoint = self.rng.choice(ENDPOINTS)
            scheme, is_public = self.new_service()
            body["services"] = [{"endpoint": endpoint, "address": f"{scheme}://localhost:1", "public": is_public}]
            is_permitted = is_permitted and self.may_open(tenant, endpoint, scheme, is_public)
        return "POST", "invitations", body, is_permitted, None

    def change(self, tenant, name, agent):
        new = self.new_agent()
        body = {field: getattr(new, field) for field in self.rng.sample(("endpoints", "ports"), self.rng.randint(1, 2))}
        result = attrs.evolve(agent, **body)
        return "PATCH", f"agents/{name}", body, self.may_have(tenant, agent) and self.may_have(tenant, result), result

    def expose(self, tenant, name, agent):
        endpoint = self.rng.choice(ENDPOINTS)
        scheme, is_public = service = self.new_service()
        concerned = [service, agent.services.get(endpoint, service)]
        body = {"address": f"{scheme}://localhost:1", "public": is_public}
        result = attrs.evolve(agent, services={**agent.services, endpoint: service})
        is_permitted = all(self.may_open(tenant, endpoint, *each) for each in concerned)
        return "PUT", f"agents/{name}/services/{endpoint}?wait=0", body, is_permitted, result

    def close(self, tenant, name, agent):
        endpoint = self.rng.choice(ENDPOINTS)
        is_permitted = self.may_open(tenant, endpoint, *agent.services.get(endpoint, ("http", False)))
        rest = {each: service for each, service in agent.services.items() if each != endpoint}
        return (
            "DELETE",
            f"agents/{name}/services/{endpoint}?wait=0",
            None,
            is_permitted,
            attrs.evolve(agent, services=rest),
        )

    def check(self, tenant, name, agent):
        endpoint = self.rng.choice(ENDPOINTS)
        body, endpoints, rights = self.rng.choice(
            (
                ({"endpoint": endpoint}, [endpoint], ("expose", "connect")),
                ({}, agent.endpoints, ("expose", "connect")),
                ({"address": "tcp://localhost:1"}, agent.endpoints, ("expose",)),
            )
        )
        return "POST", f"agents/{name}/checks", body, any(self.covers(tenant, endpoints, each) for each in rights), None

    def mark(self, tenant, name, agent):
        endpoint = self.rng.choice(ENDPOINTS)
        method = self.rng.choice(("PUT", "DELETE"))
        return method, f"replicas/{endpoint}", None, self.covers(tenant, [endpoint], "expose"), None

    def read(self, tenant, name, agent):
        path = self.rng.choice(
            ("agents", f"agents/{name}", f"agents/{name}/services", "events", "summary", "invitations")
        )
        return "GET", path, None, any(self.covers(tenant, [], each) for each in READING), None


def random_rule(rng):
    tenants = rng.choice((TENANTS, TENANTS[:1], TENANTS[1:]))
    return Rule(tenants, rng.sample(PATTERNS, rng.randint(1, 3)), set(rng.sample(RIGHTS, rng.randint(1, 4))))


class ModelTests(StaffTestCase):
    def setUp(self):
        self.start(rule("ada@example.com", "all"))
        self.person = self.desk().sign_in()
        self.outcomes = set()

    def operator(self, method, path, body=None):
        return self.net.api(method, f"/fleet/{path}", body)

    def join(self, model, tenant, name):
        agent = model.agents[tenant, name] = model.new_agent()
        self.net.join(Device(self.net.invite(name, tenant=tenant, endpoints=agent.endpoints, ports=agent.ports)))

    def assert_stored(self, tenant, name, agent):
        shown = json_of(self.operator("GET", f"agents/{name}?tenant={tenant}"))
        services = {each["endpoint"]: (each["address"].partition(":")[0], each["public"]) for each in shown["services"]}
        self.assertEqual(Agent(shown["endpoints"], shown["ports"], services), agent)

    def run_history(self, seed, model, call):
        for tenant in TENANTS:
            for name in ("x", "y"):
                self.join(model, tenant, f"{name}{seed}")
        steps = (
            model.invite,
            model.change,
            model.expose,
            model.expose,
            model.close,
            model.check,
            model.mark,
            model.read,
        )
        for _ in range(40):
            (tenant, name), agent = model.rng.choice(list(model.agents.items()))
            step = model.rng.choice(steps)
            method, path, body, is_permitted, result = step(tenant, name, agent)
            if path != "invitations" or method == "GET":
                path += f"{'&' if '?' in path else '?'}tenant={tenant}"
            # The operator creates states that the rules do not permit.
            is_by_operator = result is not None and model.rng.random() < 0.3
            response = (self.operator if is_by_operator else call)(method, path, body)
            if not is_by_operator:
                story = (seed, model.rules, agent, method, path, body, response.body)
                self.assertEqual(response.status not in (401, 403), is_permitted, story)
                self.assertLess(response.status, 500, story)
                self.outcomes.add((step.__name__, is_permitted))
                asked = path + json.dumps(body)
                shown = [each for each in model.hidden(tenant) if each not in asked and each.encode() in response.body]
                self.assertEqual(shown, [], story)
            if result is not None and response.status == 200:
                model.agents[tenant, name] = result
            self.assert_stored(tenant, name, model.agents[tenant, name])
        for (tenant, name), agent in model.agents.items():
            status = call("DELETE", f"agents/{name}?tenant={tenant}").status
            self.assertEqual(status == 200, model.may_have(tenant, agent), (seed, model.rules, agent))
            self.operator("DELETE", f"agents/{name}?tenant={tenant}")

    def test_person_erases_a_tenant_only_with_one_rule_for_all_of_it(self):
        self.net.invite(tenant="acme")
        for rules, status in [
            ([(("globex",), "*", "fleet ports")], 403),
            ([(("acme",), "*", "status expose ports"), (("globex",), "*", "fleet ports")], 403),
            ([(("acme",), "*", "fleet"), (("acme",), "al*", "fleet ports")], 403),
            ([(("acme",), "*", "fleet ports")], 200),
        ]:
            self.reload(login=login_with(*(rule("ada@example.com", *each) for each in rules)))
            self.assertEqual(self.person.api("DELETE", "tenants/acme").status, status, rules)

    def test_rules_of_a_person_never_combine(self):
        for seed in range(SEEDS):
            rng = random.Random(seed)
            rules = [random_rule(rng) for _ in range(rng.randint(2, 4))]
            written = [rule("ada@example.com", x.tenants, " ".join(x.patterns), " ".join(x.rights)) for x in rules]
            self.reload(login=login_with(*written))
            self.run_history(seed, Model(rng, rules, is_person=True), self.person.api)
        self.assertEqual(len(self.outcomes), 14)

    def test_token_for_several_tenants_permits_what_its_one_rule_does(self):
        for seed in range(SEEDS):
            rng = random.Random(seed)
            only = random_rule(rng)
            grant = {"tenant": only.tenants, "endpoints": only.patterns, "rights": sorted(only.rights)}
            token = sign({"sub": "backend", "pico": grant}).decode()

            def call(method, path, body=None, token=token):
                return self.net.api(method, f"/fleet/{path}", body, token=token)

            self.run_history(seed, Model(rng, [only], is_person=False), call)
        self.assertEqual(len(self.outcomes), 14)
