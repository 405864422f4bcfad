"""Joining, removal and backups with real nodes and commands, on SQLite and on PostgreSQL."""

from __future__ import annotations

import json
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import psycopg

from pico.wire.fleet import CHALLENGE_PATH, JOIN_PATH
from tests.system.case import pico
from tests.system.fleets import SystemFleetTestCase, ask, post
from tests.system.http_client import request_bytes
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.system.processes import PICO, eventually
from tests.unit.node.fleet.memory_fleet import Device


class FleetTests(SystemFleetTestCase):
    def test_fleet_on_sqlite(self):
        self.run_fleet(f"sqlite://{self.testbed.directory}/fleet.db")

    def test_fleet_on_postgresql(self):
        self.run_fleet(self.testbed.run(PostgreSQL()).url)
        self.assertEqual([node for node in self.nodes.values() if PASSWORD in node.program.log], [])

    def run_fleet(self, database):
        nodes = self.start_nodes(database)
        self.assertEqual(self.join_at_once(nodes, self.invite("only")), {200: 1, 403: 49})
        self.assertEqual(self.join_at_once(nodes, self.invite("few", "--uses=7")), {200: 7, 403: 43})
        device = self.join_without_response(nodes)
        self.remove_and_restore(nodes, database, device)

    def join_at_once(self, nodes, invitation):
        start, challenge = threading.Barrier(50), post(nodes[0], CHALLENGE_PATH).json()["challenge"]

        def join(number):
            proof = Device(invitation).proof(challenge, joins=True)
            start.wait()
            return post(nodes[number % 3], JOIN_PATH, proof).status

        with ThreadPoolExecutor(50) as pool:
            return Counter(pool.map(join, range(50)))

    def join_without_response(self, nodes):
        device = Device(self.invite("unlucky"))
        proof = device.proof(post(nodes[0], CHALLENGE_PATH).json()["challenge"], joins=True)
        with socket.create_connection(("127.0.0.1", nodes[0].upstream)) as connection:
            connection.sendall(request_bytes("POST", JOIN_PATH, endpoint=None, body=proof))
            nodes[0].program.wait_for_log("unlucky")
        self.assertEqual(ask(nodes[1], device, joins=True).json()["name"], "unlucky")
        self.assertEqual(ask(nodes[2], Device(device.invitation.format()), joins=True).status, 403)
        return device

    def remove_and_restore(self, nodes, database, other):
        identity, backup = (
            f"--connect.identity={self.testbed.directory}/identity.json",
            self.testbed.directory / "backup",
        )
        self.assertRegex(pico("join", self.invite("acme/hq"), identity).stdout, r"^joined \S+ as acme/hq\n")
        agent = self.testbed.start("agent", [*PICO, "agent", "http", "api", "1", identity])
        nodes[0].wait_for_tunnels("acme/api")
        self.invite("unused")
        self.assertIn("unused", self.output("fleet", "invitations", node="b"))
        self.assertIn("labels: plan=gold", self.output("fleet", "change", "acme/hq", "--label=plan=gold", node="c"))
        copied = pico("database", "copy", f"--to={backup}", f"--database.url={database}")
        self.assertIn("10 agents, 5 invitations", copied.stdout, copied.stderr)

        self.assertEqual(self.output("fleet", "remove", "acme/hq", node="c"), "removed acme/hq; confirmed by a, b, c\n")
        self.assertEqual(nodes[0].tunnels("acme/api"), 0)
        agent.wait_for_log("an operator has removed this agent")

        restore = ["database", "copy", f"--from={backup}", f"--database.url={database}"]
        self.assertIn("add --replace", pico(*restore).stderr)
        self.assertEqual(pico(*restore, "--replace").returncode, 0)
        eventually(lambda: all(node.metrics()["pico_database_complete"] == 0 for node in nodes), "the nodes to notice")
        self.assertEqual([ask(node, other).status for node in nodes], [503] * 3)
        self.assertIn("pico database status", self.command("status").stdout)
        self.assertIn("pico database accept", self.command("database", "status").stderr)
        accepted = json.loads(self.output("database", "accept", "-o", "json", node="b"))
        self.assertEqual((accepted["removed_agents"], accepted["withdrawn_invitations"]), (["acme/hq"], 1))
        self.assertEqual([ask(node, other).status for node in nodes], [200] * 3)

    def test_fleet_moves_from_sqlite_to_postgresql(self):
        server, state = self.testbed.run(PostgreSQL()), self.testbed.directory / "a"
        self.node_settings.update({"upstream.auth.hmac_secret_key": "k" * 40, "state_dir": state})
        self.start(self.places[0], drain_delay=0)
        node, device = self.nodes["a"], Device(self.invite("--url=https://tunnel.example.com"))
        self.assertEqual(device.invitation.url, "https://tunnel.example.com")
        joined = ask(node, device, joins=True).json()
        self.stop("a")
        copied = pico("database", "copy", f"--state-dir={state}", f"--to={server.url}")
        self.assertEqual((copied.returncode, PASSWORD in copied.stdout), (0, False), copied.stderr)
        node.restart({"database.url": server.url})
        self.assertEqual(ask(node, device).json()["id"], joined["id"])
        doctor = ["doctor", "server", "-o", "json", f"--database.url={server.url}"]
        self.assertIn("responds, and has 1 agent", pico(*doctor).stdout)
        with psycopg.connect(server.url, autocommit=True) as connection:
            connection.execute("ALTER DATABASE postgres SET default_transaction_read_only = on")
            connection.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'pico'")
        eventually(lambda: node.metrics()["pico_database_up"] == 0, "the node to notice", interval=0.2)
        self.assertIn("read-only", self.command("database", "status").stderr)
        server.stop()
        report = pico(*doctor).stdout
        self.assertEqual(("check the database and database.url" in report, PASSWORD in report), (True, False), report)
