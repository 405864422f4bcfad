"""The world around fresh machines with systemd: a network, the DNS, a customer's service, and Let's Encrypt, whose
name leads to Pebble and whose roots are replaced by Pebble's.
"""

from __future__ import annotations

import os
import pty
import re
import select
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit
from urllib.request import urlopen

from pico.config.server import ServerConfig
from tests.executables import tool
from tests.platforms.case import FILES, TIMEOUT, PlatformTestCase
from tests.platforms.readme import USER
from tests.system.pebble import Pebble, Resolver
from tests.system.postgres import PASSWORD
from tests.systemd.machine import Machine
from tests.unit.net.tls import Authority

WORLD = "192.0.2.1"
SERVER = "192.0.2.10"

#: The service in the README, which only the customer's machine can reach.
PRIVATE_HOST = "10.0.5.7"
PRIVATE_PORT = "8080"

_ANSWERS = {"passphrase": "a long passphrase", "The database's password": PASSWORD, "\\[y/N": "y"}

_LETS_ENCRYPT = urlsplit(ServerConfig().acme.directory[0])


def ip(arguments, machine=None):
    subprocess.run([*(machine.in_network if machine else []), tool("ip", "iproute2"), *arguments.split()], check=True)


class Terminal:
    """The login shell of a machine's user, who answers the questions that commands ask."""

    def __init__(self, case, machine):
        self._descriptor, other_end = pty.openpty()
        command = ["setsid", "--ctty", *machine.command(f"TERM=dumb exec runuser --login {USER}")]
        shell = subprocess.Popen(command, stdin=other_end, stdout=other_end, stderr=other_end)
        os.close(other_end)
        case.addCleanup(shell.wait)
        case.addCleanup(os.close, self._descriptor)
        self.type("PS1='<status $?>'; stty -echo")

    def type(self, command):
        """Return what a command prints, which must succeed."""
        os.write(self._descriptor, f"{command}\n".encode())
        output = ""
        while not (prompt := re.search(r"<status (\d+)>", output)):
            if not select.select([self._descriptor], [], [], TIMEOUT)[0]:
                raise AssertionError(f"{command} does not end:\n{output}")
            output += os.read(self._descriptor, 65536).decode().replace("\r", "")
            for question, answer in _ANSWERS.items():
                if re.search(rf"{question}[^\n]*: \Z", output):
                    os.write(self._descriptor, f"{answer}\n".encode())
                    output += "\n"
        if prompt[1] != "0":
            raise AssertionError(f"{command} has ended with status {prompt[1]}:\n{output}")
        return output[: prompt.start()]


class _DirectoryHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path == _LETS_ENCRYPT.path else 404)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(self.server.directory)))
        self.end_headers()
        self.wfile.write(self.server.directory)

    def log_message(self, *arguments):
        pass


class WorldTestCase(PlatformTestCase):
    def start_world(self):
        """Start the DNS and the CA. Machines also trust ``self.authority``."""
        # Without an address of its own, the bridge would take that of each new machine, and be unreachable for a while.
        ip("link add world address 02:00:00:00:00:01 up type bridge")
        ip(f"address add {WORLD}/24 dev world")
        self.addCleanup(ip, "link delete world")
        self.resolver = self.testbed.run(Resolver(SERVER, bind=("0.0.0.0", 53)))
        self.resolver.addresses[_LETS_ENCRYPT.hostname] = WORLD
        pebble = Pebble(self.testbed, self.resolver, host=WORLD)
        self.authority = authority = Authority()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.write_files(self.testbed.directory, _LETS_ENCRYPT.hostname))
        server = ThreadingHTTPServer((WORLD, 443), _DirectoryHandler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        with urlopen(pebble.directory, context=ssl.create_default_context(cafile=pebble.ca_file)) as response:
            server.directory = response.read()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self._roots = authority.certificate + pebble.ca_file.read_bytes() + pebble.roots.read_bytes()

    def boot(self, disk, address):
        machine = Machine(FILES / disk, self.testbed.directory / address)
        machine.root.inside("/etc/resolv.conf").write_text(f"nameserver {WORLD}\n")
        machine.root.inside("/etc/ssl/certs/ca-certificates.crt").write_bytes(self._roots)
        machine.__enter__()
        self.addCleanup(machine.__exit__)
        cable = f"to-{address}"
        ip(f"link add {cable} master world up type veth peer name eth0 netns {machine.pid}")
        self.addCleanup(ip, f"link delete {cable}")
        ip(f"address add {address}/24 dev eth0", machine)
        ip("link set eth0 up", machine)
        ip(f"route add default via {WORLD}", machine)
        return machine

    def start_private_service(self, customer, tenant):
        pages = self.testbed.directory / f"pages-{tenant}"
        pages.mkdir()
        (pages / "index.html").write_text(f"hello from {tenant}\n")
        ip(f"address add {PRIVATE_HOST}/32 dev lo", customer)
        serve = [sys.executable, "-um", "http.server", PRIVATE_PORT, f"--bind={PRIVATE_HOST}", f"--directory={pages}"]
        self.testbed.start(f"service-{tenant}", [*customer.in_network, *serve]).wait_for_log("Serving HTTP")
