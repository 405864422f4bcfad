"""A fleet in memory whose devices take part in rollouts."""

from __future__ import annotations

import os
import re
from pathlib import Path

from pico.config.fleet import FleetSettings
from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from pico.wire.websocket.connection import ByteStream, Side
from tests.unit.node.fleet.memory_fleet import Device, FleetTestCase, admin_token, json_of
from tests.unit.node.fleet.releases import publish
from tests.unit.node.server.network import UPGRADE, UPSTREAM

OLD, NEW = "1.0.0", "1.1.0"
UPDATER = admin_token("update", endpoints=("*",))


class Plant:
    """A device that answers each request for an update with ``outcome``.

    :ivar asked: the requests that it has seen.
    """

    def __init__(self, fleet, name, outcome="applied", unable="", node="a", **terms):
        self.fleet, self.outcome, self.node, self.version = fleet, outcome, node, OLD
        self.device, self.asked, self.request = Device(fleet.invite(name, **terms)), [], None
        self.report = {"revision": 0, "update": {"unable": unable}}
        self.token = json_of(fleet.join(self.device, version=OLD, report=self.report))["token"]
        self.connect()

    def dial(self, version):
        lines = f"Authorization: Bearer {self.token}\r\nx-pico-version: {version}\r\n"
        lines += "x-pico-capabilities: check-in, service-state\r\n\r\n"
        return self.fleet.request((UPGRADE % b"e")[:-2] + lines.encode(), UPSTREAM, node=self.node)

    def connect(self):
        self.tunnel = self.dial(self.version)

    def notify(self, text):
        """Send a notice over the tunnel."""
        self.tunnel.transport.write(ByteStream(Side.CLIENT, masks=os.urandom).notify(text.encode()))

    def disconnect(self):
        self.tunnel.transport.abortConnection()

    def listen(self):
        heard = re.findall(rb"revision: (\d+)", self.tunnel.take())
        if heard and int(heard[-1]) != self.report["revision"]:
            self.check_in()

    def check_in(self):
        grant = json_of(self.fleet.renew(self.device, node=self.node, version=self.version, report=self.report))
        self.check = grant["instructions"].get("check")
        self.report["revision"], self.request = grant["instructions"]["revision"], grant["instructions"].get("update")
        if self.request is not None and self.request not in self.asked:
            self.asked.append(self.request)
            self.say(self.outcome)

    def say(self, state):
        request = self.asked[-1]
        former, had = self.version, self.report["update"].get("previous", "")
        if state == "applied" and request["version"] != former:
            self.version, had = request["version"], former if former < request["version"] else ""
        elif state != "applied" and request["version"] == former:
            self.version, had = OLD, ""
        if self.version != former:
            self.disconnect()
            self.connect()
        problem = {"failed": "<no space>", "waiting": "404: no file"}.get(state, "")
        self.report["update"] = {**request, "state": state, "problem": problem, "previous": had, "installed": OLD}
        self.check_in()


class RolloutTestCase(FleetTestCase):
    def start(self, count=0, nodes="a", outcome="applied", **sections):
        self.releases = Path(self.mktemp()).absolute()
        publish(self.releases, NEW)
        settings = FleetSettings(url=f"http://a:{UPSTREAM}", releases=str(self.releases))
        self.fleet = self.make_fleet(nodes, fleet=settings, **sections)
        self.plants = []
        for number in range(count):
            self.add(f"p{number}", node=nodes[number % len(nodes)], outcome=outcome)
        self.wait()

    def add(self, name, **options):
        self.plants.append(Plant(self.fleet, name, **options))
        return self.plants[-1]

    def wait(self, seconds=2 * CHECK_INTERVAL):
        for _ in range(int(seconds / CHECK_INTERVAL)):
            self.fleet.advance(CHECK_INTERVAL)
            for plant in self.plants:
                plant.listen()

    def post(self, token=UPDATER, **wanted):
        return self.fleet.api("POST", "/fleet/rollouts", {"version": NEW, "settle": 30, **wanted}, token=token)

    def update(self, token=UPDATER, **wanted):
        response = self.post(token, **wanted)
        self.assertEqual(response.status, 201, response.body)
        self.wait()
        return json_of(response)["id"]

    def steer(self, rollout, action, token=UPDATER):
        response = self.fleet.api("POST", f"/fleet/rollouts/{rollout}/{action}", token=token)
        self.wait()
        return response

    def go_back(self, token=UPDATER, version=NEW):
        response = self.fleet.api("POST", "/fleet/rollouts/back", {"version": version}, token=token)
        self.wait()
        return response

    def rollouts(self, token=UPDATER):
        return json_of(self.fleet.api("GET", "/fleet/rollouts", token=token))["rollouts"]

    def assert_progress(self, state, **agents):
        latest = self.rollouts()[0]
        self.assertEqual((latest["state"], latest["agents"]), (state, agents))

    def asked(self):
        return [plant for plant in self.plants if plant.asked]

    def events(self):
        return [each["type"] for each in json_of(self.fleet.api("GET", "/fleet/events"))["events"]]
