"""Types the README's commands into terminals on two fresh machines with systemd: ``make test-readme``.

Nothing on the machines is prepared, and no command is repeated.
"""

from __future__ import annotations

import json
import re

from pico import __version__
from tests.platforms.readme import add_user, read_path
from tests.platforms.releases import losing_no_request, write_for_linux
from tests.platforms.world import PRIVATE_HOST, PRIVATE_PORT, SERVER, Terminal, WorldTestCase
from tests.system.processes import eventually

_CUSTOMER = "192.0.2.20"


class ReadmeTests(WorldTestCase):
    def test_nine_commands_lead_to_the_private_service_of_a_customer_which_stays_up_through_an_upgrade(self):
        self.start_world()
        server = self.boot("release/standalone/server.tar", SERVER)
        customer = self.boot("no-python.tar", _CUSTOMER)
        add_user(customer.root)
        self.start_private_service(customer, "acme")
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

        self.assertIn("connect", server.try_run(f"curl -sS http://{PRIVATE_HOST}:{PRIVATE_PORT}").stderr)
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
