"""The file, the secret and the archives of ``pico service install server``."""

from __future__ import annotations

import shutil
import signal

from tests.system import killing
from tests.systemd.case import PICO, UserCase
from tests.unit.net.tls import Authority

_INSTALL = (
    "service install server --domain example.com --proxy.tls.cert=example.com.pem --proxy.tls.key=example.com.key"
)


class ServerFileTests(UserCase):
    def setUp(self):
        super().setUp()
        self.shell = self.machine.run
        authority = Authority()
        home = self.machine.root.inside("/home/ada")
        authority.write_files(home, "example.com", "*.example.com")
        (home / "ca.pem").write_bytes(authority.certificate)
        self.shell("chown ada /home/ada/*.pem /home/ada/*.key")

    def attempt(self, arguments):
        return self.machine.try_run(f"cd /home/ada; SUDO_UID=1000 {PICO} {arguments}")

    def issue_token(self):
        return self.by_sudo("token issue --all-tenants --endpoint '*' --right connect --right fleet").strip()

    def status_of(self, token):
        curl = "curl -s -o /dev/null -w '%{http_code}' --cacert /home/ada/ca.pem --resolve example.com:443:127.0.0.1"
        return self.shell(f"{curl} -H 'Authorization: Bearer {token}' https://example.com/_pico/fleet/agents")

    def open_ports(self):
        """Return the TCP ports that other machines can reach."""
        lines = [line.split() for line in self.shell("cat /proc/net/tcp /proc/net/tcp6").splitlines()]
        addresses = [words[1].split(":") for words in lines if words[3] == "0A"]
        return {int(port, 16) for host, port in addresses if not int(host, 16)}

    def test_server_has_a_file_that_later_commands_change_and_never_lose(self):
        self.assertLess(len(self.by_sudo(_INSTALL).splitlines()), 5)
        self.assertEqual(self.shell("stat -c '%U %a' /etc/pico/*"), "ada 600\nada 600\n")
        self.assertEqual(self.open_ports(), {80, 443, 4000})
        token = self.issue_token()
        self.assertEqual(self.status_of(token), "200")
        self.assertIn("ready", self.by_sudo("status"))

        file = self.machine.root.inside("/etc/pico/pico.yaml")
        file.write_bytes("# Zürich\n\t\n".encode("cp1252") + file.read_bytes().partition(b"\n")[2])
        self.assertIn("now in former_domains", self.by_sudo("service install server --domain example.org"))
        before = self.shell("cat /etc/pico/pico.yaml")
        self.assertIn("previous service is restored", self.attempt("service install server --proxy.tls.key=/x").stderr)
        self.assertEqual(self.shell("cat /etc/pico/pico.yaml"), before)
        self.shell("echo 'log: {level: debug}' > /home/ada/other.yaml; systemctl start pico-server")
        self.assertIn("would lose its domain example.org", self.attempt("service install -c other.yaml").stderr)
        self.assertEqual(self.status_of(token), "200")

        self.by_sudo("backup pico.backup")
        self.assertIn("  /etc/pico/secret\n  /var/lib/pico\n", self.by_sudo("service uninstall server"))
        self.shell("rm -r /etc/pico /var/lib/pico /home/ada/example.com.*")
        self.assertIn("pico database accept", self.by_sudo("service install server --from - < pico.backup"))
        self.assertEqual(self.status_of(token), "200")
        self.assertEqual(self.shell("find /etc/pico /var/lib/pico ! -user ada"), "")
        self.by_sudo("database accept")

        self.by_sudo("keys rotate")
        self.assertEqual(self.status_of(token), "200")
        self.by_sudo("keys retire --yes")
        self.assertEqual((self.status_of(token), self.status_of(self.issue_token())), ("401", "200"))

    def install_killed(self, arguments):
        """Repeat a command until it has been killed once at each of its steps."""
        python = "/home/ada/.local/share/uv/tools/pico-proxy/bin/python"
        self.shell("rm -f /root/steps")
        command = f"cd /home/ada; SUDO_UID=1000 {python} /opt/killing.py /root/steps {arguments}; exit $?"
        while (done := self.machine.try_run(command)).returncode == 128 + signal.SIGKILL:
            pass
        self.assertEqual(done.returncode, 0, done.stderr)
        steps = self.shell("cat /root/steps").splitlines()
        print(f"pico {arguments}: killed {len(steps)} times")
        self.assertGreater(len(steps), 5)

    def test_installation_can_be_repeated_wherever_it_is_killed(self):
        shutil.copy(killing.__file__, self.machine.root.inside("/opt"))
        self.install_killed(_INSTALL)
        token = self.issue_token()
        self.assertEqual(self.status_of(token), "200")
        self.by_sudo("backup pico.backup")
        self.by_sudo("service uninstall server")
        self.shell("rm -r /etc/pico /var/lib/pico")
        self.install_killed("service install server --from pico.backup")
        self.assertEqual(self.status_of(token), "200")
        self.assertEqual(self.shell("find /etc/pico /var/lib/pico ! -user ada ! -name '.*'"), "")
        self.assertEqual(self.shell("systemctl is-enabled pico-server"), "enabled\n")

    def test_server_with_only_flags_gets_a_file_and_keeps_its_tokens_and_its_host_key(self):
        self.shell("mkdir /etc/pico; echo '# mine' > /etc/pico/pico.yaml")
        self.by_sudo(_INSTALL)
        self.assertEqual(self.shell("cat /etc/pico/*"), "# mine\n")
        token = self.issue_token()
        host_key = "journalctl -u pico-server | grep -o 'SHA256:[^ ]*' | tail -1"
        before = self.shell(host_key)
        self.assertIn("SHA256", before)
        self.shell("rm /etc/pico/pico.yaml")
        self.by_sudo("service install server")
        self.assertIn("cert: /home/ada/example.com.pem", self.shell("cat /etc/pico/pico.yaml"))
        self.assertEqual(self.status_of(token), "200")
        self.assertEqual(self.shell(host_key), before)
