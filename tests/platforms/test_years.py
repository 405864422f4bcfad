"""The years of the README's server, on machines with systemd, and with the manual's commands: ``make test-years``.

All agents are installed services of version 0.4.0. Nothing is typed at a customer's machine after its line.
"""

from __future__ import annotations

import json
import re
import shutil
import sys
from html import unescape

import yaml

from tests.platforms.case import FILES, STANDALONE, TIMEOUT
from tests.platforms.readme import HOME, USER, add_user
from tests.platforms.releases import LINUX, losing_no_request
from tests.platforms.world import SERVER, WORLD, Terminal, WorldTestCase
from tests.system.postgres import PostgreSQL
from tests.system.processes import eventually

#: The release 0.4.0.
_FORMER = FILES / "35d4b511/standalone"

_OLD = "example.com"
_NEW = "example.org"
_PROVIDER_HOST = "id.example.net"

_PROVIDER = """
import sys
from oidc_provider_mock import User, app
people = [User(sub="sam", claims={"email": "sam@example.com", "email_verified": True})]
app(user_claims=people).run(sys.argv[1], 8443, debug=False, ssl_context=tuple(sys.argv[2:]))
"""

_STAFF_RULE = {"allow": ["sam@example.com"], "tenants": "all", "endpoints": ["*"], "rights": ["connect", "fleet"]}


class Computer:
    """A machine whose user has the current release in ``dist``, and 0.4.0 in ``former``."""

    def __init__(self, case, address, *, has_releases=True):
        self.address = address
        self.machine = case.boot("server.tar", address)
        self.home = self.machine.root.inside(HOME)
        add_user(self.machine.root)
        for name, release in {"dist": STANDALONE, "former": _FORMER}.items() if has_releases else ():
            (self.home / name).mkdir()
            for file in ("install.sh", "install.ps1", "SHA256SUMS", "release.json", LINUX):
                shutil.copy(release / file, self.home / name)
        self._terminal = Terminal(case, self.machine)
        case.addCleanup(self.show_log)

    def type(self, command):
        output = self._terminal.type(command)
        print(re.sub(r"(.{150}).+", r"\1…", f"{self.address}$ {command}\n{output}"), flush=True)
        return output

    def copy_to(self, other, *names):
        for name in names:
            shutil.copy(self.home / name, other.home)
            other.machine.run(f"chown {USER} {HOME}/{name}")

    def edit(self, **settings):
        path = self.machine.root.inside("/etc/pico/pico.yaml")
        path.write_text(yaml.safe_dump({**yaml.safe_load(path.read_text()), **settings}))
        return self.type("sudo pico reload")

    def show_log(self):
        print(f"--- the end of the log of {self.address}")
        print(self.machine.run("journalctl -u 'pico*' | grep -v ' 200 ' | tail -60"))


class YearsTests(WorldTestCase):
    def setUp(self):
        super().setUp()
        self.start_world()
        self.computers = []
        self.desk = self.computer()

    def computer(self, address="", **options):
        self.computers.append(Computer(self, address or f"192.0.2.{20 + len(self.computers)}", **options))
        return self.computers[-1]

    def test_server_lives_through_its_loss_growth_a_new_domain_new_keys_and_an_erasure(self):
        first = self.follow_readme("dist")
        rights = "--right connect --right fleet"
        token = first.type(f"sudo pico token issue --all-tenants --endpoint '*' --subject backend {rights}").strip()
        self.wait_for(token, "acme")
        self.assertNotIn("warning", first.type("sudo pico doctor"))
        with self.traffic(token, "acme"):
            self.add_login(first)
            self.sign_in(_OLD)
            self.back_up_daily(first)
            self.paste(self.invite(first, "globex"), "globex")
            self.wait_for(token, "globex")

        spare = self.rebuild(first, token)
        unused = self.invite(spare, "initech")
        with self.traffic(token, "acme", "globex"):
            servers = self.grow(spare)
            self.assertIn("globex/hq", self.desk.type("pico fleet list"))
            for server in servers:
                self.assertIn(f"https://{_NEW}/", server.edit(domain=_NEW, former_domains=[_OLD]))
            self.wait_for(token, "acme", _NEW)
            self.paste(unused, "initech")
            self.wait_for(token, "initech", _NEW)
            self.desk.type("pico logout")
            self.sign_in(_NEW)
            self.rotate(servers)
            renewed = spare.type(f"sudo pico token issue --all-tenants --endpoint '*' --subject backend {rights}")
        renewed = renewed.strip()
        with self.traffic(renewed, "acme", "initech"):
            for server in servers:
                self.assertIn("the former keys are retired", server.type("sudo pico keys retire --since 2026-03-01"))
            spare.type("sudo pico fleet erase globex --usage globex.csv")
            for server in servers:
                self.assertNotIn("hello", self.call(token, "acme", _NEW, server))
                self.assertNotIn("hello", self.call(renewed, "globex", _NEW, server))
            self.sign_in(_NEW)
        listed = json.loads(self.desk.type("pico fleet list -o json"))["agents"]
        found = [(each["tenant"], each["state"], each["version"]) for each in listed]
        self.assertEqual(found, [("acme", "online", "0.4.0"), ("initech", "online", "0.4.0")])

    def test_server_of_the_former_readme_reaches_three_nodes_with_its_tokens_and_its_agent(self):
        first = self.follow_readme("former")
        token = first.type("sudo pico token issue --tenant acme --endpoint api --right connect").strip()
        self.wait_for(token, "acme")
        unused = self.invite(first, "globex")
        first.type("sudo sh dist/install.sh dist")
        first.type("sudo pico service install server")
        self.wait_for(token, "acme")
        with self.traffic(token, "acme"):
            servers = self.grow(first)
            self.paste(unused, "globex")
        first.type("sudo systemctl stop pico-server")
        self.wait_for(token, "acme")
        later = servers[1].type("sudo pico token issue --tenant globex --endpoint api --right connect").strip()
        self.wait_for(later, "globex")

    def follow_readme(self, release):
        server = self.computer(SERVER)
        server.type(f"sudo sh {release}/install.sh {release}")
        server.type(f"sudo pico service install server --domain {_OLD}")
        server.type("ssh-keygen -t ed25519 -f ~/update-key")
        server.type("sudo pico fleet publish former --sign ~/update-key")
        self.paste(self.invite(server, "acme"), "acme")
        return server

    def invite(self, server, tenant):
        """Return the line for Linux."""
        rights = '--endpoint "*" --private --target 10.0.5.0/24 --expose api=http://10.0.5.7:8080'
        program = '--release 0.4.0 --update-key "$(cat ~/update-key.pub)"'
        said = server.type(f"sudo pico fleet invite {tenant}/hq {rights} {program}")
        return re.search(r"on Linux:\n +(.*)", said)[1]

    def paste(self, line, tenant):
        customer = self.computer(has_releases=False)
        self.start_private_service(customer.machine, tenant)
        customer.type(line)

    def add_login(self, server):
        self.resolver.addresses[_PROVIDER_HOST] = WORLD
        files = self.authority.write_files(self.testbed.directory, _PROVIDER_HOST)
        self.testbed.start("provider", [sys.executable, "-c", _PROVIDER, WORLD, *files]).wait_for_log("Running on")
        issuer = f"https://{_PROVIDER_HOST}:8443"
        server.edit(login={"issuer": issuer, "client_id": "pico", "client_secret": "secret", "staff": [_STAFF_RULE]})
        self.desk.type("sudo sh dist/install.sh dist")

    def sign_in(self, domain):
        """Sign in as Sam, whose browser is curl."""
        browser = "curl -fsSL --cookie /tmp/cookies --cookie-jar /tmp/cookies"
        run = self.desk.machine.run
        command = self.desk.machine.command(f"runuser --login {USER} -c 'pico login {domain} --browser'")
        login = self.testbed.start("login", command)
        link = login.wait_for_log(r"https://\S+")[0]
        form = run(f"rm -f /tmp/cookies; {browser} -o /dev/null -w '%{{url_effective}}' '{link}'")
        button = re.search(r'href="([^"]+)"[^>]*>Sign in<', run(f"{browser} --data sub=sam '{form}'"))
        run(f"{browser} '{unescape(button[1])}'")
        self.assertEqual(login.wait(), 0, login.log)

    def back_up_daily(self, server):
        recipient = server.type("age-keygen -o key.txt").split()[-1]
        install = "pico service install backup /var/backups/pico --encrypt-to"
        self.assertIn("nothing is installed", server.machine.try_run(f"{install} age1wrong").stderr)
        self.assertIn("a fleet with 1 agent", server.type(f"sudo {install} {recipient}"))
        self.assertRegex(server.machine.try_run(f"{install} age1wrong").stderr, "(?s)cannot encrypt.*previous timer")
        server.type("sudo pico service restart backup")
        self.assertIn("next backup: ", server.type("sudo pico service status backup"))
        _, latest = sorted(server.machine.root.inside("/var/backups/pico").iterdir())
        shutil.copyfile(latest, server.home / "pico.backup.age")
        self.assertIn("agents: 1", server.type("age -d -i key.txt pico.backup.age | pico restore --check -"))
        self.assertIn("no longer expect", server.type("sudo pico service uninstall backup"))

    def rebuild(self, lost, token):
        spare = self.computer()
        lost.copy_to(spare, "pico.backup.age", "key.txt", "update-key.pub")
        lost.machine.run("systemctl kill --signal=KILL pico-server; systemctl stop pico-server; rm -r /var/lib/pico")
        self.resolver.address = spare.address
        spare.type("sudo sh dist/install.sh dist")
        spare.type("age -d -i key.txt pico.backup.age | sudo pico service install server --from -")
        self.wait_for(token, "acme")
        eventually(
            lambda: "globex/hq" in spare.type("sudo pico fleet unknown"),
            "the later customer",
            timeout=TIMEOUT,
            interval=5,
        )
        spare.type("sudo pico fleet adopt globex/hq")
        spare.type("sudo pico database accept")
        for tenant in ("acme", "globex"):
            self.wait_for(token, tenant)
        return spare

    def grow(self, first):
        database = self.testbed.run(PostgreSQL(WORLD))
        self.resolver.addresses["db.internal"] = WORLD
        url = f"postgresql://pico@db.internal:{database.port}/postgres"
        first.type(f"sudo pico cluster init --database {url} --password-file -")
        first.type("sudo pico cluster invite node.pico")
        further = [self.computer(), self.computer()]
        for server in further:
            first.copy_to(server, "node.pico")
            server.type("sudo sh dist/install.sh dist")
            server.type("sudo pico service install server --from node.pico")
            server.type("rm node.pico")
        self.resolver.further = [server.address for server in further]
        return [first, *further]

    def rotate(self, servers):
        first, second, third = servers
        first.type("sudo pico keys rotate new.secret")
        for server in (second, third):
            first.copy_to(server, "new.secret")
            server.type("sudo pico keys rotate new.secret")
        first.type("sudo pico keys rotate new.secret")
        self.assertIn("all running nodes sign", second.type("sudo pico keys rotate new.secret"))

    def call(self, token, tenant, domain=_OLD, server=None):
        """Return the answer to the backend's request, or the reason why there is none."""
        headers = f"-H 'Authorization: Bearer {token}' -H 'x-pico-endpoint: api' -H 'x-pico-tenant-id: {tenant}'"
        place = f"--resolve {domain}:443:{server.address}" if server else ""
        done = self.desk.machine.try_run(f"curl -sS --max-time 30 {headers} {place} https://{domain}/")
        return done.stdout + done.stderr

    def wait_for(self, token, tenant, domain=_OLD):
        eventually(
            lambda: self.call(token, tenant, domain) == f"hello from {tenant}\n", tenant, timeout=TIMEOUT, interval=1
        )

    def traffic(self, token, *tenants):
        def request():
            answers = {tenant: self.call(token, tenant) for tenant in tenants}
            return next((text for tenant, text in answers.items() if text != f"hello from {tenant}\n"), 200)

        return losing_no_request(self, request, pause=0.5)
