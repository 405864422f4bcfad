"""Staff sign in with Chromium and the real commands, and then work from their desks."""

from __future__ import annotations

import json
import os
import pty
import shlex
import socket
import stat
import subprocess

import yaml

from tests.executables import tool
from tests.system.case import SharedTestbedTestCase, Testbed, run
from tests.system.customers import token
from tests.system.processes import DEADLINE, PICO, Program, clean_environment, eventually, free_port
from tests.system.raw_services import NamedEcho
from tests.system.services import HTTPService
from tests.system.ssh_clients import SSHFiles, start_sshd
from tests.system.ssh_connect import ssh
from tests.system.staff import RULES, Desk, StaffCluster, check_journey, choose_account, start_provider, status_at
from tests.system.web_device import Device

#: What a page of another endpoint tries. Each script results in what the page has learned.
ATTEMPTS = {
    "read": "fetch(`${url}/_pico/fleet/agents`, {credentials: 'include'}).then(r => r.text())",
    "header": "fetch(`${url}/_pico/fleet/me`, {credentials: 'include', headers: {'x-pico-console': 1}})"
    ".then(r => r.text())",
    "invite": "fetch(`${url}/_pico/fleet/invitations`, {method: 'POST', mode: 'no-cors', credentials: 'include', "
    "body: JSON.stringify({tenant: 'forged', endpoints: ['*']})}).then(r => r.text())",
    "sign-out": "fetch(`${url}/_pico/fleet`, {method: 'POST', mode: 'no-cors', credentials: 'include'})"
    ".then(r => r.text())",
    "code": "fetch(link.replace('sign-in', 'confirm'), {credentials: 'include'}).then(r => r.text())",
    "frame": "new Promise(done => document.body.append(Object.assign(document.createElement('iframe'), "
    "{src: `${url}/_pico/fleet`, onload: event => done(event.target.contentDocument?.body.innerText ?? '')})))",
    "cookie": "(document.cookie = '__Host-pico=x; Domain=pico.localhost; Path=/; Secure', document.cookie)",
}


class StaffTests(SharedTestbedTestCase):
    cluster: StaffCluster
    provider: Program
    agent: Program
    sshd_options: str

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        issuer, cls.provider = start_provider(testbed)
        cls.cluster = cluster = StaffCluster(testbed, issuer, free_port(), choose_account)
        sshd, cls.sshd_options = start_sshd(testbed)
        for tenant in ("globex", "acme"):
            words = ("fleet", "invite", f"{tenant}/hq", "--endpoint=*", "--private", "-o", "json")
            cls.agent = cluster.start_agent(json.loads(cluster.operator(*words))["invitation"], "127.0.0.1")
            eventually(lambda t=tenant: "online" in cluster.operator("fleet", "list", f"--tenant={t}"), "the agent")
            web, echo = testbed.run(HTTPService(tenant)).port, testbed.run(NamedEcho(tenant)).port
            for name, address in (("web", f"http://127.0.0.1:{web}"), ("echo", f"tcp://127.0.0.1:{echo}")):
                cluster.operator("fleet", "expose", f"{tenant}/hq", name, address)
        cluster.operator("fleet", "expose", "acme/hq", "ssh", f"tcp://127.0.0.1:{sshd}")

    def desk(self, name: str = "ada") -> Desk:
        return Desk(self, self.cluster, name)

    def connect(self, port: int) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", port), DEADLINE)
        self.addCleanup(connection.close)
        self.assertEqual(connection.recv(100), b"acme\n")
        return connection

    def open_connections(self, desk: Desk) -> list[socket.socket]:
        """Connect with pico forward at the second node, and with ssh -L and the token at the first."""
        forwarded = int(desk.start("forward", "tcp", "0", "acme/echo").wait_for_log(r"localhost:(\d+) \S+ acme/")[1])
        port, files = free_port(), SSHFiles(desk.home / f"ssh-{free_port()}")
        options = ("-N", "-oPermitLocalCommand=yes", "-oLocalCommand=echo ready", f"-L{port}:echo.acme:1")
        command = ssh(files, self.cluster.nodes[0].proxy, *options, password=desk.token_file.read_text().strip())
        self.ssh = self.testbed.start("ssh", command.words, environment=command.environment)
        self.addCleanup(self.ssh.kill)
        self.ssh.wait_for_log("ready")
        return [self.connect(forwarded), self.connect(port)]

    def assert_closed(self, connections: list[socket.socket]) -> None:
        for connection in connections:
            try:
                self.assertEqual(connection.recv(100), b"")
            except ConnectionResetError:
                continue

    def test_person_works_from_the_console_and_another_sees_none_of_it(self) -> None:
        check_journey(self, self.cluster)

    def test_one_profile_serves_all_commands_while_the_provider_is_down(self) -> None:
        desk = self.desk().sign_in()
        self.provider.freeze()
        self.addCleanup(self.provider.thaw)
        self.assertEqual(stat.S_IMODE(desk.token_file.stat().st_mode), 0o600)
        self.assertEqual(status_at(desk.gateway(), "web.acme"), 200)
        proxy = f"ProxyCommand={shlex.join(PICO)} forward tcp - %n"
        words = [tool("ssh"), *shlex.split(self.sshd_options), "-o", proxy, "root@acme/ssh", "echo", "inside"]
        self.assertEqual(run(words, environment=desk.environment).stdout, "inside\n")
        for command, expected in (
            ("list", "globex"),
            ("show acme/hq", "echo"),
            ("expose acme/hq extra tcp://127.0.0.1:1 --for 2h", "extra"),
            ("unexpose acme/hq extra", "extra"),
            ("check acme/hq", "web"),
            ("change acme/hq --label plan=gold", "plan=gold"),
            ("invite initech/hq --endpoint * --private", "pico1_"),
            ("invitations", "initech"),
            ("remove initech/hq", "initech"),
            ("events", "ada@example.com"),
            ("connections", "ada@example.com"),
            ("usage", "acme"),
            ("console", f"{self.cluster.url}/_pico/fleet\n"),
        ):
            self.assertIn(expected, desk.output("fleet", *command.split()), command)
        self.assertIn("ada@example.com", self.agent.log)
        self.assertIn("ada@example.com", self.cluster.operator("token", "list"))
        for program in (self.agent, *(node.program for node in self.cluster.nodes)):
            self.assertNotIn(desk.token_file.read_text().strip(), program.log)

    def test_person_with_one_customer_sees_and_reaches_no_other(self) -> None:
        desk = self.desk("bob").sign_in()
        gateway = desk.gateway()
        self.assertEqual([status_at(gateway, host) for host in ("web.globex", "web.acme")], [200, 401])
        for command in ("list", "events", "connections", "usage", "invitations"):
            self.assertNotIn("acme", desk.output("fleet", command))
        self.assertIn("for the tenant 'acme'", desk.pico("fleet", "show", "acme/hq").stderr)

    def test_person_without_a_rule_or_who_cancels_is_told_so_and_nothing_is_saved(self) -> None:
        for name, reason in (("eve", "no rule in login.staff matches eve@example.com"), ("ada", "cancelled")):
            desk = self.desk(name)
            login, visitor = desk.begin_sign_in()
            if name == "ada":
                visitor.page.wait_for_selector(f"text={login.wait_for_log(r'[0-9]{4}-[0-9]{4}')[0]}")
                self.assertEqual(visitor.inaccessible(), [])
                visitor.screenshot("staff-confirm")
                visitor.page.click("text=Cancel")
            visitor.page.wait_for_selector(f"text={reason}")
            self.assertEqual(login.wait(), 1)
            self.assertIn(reason, login.log)
            self.assertFalse(desk.profiles.exists())

    def test_logout_closes_the_connections_of_one_token_and_a_running_gateway_gets_the_next(self) -> None:
        desk, other = self.desk().sign_in(), self.desk().sign_in()
        gateway, connections, kept = desk.gateway(), self.open_connections(desk), self.ssh
        others = self.open_connections(other)
        # Signing in again cuts nothing, and the logout ends both tokens.
        connections += self.open_connections(desk.sign_in())
        connections[0].sendall(b"x")
        self.assertEqual(connections[0].recv(1), b"x")
        self.assertIn("signed out on all nodes", desk.output("logout"))
        self.assert_closed(connections)
        kept.wait()
        gateways = (gateway, desk.gateway())
        self.assertEqual([status_at(each, "web.acme") for each in gateways], [401, 401])
        self.assertIn("you have signed out; sign in again", desk.pico("forward", "tcp", "-", "acme/echo").stderr)
        self.assertIn("pico login", desk.pico("fleet", "list").stderr)
        for connection in others:
            connection.sendall(b"x")
            self.assertEqual(connection.recv(1), b"x")
        desk.sign_in()
        eventually(lambda: {status_at(each, "web.acme") for each in gateways} == {200}, "the new token to be read")

    def test_revocation_and_a_narrower_rule_close_connections_on_all_nodes(self) -> None:
        self.addCleanup(self.cluster.reload, RULES)
        for withdraw in (
            lambda: self.cluster.operator("token", "revoke", "ada@example.com"),
            lambda: self.cluster.reload([{**RULES[0], "endpoints": ["web"]}]),
        ):
            connections = self.open_connections(self.desk().sign_in())
            withdraw()
            self.assert_closed(connections)

    def test_agents_and_operators_keep_their_tokens(self) -> None:
        desk = self.desk()
        connect = {"url": f"http://127.0.0.1:{self.cluster.nodes[0].upstream}", "token": token("", "serve", "laptop")}
        desk.profiles.parent.mkdir(parents=True)
        desk.profiles.touch(0o600)
        desk.profiles.write_text(yaml.safe_dump({"connect": connect}))
        desk.sign_in().start("agent", "http", "laptop", "1").wait_for_log("connected to")
        self.assertRegex(desk.pico("drain").stderr, "localhost:8002.*run it on a node's machine")
        self.assertIn("run pico logout again", desk.output("logout"))
        self.assertEqual(yaml.safe_load(desk.profiles.read_text())["connect"], connect)
        desk.output("logout")
        self.assertNotIn("token", desk.profiles.read_text())
        desk.profiles.write_text(yaml.safe_dump({"server": {"token": "an-operators"}}))
        done = desk.pico("login", f"localhost:{self.cluster.nodes[0].proxy}", "--browser")
        self.assertIn("choose another with --profile", done.stderr)

    def test_plain_login_offers_the_browser_on_a_terminal(self) -> None:
        terminal, side = pty.openpty()
        self.addCleanup(os.close, terminal)
        command = [*PICO, "login", f"localhost:{self.cluster.nodes[0].proxy}"]
        environment = clean_environment(self.desk().environment)
        with subprocess.Popen(command, stdin=side, stdout=side, stderr=side, env=environment) as process:
            os.close(side)
            os.write(terminal, b"\n")
            seen = b""
            while b"/_pico/staff/sign-in?" not in seen:
                seen += os.read(terminal, 1000)
            process.kill()
        self.assertIn(b"Sign in as staff with your browser", seen)

    def test_remote_shell_takes_the_address_at_which_the_browser_ends(self) -> None:
        desk = self.desk()
        terminal, side = pty.openpty()
        self.addCleanup(os.close, terminal)
        command = ["setsid", "--ctty", *PICO, "login", f"localhost:{self.cluster.nodes[0].proxy}", "--browser"]
        environment = clean_environment(desk.environment)
        with subprocess.Popen(command, stdin=side, stdout=side, stderr=side, env=environment) as process:
            self.addCleanup(process.kill)
            os.close(side)
            seen = b""
            while b"Paste that here" not in seen:
                seen += os.read(terminal, 1000)
            page = desk.open(next(word for word in seen.decode().split() if "/sign-in?" in word)).page
            address = page.get_attribute("a:text-is('Sign in')", "href")
            os.write(terminal, f"something else\n{address}\n".encode())
            self.assertEqual(process.wait(DEADLINE), 0)
        self.assertIn("acme/hq", desk.output("fleet", "list"))

    def test_page_of_a_public_endpoint_can_neither_read_nor_act_nor_get_a_token(self) -> None:
        node, desk = self.cluster.nodes[0], self.desk()
        self.testbed.agent(node, "shop", self.testbed.run(Device("shop")).port, {"connect.token": token("", "serve")})
        login, visitor = desk.begin_sign_in()
        visitor.page.wait_for_selector("text=Cancel")
        page = visitor.context.new_page()
        # The browser reports each refused attempt in its console.
        visitor.expect("^(error|warning):", "another server: http://shop.pico.localhost")
        page.goto(f"http://shop.pico.localhost:{node.proxy}/")
        places = {"url": self.cluster.url, "link": login.wait_for_log(r"http://\S+")[0]}
        for name, script in ATTEMPTS.items():
            self.assertEqual(
                page.evaluate(f"async ({{url, link}}) => Promise.resolve({script}).catch(() => '')", places), "", name
            )
        with page.expect_popup() as popup:
            page.evaluate("({link}) => { opened = window.open(link.replace('sign-in', 'confirm')) }", places)
        popup.value.wait_for_selector("text=Cancel")
        page.wait_for_function("opened.closed")  # The page has lost its handle to the window.
        self.assertTrue(login.running)
        self.assertNotIn("forged", self.cluster.operator("fleet", "invitations"))
        # The browser has sent the session each time, and it still works for the console.
        self.assertIn("only the console can use a session", node.program.log)
        visitor.page.goto(f"{self.cluster.url}/_pico/fleet")
        self.assertEqual(
            visitor.page.evaluate("fetch('/_pico/fleet/me').then(r => r.json())")["subject"], "ada@example.com"
        )
