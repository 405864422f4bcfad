"""The installed package under systemd."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from pico import __version__
from tests.manual.output import matches
from tests.manual.page import Command, File, parse_page
from tests.system.case import SystemTestCase
from tests.system.processes import ROOT, eventually
from tests.systemd.machine import Machine
from tests.unit.node.fleet.releases import publish

#: Tar file of a Debian system with systemd, and the path of the package.
SYSTEMD_ROOT, PACKAGE = os.environ.get("SYSTEMD_ROOT", ""), os.environ.get("PACKAGE", "")

#: Path of the package of an earlier version, whose nodes must restart for an upgrade.
FORMER_PACKAGE = os.environ.get("FORMER_PACKAGE", "")

#: Path of the package of an earlier version, whose nodes an upgrade replaces in place.
REPLACEABLE_PACKAGE = os.environ.get("REPLACEABLE_PACKAGE", "")

_AGENT = """
connect: {url: "http://localhost:8001"}
listeners: [{endpoint_id: my-app, addr: "4000"}]
connections: 2
"""

#: What readers of the page have made before.
_PREPARE = """
openssl req -x509 -newkey rsa -nodes -days 90 -subj /CN=localhost -addext subjectAltName=DNS:localhost \
    -keyout key.pem -out cert.pem 2> /dev/null
openssl rand -hex 32 > secret
mkdir pages && echo hello > pages/hello.txt
systemd-run --quiet python3 -m http.server 4000 --directory /root/pages
"""

#: The node makes the key of agents' tokens itself, and keeps it in its state.
_WITH_STATE = """
domain: example.com
proxy: {bind_addr: ":8000", public_url: "http://*.example.com:8000"}
"""

#: Sends requests, and records their statuses; 000 if there is none.
_KEEP_ASKING = """\
while sleep 0.05; do
    curl -s -o /dev/null -w "%{http_code}\\n" -H "x-pico-endpoint: my-app" http://localhost:8000/hello.txt
done >> /root/asked
"""


class UnitTests(SystemTestCase):
    if not SYSTEMD_ROOT or not PACKAGE:
        skip = "needs a clean root with systemd, and the package: make test-systemd"

    def setUp(self) -> None:
        super().setUp()
        machine = Machine(Path(SYSTEMD_ROOT), self.testbed.directory / "machine")
        shutil.copy(PACKAGE, machine.root.inside("/root/pico.deb"))
        self.machine = machine.__enter__()
        self.addCleanup(machine.__exit__)
        self.machine.run("dpkg --install pico.deb")

    def configure(self, text: str) -> None:
        self.machine.root.inside("/etc/pico/pico.yaml").write_text(text)

    def get(self, url: str) -> str:
        return self.machine.try_run(f"curl -ksS -H 'x-pico-endpoint: my-app' {url}/hello.txt").stdout

    def replace_package(self, path: str) -> None:
        """Remove the package under test, and install the package of an earlier version."""
        shutil.copy(path, self.machine.root.inside("/root/former.deb"))
        self.machine.run("dpkg --purge pico-proxy\ndpkg --install former.deb")

    def wait_for_requests(self, count: int) -> None:
        """Wait until the unit ``asking`` has finished this many more requests."""
        asked = self.machine.root.inside("/root/asked")
        eventually(asked.exists, "the first request")
        enough = asked.read_text().count("\n") + count
        eventually(lambda: asked.read_text().count("\n") >= enough, "more requests")

    def test_manual_leads_to_a_running_system(self) -> None:
        self.machine.run(_PREPARE)
        self.machine.root.inside("/etc/pico/agents/my-app.yaml").write_text(_AGENT)
        for step in parse_page("systemd.md", (ROOT / "docs/howto/systemd.md").read_text(), on_systemd=True):
            if isinstance(step, File):
                path = self.machine.root.inside(step.path)
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(step.text)
                self.machine.run("systemctl daemon-reload")  # as systemctl edit does
            elif isinstance(step, Command):
                output = self.machine.run(step.text)
                self.assertTrue(not step.expected or matches(step.expected, output), f"{step.location}: {output}")
        eventually(lambda: self.get("https://localhost:8000") == "hello\n", "the service to be reached")
        self.assertEqual(self.machine.run("systemctl --failed --quiet --plain"), "")

    def test_node_reads_private_files_and_binds_low_ports(self) -> None:
        self.machine.run(f"{_PREPARE}\ninstall -m 600 secret key.pem /etc/pico\ninstall -m 644 cert.pem /etc/pico")
        tls = "tls: {cert: cert.pem, key: key.pem}"
        self.configure(f"cluster: {{secret_keys_file: secret}}\nproxy: {{bind_addr: ':443', {tls}}}\n")
        self.machine.run("systemctl start pico.service")
        self.assertEqual(self.machine.run("pico doctor --config.path /etc/pico/pico.yaml | grep -v ^node: || true"), "")
        process = self.machine.run("cat /proc/$(systemctl show -P MainPID pico.service)/status")
        self.assertNotIn("Uid:\t0", process)
        # Other private files are found before the node fails.
        self.machine.run("install -m 600 secret /etc/pico/other")
        self.configure("cluster: {secret_keys_file: /etc/pico/other}\n")
        checked = self.machine.try_run("pico config check /etc/pico/pico.yaml")
        self.assertIn("pico.service cannot read /etc/pico/other", checked.stderr)

    def test_release_is_published_for_the_account_of_the_service_without_a_restart(self) -> None:
        publish(self.machine.root.inside("/root/built"), __version__)
        self.configure(_WITH_STATE)
        self.machine.run("systemctl start pico.service")
        said = self.machine.run(f"umask 077; pico fleet publish built/{__version__}")
        self.assertIn(f"now published in /var/lib/pico/releases/{__version__}", said)
        self.assertIn("/install.sh", self.machine.run("pico fleet invite hq --endpoint '*' --target db"))
        owners = self.machine.run("find /var/lib/pico/ -printf '%U\\n' | sort -u").split()
        self.assertEqual((len(owners), "0" in owners), (1, False))

    def test_reload_and_restart_drop_no_request(self) -> None:
        self.machine.run(f"{_PREPARE}\nsystemctl start pico-proxy.socket pico-upstream.socket pico.service")
        self.machine.root.inside("/etc/pico/agents/my-app.yaml").write_text(_AGENT)
        self.machine.run("systemctl start pico-agent@my-app.service")
        eventually(lambda: self.get("http://localhost:8000") == "hello\n", "the service to be reached")
        pid = self.machine.run("systemctl show -P MainPID pico.service")
        self.machine.run("systemctl reload pico.service")
        self.assertEqual(self.get("http://localhost:8000"), "hello\n")
        self.assertEqual(self.machine.run("systemctl show -P MainPID pico.service"), pid)
        self.configure("log: {level: loud}\n")
        self.assertEqual(self.machine.try_run("systemctl reload pico.service").returncode, 1)
        self.assertIn("log.level: 'loud' is not valid", self.machine.run("journalctl -u pico.service"))
        self.assertEqual(self.get("http://localhost:8000"), "hello\n")
        self.configure("")
        self.machine.run("systemctl restart --no-block pico.service")
        for _ in range(20):
            self.assertEqual(self.get("http://localhost:8000"), "hello\n")

    def test_upgrade_and_changed_settings_close_no_connection(self) -> None:
        self.machine.run(f"{_PREPARE}\nsystemctl start pico.service")
        self.machine.root.inside("/etc/pico/agents/my-app.yaml").write_text(_AGENT)
        # The package restarts its own agents, which takes longer than requests wait.
        self.machine.run("systemd-run --quiet pico agent start --config.path /etc/pico/agents/my-app.yaml")
        eventually(lambda: self.get("http://localhost:8000") == "hello\n", "the service to be reached")
        pid = self.machine.run("systemctl show -P MainPID pico.service")
        self.machine.root.inside("/root/ask").write_text(_KEEP_ASKING)
        self.machine.run("systemd-run --quiet --unit=asking bash /root/ask")
        self.machine.run("dpkg --install pico.deb")
        self.configure("cluster: {node_expiry: 61s}\nproxy: {bind_addr: ':8000'}\n")
        self.machine.run("systemctl reload pico.service")
        self.assertEqual(self.machine.run("journalctl -u pico.service").count("another process serves"), 2)
        self.configure("proxy: {tls: {cert: /missing}}\n")
        self.assertEqual(self.machine.try_run("systemctl reload pico.service").returncode, 1)
        reason = "nothing has changed, because the new process did not start: proxy.tls.key: missing"
        self.assertIn(reason, self.machine.run("journalctl -u pico.service"))
        self.machine.run("systemctl stop asking.service")
        self.assertEqual(self.machine.run("systemctl show -P MainPID pico.service"), pid)
        self.assertEqual(self.machine.run("sort asked | uniq -c | awk '{print $2}'"), "200\n")

    def test_upgrade_from_an_earlier_version_keeps_configuration_and_state(self) -> None:
        self.replace_package(FORMER_PACKAGE)
        self.machine.run(_PREPARE)
        self.configure(_WITH_STATE)
        self.machine.run("systemctl start pico.service")
        token = self.machine.run("grep -o 'connect.token [^ ]*' /var/lib/private/pico/agent-command").split()[1]
        agent = f"pico agent http my-app 4000 --connect.url http://localhost:8001 --connect.token {token}"
        self.machine.run(f"systemd-run --quiet {agent}")
        ask = "curl -sS -H 'Host: my-app.example.com' http://localhost:8000/hello.txt"
        eventually(lambda: self.machine.try_run(ask).stdout == "hello\n", "the service to be reached")
        before = self.machine.run("systemctl show -P MainPID pico.service")
        self.machine.run("dpkg --force-confold --install pico.deb")
        after = self.machine.run("systemctl show -P MainPID pico.service")
        self.assertNotEqual(after, before)
        eventually(lambda: self.machine.try_run(ask).stdout == "hello\n", "the agent to return with its old token")
        # From now on, nothing needs a restart.
        self.machine.run("dpkg --install pico.deb")
        self.assertEqual(self.machine.run(ask), "hello\n")
        self.assertEqual(self.machine.run("systemctl show -P MainPID pico.service"), after)

    def test_upgrade_in_place_from_an_earlier_version_loses_no_request(self) -> None:
        self.replace_package(REPLACEABLE_PACKAGE)
        self.machine.run(f"{_PREPARE}\nsystemctl start pico.service")
        self.machine.root.inside("/etc/pico/agents/my-app.yaml").write_text(_AGENT)
        self.machine.run("systemd-run --quiet pico agent start --config.path /etc/pico/agents/my-app.yaml")
        eventually(lambda: self.get("http://localhost:8000") == "hello\n", "the service to be reached")
        pid = self.machine.run("systemctl show -P MainPID pico.service").strip()
        (worker,) = self.machine.run(f"cat /proc/{pid}/task/{pid}/children").split()
        self.machine.root.inside("/root/ask").write_text(_KEEP_ASKING)
        self.machine.run("systemd-run --quiet --unit=asking bash /root/ask")
        self.wait_for_requests(20)
        self.machine.run("dpkg --install pico.deb")
        eventually(lambda: self.machine.try_run(f"kill -0 {worker}").returncode, "the old process to exit", timeout=90)
        self.wait_for_requests(20)
        self.machine.run("systemctl stop asking.service")
        self.assertEqual(self.machine.run("systemctl show -P MainPID pico.service").strip(), pid)
        self.assertNotIn("Traceback", self.machine.run("journalctl -u pico.service"))
        statuses = self.machine.run("cat asked").split()
        self.assertEqual(set(statuses), {"200"})
        print(f"0 of {len(statuses)} requests failed", flush=True)
