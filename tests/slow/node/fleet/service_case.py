"""A fleet in memory with an agent whose services the operator manages."""

from __future__ import annotations

from tests.unit.node.fleet.memory_fleet import OPERATOR, FleetTestCase, json_of


class ServiceTestCase(FleetTestCase):
    """The agent "hq" is connected to the node a, and the operator and the clients use the node b."""

    def setUp(self):
        self.fleet = self.make_fleet("ab")
        self.agent = self.start("hq", self.fleet.invite("hq"))

    def start(self, name="hq", invitation="", targets=("localhost:4000-4010",)):
        return self.fleet.power_on(name, invitation, targets=targets, nodes="a", seconds=4)

    def stop(self, name="hq"):
        self.agent.stopService()
        self.fleet.abort_connections(f"device-{name}")
        self.fleet.advance(3)

    def expose(self, endpoint="web", address="http://localhost:4000", *, name="hq", token=OPERATOR, **terms):
        path = f"/fleet/agents/{name}/services/{endpoint}"
        return self.fleet.api("PUT", path, {"address": address, **terms}, token=token, node="b")

    def unexpose(self, endpoint="web", token=OPERATOR):
        return self.fleet.api("DELETE", f"/fleet/agents/hq/services/{endpoint}", token=token, node="b")

    def show(self, name="hq"):
        return json_of(self.fleet.api("GET", f"/fleet/agents/{name}", node="b"))

    def states(self, name="hq"):
        return {each["endpoint"]: each["state"] for each in self.show(name)["services"]}

    def status(self, endpoint="web", *lines):
        self.fleet.advance(2)
        return self.fleet.get("/", "Connection: close", *lines, endpoint=endpoint, node="b").status

    def events(self, prefix="service."):
        found = json_of(self.fleet.api("GET", "/fleet/events?after=0"))["events"]
        return [(each["type"], each["data"].get("by")) for each in found if each["type"].startswith(prefix)]
