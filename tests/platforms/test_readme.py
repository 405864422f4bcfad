"""Types the README's commands into terminals on two fresh machines with systemd: ``make test-readme``.

The test stands in for the rest of the world: the DNS, the customer's service, and Let's Encrypt, whose name leads to
Pebble and whose roots are replaced by Pebble's. Nothing else on the machines is prepared, and no command is repeated.
"""

from __future__ import annotations

import json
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

from pico import __version__
from pico.config.server import ServerConfig
from tests.executables import tool
from tests.platforms.case import FILES, TIMEOUT, PlatformTestCase
from tests.platforms.readme import USER, add_user, read_path
from tests.platforms.releases import losing_no_request, write_for_linux
from tests.system.pebble import Pebble, Resolver
from tests.system.processes import eventually
from tests.systemd.machine import Machine
from tests.unit.net.tls import Authority

_WORLD, _SERVER, _CUSTOMER = "192.0.2.1", "192.0.2.10", "192.0.2.20"

#: The service in the README, which only the customer's machine can reach.
_PRIVATE_HOST, _PRIVATE_PORT = "10.0.5.7", "8080"

_LETS_ENCRYPT = urlsplit(ServerConfig().acme.directory[0])


def ip(arguments, machine=None):
    subprocess.run([*(machine.in_network if machine else []), tool("ip", "iproute2"), *arguments.split()], check=True)


class Terminal:
    """The login shell of a machine's user, who has a passphrase for each question about one."""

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
            if re.search(r"passphrase[^\n]*: \Z", output):
                os.write(self._descriptor, b"a long passphrase\n")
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


class ReadmeTests(PlatformTestCase):
    def start_world(self):
        """Start the DNS and the CA, and return the certificates that machines trust."""
        for command in ("link add world type bridge", f"address add {_WORLD}/24 dev world", "link set world up"):
            ip(command)
        resolver = self.testbed.run(Resolver(_SERVER, bind=("0.0.0.0", 53)))
        resolver.addresses[_LETS_ENCRYPT.hostname] = _WORLD
        pebble, authority = Pebble(self.testbed, resolver, host=_WORLD), Authority()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.write_files(self.testbed.directory, _LETS_ENCRYPT.hostname))
        server = ThreadingHTTPServer((_WORLD, 443), _DirectoryHandler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        with urlopen(pebble.directory, context=ssl.create_default_context(cafile=pebble.ca_file)) as response:
            server.directory = response.read()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return authority.certificate + pebble.ca_file.read_bytes() + pebble.roots.read_bytes()

    def boot(self, disk, address, roots):
        machine = Machine(FILES / disk, self.testbed.directory / address)
        machine.root.inside("/etc/resolv.conf").write_text(f"nameserver {_WORLD}\n")
        machine.root.inside("/etc/ssl/certs/ca-certificates.crt").write_bytes(roots)
        machine.__enter__()
        self.addCleanup(machine.__exit__)
        cable = f"to-{address}"
        ip(f"link add {cable} master world up type veth peer name eth0 netns {machine.pid}")
        ip(f"address add {address}/24 dev eth0", machine)
        ip("link set eth0 up", machine)
        return machine

    def start_private_service(self, customer):
        (pages := self.testbed.directory / "pages").mkdir()
        (pages / "index.html").write_text("hello from acme\n")
        ip(f"address add {_PRIVATE_HOST}/32 dev lo", customer)
        serve = [sys.executable, "-um", "http.server", _PRIVATE_PORT, f"--bind={_PRIVATE_HOST}", f"--directory={pages}"]
        self.testbed.start("service", [*customer.in_network, *serve]).wait_for_log("Serving HTTP")

    def test_nine_commands_lead_to_the_private_service_of_a_customer_which_stays_up_through_an_upgrade(self):
        roots = self.start_world()
        server, customer = self.boot("readme-server.tar", _SERVER, roots), self.boot("no-python.tar", _CUSTOMER, roots)
        add_user(customer.root)
        self.start_private_service(customer)
        terminals = {"server": Terminal(self, server), "customer": Terminal(self, customer)}
        terminals["server"].type("cd pico")

        _, commands = read_path()
        self.assertLessEqual(len(commands), 9)
        output = ""
        for machine, command in commands[1:]:  # The first command has built the server's disk.
            typed = re.search(r"on Linux:\n +(.*)", output)[1] if command.startswith("…") else command
            output = terminals[machine].type(typed)
            print(f"{machine}$ {command}", re.sub(r"(.{150}).+", r"\1…", output), sep="\n", flush=True)
        self.assertEqual(output, "hello from acme\n")

        self.assertIn("connect", server.try_run(f"curl -sS http://{_PRIVATE_HOST}:{_PRIVATE_PORT}").stderr)
        self.assertNotIn("hello", server.run("curl -s -H 'x-pico-endpoint: hq-api' https://example.com/"))
        self.assertEqual(server.run("systemctl is-enabled pico-server"), "enabled\n")
        self.assertIn("/usr/local/lib/pico/", server.run("systemctl show --property=ExecStart pico-server"))
        self.assertTrue(json.loads(server.run("pico version -o json"))["compiled"])
        server.run("systemctl restart pico-server")
        eventually(lambda: terminals["server"].type(commands[-1][1]) == output, "the agent to return", interval=0.5)
        self.maintain(server, terminals["server"], commands[-1][1])

    def maintain(self, server, terminal, curl):
        """Under traffic, change a setting that needs a new process, upgrade the server, and go back."""
        write_for_linux(server.root.inside("/srv/next"), "90.0.0")
        token = terminal.type("echo $TOKEN").strip()

        def request():
            done = server.try_run(f"TOKEN={token}; {curl} --silent --show-error --max-time 30")
            return 200 if done.stdout == "hello from acme\n" else done.stdout + done.stderr

        def programs():
            processes = server.run("cat /sys/fs/cgroup/system.slice/pico-server.service/cgroup.procs").split()
            return [server.run(f"readlink /proc/{each}/exe") for each in processes]

        def reload(version):
            self.assertIn("a new process serves", terminal.type("sudo pico reload"))
            eventually(lambda: len(programs()) == 2, "the previous process to end", interval=0.5)
            for program in programs():
                self.assertIn(f"/runtime-{version}", program)

        parent = server.run("systemctl show --property=MainPID pico-server")
        with losing_no_request(self, request):
            terminal.type("echo 'log: {format: json}' >>/etc/pico/pico.yaml")
            reload(__version__)
            self.assertNotIn("restart it", terminal.type("sudo sh /srv/next/install.sh /srv/next"))
            reload("90.0.0")
            terminal.type("sudo sh dist/install.sh dist")
            reload(__version__)
        self.assertEqual(server.run("systemctl show --property=MainPID pico-server"), parent)
