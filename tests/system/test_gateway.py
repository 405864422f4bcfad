"""``pico forward`` and its gateway with a token for all customers, as processes."""

from __future__ import annotations

import socket
import sys
from urllib.parse import quote

from tests.system.case import SystemTestCase, pico, run
from tests.system.customers import Company, Gateway, token
from tests.system.fleets import SystemFleetTestCase
from tests.system.http_client import Client, fetch, request_bytes
from tests.system.processes import DEADLINE, PICO, eventually, free_port
from tests.system.raw_services import NamedEcho
from tests.system.services import HTTPService

#: Programs that print the greeting of the endpoint that their arguments name.
_SDK_CLIENTS = (
    """
import asyncio, sys, pico.aio
async def main(name, server, token):
    reader, writer = await pico.aio.connect(name, server=server, token=token)
    print((await reader.readline()).decode(), end="")
asyncio.run(main(*sys.argv[1:]))
""",
    """
import sys, pico.client
from twisted.internet import defer, protocol, task
class Greeted(protocol.Protocol):
    done = defer.Deferred()
    def dataReceived(self, data):
        self.done.callback(print(data.decode(), end=""))
async def main(reactor, name, server, token):
    await pico.client.connect(name, protocol.Factory.forProtocol(Greeted), server=server, token=token)
    await Greeted.done
task.react(main, sys.argv[1:])
""",
)


class GatewayTests(SystemTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.company = Company(self.testbed)
        self.company.serve("acme/admin", "http", self.testbed.run(HTTPService("acme")).port)
        self.echo = self.testbed.run(NamedEcho("acme"))
        self.agent = self.company.serve("acme/echo", "tcp", self.echo.port)

    def connect(self, address: tuple[str, int]) -> socket.socket:
        connection = socket.create_connection(address, DEADLINE)
        self.addCleanup(connection.close)
        self.assertEqual(connection.recv(100), b"acme\n")
        return connection

    def test_new_token_is_used_without_a_restart(self) -> None:
        gateway = self.company.gateway()
        address = gateway.address("acme/echo")
        connection = self.connect(address)
        self.company.revoke("reports")
        self.assertRaises(ConnectionResetError, connection.recv, 100)
        gateway.program.wait_for_log("acme/echo: a connection was cut: .*an operator has revoked it")
        self.assertEqual(gateway.get("admin.acme").status, 401)
        self.assertRaises(ConnectionResetError, self.connect, address)
        gateway.program.wait_for_log("acme/echo: 401.*an operator has revoked it")
        self.company.token_file.write_text(token(subject="successor"))
        eventually(lambda: gateway.get("admin.acme").status == 200, "the new token", interval=0.2)
        self.connect(address)

    def test_clients_of_both_sdks_name_the_tenant(self):
        self.company.serve("Müller GmbH/echo", "tcp", self.testbed.run(NamedEcho("mueller")).port)
        server = f"http://127.0.0.1:{self.company.node.proxy}"
        for program in _SDK_CLIENTS:
            for name, greeting in (("acme/echo", "acme\n"), ("Müller GmbH/echo", "mueller\n"), ("echo", "")):
                ended = run([sys.executable, "-c", program, name, server, token()])
                self.assertEqual((ended.stdout, "name one" in ended.stderr), (greeting, not greeting), ended.stderr)

    def test_gateway_needs_no_file_as_in_a_sidecar(self):
        port, url = free_port(), f"http://127.0.0.1:{self.company.node.proxy}"
        settings = {"PICO_CONNECT__URL": url, "PICO_CONNECT__TOKEN": token(), "PICO_GATEWAY__PORT": str(port)}
        environment = {**settings, "STATE_DIRECTORY": "/proc/none", "HOME": "/proc/none"}
        gateway = self.testbed.start("gateway", [*PICO, "forward", "gateway"], environment=environment)
        gateway.wait_for_log(f"http://localhost:{port}")
        probe = run([*PICO, "health", "--ready", "--server.url", f"localhost:{port}/_pico"])
        self.assertEqual(probe.stdout, "ready\n", probe.stderr)
        address = fetch(port, "/addresses/acme/echo", "PUT", endpoint=None).json()
        gateway.wait_for_log("cannot write .* ask for their addresses again")
        self.connect((address["host"], address["port"]))

    def test_next_node_is_used_when_one_fails(self) -> None:
        others = [self.company.add_node(), self.company.add_node()]
        urls = ",".join(f"http://127.0.0.1:{node.proxy}" for node in (*others, self.company.node))
        gateway = self.company.gateway({"connect.url": urls})
        address = gateway.address("acme/echo")
        eventually(lambda: gateway.get("admin.acme").status == 200, "the first node to know the endpoint")
        eventually(lambda: self.connect(address), "the first node to know the endpoint")
        others[0].program.kill()
        eventually(lambda: self.connect(address), "the second node to know the endpoint")
        others[1].program.kill()
        self.assertEqual(gateway.get("admin.acme").body, b"acme: GET /\n")
        self.connect(address)
        self.company.node.program.kill()
        self.assertEqual(gateway.get("admin.acme").json()["error"], "node unreachable")

    def test_addresses_are_bounded_and_can_be_closed(self) -> None:
        gateway = self.company.gateway({"gateway.max_addresses": 2})
        address, (host, port) = gateway.address("acme/echo"), gateway.address("acme/admin")
        self.assertEqual([fetch(port, at=host, endpoint=None).body for _ in range(2)], [b"acme: GET /\n"] * 2)
        self.assertEqual(gateway.address("acme/echo"), address)
        self.assertEqual(gateway.ask("PUT", "globex/echo").json()["error"], "too many addresses")
        connection = self.connect(address)
        self.assertEqual([gateway.ask("DELETE", "acme/echo").status for _ in range(2)], [204, 404])
        self.assertRaises(ConnectionResetError, connection.recv, 100)
        self.assertRaises(ConnectionRefusedError, self.connect, address)
        gateway.address("globex/echo")
        self.assertEqual(list(gateway.ask("GET").json()), ["acme/admin", "globex/echo"])

    def test_address_that_is_asked_for_while_it_closes_stays_the_same(self) -> None:
        gateway = self.company.gateway()
        address = gateway.address("acme/echo")
        for _ in range(10):  # The gateway may read the two requests in either order.
            with Client(gateway.port) as closing, Client(gateway.port) as opening:
                for client in (closing, opening):
                    client.get("/addresses", endpoint=None)
                gateway.program.freeze()
                closing.send(request_bytes("DELETE", "/addresses/acme/echo", endpoint=None))
                opening.send(request_bytes("PUT", "/addresses/acme/echo", endpoint=None))
                gateway.program.thaw()
                self.assertEqual(closing.response().status, 204)
                self.assertIn(opening.response().status, (200, 503))
            self.assertEqual(gateway.address("acme/echo"), address)
        self.connect(address)

    def test_similar_names_are_other_customers(self) -> None:
        gateway = self.company.gateway()
        for name in ("%20acme/echo", "acme%20/echo", "Acme/echo", "*/echo", "echo"):
            self.assertRaises(ConnectionResetError, self.connect, gateway.address(name))
        for name in ("/echo", "acme/", "acme/echo/", "%ff/echo", "acme%0d%0a/echo", "%09acme/echo"):
            self.assertEqual(gateway.ask("PUT", name).status, 400, name)
        self.assertEqual(self.echo.accepted, 0)

    def test_ports_are_also_on_ipv6(self) -> None:
        self.connect(("::1", self.company.forward("tcp", "acme/echo")[1]))
        for port in (self.company.gateway().port, self.company.forward("http", "acme/admin")[1]):
            self.assertEqual(fetch(port, at="::1", endpoint=None, headers=[("Accept", "text/html")]).status, 200)

    def test_log_says_why_a_connection_is_cut_or_refused(self) -> None:
        forward, port = self.company.forward("tcp", "acme/echo")
        connection = self.connect(("127.0.0.1", port))
        self.agent.kill()
        self.assertRaises(ConnectionResetError, connection.recv, 100)
        forward.wait_for_log("acme/echo: a connection was cut: .* the agent's tunnel was lost")
        self.assertRaises(ConnectionResetError, self.connect, ("127.0.0.1", port))
        forward.wait_for_log("acme/echo: 502: .*no agent serves this endpoint now")


class FleetTests(SystemFleetTestCase):
    def test_service_that_the_fleet_has_exposed_gets_its_own_name(self) -> None:
        (node,) = self.start_nodes(f"sqlite://{self.testbed.directory}/fleet.db", 1)
        identity = f"--connect.identity={self.testbed.directory}/identity.json"
        self.assertEqual(pico("join", self.invite("acme/hq"), identity).returncode, 0)
        self.testbed.start("agent", [*PICO, "agent", "managed", "--target=127.0.0.1", identity])
        eventually(lambda: "127.0.0.1" in self.output("fleet", "show", "acme/hq").partition("targets")[2], "the report")
        own = f"127.0.0.1:{self.testbed.run(HTTPService()).port}"
        self.output("fleet", "expose", "acme/hq", "admin", f"http://{own}")
        gateway = Gateway(self.testbed, {"connect.url": f"http://127.0.0.1:{node.proxy}", "connect.token": token()})
        self.assertEqual(dict(gateway.get("admin.acme", "/describe").json()["headers"])["host"], own)
        redirect = f"HTTP/1.1 302 Found\r\nLocation: http://{own}/home\r\nContent-Length: 0\r\n\r\n"
        response = gateway.get("admin.acme", f"/raw?bytes={quote(redirect)}")
        self.assertEqual(response.header("location"), f"{gateway.url('admin.acme')}/home")
