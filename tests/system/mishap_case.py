"""The base class for tests in which a connection to a customer's service breaks."""

from __future__ import annotations

import socket
import sys
import threading

from tests.system.case import SystemTestCase
from tests.system.customers import Company, token
from tests.system.processes import DEADLINE
from tests.system.raw_services import LARGE, NamedEcho
from tests.system.services import HTTPService
from tests.system.ssh_clients import SSHFiles

#: Programs that print what an endpoint sends, and then how the connection has ended.
SDK_CLIENTS = (
    """
import asyncio, sys, pico.aio
async def main(name, server, token):
    reader, writer = await pico.aio.connect(name, server=server, token=token)
    print((await reader.readline()).decode(), end="", flush=True)
    try:
        await reader.read()
        print("clean end")
    except OSError:
        print("cut")
asyncio.run(main(*sys.argv[1:]))
""",
    """
import sys, pico.client
from twisted.internet import defer, error, protocol, task
class Printer(protocol.Protocol):
    done = defer.Deferred()
    def dataReceived(self, data):
        print(data.decode(), end="", flush=True)
    def connectionLost(self, reason):
        self.done.callback(print("clean end" if reason.check(error.ConnectionDone) else "cut"))
async def main(reactor, name, server, token):
    await pico.client.connect(name, protocol.Factory.forProtocol(Printer), server=server, token=token)
    await Printer.done
task.react(main, sys.argv[1:])
""",
)


class MishapTestCase(SystemTestCase):
    def setUp(self):
        super().setUp()
        self.files = SSHFiles(self.testbed.directory / "client")
        self.company = Company(self.testbed, f'connect="acme/*" {self.files.public}\n')
        self.node = self.company.node
        self.company.serve("acme/admin", "http", self.testbed.run(HTTPService("acme")).port)
        self.company.serve("acme/echo", "tcp", self.testbed.run(NamedEcho("acme")).port)

    def connect(self, address):
        connection = socket.create_connection(address, DEADLINE)
        self.addCleanup(connection.close)
        self.assertEqual(connection.recv(100), b"acme\n")
        return connection

    def check_gateway(self, gateway):
        """Send much data through a page and an address, the latter with early bytes and a half-close."""
        self.assertEqual(gateway.get("admin.acme", "/echo", method="POST", body=LARGE[:500_000]).body, LARGE[:500_000])
        with socket.create_connection(gateway.address("acme/echo"), DEADLINE) as connection:

            def send():
                connection.sendall(LARGE)
                connection.shutdown(socket.SHUT_WR)

            threading.Thread(target=send, daemon=True).start()
            self.assertTrue(connection.makefile("rb").read() == b"acme\n" + LARGE)

    def start_sdk_clients(self, server, **environment):
        commands = [[sys.executable, "-c", program, "echo.acme", server, token()] for program in SDK_CLIENTS]
        clients = [self.testbed.start("client", each, environment=environment, forked=False) for each in commands]
        for client in clients:
            client.wait_for_log("acme\n")
        return clients

    def shared_connections(self, node=None):
        return (node or self.node).metrics()["pico_proxy_shared_connections"]
