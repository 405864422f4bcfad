"""Agents behind lines that drop large packets, and behind proxies that inspect TLS."""

from __future__ import annotations

import contextlib
import json
import socket
import ssl
import subprocess
import threading

import trustme

from pico.wire.fleet import InvitationText
from tests.system.case import SystemTestCase, pico
from tests.system.processes import PICO
from tests.system.services import HTTPService


class BadLineTests(SystemTestCase):
    def drop_large_packets(self, port):
        table = f"mtu{port}"
        rules = "; ".join(f"tcp {side} {port} meta length gt 1400 drop" for side in ("sport", "dport"))
        script = f"table inet {table} {{ chain in {{ type filter hook input priority 0; {rules}; }}; }}\n"
        subprocess.run(["nft", "-f", "-"], input=script, text=True, check=True)
        self.addCleanup(subprocess.run, ["nft", "delete", "table", "inet", table], check=True)
        # Otherwise, the filter sees several segments as one packet.
        subprocess.run(["ip", "link", "set", "lo", "gso_max_segs", "1"], check=True)
        self.addCleanup(subprocess.run, ["ip", "link", "set", "lo", "gso_max_segs", "65535"], check=True)

    def test_doctor_names_the_segment_size_with_which_the_agent_gets_through(self):
        node, service = self.testbed.node({}), self.testbed.run(HTTPService("s"))
        self.drop_large_packets(node.upstream)
        flags = [f"--connect.url=http://127.0.0.1:{node.upstream}", f"--endpoints=e/{service.port}"]
        done = pico("doctor", "agent", *flags, "--timeout=9s", "--output=json")
        [failed] = [each for each in json.loads(done.stdout)["findings"] if each["level"] == "fail"]
        self.assertEqual(failed["advice"], "set connect.max_segment_size to 1200")
        flags.append("--connect.max-segment-size=1200")
        self.assertEqual(pico("doctor", "agent", *flags).returncode, 0)
        self.testbed.start("agent", [*PICO, "agent", *flags])
        node.wait_for_tunnels("e")
        self.assertEqual(node.fetch("/?" + "x" * 4000, endpoint="e").status, 200)

    def test_join_through_a_proxy_with_an_unknown_ca_prints_one_line(self):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        trustme.CA().issue_cert("fleet.test").configure_cert(context)

        def inspect():
            with listening.accept()[0] as connection, contextlib.suppress(OSError):
                connection.recv(65_536)
                connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                context.wrap_socket(connection, server_side=True)

        with socket.create_server(("127.0.0.1", 0)) as listening:
            threading.Thread(target=inspect, daemon=True).start()
            done = pico(
                "join",
                InvitationText("https://fleet.test", "database", "secret").format(),
                f"--connect.proxy-url=http://127.0.0.1:{listening.getsockname()[1]}",
                f"--connect.identity={self.testbed.directory}/identity.json",
            )
        self.assertRegex(done.stderr, r"\Apico: cannot join the fleet: .*connect.tls.root_cas.*\n\Z")
