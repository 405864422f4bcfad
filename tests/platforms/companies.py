"""Companies with nodes, and a customer's network from which only a proxy reaches them."""

from __future__ import annotations

import json
import socket
import subprocess
import threading
from contextlib import suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer

from pico import __version__
from tests.platforms.case import STANDALONE, TIMEOUT
from tests.platforms.releases import LINUX, for_linux
from tests.system.case import pico
from tests.system.processes import eventually, free_port
from tests.unit.net.tls import Authority
from tests.unit.node.fleet.releases import publish


def _copy(source, target):
    with suppress(OSError):
        while data := source.recv(65_536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


class _Echo(StreamRequestHandler):
    def handle(self):
        _copy(self.connection, self.connection)


class _Proxy(StreamRequestHandler):
    """The only way to the nodes, whose names no resolver knows."""

    def handle(self):
        host = self.rfile.readline().split()[1].decode().partition(":")[0]
        while self.rfile.readline().strip():
            pass
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.nodes[host])) as node:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            threading.Thread(target=_copy, args=(node, self.connection), daemon=True).start()
            _copy(self.connection, node)


class _Server(ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True


def start_network(test):
    """Start the customer's servers 10.0.5.7:5432 and 10.0.5.2:22, which echo, and return the proxy."""
    subprocess.run(["ip", "address", "replace", "10.0.5.1/24", "dev", "lo"], check=True)
    for address, handler in ((("10.0.5.7", 5432), _Echo), (("10.0.5.2", 22), _Echo), (("127.0.0.1", 0), _Proxy)):
        server = test.enterContext(_Server(address, handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        test.addCleanup(server.shutdown)
    server.nodes = {}
    return server


def echoes(connection):
    with suppress(OSError):
        connection.sendall(b"!")
        return connection.recv(1) == b"!"
    return False


class Company:
    """A node with a private CA and a release. Its endpoints db and router have TCP ports."""

    def __init__(self, test, host, release=STANDALONE):
        self._test, self.ports = test, {name: free_port() for name in ("db", "router")}
        (directory := test.testbed.directory / host).mkdir()
        self.releases, authority = directory / "releases", Authority()
        publish(self.releases, __version__, {name: (release / name).read_bytes() for name in (LINUX, "install.sh")})
        self.key = (self.releases / "key.pub").read_text().strip()
        certificate, key = authority.write_files(directory, host)
        (directory / "ca.pem").write_bytes(authority.certificate)
        self.node = test.testbed.node(
            {
                "upstream.tls.cert": certificate,
                "upstream.tls.key": key,
                "upstream.auth.hmac_secret_key": "k" * 40,
                "proxy.tcp_ports": ",".join(f"{port}/{name}" for name, port in self.ports.items()),
                "state_dir": directory / "state",
                "fleet.url": f"https://{host}",
                "fleet.ca_file": directory / "ca.pem",
                "fleet.releases": self.releases,
                "fleet.release_bandwidth": 0,
            }
        )
        test.proxy.nodes[host] = self.node.upstream

    def fleet(self, *words, status=0):
        done = pico("fleet", *words, "-o", "json", f"--server.url=http://127.0.0.1:{self.node.admin}")
        self._test.assertEqual(done.returncode, status, done.stderr)
        lines = words[0] == "events"
        return [*map(json.loads, done.stdout.splitlines())] if lines else json.loads(done.stdout or "null")

    def line(self, *flags, name="hq"):
        flags = ("--endpoint=*", "--ports", "--target=10.0.5.0/24:5432", f"--update-key={self.key}", *flags)
        return self.fleet("invite", name, *flags)["install"]["linux"]

    def ask_for_both(self, name="hq", *flags):
        self.fleet("expose", name, "db", "tcp://10.0.5.7:5432", *flags)
        self.fleet("expose", name, "router", "tcp://10.0.5.2:22", *flags, status=1)

    def try_to_connect(self, endpoint):
        with suppress(ConnectionResetError):  # A node may refuse the connection that quickly.
            connection = self._test.enterContext(socket.create_connection(("127.0.0.1", self.ports[endpoint]), 2))
            return connection if echoes(connection) else connection.close()
        return None

    def connect(self, endpoint, timeout=TIMEOUT):
        return eventually(lambda: self.try_to_connect(endpoint), endpoint, timeout=timeout, interval=0.2)

    def update(self, version):
        publish(self.releases, version, for_linux(version))
        self.fleet("update", version, "hq", "--settle=1s")
        eventually(
            lambda: self.fleet("updates")["rollouts"][0]["agents"].get("updated"), version, timeout=TIMEOUT, interval=2
        )

    def events(self):
        found = [each for each in self.fleet("events") if each["type"].startswith("target.")]
        return [(each["type"], each["data"]["target"], each["data"].get("reason")) for each in found]
