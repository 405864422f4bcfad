"""Programs that speak other protocols than HTTP, through three nodes that restart."""

from __future__ import annotations

import sys

from tests.executables import tool
from tests.system.processes import free_port
from tests.system.raw_services import ZONE
from tests.system.rolling_ports import Client, RollingPortsTestCase
from tests.system.ssh_clients import start_sshd


class ProgramTests(RollingPortsTestCase):
    def test_programs_do_not_notice_that_nodes_restart(self) -> None:
        self.assert_restarts_go_unnoticed(
            {**self.ssh(), "sort": self.sort(), "smtp": self.smtp(), "redis": self.redis(), **self.udp()}
        )

    def ssh(self) -> dict[str, Client]:
        """Start an SSH server. ``scp`` copies a file that does not fit into buffers, so it waits for its reader."""
        (port, options), keys = start_sshd(self.testbed), self.testbed.directory / "ssh"
        content = "a line of a large file\n" * 150_000
        (keys / "file").write_text(content)
        ssh, scp = tool("ssh", "openssh-client"), tool("scp", "openssh-client")
        address = f"tcp://127.0.0.1:{port}"
        return {
            "ssh": Client(address, f"{ssh} {options} -p {{port}} root@127.0.0.1 sort", "b\n", "a\n", "a\nb\n"),
            "scp": Client(
                address, f"{scp} -O {options} -P {{port}} root@127.0.0.1:{keys}/file /dev/stdout", output=content
            ),
        }

    def sort(self) -> Client:
        """Start a service that answers when its client has sent all."""
        port = free_port()
        self.testbed.start("sort", [tool("socat"), "-t60", f"TCP-LISTEN:{port},bind=127.0.0.1,fork", "EXEC:sort"])
        return Client(f"tcp://127.0.0.1:{port}", f"{_nc()} -N 127.0.0.1 {{port}}", "b\n", "a\n", "a\nb\n")

    def smtp(self) -> Client:
        """Start a mail server, which speaks first."""
        port = free_port()
        save = "--command=cat >/dev/null #"  # a comment, because the recipients are appended
        self.testbed.start("smtp", [tool("msmtpd", "msmtp-mta"), "--interface=127.0.0.1", f"--port={port}", save])
        curl = f"{tool('curl')} -sS --mail-from ann@example.com --mail-rcpt bob@example.com -T -"
        return Client(f"tcp://127.0.0.1:{port}", f"{curl} smtp://127.0.0.1:{{port}}", "Subject: Hi\n\n", "Bob\n")

    def redis(self) -> Client:
        port = free_port()
        server = [tool("redis-server"), "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
        self.testbed.start("redis", server).wait_for_log("Ready to accept connections")
        client = f"{tool('redis-cli', 'redis-tools')} -p {{port}}"
        return Client(f"tcp://127.0.0.1:{port}", client, "SET a 1\n", "GET a\n", "OK\n1\n")

    def udp(self) -> dict[str, Client]:
        """Start a DNS server and an echo."""
        zone = self.testbed.directory / "example.test"
        zone.write_text(ZONE)
        dns, echo = free_port(), free_port()
        command = [sys.executable, "-m", "twisted", "dns", f"--port={dns}", "--interface=127.0.0.1"]
        self.testbed.start("dns", [*command, f"--bindzone={zone}"]).wait_for_log("DNSDatagramProtocol starting on")
        self.testbed.start("echo", [tool("socat"), f"UDP-RECVFROM:{echo},bind=127.0.0.1,fork", "PIPE"])
        dig = f"{tool('dig', 'bind9-dnsutils')} +short +tries=1 @127.0.0.1 -p {{port}} www.example.test"
        nc = f"{_nc()} -u -w 5 -W 1 127.0.0.1 {{port}}"  # -W: until a datagram has arrived
        return {
            "dns": Client(f"udp://127.0.0.1:{dns}", dig, output="192.0.2.7\n"),
            "echo": Client(f"udp://127.0.0.1:{echo}", nc, "hello\n", "", "hello\n"),
        }


def _nc() -> str:
    return tool("nc", "netcat-openbsd")
