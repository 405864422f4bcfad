"""The ways to a customer with real programs in between, and with a node that is frozen or killed.

:mod:`tests.slow.forwarder.test_mishaps` has the table of all mishaps, on a simulated network.
"""

from __future__ import annotations

import contextlib
import socket
import subprocess
import threading
from socketserver import StreamRequestHandler, ThreadingTCPServer
from subprocess import PIPE

from tests.executables import tool
from tests.system.balancers import Backend, HAProxy, NginxBalancer
from tests.system.case import run
from tests.system.customers import token
from tests.system.mishap_case import MishapTestCase
from tests.system.processes import DEADLINE, PICO, clean_environment, eventually, free_port
from tests.system.ssh_connect import ssh


class OfficeProxy(ThreadingTCPServer):
    """An HTTP proxy that leads to one port, whatever host it is asked for.

    :ivar clients: the sockets of its clients so far.
    """

    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), _Tunnel)
        self.target = target
        self.clients = []
        self.url = f"http://127.0.0.1:{self.server_address[1]}"

    def start(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()

    def give_up(self):
        """End all connections in order, as a proxy does after its timeout."""
        for client in self.clients:
            with contextlib.suppress(OSError):  # The client has left already.
                client.shutdown(socket.SHUT_WR)


class _Tunnel(StreamRequestHandler):
    def handle(self):
        while self.rfile.readline().strip():
            pass
        self.server.clients.append(self.connection)
        with socket.create_connection(("127.0.0.1", self.server.target)) as node:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            threading.Thread(target=_copy, args=(node, self.connection), daemon=True).start()
            _copy(self.connection, node)


def _copy(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(65_536):
            target.sendall(data)


class MishapTests(MishapTestCase):
    def test_gateway_leaves_a_frozen_node_and_resets_its_clients(self):
        other = self.company.add_node()
        gateway = self.company.gateway({"connect.url": f"127.0.0.1:{other.proxy},127.0.0.1:{self.node.proxy}"})
        address = gateway.address("acme/echo")
        connection = eventually(lambda: self.connect(address), "the other node to know the endpoint")
        other.program.freeze()
        self.assertEqual(gateway.get("admin.acme").body, b"acme: GET /\n")
        self.assertRaises(ConnectionResetError, connection.recv, 100)
        self.check_gateway(gateway)

    def test_killed_node_or_gateway_is_an_error_for_every_client(self):
        gateways = [self.company.gateway() for _ in range(2)]
        connections = [self.connect(gateway.address("acme/echo")) for gateway in gateways]
        clients = self.start_sdk_clients(f"http://127.0.0.1:{self.node.proxy}")
        for program, connection in zip((gateways[0].program, self.node.program), connections, strict=True):
            program.kill()
            self.assertRaises(ConnectionResetError, connection.recv, 100)
        for client in clients:
            client.wait_for_log("cut\n")

    def test_killed_node_makes_the_standard_streams_fail_and_a_killed_gateway_resets_a_page(self):
        gateway = self.company.gateway()
        with socket.create_connection(("127.0.0.1", gateway.port), DEADLINE) as page:
            page.sendall(b"GET /sse/x HTTP/1.0\r\nHost: admin.acme.localhost\r\n\r\n")
            self.assertIn(b" 200 ", page.recv(1000))
            gateway.program.kill()
            self.assertRaises(ConnectionResetError, page.makefile("rb").read)
        connect = [f"--connect.url=127.0.0.1:{self.node.proxy}", f"--connect.token={token()}"]
        command = [*PICO, "forward", "tcp", "-", "acme/echo", *connect]
        with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=clean_environment(None)) as forward:
            self.assertEqual(forward.stdout.readline(), b"acme\n")
            self.node.program.kill()
            self.assertEqual(forward.wait(DEADLINE), 1)
            self.assertIn(b"a connection was cut", forward.stderr.read())

    def test_office_proxy_carries_all_data_and_its_timeout_is_an_error(self):
        proxy = self.testbed.run(OfficeProxy(self.node.proxy))
        url = "http://node.invalid:8000"
        gateways = [
            self.company.gateway({"connect.url": url, "connect.proxy_url": proxy.url, "connect.shared_connections": n})
            for n in (4, 0)
        ]
        connections = [self.connect(gateway.address("acme/echo")) for gateway in gateways]
        clients = self.start_sdk_clients(url, PICO_CONNECT__PROXY_URL=proxy.url)
        proxy.give_up()
        for connection in connections:
            self.assertRaises(ConnectionResetError, connection.recv, 100)
        for client in clients:
            client.wait_for_log("cut\n")
        for gateway in gateways:
            self.check_gateway(gateway)

    def test_gateway_shares_a_connection_through_nginx_and_haproxy(self):
        backends = [Backend("a", self.node.proxy, self.node.upstream, self.node.admin)]
        ports = (NginxBalancer(self.testbed, backends).port, HAProxy(self.testbed, backends).clients)
        for count, port in enumerate(ports, 1):
            self.check_gateway(self.company.gateway({"connect.url": f"http://127.0.0.1:{port}"}))
            self.assertEqual(self.shared_connections(), count)

    def test_ssh_forwards_ports_to_an_http_service(self):
        for password in (token(), ""):
            local = free_port()
            socks = free_port()
            words = ("-N", f"-L{local}:admin.acme:80", f"-D{socks}")
            command = ssh(self.files, self.node.proxy, *words, password=password)
            self.testbed.start("ssh", command.words, environment=command.environment)
            for target in ([f"http://localhost:{local}/a"], [f"-xsocks5h://localhost:{socks}", "http://admin.acme/a"]):
                curl = [tool("curl"), "-s", *target]
                eventually(lambda curl=curl: run(curl).stdout == "acme: GET /a\n", "a response through ssh")
