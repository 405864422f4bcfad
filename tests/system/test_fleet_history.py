"""Events, usage and the list of agents, with real nodes and agents on PostgreSQL."""

from __future__ import annotations

import csv
import json
import random
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

from websockets.sync.client import connect

from tests.system.console import expect
from tests.system.fleets import SystemFleetTestCase, ask
from tests.system.http_client import Client, request_bytes
from tests.system.page_layout import FAULTS
from tests.system.postgres import PostgreSQL
from tests.system.processes import DEADLINE, PICO, eventually, free_port
from tests.system.raw_services import EchoService
from tests.system.receiver import JOINED, OFFLINE, ONLINE, SECRET, Receiver
from tests.system.services import HTTPService, WebSocketEcho
from tests.unit.node.fleet.memory_fleet import Device, admin_token
from tests.unit.node.server.network import UPGRADE
from tests.unit.node.tokens.signed_tokens import SECRET as KEY
from tests.unit.testing.browser import visit


class HistoryTestCase(SystemFleetTestCase):
    def configure(self, **sections):
        path = self.testbed.directory / "pico.json"
        path.write_text(json.dumps(sections))
        self.node_settings["config.path"] = path

    def member(self, name, endpoints, invitation=""):
        """Start an agent with two tunnels for each endpoint."""
        urls = ",".join(f"http://127.0.0.1:{node.upstream}" for node in self.nodes.values())
        flags = [f"--endpoints={endpoints}", f"--connect.url={urls}", "--connections=2"]
        identity = f"--connect.identity={self.testbed.directory}/{name}.json"
        environment = {"PICO_CONNECT__INVITATION": invitation} if invitation else {}
        return self.testbed.start(name, [*PICO, "agent", *flags, identity], environment=environment)


class EventTests(HistoryTestCase):
    def test_only_real_absences_cause_events(self):
        receiver, database = self.testbed.run(Receiver()), self.testbed.run(PostgreSQL())
        url = f"http://127.0.0.1:{receiver.server_port}/"
        self.configure(notify=[{"url": url, "secret": SECRET}], fleet={"offline_after": "4s"})
        nodes = self.start_nodes(database.url)
        self.assertEqual(self.output("fleet", "notify", "--test"), "notify[0] (127.0.0.1), as webhook: delivered\n")
        admin = f"--server.url=127.0.0.1:{nodes[0].admin}"
        follower = self.testbed.start(
            "events", [*PICO, "fleet", "events", "--follow", "--after=0", "-o", "json", admin]
        )
        self.member("steady", "steady/1", self.invite("steady"))
        unsteady = self.member("unsteady", "unsteady/1", self.invite("unsteady"))
        self.settle(4)

        for name in self.nodes:
            self.stop(name)
            self.restart(name, {"drain_delay": "0s"})
        database.stop()
        unsteady.kill()
        eventually(lambda: not any(node.metrics()["pico_database_up"] for node in nodes), "the nodes to notice")
        database.start()
        eventually(lambda: receiver.refused, "the first attempt")

        # Events wait until a killed node counts as dead, so the last event shows that the node has caused none.
        max(nodes[1:], key=self.tunnels_at).program.kill()
        unsteady = self.member("unsteady", "unsteady/1")
        eventually(lambda: receiver.types("unsteady") == [JOINED, OFFLINE, ONLINE], "the agent to be back")
        unsteady.kill()
        eventually(lambda: len(receiver.types("unsteady")) > 3, "the second absence")
        self.assertEqual(receiver.types("unsteady"), [JOINED, OFFLINE, ONLINE, OFFLINE])
        self.assertEqual(receiver.types("steady"), [JOINED])
        self.assertIn(receiver.refused[0], receiver.events.values())
        recorded = nodes[0].status("/fleet/events")["events"]
        self.assertEqual(recorded, [receiver.events[event["id"]] for event in recorded])
        follower.wait_for_log(recorded[-1]["id"])
        self.assertEqual([json.loads(line) for line in follower.log.splitlines() if line.startswith("{")], recorded)
        self.assertRegex(self.output("fleet", "list"), r"\nunsteady +offline for \d+ s .*\nsteady +online for ")


class UsageTests(HistoryTestCase):
    """Each client returns the requests, connections, bytes in and bytes out that it has counted."""

    def http(self, name, size):
        response = self.nodes[name].fetch("/echo", "POST", endpoint="http", body=bytes(size))
        refused = self.nodes[name].fetch("/echo", "POST", endpoint="http", headers=[("Content-Length", "200000")])
        self.assertEqual((response.status, refused.status), (200, 413))
        return 1, 0, size, response.size

    def websocket(self, name, size, meanwhile=lambda: None):
        url = f"ws://127.0.0.1:{self.nodes[name].proxy}/"
        headers = {"x-pico-endpoint": "websocket"}
        with connect(url, additional_headers=headers, compression=None, ping_interval=None, proxy=None) as client:
            meanwhile()
            client.send(bytes(size % 126))
            self.assertEqual(client.recv(DEADLINE), bytes(size % 126))
        # A message and a closing frame with its code; the header has 6 bytes from a client and 2 from a server.
        return 0, 1, size % 126 + 6 + 2 + 6, size % 126 + 2 + 2 + 2

    def tcp(self, name, size):
        request = request_bytes("POST", "/echo", headers=[("Connection", "close")], body=bytes(size))
        with Client(self.ports[name]) as client:
            client.send(request)
            client.end()
            return 0, 1, len(request), len(client.receive_to_end())

    def udp(self, name, size):
        # The socket stays open, so that no later session gets its port.
        client = self.enterContext(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        client.settimeout(DEADLINE)
        client.sendto(bytes(size % 1000 + 1), ("127.0.0.1", self.ports[name]))
        return 0, 1, size % 1000 + 1, len(client.recv(2000))

    def count(self, client, amounts):
        with self.lock:
            self.counted.update({(client.__name__, column): each for column, each in enumerate(amounts)})

    def run_client(self, client):
        rng = random.Random(client.__name__)
        while not self.done.wait(0.05):
            self.count(client, client(rng.choice(self.in_service), rng.randrange(100_000)))

    def test_usage_equals_what_the_clients_count_through_a_rolling_restart(self):
        web, echo, udp = (self.testbed.run(each) for each in (HTTPService(), WebSocketEcho(), EchoService()))
        self.node_settings["proxy.http.max_body_bytes"] = 100_000
        self.ports = {name: free_port() for name in "abc"}
        self.start_nodes(self.testbed.run(PostgreSQL()).url)
        endpoints = (
            f"http/{web.port},websocket/{echo.port},tcp/tcp://127.0.0.1:{web.port},udp/udp://127.0.0.1:{udp.port}"
        )
        self.member("all", endpoints, self.invite("all"))
        self.settle(8)
        self.counted, self.lock, self.done, self.in_service = Counter(), threading.Lock(), threading.Event(), "abc"
        with ThreadPoolExecutor(4) as pool:
            clients = [pool.submit(self.run_client, each) for each in (self.http, self.websocket, self.tcp, self.udp)]
            try:
                for name in "abc":
                    self.restart_during_traffic(name, clients)
            finally:
                self.done.set()
        for each in clients:
            each.result()
        for node in self.nodes.values():
            eventually(lambda node=node: node.status("/fleet/usage"), "the usage")
        eventually(lambda: self.recorded() == self.counted or self.fail((self.recorded(), self.counted)), "equal sums")
        print(f"\n{sorted(self.counted.items())}")

    def start(self, place, **options):
        port = self.ports[place.name]
        self.node_settings.update({"proxy.tcp_ports": f"{port}/tcp", "proxy.udp_ports": f"{port}/udp"})
        super().start(place, **options)

    def restart_during_traffic(self, name, clients):
        before, program = self.counted["udp", 1], self.nodes[name].program
        eventually(lambda: self.counted["udp", 1] > before + 20 or any(each.done() for each in clients), "traffic")
        self.in_service = "abc".replace(name, "")

        def drain():
            program.terminate()
            program.wait_for_log("draining")

        self.count(self.websocket, self.websocket(name, 100, drain))
        self.assertEqual(program.wait(), 0)
        self.restart(name)
        self.in_service = "abc"

    def recorded(self):
        found = Counter()
        for _, _, endpoint, *amounts in list(csv.reader(self.output("fleet", "usage", "-o", "csv").splitlines()))[1:]:
            found.update({(endpoint, column): int(each) for column, each in enumerate(amounts)})
        return found


class ViewTests(HistoryTestCase):
    TEXT = "=cmd()<img src=x>@everyone\x1b[2J\x9b\N{RIGHT-TO-LEFT OVERRIDE}"

    def test_texts_from_outside_stay_text_in_all_views(self):
        self.node_settings["proxy.auth.hmac_secret_key"] = KEY
        (node,) = self.start_nodes(self.testbed.run(PostgreSQL()).url, count=1)
        service = self.testbed.run(HTTPService())
        self.member("hq", f"api/{service.port}", self.invite("@everyone/hq", f"--label=note={self.TEXT}"))
        token = ask(node, Device(self.invite("odd")), joins=True).json()["token"]
        described = "".join(f"x-pico-{name}: {quote(self.TEXT)}\r\n" for name in ("host", "system"))
        lines = f"Authorization: Bearer {token}\r\n{described}\r\n"
        tunnel = self.enterContext(Client(node.upstream))
        tunnel.send((UPGRADE % b"odd")[:-2] + lines.encode("latin-1"))
        node.wait_for_tunnels("odd")
        node.wait_for_tunnels("@everyone/api", 2)
        authorization = f"Bearer {admin_token('connect', endpoints=('*',), tenant='@everyone')}"
        self.assertEqual(
            node.fetch("/echo", "POST", endpoint="api", body=b"abc", headers=[("Authorization", authorization)]).status,
            200,
        )

        eventually(lambda: self.output("fleet", "list").count("online for") == 2, "both agents to be listed")
        eventually(lambda: ",'@everyone,api,1,0,3,3\n" in self.output("fleet", "usage", "-o", "csv"), "the usage")
        for line, expected in [
            ("list", "=cmd()<img src=x>@everyone"),
            ("list =CMD --label=note --state=online --tenant=@everyone", "@everyone/hq"),
            ("show @everyone/hq", "note==cmd()<img src=x>@everyone"),
            ("show odd", "=cmd()<img src=x>@everyone"),
            ("events --agent=@everyone/hq", "Agent @everyone/hq has joined."),
            ("events -o json", json.dumps(self.TEXT)),
            ("usage", "3 B"),
        ]:
            output = self.output("fleet", *line.split())
            self.assertIn(expected, output)
            self.assertTrue(output.replace("\n", "").isprintable(), output)

        visitor = visit(self, f"http://localhost:{node.admin}/dashboard")
        page = visitor.page
        for link in ("Agents", "odd", "Agents", "@everyone/hq"):
            page.get_by_role("link", name=link, exact=True).first.click()
            expect(page.locator("h1")).to_contain_text("attention" if link == "Agents" else link)
            expect(page.locator("main")).to_contain_text("=cmd()<img src=x>@everyone")
            self.assertEqual(visitor.inaccessible(), [])
            for width in (320, 800, 1400):
                page.set_viewport_size({"width": width, "height": 800})
                self.assertEqual(page.evaluate(FAULTS), [], (link, width))
