"""``pico service`` from a user's ``uv tool install``, and the secrets and state of the packaged agent unit."""

from __future__ import annotations

import json
import shlex
import shutil

from tests.system.processes import eventually
from tests.systemd.case import PACKAGE, PICO, MachineCase, UserCase

_AGENT = "listeners: [{endpoint_id: shop, addr: 4000, access: [{password_file: %s}]}%s]\n"


class ServiceCommandTests(UserCase):
    def test_home_server_starts_at_boot_and_keeps_its_links(self):
        self.assertIn("runs as ada", self.by_sudo("service install server --proxy.bind-addr=127.0.0.1:80"))
        self.machine.run("systemctl start user@1000.service")
        install = "pico service install agent http shop 4000 2>&1"
        self.assertIn("run: sudo loginctl enable-linger ada", self.as_ada(install))
        self.machine.run("loginctl enable-linger ada")
        self.assertNotIn("enable-linger", self.as_ada(install))
        self.as_ada("mkdir -p .config/pico; (umask 077; echo otter > password)")
        self.as_ada(f"echo {shlex.quote(_AGENT % ('/home/ada/password', ''))} > .config/pico/agent.yaml")
        printed = self.as_ada("pico service install")
        self.assertIn("wrote /home/ada/.config/systemd/user/pico-agent.service", printed)
        self.assertNotIn("otter", printed)
        url = "http://shop.localhost/hello.txt"
        self.wait_for(200, "-u :otter", url)
        self.assertIn("/hello.txt", self.as_ada("pico requests"))
        self.as_ada("pico doctor -c .config/pico/agent.yaml")
        link = self.as_ada("pico link shop").strip()

        self.machine.__exit__()
        self.machine.__enter__()
        self.machine.run("systemd-run --quiet python3 -m http.server 4000 --directory /root/pages")
        self.wait_for(401, url=url)
        self.wait_for(303, url=link)
        states = {each["unit"]: each["state"] for each in json.loads(self.as_ada("pico service status -o json"))}
        self.assertEqual(states, {"pico-agent.service": "active", "pico-server.service": "active"})

        self.as_ada("echo beaver > password; systemctl --user reload pico-agent")
        self.wait_for(200, "-u :beaver", url)
        failed = self.as_ada("rm password; pico service restart agent", check=False)
        self.assertIn("see 'pico service logs agent'", failed.stderr)
        restarted = self.as_ada("(umask 077; echo seal > password); pico service restart agent")
        self.assertEqual(restarted, "restarted pico-agent.service\n")
        self.wait_for(200, "-u :seal", url)
        self.assertIn("run this command with sudo", self.as_ada("pico service restart server", check=False).stderr)
        self.assertIn("ready: proxy", self.by_sudo("service logs server"))
        self.as_ada("pico service uninstall agent; test -e .local/state/pico/access/key")
        self.wait_for(502, url=url)

    def test_gateway_starts_at_boot_and_opens_its_addresses_again(self):
        self.by_sudo("service install server")
        self.by_sudo("service install agent http shop 4000")
        self.by_sudo("service install forward gateway")
        self.wait_for(200, url="http://shop.localhost:7000/hello.txt")
        address = json.loads(self.machine.run("curl -fsS -X PUT localhost:7000/addresses/shop"))
        url = "http://{host}:{port}/hello.txt".format(**address)
        self.wait_for(200, url=url)
        saved = "grep -rqs --include='gateway-*.json' shop /home/ada/.local/state /var/lib"
        eventually(lambda: self.machine.try_run(saved).returncode == 0, "the address to be saved")

        self.machine.__exit__()
        self.machine.__enter__()
        self.machine.run("systemd-run --quiet python3 -m http.server 4000 --directory /root/pages")
        self.wait_for(200, url=url)

    def test_failed_installation_restores_the_service_and_root_runs_no_user_files(self):
        self.by_sudo("service install server")
        failed = self.machine.try_run(f"cd /; SUDO_UID=1000 {PICO} service install server --log.level=loud")
        self.assertIn("'loud' is not valid", failed.stderr)
        self.assertIn("the previous service is restored", failed.stderr)
        self.wait_for(502)
        refused = self.machine.try_run(f"{PICO} service install agent 4000")
        self.assertIn("the service would run as root, but another user can change /home/ada", refused.stderr)
        self.assertFalse(self.machine.root.inside("/etc/systemd/system/pico-agent.service").exists())

    def test_service_keeps_its_variables_and_secrets_without_its_directory_and_ends_on_purpose(self):
        self.by_sudo("service install server")
        token = shlex.quote("""--connect.token-command=sh -c 'echo "$0" "$HTTPS_PROXY" >~/seen; echo t' 'ot"ter\\$`'""")
        install = f"HTTPS_PROXY=http://a:otter@proxy:3128 SUDO_UID=1000 {PICO} service install agent http shop 4000"
        run = self.machine.run
        run(f"mkdir /srv/gone; cd /srv/gone; {install} {token}; rmdir /srv/gone; rm -f /home/ada/seen")
        run("systemctl restart pico-agent")
        self.wait_for(200)
        self.assertEqual(run("cat /home/ada/seen"), 'ot"ter\\$` http://a:otter@proxy:3128\n')
        self.assertNotRegex(self.as_ada("systemctl cat pico-agent; systemctl show pico-agent"), "ot.*ter@|ter.*`")
        self.assertEqual(run("stat -c %a /etc/systemd/system/pico-agent.env"), "600\n")

        self.assertIn("User=ada", run(f"cd /; {PICO} service install agent http shop 4000"))
        self.assertIn("a:otter@proxy", run("cat /etc/systemd/system/pico-agent.env"))
        run(f"cd /; HTTPS_PROXY= {PICO} service install agent http shop 4000 --ttl 3s")
        ended = "inactive\n", "failed\n"
        eventually(lambda: self.machine.try_run("systemctl is-active pico-agent").stdout in ended, "the agent to end")
        self.assertEqual(run("systemctl show --value --property=NRestarts pico-agent"), "0\n")
        run("test ! -e /etc/systemd/system/pico-agent.env")


class PackagedAgentTests(MachineCase):
    def test_private_files_state_and_commands_work_under_the_unit(self):
        shutil.copy(PACKAGE, self.machine.root.inside("/root/pico.deb"))
        self.boot()
        run, folder = self.machine.run, "/etc/pico/agents"
        run(f"dpkg --install pico.deb; mkdir {folder}/home; umask 077; echo otter | tee {folder}/home{{.password,/b}}")
        file = self.machine.root.inside(f"{folder}/home.yaml")
        blog = f", {{endpoint_id: blog, addr: 4000, access: [{{password_file: {folder}/home/b}}]}}"
        file.write_text(_AGENT % (f"{folder}/home.password", blog))
        run("systemctl start pico.service pico-agent@home.service")
        self.wait_for(200, "-u :otter")
        self.wait_for(200, "-u :otter", "http://blog.localhost:8000/hello.txt")
        self.assertIn("/hello.txt", run("HOME=/root pico requests"))
        run(f"HOME=/root pico doctor -c {folder}/home.yaml")
        link = run("HOME=/root pico link shop").strip()
        run("systemctl restart pico-agent@home.service")
        self.wait_for(303, url=link)
        run("HOME=/root pico link end shop")
        self.wait_for(403, url=link)

        file.write_text(_AGENT % (f"{folder}/home.password", ""))
        run("systemctl reload pico-agent@home.service")
        self.wait_for(502, url="http://blog.localhost:8000/")
        run(f"echo beaver > {folder}/home.password")
        self.assertIn("has changed since systemd has read it", self.machine.try_run("pico reload --agent").stderr)

        run("install -m 600 /etc/pico/agents/home.password /etc/pico/elsewhere")
        file.write_text(_AGENT % ("/etc/pico/elsewhere", ""))
        checked = self.machine.try_run(f"pico config check {folder}/home.yaml")
        self.assertIn("LoadCredential=elsewhere:/etc/pico/elsewhere", checked.stderr)

    def test_identity_of_root_reaches_the_packaged_unit_and_the_service_of_a_user(self):
        shutil.copy(PACKAGE, self.machine.root.inside("/root/pico.deb"))
        self.boot()
        run = self.machine.run
        run("dpkg --install pico.deb; useradd --create-home --uid=1000 ada")
        self.machine.root.inside("/etc/pico/pico.yaml").write_text(
            f"upstream: {{auth: {{hmac_secret_key: {'k' * 32}}}}}\nfleet: {{url: 'http://localhost:8001'}}\n"
        )
        self.machine.root.inside("/etc/pico/agents/home.yaml").write_text("listeners: [shop/4000]\n")
        run("systemctl start pico.service")
        invitation = json.loads(run("HOME=/root pico fleet invite home --endpoint '*' -o json"))["invitation"]
        run(f"HOME=/root pico join {invitation}; systemctl start pico-agent@home.service")
        self.wait_for(200)
        run("cd /; HOME=/root SUDO_UID=1000 pico service install agent http blog 4000")
        self.wait_for(200, url="http://blog.localhost:8000/hello.txt")
        run("ls /var/lib/pico-agent/home/identity-*.json /home/ada/.local/state/pico/identity-*.json")
