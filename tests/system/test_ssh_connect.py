"""Real SSH clients reach the TCP endpoints of two customers through a node, with a token and with a key."""

from __future__ import annotations

import contextlib
import shlex
import socket
import threading
from hashlib import sha256

import paramiko

from tests.executables import tool
from tests.system.case import SharedTestbedTestCase, Testbed, run
from tests.system.customers import CUSTOMERS, Company, token
from tests.system.processes import DEADLINE, Program, eventually, free_port
from tests.system.raw_services import LARGE, NamedEcho, exchange
from tests.system.ssh_clients import Command, SSHFiles, start_sshd
from tests.system.ssh_connect import ALL_CUSTOMERS, ssh, through_ssh


class ConnectTests(SharedTestbedTestCase):
    company: Company
    files: SSHFiles
    sshd_options: str

    #: No password means the key.
    passwords = (token(), "")

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.files = SSHFiles(testbed.directory / "client")
        cls.company = Company(testbed, f'{ALL_CUSTOMERS},connect="acme/ssh" {cls.files.public}\n')
        for customer in CUSTOMERS:
            cls.company.serve(f"{customer}/echo", "tcp", testbed.run(NamedEcho(customer)).port)
        port, cls.sshd_options = start_sshd(testbed)
        cls.company.serve("acme/ssh", "tcp", port)

    def ssh(self, password: str, *arguments: str) -> Command:
        return ssh(self.files, self.company.node.proxy, *arguments, password=password)

    def start_ssh(self, password: str, *arguments: str) -> Program:
        """Start ``ssh -N``, and wait until its local ports are open."""
        command = self.ssh(password, "-N", "-oPermitLocalCommand=yes", "-oLocalCommand=echo ready", *arguments)
        program = self.testbed.start("ssh", command.words, environment=command.environment)
        self.addCleanup(program.kill)
        program.wait_for_log("ready")
        return program

    def assert_echo(self, received: bytes, customer: str, sent: bytes) -> None:
        name, _, echo = received.partition(b"\n")
        self.assertEqual((name.decode(), len(echo)), (customer, len(sent)))
        self.assertEqual(sha256(echo).hexdigest(), sha256(sent).hexdigest())

    def test_local_ports_carry_large_transfers_while_keys_are_renewed(self) -> None:
        for password in self.passwords:
            ports = {customer: free_port() for customer in CUSTOMERS}
            self.start_ssh(password, "-oRekeyLimit=8M", *(f"-L{port}:echo.{name}:1" for name, port in ports.items()))
            self.assert_echo(exchange(ports["acme"], LARGE), "acme", LARGE)
            self.assert_echo(exchange(ports["globex"], b"hello"), "globex", b"hello")

    def test_standard_input_and_output_are_a_connection(self) -> None:
        for password in self.passwords:
            for customer, data in zip(CUSTOMERS, (b"hello", LARGE), strict=True):
                done = through_ssh(self.ssh(password, "-W", f"echo.{customer}:1"), data)
                self.assertEqual(done.returncode, 0, done.stderr)
                self.assert_echo(done.stdout, customer, data)

    def test_socks_clients_reach_each_customer(self) -> None:
        for password in self.passwords:
            port = free_port()
            self.start_ssh(password, "-D", str(port))
            for customer in CUSTOMERS:
                done = run([tool("nc", "netcat-openbsd"), "-N", "-x", f"127.0.0.1:{port}", f"echo.{customer}", "1"])
                self.assertEqual(done.stdout, f"{customer}\n", done.stderr)

    def test_node_is_a_jump_host(self) -> None:
        config = self.files.folder / "config"  # The command line's options do not apply to a jump host.
        for password in self.passwords:
            jump = self.ssh(password)
            config.write_text("\n".join(["Host 127.0.0.1", *(word[2:] for word in jump.words if word[:2] == "-o")]))
            options = shlex.split(self.sshd_options.replace("-F none", f"-F {config}"))
            words = [
                jump.words[0],
                *options,
                "-J",
                f"127.0.0.1:{self.company.node.proxy}",
                "root@ssh.acme",
                "sha256sum",
            ]
            done = through_ssh(Command(words, jump.environment), LARGE)
            self.assertEqual(done.stdout.decode(), f"{sha256(LARGE).hexdigest()}  -\n", done.stderr)

    def test_refusal_says_why(self) -> None:
        for password, host, reason in (
            (token(), "echo.initech", "no agent serves this endpoint"),
            (token(["acme", "initech"]), "echo.globex", "does not contain this tenant"),
            (token(), "echo", "the token is for several tenants; name one"),
            ("", "echo.initech", 'your key has no connect="TENANT/ENDPOINT" for this tenant'),
        ):
            done = through_ssh(self.ssh(password, "-W", f"{host}:1"))
            self.assertEqual((done.returncode, done.stdout), (255, b""))
            self.assertRegex(done.stderr.decode(), f"open failed: .*{reason}")

    def test_revoking_the_token_ends_the_client(self) -> None:
        port = free_port()
        client = self.start_ssh(token(subject="leaver"), f"-L{port}:echo.acme:1")
        with socket.create_connection(("127.0.0.1", port), DEADLINE) as connection:
            self.assertEqual(connection.recv(100), b"acme\n")
            self.company.revoke("leaver")
            with contextlib.suppress(ConnectionResetError):
                self.assertEqual(connection.recv(100), b"")
        eventually(lambda: not client.running, "ssh to exit")
        self.assertIn("revoked", client.log)

    def test_paramiko_reaches_each_customer(self) -> None:
        def send(channel: paramiko.Channel, data: bytes) -> None:
            channel.sendall(data)
            channel.shutdown_write()

        for password in self.passwords:
            with paramiko.Transport(("127.0.0.1", self.company.node.proxy)) as client:
                key = None if password else paramiko.Ed25519Key.from_private_key_file(str(self.files.key))
                client.connect(username="ada", password=password or None, pkey=key)
                for customer, data in zip(CUSTOMERS, (LARGE, b"hello"), strict=True):
                    channel = client.open_channel("direct-tcpip", (f"echo.{customer}", 1), ("127.0.0.1", 0))
                    channel.settimeout(DEADLINE)
                    threading.Thread(target=send, args=(channel, data), daemon=True).start()
                    self.assert_echo(channel.makefile("rb").read(), customer, data)
