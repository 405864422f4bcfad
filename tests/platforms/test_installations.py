"""The installations of the pasted line under a real systemd, and what their administrator does next."""

from __future__ import annotations

import json
import shlex
import socket
import time
from concurrent.futures import ThreadPoolExecutor

from pico import __version__
from tests.manual.output import matches
from tests.manual.page import DOCS, Command, parse_page
from tests.platforms.case import FILES, STANDALONE, TIMEOUT, PlatformTestCase
from tests.platforms.companies import Company, echoes, start_network
from tests.platforms.releases import for_linux
from tests.system.processes import eventually
from tests.systemd.machine import Machine
from tests.unit.node.fleet.releases import publish

FORMER = FILES / "ebf4ce0d/standalone"

_FIRST = "/opt/pico-fleets/example-com"
_SECOND = "/opt/pico-fleets/example-org"

#: Lets a service's clock follow a file. The kernel has only one time of day for all namespaces.
_FAKE_CLOCK = """
echo +0 >/etc/faketimerc; mkdir /etc/systemd/system/pico-example-com.service.d
printf '[Service]\\nEnvironment=FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 LD_PRELOAD=%s\\n' \\
    /usr/lib/*/faketime/libfaketimeMT.so.1 >/etc/systemd/system/pico-example-com.service.d/clock.conf
systemctl daemon-reload
"""


class MachineTestCase(PlatformTestCase):
    """A machine behind a proxy, with two servers in its network. Only the user ada may use sudo."""

    def setUp(self):
        super().setUp()
        self.proxy = start_network(self)
        self.machine = Machine(FILES / "no-python.tar", self.testbed.directory / "machine", own_network=False)
        self.machine.root.inside("/etc/resolv.conf").write_text("nameserver 127.0.0.1\n")
        self.machine.root.inside("/etc/hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
        self.machine.root.inside("/etc/sudoers.d/ada").write_text("ada ALL=(ALL) NOPASSWD: ALL\n")
        self.machine.root.variables["HOME"] = "/root"
        self.machine.__enter__()
        self.addCleanup(self.machine.__exit__)
        self.machine.run("useradd -m ada; useradd -m bob")

    def type(self, script, status=0, user="ada"):
        script = f"cd; export XDG_RUNTIME_DIR=/run/user/$(id -u) LANG=C.UTF-8; {script}"
        return self.execute(self.machine.command(f"runuser -u {user} -- sh -c {shlex.quote(script)}"), status)

    def paste(self, line, status=0, user="ada"):
        return self.type(f"export https_proxy=http://127.0.0.1:{self.proxy.server_address[1]}; {line}", status, user)

    def reboot(self):
        self.machine.__exit__()
        self.machine.__enter__()

    def seconds_until_closed(self, connection, script):
        with ThreadPoolExecutor() as pool:
            began, command = time.monotonic(), pool.submit(self.type, script)
            eventually(lambda: not echoes(connection), "the connection to close", timeout=TIMEOUT)
            seconds = time.monotonic() - began
            command.result()
        return seconds

    def traces(self):
        places = "/opt /var/lib /usr/local /etc/systemd/system"
        return self.machine.run(f"find {places} -name '*pico*' -prune; grep -h pico /etc/passwd /etc/group || :")


class AdministratorTests(MachineTestCase):
    def test_commands_on_the_page_for_administrators_run_as_written(self):
        company, page = Company(self, "example.com"), "howto/for-administrators.md"
        self.paste(company.line(name="acme/hq"))
        company.ask_for_both("acme/hq")
        steps = parse_page(page, (DOCS / page).read_text(), on_systemd=True)
        self.assertEqual(len(steps), (DOCS / page).read_text().count("pico service ") + 2)
        for step in steps:
            self.assertIsInstance(step, Command)
            output = self.type(step.text)
            self.assertTrue(not step.expected or matches(step.expected, output), f"{step.location}: {output}")
        self.assertEqual(self.traces(), "")

    def test_two_fleets_share_a_machine_behind_a_proxy(self):
        first, second = Company(self, "example.com"), Company(self, "example.org")
        line = first.line()
        self.assertIn("is a range of addresses", self.paste(f"{line[:-1]} --target 10.0.5.1-20)", 2))
        self.assertEqual((self.traces(), first.fleet("invitations")["invitations"][0]["used"]), ("", 0))
        for host, pasted in (("example.com", line), ("example.org", second.line())):
            printed = self.paste(pasted).splitlines()
            self.assertEqual(printed[3:], [f"connected to {host} as hq, version {__version__}"])
        for company in (first, second):
            company.ask_for_both("hq", "--public")
        other, db = second.connect("db"), first.connect("db")

        self.assertIn(f"sudo {_SECOND}/pico service restart", self.type("sudo pico service restart", 2))
        status = self.type("sudo pico service status")
        self.assertEqual(status.count("waiting for you: router → 10.0.5.2:22"), 2)
        self.assertEqual(status.count("/pico service allow 10.0.5.2:22\n"), 2)
        self.assertIn("run this as root", self.type(f"{_FIRST}/pico service allow localhost", 1))
        reach = (
            f"find {_FIRST} {_SECOND} /etc/systemd/system ! -type l -writable; cat {_SECOND}/*.* /var/lib/pico-*org/*"
        )
        self.assertEqual(self.machine.try_run(f"runuser -u pico-example-com -- sh -c '{reach}'").stdout, "")

        service = f"sudo {_FIRST}/pico service"
        self.type(f"{service} allow 10.0.5.2:22")
        router = first.connect("router", 5)
        self.assertLess(self.seconds_until_closed(router, f"{service} disallow 10.0.5.2:22"), 5)
        self.assertIn("10.0.5.0/24:5432", self.type(f"{service} disallow 10.0.5.7:5432", 1))
        self.assertEqual((echoes(db), second.try_to_connect("router")), (True, None))

        with ThreadPoolExecutor() as pool:
            restart = pool.submit(self.type, f"{service} restart")
            eventually(lambda: not first.try_to_connect("db"), "the agent to stop", interval=0.2)
            db = first.connect("db", 10)
            restart.result()

        self.type(f"{service} allow 10.0.5.2:22 --for 1h; {service} disallow 10.0.5.0/24:5432")
        program = self.machine.run(f"readlink {_FIRST}/python")
        self.assertIn("already joined as hq", self.paste(first.line(name="another"), 1))
        self.machine.run("systemctl stop pico-example-com; userdel pico-example-com; useradd -r taken")
        self.machine.run(f"rm -r {_FIRST}/runtime-*/lib /etc/systemd/system/pico-example-com.service")
        self.assertRegex(self.paste(line), "^pico: your limits .* are kept(.|\n)*\nconnected to example.com .*\n$")
        router = first.connect("router")
        self.assertEqual((first.try_to_connect("db"), self.machine.run(f"readlink {_FIRST}/python")), (None, program))

        self.assertLess(self.seconds_until_closed(router, f"{service} uninstall"), 5)
        self.assertEqual([each[2] for each in first.events()], [None, "withdrawn"])
        self.assertNotIn("example-com", self.traces())
        self.assertIn("connected to example.org", self.type("sudo pico service status"))
        self.assertIn("invitation used", self.paste(line, 1))
        self.assertNotIn("example-com", self.traces())
        self.paste(first.line("--replace"))
        first.connect("db")
        self.assertTrue(echoes(other))

        findings = self.type("sudo pico doctor")
        self.assertRegex(findings, "warn +pico-example-org +waiting for you: router")
        self.assertIn(f"if you agree, run: sudo {_SECOND}/pico service allow 10.0.5.2:22", findings)
        self.assertIn(f"run: sudo {_FIRST}/pico doctor", self.type("pico doctor", 1))
        second.node.program.kill()
        eventually(lambda: self.machine.try_run("pico service status").returncode, "the status", interval=1)
        self.assertIn("not connected to example.org: ", self.type(f"sudo {_SECOND}/pico service status", 1))
        self.assertRegex(self.type("sudo pico doctor", 1), "fail +pico-example-org +not connected")
        self.type(f"sudo {_FIRST}/pico doctor")

    def test_timed_target_ends_on_time_across_a_restart_a_reboot_and_an_update_and_when_the_clock_is_set_back(self):
        company = Company(self, "example.com")
        self.paste(company.line())
        company.ask_for_both("hq", "--public")
        for_linux("90.0.0")  # This takes long only the first time.
        self.type("sudo pico service allow 10.0.5.2:22 --for 150s")
        (timed,) = json.loads(self.type("sudo pico service status -o json"))[0]["timed_targets"]
        for step in (lambda: self.type("sudo pico service restart"), self.reboot, lambda: company.update("90.0.0")):
            step()
            router = company.connect("router")
        db = company.connect("db")
        eventually(lambda: not echoes(router), "the end", timeout=TIMEOUT)
        self.assertTrue(0 <= time.time() - timed["end"] < 5, time.time() - timed["end"])
        self.assertTrue(echoes(db))

        self.machine.run(_FAKE_CLOCK)
        self.type("sudo pico service restart; sudo pico service allow 10.0.5.2:22 --for 1h")
        router = company.connect("router")
        self.assertLess(self.seconds_until_closed(router, "echo -5 | sudo tee /etc/faketimerc"), 5)
        self.machine.run("echo +0 >/etc/faketimerc; systemctl restart pico-example-com")
        company.connect("db")
        self.assertIsNone(company.try_to_connect("router"))
        kinds = [
            ("target.allowed", None),
            ("target.ended", "expired"),
            ("target.allowed", None),
            ("target.ended", "clock"),
        ]
        self.assertEqual(company.events(), [(kind, "10.0.5.2:22", reason) for kind, reason in kinds])
        log = self.type("sudo pico service logs -n 200")
        self.assertRegex(log, r"(?s)because its time is over.*has allowed 10.0.5.2:22 until.*clock was set back")


class OtherAccountTests(MachineTestCase):
    def test_user_who_may_not_use_sudo_gets_a_user_service_but_a_wrong_password_installs_nothing(self):
        company = Company(self, "example.com")
        line = company.line()
        self.machine.run("echo ada:right | chpasswd; echo 'ada ALL=(ALL) ALL' >/etc/sudoers.d/ada")
        printed = self.paste(f"export DISPLAY=:0 SUDO_ASKPASS=/usr/bin/whoami; {line}", 1)
        self.assertEqual(("password" in printed, self.machine.run("find /home /opt -name '*pico*'")), (True, ""))

        self.machine.run("loginctl enable-linger bob; systemctl start user@$(id -u bob)")
        self.assertRegex(self.paste(line, user="bob"), "runs as you(.|\n)*\nconnected to example.com .*\n$")
        company.ask_for_both("hq", "--public")
        self.type("~/.local/bin/pico service allow 10.0.5.2:22 --for 1h", user="bob")
        company.connect("router")
        self.type("~/.local/bin/pico doctor && ~/.local/bin/pico service uninstall", user="bob")
        self.assertEqual(self.machine.run("find /home /opt -name '*pico*'"), "")

    def test_without_systemd_the_printed_command_runs_the_agent_as_its_account(self):
        company = Company(self, "example.com")
        self.machine.run("mv /run/systemd/system /run/systemd/hidden")
        command = self.paste(company.line()).splitlines()[-1].partition("run: ")[2]
        with ThreadPoolExecutor() as pool:
            agent = pool.submit(self.machine.try_run, command)
            try:
                eventually(lambda: not self.machine.try_run("pico service status").returncode, "the agent", interval=1)
                company.ask_for_both("hq", "--public")
                db = company.connect("db")
                self.assertEqual(self.machine.run("stat -c %U /var/lib/pico-*/status.json"), "pico-example-com\n")
            finally:
                self.type("sudo pico service uninstall")
            self.assertIn("has been removed", agent.result().stderr)
        self.assertEqual((echoes(db), self.traces()), (False, ""))


class FormerInstallationTests(MachineTestCase):
    def test_installation_by_0_3_0_keeps_working_updating_and_repairing(self):
        company = Company(self, "example.com", FORMER)
        line = company.line()
        self.paste(line)
        eventually(lambda: company.fleet("show", "hq")["targets"], "the agent's report", interval=1)
        company.ask_for_both("hq", "--public")
        self.machine.run("rm -r /usr/local/lib/pico/runtime-*/lib/python*/json")
        self.paste(line)
        company.update("90.0.0")
        company.connect("db")

        script = {"install.sh": (STANDALONE / "install.sh").read_bytes()}
        publish(company.releases, "91.0.0", {**for_linux("91.0.0"), **script})
        newer = company.line("--release=91.0.0", "--replace", "--target=localhost")
        unit = self.machine.run("cat /etc/systemd/system/pico-agent.service")
        self.assertIn("already joined as hq", self.paste(newer, 1))
        self.assertEqual(self.type("pico --version"), "pico 0.3.0\n")
        self.assertRegex(self.paste(f"{newer[:-1]} --replace)"), "connected to example.com as hq; targets: 10.0.5.0")
        self.assertEqual(self.machine.run("cat /etc/systemd/system/pico-agent.service; ls /opt"), unit)
        self.assertEqual(self.type("pico --version"), "pico 91.0.0\n")
        self.assertRegex(self.type("sudo pico doctor"), r"^ok +pico-agent.service +connected.*\nagent: \d+ ok\n$")

        change = "pico service install agent managed --target 10.0.5.2:22"
        self.assertIn("would lose its update keys", self.type(change, 1, "root"))
        self.assertIn("User=ada", self.type(f"{change} --update-key '{company.key}'", user="root"))
        company.connect("router")
        self.assertNotIn("OOMPolicy", self.type(f"sudo {change} --update-key="))
        router = company.connect("router")

        second = Company(self, "example.org")
        self.paste(second.line())
        self.assertIn("several agents", self.type("sudo pico service uninstall", 2))
        self.assertLess(self.seconds_until_closed(router, "sudo pico service uninstall agent"), 5)
        self.assertIn("connected to example.org", self.type("sudo pico service status"))
