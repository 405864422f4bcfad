"""Upgrades from the latest release to this source tree, and back, under load. Clients never retry."""

from __future__ import annotations

import asyncio
import json
import socket
import sys

from tests.executables import tool
from tests.system.balancers import HAProxy
from tests.system.case import Node, SystemTestCase, pico, run
from tests.system.crowd import RATE, REQUESTS, Crowd
from tests.system.customers import CUSTOMERS, Company, token
from tests.system.fleets import SystemFleetTestCase, ask
from tests.system.http_client import Response, fetch
from tests.system.installation import CURRENT, RELEASED, Installation
from tests.system.mishap_case import MishapTestCase
from tests.system.parent_case import ParentTestCase, children
from tests.system.postgres import PostgreSQL
from tests.system.processes import DEADLINE, eventually, free_port
from tests.system.raw_services import NamedEcho, exchange
from tests.system.receiver import JOINED, REMOVED
from tests.system.revocation_case import RevocationCase
from tests.system.rolling import KEY, STEP, RollingTestCase, RoutingMonitor
from tests.system.services import HTTPService, WebSocketEcho
from tests.system.sharing_case import FIVE, SharingTestCase
from tests.system.ssh_clients import SSHFiles
from tests.system.ssh_connect import ALL_CUSTOMERS, ssh, through_ssh
from tests.unit.node.fleet.memory_fleet import Device
from tests.unit.node.server.udp_echo import UPGRADE
from tests.unit.node.tokens.signed_tokens import SECRET

#: The commit of version 0.2.0.
FIRST_WITH_FLEET = "97a6913c"

#: The commit of version 0.3.0, whose tokens have at most one tenant.
LAST_WITH_ONE_TENANT = "ebf4ce0d"

#: The commit of version 0.4.0, whose parent needs ``os.memfd_create``.
LAST_WITH_MEMFD = "35d4b511"


def fixed_ports() -> dict[str, object]:
    """Return addresses that stay the same when the process of a node is replaced."""
    return {f"{name}.bind_addr": f"127.0.0.1:{free_port()}" for name in ("proxy", "upstream", "admin")}


class ClusterTests(RollingTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.places = self.places[:3]
        self.installations = {
            place.name: Installation(self.testbed.directory / f"venv-{place.name}", RELEASED) for place in self.places
        }
        for place in self.places:
            self.node_settings["state_dir"] = self.testbed.directory / f"state-{place.name}"
            self.start(place, pico=self.installations[place.name].pico)

    def test_rolling_upgrade_and_downgrade_lose_no_request(self) -> None:
        balancer = HAProxy(self.testbed, self.places)
        released = Installation(self.testbed.directory / "venv-agent", RELEASED)
        self.agent(balancer.agents, "released", pico=released.pico)
        self.agent(balancer.agents, "current")
        upgraded = Installation(self.testbed.directory / "venv-upgraded-agent", RELEASED)
        agents = [self.agent(balancer.agents, "e", pico=upgraded.pico)]
        endpoints = ("e", "released", "current")
        crowd = Crowd(balancer.clients, endpoints=endpoints, rate=RATE)
        monitor = RoutingMonitor(self.places, endpoints)

        def replace_agent(version: str) -> None:
            upgraded.install(version)
            agents.append(self.agent(balancer.agents, "e", pico=upgraded.pico))
            agents[-2].terminate()
            self.assertEqual(agents[-2].wait(), 0)

        async def plan() -> None:
            for version in (CURRENT, RELEASED):
                for place in self.places:
                    await crowd.until(STEP)
                    await asyncio.to_thread(self.installations[place.name].install, version)
                    await asyncio.to_thread(self.stop, place.name)
                    await asyncio.to_thread(self.restart, place.name)
                await crowd.until(STEP)
                await asyncio.to_thread(replace_agent, version)
            await crowd.until(STEP)

        self.drive(crowd, plan, monitor, REQUESTS // 2, f"three nodes and an agent from {RELEASED}, and back")
        self.assert_nothing_failed(crowd, monitor, REQUESTS // 2)


class SharedDatabaseTests(SystemFleetTestCase):
    """The node a runs 0.2.0, whose database the node b migrates."""

    def test_nodes_of_two_versions_share_sqlite(self) -> None:
        self.share(f"sqlite://{self.testbed.directory}/fleet.db")

    def test_nodes_of_two_versions_share_postgresql(self) -> None:
        self.share(self.testbed.run(PostgreSQL()).url)

    def share(self, database: str) -> None:
        released = Installation(self.testbed.directory / "venv", FIRST_WITH_FLEET)
        (old,) = self.start_nodes(database, 1, pico=released.pico)
        first = Device(self.invite("first"))
        self.assertEqual(ask(old, first, joins=True).status, 200)
        self.node_settings["state_dir"] = self.testbed.directory / "b"
        self.start(self.places[1], drain_delay=1)
        new = self.nodes["b"]
        eventually(lambda: self.command("fleet", "list", node="a").returncode == 0, "both nodes")
        eventually(lambda: self.command("fleet", "list", node="b").returncode == 0, "the migration")
        for name, inviting, joining in (("second", "a", new), ("third", "b", old)):
            device = Device(self.invite(name, node=inviting))
            self.assertEqual(
                [ask(node, device, joins=node is joining).status for node in (joining, old, new)], [200] * 3
            )
            self.assertEqual(
                ask(new if joining is old else old, Device(device.invitation.format()), joins=True).status, 403
            )
            self.output("fleet", "remove", name, node=inviting)
            self.assertEqual([ask(node, device).status for node in (old, new)], [410, 410])
        self.check_history(released, (old, new))
        self.check_private_agent(old, new, first)

    def check_history(self, released: Installation, nodes: tuple[Node, Node]) -> None:
        identity = f"--connect.identity={self.testbed.directory}/identity.json"
        self.assertEqual(run([*released.pico, "join", self.invite("e", node="b"), identity]).returncode, 0)
        self.testbed.start("agent", [*released.pico, "agent", "http", "e", str(self._ports[0]), identity])
        for node in nodes:
            eventually(lambda node=node: node.fetch().status == 200, "the agent")
            self.output("fleet", "usage", node="a" if node is nodes[0] else "b")
        for node in "ab":
            eventually(
                lambda node=node: "online" in self.output("fleet", "show", "e", node=node), "the agent's presence"
            )
            usage = json.loads(self.output("fleet", "usage", "-o", "json", node=node))["usage"]
            self.assertEqual([each["requests"] for each in usage], [2])
            self.assertEqual(self.output("fleet", "events", node=node).count("agent."), 6)
            self.output("database", "status", node=node)

    def check_private_agent(self, old: Node, new: Node, device: Device) -> None:
        def opens(node: Node, token: str) -> bool:
            headers = [("Authorization", f"Bearer {token}"), *(line.split(": ") for line in UPGRADE)]
            return fetch(node.upstream, "/pico/v1/upstream/x", endpoint=None, headers=headers).status == 101

        earlier = ask(old, device).json()["token"]
        self.assertTrue(opens(old, earlier))
        self.output("fleet", "change", "first", "--private", node="b")
        private = ask(new, device).json()["token"]
        self.assertEqual([opens(old, earlier), opens(old, private), opens(new, private)], [False, False, True])
        self.assertEqual(ask(old, device).status, 410)
        successor = Device(self.invite("first", "--replace", node="a"))
        self.assertEqual(ask(old, successor, joins=True).status, 200)
        eventually(lambda: ask(old, successor).status == 410, "the successor to become private")
        self.assertTrue(json.loads(self.output("fleet", "show", "first", "-o", "json", node="b"))["private"])
        invited = Device(self.invite("fourth", "--private", node="b"))
        self.assertEqual([ask(node, invited, joins=True).status for node in (old, new)], [403, 200])


class FleetTests(SystemFleetTestCase):
    """All nodes and agents start with a former version. The node a is upgraded by a reload, the others by a restart."""

    def test_rolling_upgrade_from_the_first_fleet_loses_no_request_and_no_record(self) -> None:
        self.upgrade_from(FIRST_WITH_FLEET)

    def test_rolling_upgrade_from_the_latest_release_loses_no_request_and_no_record(self) -> None:
        self.upgrade_from(RELEASED)

    def upgrade_from(self, version: str) -> None:
        has_managed_services = version != FIRST_WITH_FLEET
        folder, places = self.testbed.directory, self.places[:3]
        balancer = HAProxy(self.testbed, places)
        installed = {name: Installation(folder / f"venv-{name}", version) for name in ("a", "b", "c", "agents")}
        shared = {
            "upstream.auth.hmac_secret_key": SECRET,
            "database.url": self.testbed.run(PostgreSQL()).url,
            "fleet.url": f"http://127.0.0.1:{balancer.agents}",
        }
        for place in places:
            own = {"workers": 1, "cluster.node_id": ""} if place.name == "a" else {}
            self.node_settings = {**shared, **own, "state_dir": folder / place.name}
            self.start(place, pico=installed[place.name].pico)
            eventually(lambda name=place.name: self.nodes[name].metrics().get("pico_database_up") == 1, "the database")
        for name, connections in (("one", 1), ("two", 2)):
            self.agent_settings["connect.identity"] = identity = folder / f"{name}.json"
            done = run([*installed["agents"].pico, "join", self.invite(name), f"--connect.identity={identity}"])
            self.assertEqual(done.returncode, 0, done.stderr)
            self.agent(balancer.agents, name, connections=connections, pico=installed["agents"].pico)
        removed, invited = Device(self.invite("removed")), Device(self.invite("invited"))
        self.assertEqual(ask(self.nodes["a"], removed, joins=True).status, 200)
        self.output("fleet", "remove", "removed")
        agents, invitations, events = self.records("a")
        self.assertEqual(
            ([name for name, *_ in agents], len(invitations), [kind for _, kind in events]),
            (["one", "two"], 1, [JOINED, JOINED, JOINED, REMOVED]),
        )
        if has_managed_services:
            self.start_managed_agent(installed["agents"])
            managed = self.use_managed_service("a", "before")
            agents, invitations, events = self.records("a")
        crowd = Crowd(balancer.clients, endpoints=("one", "two"), rate=RATE)

        def upgrade(name: str) -> None:
            installed[name].install(CURRENT)
            if name == "a":
                self.assertIn("a new process serves", pico("reload", str(self.nodes[name].program.pid)).stdout)
            else:
                self.stop(name)
                self.restart(name)

        async def plan() -> None:
            for name in "abc":
                await crowd.until(STEP)
                await asyncio.to_thread(upgrade, name)
            await crowd.until(STEP)

        self.drive(crowd, plan, None, 4 * STEP, f"three nodes with a fleet from {version}")
        self.assert_nothing_failed(crowd, None, 4 * STEP)
        sent = [crowd.served + crowd.counts["stream"] + has_managed_services, crowd.counts["websocket"]]
        eventually(lambda: self.usage() == sent, f"the usage {sent}", interval=1)
        for name, node in self.nodes.items():
            self.assertEqual(self.records(name), (agents, invitations, events))
            self.assertEqual(ask(node, removed).status, 410)
        self.assertEqual(ask(self.nodes["c"], invited, joins=True).status, 200)
        self.assertEqual(self.usage(), sent)
        if has_managed_services:
            self.assertEqual(self.use_managed_service("b", "after")[1:], managed)

    def start_managed_agent(self, installation: Installation) -> None:
        identity = f"--connect.identity={self.testbed.directory}/plant.json"
        self.assertEqual(run([*installation.pico, "join", self.invite("plant"), identity]).returncode, 0)
        self.testbed.start("agent", [*installation.pico, "agent", "managed", "--target=127.0.0.1", identity])
        eventually(lambda: "online" in self.output("fleet", "show", "plant"), "the managed agent")
        self.output("fleet", "expose", "plant", "plant", f"http://127.0.0.1:{self._ports[0]}")

    def use_managed_service(self, node: str, subject: str) -> list[tuple]:
        """Send one request to the private service, and return the records of all its clients, the newest first."""

        def records() -> list[tuple]:
            found = self.listed("connections", "connections", node)
            return [(each["subject"], each["agent"], each["started"], each["requests"]) for each in found]

        headers = [("Authorization", f"Bearer {token('', subject=subject)}")]
        self.assertEqual(self.nodes[node].fetch(endpoint="plant").status, 502)
        self.assertEqual(self.nodes[node].fetch(endpoint="plant", headers=headers).status, 200)
        eventually(lambda: [each[0] for each in records()[:1]] == [subject], "the record", interval=1)
        return records()

    def listed(self, command: str, field: str, node: str = "a") -> list[dict]:
        return json.loads(self.output("fleet", command, "-o", "json", node=node))[field]

    def records(self, node: str) -> tuple[list, list, list]:
        events = map(json.loads, self.output("fleet", "events", "-o", "json", node=node).splitlines())
        return (
            [(each["name"], each["id"], each["joined"], each["state"]) for each in self.listed("list", "agents", node)],
            [(each["id"], each["expires"]) for each in self.listed("invitations", "invitations", node)],
            [(each["id"], each["type"]) for each in events],
        )

    def usage(self) -> list[int]:
        rows = self.listed("usage", "usage")
        return [sum(each[column] for each in rows) for column in ("requests", "connections")]


class SharedTunnelsTests(SharingTestCase):
    def test_busy_agent_begins_to_share_when_a_cluster_of_0_4_0_is_upgraded(self) -> None:
        installed = {name: Installation(self.testbed.directory / f"venv-{name}", LAST_WITH_MEMFD) for name in "abc"}
        self.start_cluster({name: each.pico for name, each in installed.items()})
        self.join("one", *FIVE)
        self.wait_for(shared=0, tunnels=10)
        self.restart_all(FIVE, lambda name: installed[name].install(CURRENT))
        self.wait_for(shared=1, tunnels=10)


class InPlaceTests(RollingTestCase):
    def test_upgrade_and_downgrade_by_a_reload_lose_no_request(self) -> None:
        installation = Installation(self.testbed.directory / "venv", RELEASED)
        node = Node(self.testbed, {**fixed_ports(), "workers": 1}, command=[*installation.pico, "server"])
        self.agent(node.upstream, "e")
        crowd = Crowd(node.proxy, rate=RATE)

        async def plan() -> None:
            for version in (CURRENT, RELEASED, CURRENT):
                await crowd.until(STEP)
                await asyncio.to_thread(installation.install, version)
                done = await asyncio.to_thread(run, [*installation.pico, "reload", str(node.program.pid)])
                self.assertEqual((done.returncode, done.stderr), (0, ""))
                self.assertIn("a new process serves", done.stdout)
            await crowd.until(STEP)

        self.drive(crowd, plan, None, 4 * STEP, f"upgrades in place from {RELEASED}, and back")
        self.assert_nothing_failed(crowd, None, 4 * STEP)


class RevocationTests(SystemTestCase):
    """A process of the released version keeps running after its files have been replaced."""

    def start(self, workers: int) -> None:
        folder = self.testbed.directory
        self.installation = Installation(folder / "venv", RELEASED)
        files = SSHFiles(folder / "ssh")
        self.keys = folder / "authorized_keys"
        self.keys.write_text(f"{files.public}\n")
        self.config = folder / "pico.yaml"
        self.config.write_text("{}\n")
        port = free_port()
        settings = {
            **fixed_ports(),
            "upstream.auth.hmac_secret_key": KEY,
            "config.path": self.config,
            "workers": workers,
            "ssh.enabled": "true",
            "ssh.bind_addr": f"127.0.0.1:{port}",
            "ssh.authorized_keys": self.keys,
        }
        self.node = Node(self.testbed, settings, command=[*self.installation.pico, "server"])
        command = files.openssh(port, f"shop:80:localhost:{self.testbed.run(HTTPService('shop')).port}")
        self.ssh = self.testbed.start("ssh", command.words, environment=command.environment)
        eventually(lambda: self.status() == 200, "the service behind the SSH client")
        self.installation.install(CURRENT)

    def status(self) -> int:
        return fetch(self.node.proxy, endpoint="shop").status

    def reload(self) -> None:
        done = pico("reload", str(self.node.program.pid))
        self.assertEqual((done.returncode, done.stderr), (0, ""))

    def test_previous_process_applies_its_first_access_rule_and_a_removed_key(self) -> None:
        self.start(workers=1)
        self.reload()
        self.assertEqual(self.status(), 200)
        with self.node.client() as kept:
            self.config.write_text("access: {shop: [{deny: everyone}]}\n")
            self.reload()
            self.assertEqual(kept.get("/", endpoint="shop").status, 403)
        self.keys.write_text("")
        self.reload()
        self.assertEqual(self.ssh.wait(), 255)
        self.assertNotIn("cannot use the configuration", self.node.program.log)

    def test_node_without_a_parent_applies_a_removed_key(self) -> None:
        self.start(workers=0)
        self.keys.write_text("")
        self.reload()
        self.assertEqual(self.ssh.wait(), 255)


class RevokeCommandTests(RevocationCase):
    def test_node_that_cannot_confirm_revocations_keeps_working_and_is_named(self) -> None:
        a = self.testbed.node(self.settings("a"))
        released = Installation(self.folder / "venv", "6bd709c5")
        b = Node(self.testbed, self.settings("b"), command=[*released.pico, "server"])
        result = json.loads(self.command(a, "revoke", "bob", "-o", "json").stdout)
        self.assertEqual((result["confirmed"], [each["node"] for each in result["unconfirmed"]]), (["a"], ["b"]))
        ada = self.issue("ada")
        self.testbed.agent(a, "echo", self.testbed.run(WebSocketEcho()).port, {"connect.token": ada})
        self.websocket(b, ada)
        listed = self.command(a, "list")
        self.assertIn("ada", listed.stdout)
        self.assertIn("the tokens of node b are missing", listed.stderr)


class SeveralTenantsTests(SystemTestCase):
    """The agents of both customers are connected to a node of 0.3.0."""

    def setUp(self) -> None:
        super().setUp()
        self.files = SSHFiles(self.testbed.directory / "ssh")
        self.company = Company(self.testbed, f"{ALL_CUSTOMERS} {self.files.public}\n")
        self.new = self.company.node
        self.old = self.company.add_node(Installation(self.testbed.directory / "venv", LAST_WITH_ONE_TENANT).pico)
        self.pages = {customer: self.testbed.run(HTTPService(customer)) for customer in CUSTOMERS}
        self.echoes = {customer: self.testbed.run(NamedEcho(customer)) for customer in CUSTOMERS}
        for customer in CUSTOMERS:
            self.company.serve(f"{customer}/echo", "tcp", self.echoes[customer].port, self.old)
            self.company.serve(f"{customer}/admin", "http", self.pages[customer].port, self.old)
        self.tokens = (token(), token(list(CUSTOMERS)))

    def get(self, node: Node, tenant: str, credential: str, header: str = "x-pico-authorization") -> Response:
        named = [("x-pico-tenant-id", tenant)] if tenant else []
        return node.fetch("/describe", endpoint="admin", headers=[(header, f"Bearer {credential}"), *named])

    def test_new_node_leads_to_the_agents_of_the_old_node(self) -> None:
        eventually(lambda: self.get(self.new, CUSTOMERS[-1], token()).status == 200, "the last agent to be known")
        gateway = self.company.gateway()
        for customer in CUSTOMERS:
            for response in (
                *(self.get(self.new, customer, each) for each in self.tokens),
                gateway.get(f"admin.{customer}", "/describe"),
            ):
                self.assertEqual(response.header("x-service"), customer)
                self.assertNotIn(b"Bearer", response.body)
            ports = [self.company.forward("tcp", f"{customer}/echo")[1]]
            for password in (token(), ""):
                ports.append(free_port())
                command = ssh(self.files, self.new.proxy, "-N", f"-L{ports[-1]}:echo.{customer}:1", password=password)
                self.testbed.start("ssh", command.words, environment=command.environment)
            for port in ports:
                echo = eventually(lambda port=port: exchange(port, b"hello"), "the port to be open")
                self.assertEqual(echo, f"{customer}\nhello".encode())
            with socket.create_connection(gateway.address(f"{customer}/echo"), DEADLINE) as connection:
                self.assertEqual(connection.recv(100), f"{customer}\n".encode())

    def test_new_tokens_and_keys_open_nothing_at_the_old_node(self) -> None:
        for credential in self.tokens:
            for tenant in ("acme", ""):
                for header in ("x-pico-authorization", "Authorization"):
                    self.assertIn(self.get(self.old, tenant, credential, header).status, (401, 502))
        gateway = self.company.gateway({"connect.url": f"http://127.0.0.1:{self.old.proxy}"})
        self.assertIn(gateway.get("admin.acme").status, (401, 502))
        with socket.create_connection(gateway.address("acme/echo"), DEADLINE) as connection:
            self.assertRaises(ConnectionResetError, connection.recv, 100)
        for password in (*self.tokens, ""):
            for forwarding in (("-W", "echo.acme:1"), ("-N", f"-Radmin:80:127.0.0.1:{self.pages['acme'].port}")):
                command = ssh(self.files, self.old.proxy, "-oNumberOfPasswordPrompts=1", *forwarding, password=password)
                done = through_ssh(command)
                self.assertEqual(done.returncode, 255)
                self.assertIn(b"Permission denied", done.stderr)
        self.assertEqual([each.counts for each in self.pages.values()], [{}, {}])
        self.assertEqual([each.accepted for each in self.echoes.values()], [0, 0])
        self.assertEqual(self.get(self.old, "acme", token("acme")).header("x-service"), "acme")
        # The old node ignores the tenant if a public endpoint has the name, but that service gets no token.
        self.company.serve("admin", "http", self.testbed.run(HTTPService("public")).port, self.old)
        response = gateway.get("admin.acme", "/describe")
        self.assertEqual(response.header("x-service"), "public")
        self.assertNotIn(b"Bearer", response.body)


class FormerParentTests(ParentTestCase):
    def test_parent_of_0_4_0_survives_upgrades_and_changed_settings(self) -> None:
        node = self.start([sys.executable, "-m", "pico"], cwd=self.install(LAST_WITH_MEMFD))
        self.install()
        for seconds in (61, 62):
            before = children(node)
            self.configure(more=f"cluster: {{node_expiry: {seconds}s}}")
            self.assertIn("a new process serves", pico("reload", str(node.pid)).stdout)
            self.assertNotIn(before[0], children(node))
            self.assertTrue(self.served())
        self.assertIn("restart the node once", node.log)
        self.assertIn("another process serves new clients", node.log)

    def test_parent_stays_after_a_downgrade_to_0_4_0(self) -> None:
        node = self.start([sys.executable, "-m", "pico"], cwd=self.install())
        self.install(LAST_WITH_MEMFD)
        for seconds in (61, 62):
            self.configure(more=f"cluster: {{node_expiry: {seconds}s}}")
            self.assertIn("a new process serves", pico("reload", str(node.pid)).stdout)
            self.assertTrue(self.served())
        self.install()
        self.assertIn("a new process serves", pico("reload", str(node.pid)).stdout)
        self.assertNotIn("restart the node once", node.log)


class GatewayTests(MishapTestCase):
    def test_gateway_and_its_early_bytes_work_with_a_node_of_the_last_release(self):
        old = self.company.add_node(Installation(self.testbed.directory / "old", LAST_WITH_MEMFD).pico)
        gateway = self.company.gateway({"connect.url": f"http://127.0.0.1:{old.proxy}"})
        eventually(lambda: self.connect(gateway.address("acme/echo")), "the old node to know the endpoint")
        self.check_gateway(gateway)
        host, port = gateway.address("acme/admin")
        self.assertEqual(run([tool("curl"), "-s", f"http://{host}:{port}/"]).stdout, "acme: GET /\n")
        self.company.serve("globex/echo", "tcp", self.testbed.run(NamedEcho("globex")).port, old)
        address = self.company.gateway().address("globex/echo")

        def echo():
            with socket.create_connection(address, DEADLINE) as connection:
                connection.sendall(b"early")
                connection.shutdown(socket.SHUT_WR)
                return connection.makefile("rb").read()

        self.assertEqual(eventually(echo, "the new node to know the endpoint"), b"globex\nearly")
