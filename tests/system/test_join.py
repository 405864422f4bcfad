"""``pico join``, and the commands and SDKs of a machine that has joined a fleet."""

from __future__ import annotations

import json
import socket
import sys
from pathlib import Path

from tests.system.case import SystemTestCase, pico, run
from tests.system.processes import PICO, eventually, free_port
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

_KEY = "a-secret-that-is-long-and-random-enough"

_ASYNCIO = """
import asyncio, logging, pico.aio
logging.basicConfig(level=logging.INFO)
async def main():
    async with pico.aio.listen("aio") as listener:
        async for reader, writer in listener:
            await reader.readuntil(b"\\r\\n\\r\\n")
            writer.write(b"HTTP/1.1 200 OK\\r\\nConnection: close\\r\\nContent-Length: 3\\r\\n\\r\\naio")
            writer.close()
asyncio.run(main())
"""

_TWISTED = """
import pico.client
from twisted.internet import reactor
from twisted.web import server, static
site = server.Site(static.Data(b"twisted", "text/plain"))
site.resource.isLeaf = True
pico.client.listen("twisted", site)
reactor.run()
"""


class JoinTests(SystemTestCase):
    def setUp(self):
        super().setUp()
        self.home = self.testbed.directory / "customer"
        self.environment = {"HOME": str(self.home), "XDG_CONFIG_HOME": str(self.home)}
        self.file = self.home / ".local/state/pico/identity.json"
        self.config = self.testbed.directory / "pico.json"
        self.service = self.testbed.run(HTTPService("s"))

    def configure(self, tls=None, **fleet):
        upstream = {"auth": {"hmac_secret_key": _KEY}, **({"tls": {"cert": tls[0], "key": tls[1]}} if tls else {})}
        self.config.write_text(json.dumps({"upstream": upstream, "fleet": fleet}))

    def start_node(self, **settings):
        self.configure(**settings)
        self.node = self.testbed.node({"config.path": self.config})

    def fleet(self, *arguments):
        done = pico("fleet", *arguments, f"--server.url=http://127.0.0.1:{self.node.admin}")
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def invite(self, name, *flags):
        return json.loads(self.fleet("invite", name, "--endpoint=*", "-o", "json", *flags))["invitation"]

    def pico(self, *arguments):
        return pico(*arguments, environment=self.environment)

    def start_programs(self):
        commands = {
            "agent": [*PICO, "agent", "http", "agent", str(self.service.port)],
            "aio": [sys.executable, "-c", _ASYNCIO],
            "twisted": [sys.executable, "-c", _TWISTED],
        }
        programs = {
            name: self.testbed.start(name, each, environment=self.environment) for name, each in commands.items()
        }
        self.assert_served(programs)
        return programs

    def assert_served(self, endpoints):
        for name in endpoints:
            self.node.wait_for_tunnels(name)
            self.assertEqual(self.node.fetch(endpoint=name).status, 200)

    def test_commands_and_sdks_need_neither_token_nor_address_until_the_agent_is_removed(self):
        self.start_node()
        invitation = self.invite("home")
        joined = f"joined 127.0.0.1:{self.node.upstream} as home\n"
        self.assertEqual(self.pico("join", invitation[:30], invitation[30:]).stdout, joined)
        printed = f"Run this:\n  pico join {invitation[:50]}\n{invitation[50:]}\n\nThe agent may serve all endpoints."
        again = run(["sh", "-c", 'echo "$0" | "$@"', printed, *PICO, "join"], environment=self.environment)
        self.assertEqual((again.stdout, again.stderr), (joined, ""))
        checked = self.pico("doctor", "agent", "--all", f"--endpoints=e/{self.service.port}")
        self.assertRegex(checked.stdout, r"(?s)home can renew its token.*the node would accept it")
        programs = self.start_programs()

        # The node closes tunnels whose token is not replaced within five seconds.
        self.fleet("change", "home", "--endpoint=agent", "--endpoint=aio")
        self.node.wait_for_tunnels("twisted", 0)
        self.fleet("change", "home", "--endpoint=agent")
        self.node.wait_for_tunnels("aio", 0)
        self.assertEqual(programs["agent"].log.count("agent: connected to"), 1)

        second = self.invite("second")
        self.assertIn("has already joined as home, so the invitation was not used", self.pico("join", second).stderr)
        self.fleet("remove", "home")
        programs["agent"].wait_for_log("410: agent removed")
        self.assertIn("410", self.pico("join", invitation).stderr)
        self.assertEqual(self.pico("doctor").returncode, 1)
        self.assertEqual(json.loads(self.pico("join", second, "-o", "json").stdout)["name"], "second")
        for program in (self.node.program, *programs.values()):
            self.assertNotIn(invitation[-30:], program.log)

    def test_running_programs_follow_the_fleet_to_a_new_address_and_ca_but_not_to_a_wrong_address(self):
        directory, old, new = self.testbed.directory, Authority(), Authority()
        ca = directory / "ca.pem"
        ca.write_bytes(old.certificate)
        tls = old.write_files(directory, "localhost", "127.0.0.1")
        self.start_node(tls=tls, ca_file=str(ca))
        self.environment["PICO_CONNECT__INVITATION"] = self.invite("home", "--endpoint=a", "--endpoint=b")
        programs = self.start_programs()
        del self.environment["PICO_CONNECT__INVITATION"]

        def announce(url, *endpoints):
            self.configure(tls=tls, url=url, ca_file=str(ca))
            self.assertEqual(pico("reload", str(self.node.program.pid)).returncode, 0)
            self.fleet("change", "home", *(f"--endpoint={name}" for name in (*programs, *endpoints)))

        announce(f"https://localhost:{free_port()}", "a")
        for name in ("agent", "aio"):
            programs[name].wait_for_log("does not work, so the agent keeps the old one")
        self.assertEqual(json.loads(self.file.read_text())["url"], f"https://127.0.0.1:{self.node.upstream}")

        ca.write_bytes(old.certificate + new.certificate)
        announce(url := f"https://localhost:{self.node.upstream}")
        programs["agent"].wait_for_log(f"agent: connected to {url}")
        eventually(lambda: self.node.metrics()['pico_fleet_requests_total{route="token",status="200"}'] >= 7, "tokens")
        self.node.program.terminate()
        self.node.program.wait()
        self.configure(tls=new.write_files(directory, "localhost"))
        self.node.restart()
        self.assert_served(programs)

    def test_machine_can_join_with_only_an_agents_packages_and_without_what_windows_lacks(self):
        self.start_node()
        others = ("h2", "hpack", "jwt", "multipart", "prometheus_client", "psycopg", "rich", "segno", "treq")
        self.home.mkdir()
        (self.home / "sitecustomize.py").write_text(f"import sys\nsys.modules.update(dict.fromkeys({others}))\n")
        self.environment |= {name: str(self.home) for name in ("PYTHONPATH", "APPDATA", "LOCALAPPDATA")}
        command = [sys.executable, "-m", "tests.system.windows", "pico.__main__:main"]
        joined = run([*command, "join", self.invite("home")], environment=self.environment)
        self.assertEqual((joined.returncode, joined.stderr), (0, ""))
        agent = [*command, "agent", "http", "e", str(self.service.port)]
        self.testbed.start("agent", agent, environment=self.environment)
        self.assert_served(["e"])

    def test_devices_with_one_command_and_invitation_serve_their_own_names(self):
        self.start_node()
        flags = ["--uses=3", "--endpoint={name}", "--endpoint={name}-api", "-o", "json"]
        invitation = json.loads(self.fleet("invite", "kiosk", *flags))["invitation"]
        port = str(self.service.port)
        for number, (arguments, suffix) in enumerate(
            ((["http", port], ""), (["http", "{name}-api", port], "-api"), ([f"--endpoints={{name}}/{port}"], ""))
        ):
            environment = {"STATE_DIRECTORY": str(self.home / str(number)), "PICO_CONNECT__INVITATION": invitation}
            for start in ("first", "second"):
                command = [*PICO, "agent", *arguments]
                agent = self.testbed.start(f"{start}-{number}", command, environment=environment)
                agent.wait_for_log("connected to")
                name = json.loads((self.home / str(number) / "identity.json").read_text())["name"]
                self.assert_served([name + suffix])
                self.assertNotIn("refused", agent.log)
                agent.kill()

    def test_variable_for_the_admin_port_does_not_divert_a_join(self):
        self.start_node()
        self.environment["PICO_SERVER__URL"] = f"http://127.0.0.1:{self.node.admin}"
        done = self.pico("join", self.invite("home"))
        self.assertEqual((done.returncode, done.stderr), (0, ""))

    def test_own_name_does_not_lead_around_the_access_rules_in_the_file(self):
        self.start_node()
        self.pico("join", json.loads(self.fleet("invite", "home", "--endpoint=home", "-o", "json"))["invitation"])
        file = self.home / "agent.json"
        for written, given in (("home", ["4000"]), ("{name}", ["home", "4000"]), ("home", ["{name}", "4000"])):
            listener = {"endpoint_id": written, "addr": "4000", "access": [{"allow": "10.0.0.0/8"}]}
            file.write_text(json.dumps({"listeners": [listener]}))
            self.assertIn("without its access rules", self.pico("agent", "http", *given, "-c", str(file)).stderr)

    def test_settings_can_be_shown_before_the_machine_has_joined(self):
        done = self.pico("config", "show", "agent", f"--connect.identity={self.file}")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertIn(str(self.file), done.stdout)
        self.assertIn("there is no identity in", done.stderr)

    def test_invitation_is_hidden_in_the_list_of_processes_and_a_failed_join_changes_nothing(self):
        self.start_node()
        with socket.create_server(("127.0.0.1", 0)) as silent:
            invitation = self.invite("home", f"--url=http://127.0.0.1:{silent.getsockname()[1]}")
            program = self.testbed.start(
                "join", [*PICO, "join", invitation], environment=self.environment, forked=False
            )
            silent.settimeout(30)
            with silent.accept()[0]:
                self.assertIn(b"join\0****", Path(f"/proc/{program.pid}/cmdline").read_bytes())
                self.assertFalse(self.file.exists())
        self.assertEqual(program.wait(), 1)
        self.assertNotIn(invitation[-30:], program.log)
        self.assertIn("incomplete", self.pico("join", invitation[:-1]).stderr)
