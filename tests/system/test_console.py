"""The fleet's console in Chromium."""

from __future__ import annotations

import json
import re
import socket
import sqlite3
import time
from contextlib import closing
from urllib.parse import quote

from playwright.sync_api import expect

from pico.base.standalone import INSTALLATION
from pico.wire.fleet import CHALLENGE_PATH, TOKEN_PATH
from tests.system.case import Node, SystemTestCase, pico, run
from tests.system.console import Journey, check_page, press, row_of
from tests.system.customers import Gateway, token
from tests.system.fleets import ask, post
from tests.system.http_client import fetch
from tests.system.processes import PICO, eventually, free_port
from tests.system.staff import Desk, StaffCluster, choose_account, start_provider
from tests.system.web_device import Device
from tests.unit.node.fleet.memory_fleet import Device as Member
from tests.unit.node.fleet.releases import ARCHIVE, publish
from tests.unit.node.tokens.signed_tokens import SECRET, sign
from tests.unit.testing.browser import Visitor, visit

MARKUP = "<img src=x onerror=alert(1)>\"'"

#: A tenant's name with which a shell would run a command, if the name were not quoted.
TRAP = "a b;echo $(id)"


class ConsoleTests(SystemTestCase):
    def start(self, **settings: object) -> None:
        releases, upstream = self.testbed.directory / "releases", free_port()
        files = {ARCHIVE: b"", "pico-windows-amd64.zip": b"", "install.sh": b"", "install.ps1": b""}
        publish(releases, pico("version").stdout.split()[1], files)
        self.key = " ".join((releases / "key.pub").read_text().split()[:2])
        own = {
            "upstream.auth.hmac_secret_key": SECRET,
            "upstream.bind_addr": f"127.0.0.1:{upstream}",
            "state_dir": self.testbed.directory / "node",
            "fleet.releases": releases,
            "fleet.update_keys": self.key,
            "fleet.offline_after": "1s",
        }
        self.node = Node(self.testbed, {**own, **settings})
        self.url = f"http://127.0.0.1:{self.node.admin}/dashboard/agents"

    def fleet(self, *words: str) -> str:
        done = pico("fleet", *words, f"--server.url=http://127.0.0.1:{self.node.admin}")
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.strip()

    def add_agent(self, name: str, *options: str, environment: dict[str, str] | None = None) -> None:
        invitation = json.loads(self.fleet("invite", name, "--endpoint=*", "-o", "json", *options))["invitation"]
        self.join(invitation, environment)

    def join(self, invitation: str, environment: dict[str, str] | None = None) -> None:
        identity = f"--connect.identity={self.testbed.directory}/{free_port()}.json"
        self.assertEqual(pico("join", invitation, identity).returncode, 0)
        command = [*PICO, "agent", "managed", "--target=127.0.0.1", identity]
        self.agent = self.testbed.start("agent", command, environment=environment)

    def sign_in(self, tenants: object, *rights: str, endpoints: tuple[str, ...] = ("*",)) -> Visitor:
        visitor = visit(self, f"{self.url}?q=")
        permissions = {"tenant": tenants, "endpoints": endpoints, "rights": rights}
        visitor.page.get_by_label("Token").fill(sign({"sub": "ada", "pico": permissions}).decode())
        press(visitor.page.get_by_role("button", name="Sign in"))
        visitor.page.wait_for_selector("#console h1")
        self.assertEqual(visitor.page.url, f"{self.url}?q=")
        visitor.expect("status of 401 .*/dashboard/agents")  # The form has this status.
        return visitor

    def test_journey_begins_with_the_link_of_the_command(self) -> None:
        self.start()
        connect = {"connect.url": f"http://127.0.0.1:{self.node.proxy}", "connect.token": token()}
        link = self.fleet("console")
        visitor = visit(self, link)
        visitor.page.wait_for_url(self.url)
        Journey(self, visitor, self.url, Gateway(self.testbed, connect).port).run()
        self.assertNotIn(link.rpartition(".")[2], self.node.program.log)
        visitor.expect("status of 40[13]")  # The page may ask once more before it is left.
        press(visitor.page.get_by_role("button", name="Sign out"))
        visitor.page.wait_for_url("**/dashboard")
        visitor.page.goto(self.url)
        expect(visitor.page.locator("main")).to_contain_text("Invite one with pico fleet invite")

    def test_line_is_copied_with_the_update_keys_and_cannot_be_shown_again(self) -> None:
        self.start()
        self.assertNotIn(self.key, self.fleet("invite", "--endpoint=*"))
        self.assertIn(self.key, self.fleet("invite", "--endpoint=*", "--default-update-keys"))
        visitor = visit(self, self.fleet("console"))
        page = visitor.page
        page.wait_for_url(self.url)
        page.goto(f"{self.url}?invite&tenant=acme")
        page.get_by_label("Agent's name").fill("hq")
        page.keyboard.press("Enter")
        expect(page.locator("mark")).to_have_text(f"--target localhost --update-key '{self.key}'")
        press(page.get_by_role("button", name="Windows"))
        expect(page.locator("mark")).to_have_text(f"'--target','localhost','--update-key','{self.key}'")
        visitor.context.grant_permissions(["clipboard-read"])
        press(page.get_by_role("button", name="Copy the command"))
        self.assertEqual(page.evaluate("navigator.clipboard.readText()"), page.text_content("pre"))
        page.reload()
        expect(page.locator("main")).to_contain_text("The install command cannot be shown again")
        press(page.get_by_role("button", name="Withdraw the invitation"))
        expect(page.locator("h1")).to_have_text("acme/hq is no longer invited")

    def test_install_command_allows_the_first_service_unless_targets_are_given(self) -> None:
        self.start()
        page = self.open_as_operator().page
        for name, targets, flags in [
            ("hq", "", "--target localhost --target 10.0.5.9:3389 "),
            ("plant", "10.0.6.0/24", "--target 10.0.6.0/24 "),
        ]:
            page.goto(f"{self.url}?invite&tenant=acme")
            page.get_by_label("Agent's name").fill(name)
            page.get_by_label("Targets").fill(targets)
            page.get_by_label("First service").fill(f"{name}-desktop")
            page.get_by_label("Its address").fill("10.0.5.9:3389")
            page.keyboard.press("Enter")
            expect(page.locator("mark")).to_have_text(f"{flags}--update-key '{self.key}'")
            expect(page.locator(".terms")).to_contain_text(f"{name}-desktop at tcp://10.0.5.9:3389")

    def test_timed_target_is_shown_with_its_end(self) -> None:
        self.start()
        device = Member(json.loads(self.fleet("invite", "acme/hq", "--endpoint=*", "-o", "json"))["invitation"])
        self.assertEqual(ask(self.node, device, joins=True).status, 200)
        timed = {"id": "a", "target": "router:22", "end": int(time.time()) + 3 * 3600 + 600}
        report = {"revision": 0, "targets": ["db:5432", "router:22"], "timed_targets": [timed]}
        challenge = post(self.node, CHALLENGE_PATH).json()["challenge"]
        self.assertEqual(post(self.node, TOKEN_PATH, device.proof(challenge, joins=False, report=report)).status, 200)
        page = self.open_as_operator().page
        page.get_by_role("link", name="acme/hq").click()
        expect(page.locator(".target")).to_have_text(["db:5432", "router:22 ends in 3 h"])
        expect(page.locator(".activity")).to_contain_text(re.compile(r"allowed router:22 until \d+ \w+, \d\d:\d\d"))

    def test_command_for_the_customer_has_a_time_limit_whenever_the_request_has_one(self) -> None:
        self.start()
        folder = self.testbed.directory / "installation"
        folder.mkdir()
        (folder / "agent.yaml").write_text("targets: [127.0.0.1]")
        self.add_agent("acme/hq", environment={INSTALLATION: str(folder), "STATE_DIRECTORY": str(folder)})
        page = self.open_as_operator().page
        page.get_by_role("link", name="acme/hq").click()
        expect(page.locator(".target")).to_have_text(["127.0.0.1"])
        for name, target, flags, limit in [
            ("brief", "10.0.5.1:22", ["--for=2h"], " --for 2h"),
            ("long", "10.0.5.2:22", ["--for=31d"], " --for 720h"),
            ("lasting", "10.0.5.3:22", [], ""),
        ]:
            command = f"sudo pico service allow {target}{limit}"
            server = f"--server.url=http://127.0.0.1:{self.node.admin}"
            self.assertIn(
                f"'{command}'", pico("fleet", "expose", "acme/hq", name, f"tcp://{target}", *flags, server).stderr
            )
            expect(row_of(page, name).locator(".copy code")).to_have_text(command)

    def test_tokens_see_only_their_customers_and_their_actions(self) -> None:
        self.start(**{"admin.auth.hmac_secret_key": SECRET})
        for name in ("acme/hq", "globex/hq"):
            self.add_agent(name, *(f"--expose={each}=tcp://127.0.0.1:{self.node.admin}" for each in ("db", "ssh")))
        for rights, endpoints, expected in [
            (["status"], ("*",), "Connect db, Connect ssh"),
            (["expose"], ("db",), "Connect db, Check db, Close db, Expose"),
            (["fleet"], ("*",), "Connect db, Connect ssh, Remove acme/hq"),
        ]:
            page = self.sign_in(["acme", "initech"], *rights, endpoints=endpoints).page
            expect(page.locator(".roster a")).to_have_text(["acme/hq"])
            self.assertEqual(page.get_by_role("link", name="Invite", exact=True).count(), rights == ["fleet"])
            self.assertEqual(page.get_by_role("link", name="Overview").count(), 0)
            page.get_by_role("link", name="acme/hq").click()
            expect(page.locator("main button")).to_have_text(expected.split(", "))

    def test_texts_stay_text_in_pages_and_commands(self) -> None:
        self.start()
        self.add_agent(f"{TRAP}/hq", f"--label=note={MARKUP}\u202e", "--expose=db=tcp://127.0.0.1:5432")
        self.add_agent(f"{MARKUP}/hq", "--expose=db=tcp://127.0.0.1:5432")
        connect = [
            f"--connect.url=http://127.0.0.1:{self.node.upstream}",
            f"--connect.token={token('', 'serve', MARKUP)}",
        ]
        self.testbed.start("guest", [*PICO, "agent", "tcp", "own", "5432", *connect]).wait_for_log("connected to")
        visitor = visit(self, f"{self.url}?q={quote(MARKUP)}")
        page = visitor.page
        expect(page.locator(".roster")).to_contain_text(f"{MARKUP} (not joined)")
        page.goto(self.url)
        expect(page.locator(".roster")).to_contain_text(f"note={MARKUP}\N{REPLACEMENT CHARACTER}")
        links = {each.inner_text(): each.get_attribute("href") for each in page.locator(".roster a").all()}
        for name, link in links.items():
            page.goto(self.url.replace("/dashboard/agents", link.replace("agents?", "agent?")))
            expect(page.locator("h1")).to_contain_text(name)
            if name != MARKUP:
                press(page.get_by_role("button", name="Connect db"))
                expect(page.get_by_role("button", name="Connect db")).to_have_attribute("aria-expanded", "true")
                commands = row_of(page, "db").locator(".copy code").all_inner_texts()
                words = [run(["sh", "-c", f"printf '%s\\n' {each}"]).stdout.splitlines() for each in commands]
                self.assertEqual(words, [["pico", "forward", "tcp", "5432", f"{TRAP}/db"]] * (TRAP in name))
            self.assertEqual(page.locator("img").count(), 0)
        self.assertEqual(len(links), 3)

    def test_list_leads_from_the_overview_to_the_problems(self) -> None:
        self.start()
        device, dead = self.testbed.run(Device("hq")), f"http://127.0.0.1:{free_port()}"
        services = [
            f"--expose=erp={dead}",
            "--expose=router=tcp://10.0.5.2:22",
            f"--expose=api=http://127.0.0.1:{device.port}",
        ]
        self.add_agent("acme/hq", "--label=plan=gold", *services)
        self.add_agent(f"{'brightwater-utilities-' * 3}/{'pumpstation' * 5}")
        self.fleet("invite", "acme/plant-2", "--endpoint=*")
        self.add_agent("globex/plant")
        eventually(lambda: self.fleet("list").count("online") == 3, "the agents")
        self.agent.kill()
        headers = [("Authorization", f"Bearer {token('acme', subject='support-7' * 6)}")]
        eventually(lambda: fetch(self.node.proxy, endpoint="api", headers=headers).status == 200, "the service")
        visitor = visit(self, self.fleet("console"))
        page = visitor.page
        page.get_by_role("link", name="acme/hq").click()
        press(page.get_by_role("button", name="Check all"))
        expect(row_of(page, "erp")).to_contain_text(re.compile("down: .*refused.*allowed.*Nothing accepts", re.S))
        expect(page.get_by_text("Checked at")).to_have_count(1)
        self.assertIn("; failing: erp; waiting for the customer: router ", self.fleet("list"))
        check_page(self, visitor, "problems")
        page.get_by_role("link", name="Overview").click()
        expect(page.locator(".todo")).to_contain_text("The service erp of agent acme/hq is down")
        page.get_by_role("link", name="see the list of agents").click()
        expect(page.locator("h1")).to_have_text("2 agents need attention")
        expect(page.locator(".counts strong")).to_have_text(["3", "1", "1", "1", "0", "1"])
        check_page(self, visitor, "list")
        press(page.get_by_role("link", name="Waiting for the customer"))
        expect(page.locator(".roster tbody")).to_have_text(
            re.compile("^acme/hq erp is down, router is not allowed yet")
        )
        page.keyboard.press("/")
        page.keyboard.type("pumpstation\n")
        press(page.get_by_role("link", name="pumpstation"))
        expect(page.locator("h2").first).to_have_text("Services")
        check_page(self, visitor, "long")
        self.node.program.kill()
        expect(page.get_by_role("alert")).to_contain_text("This page is out of date: the node does not answer")
        visitor.expect("net::ERR_")

    def test_open_connections_earlier_activity_and_the_rollout_are_shown(self) -> None:
        self.start()
        service = f"tcp://127.0.0.1:{self.testbed.run(Device('hq')).port}"
        self.add_agent("acme/hq", *(f"--expose={name}={service}" for name in ("db", *(f"s{n}" for n in range(29)))))
        publish(self.testbed.directory / "releases", "9.0.0")
        self.fleet("update", "9.0.0", "--percent=100")
        # An agent that runs from source cannot update, which would end the rollout.
        with closing(sqlite3.connect(self.testbed.directory / "node/fleet/fleet.db")) as database, database:
            database.execute("UPDATE agent_updates SET state = 'failed'")
        visitor = visit(self, self.fleet("console"), dark=True)
        page = visitor.page
        for name in ("Pause", "Resume", "Pause"):
            press(page.get_by_role("button", name=name))
        expect(page.get_by_label("Rollout")).to_contain_text(re.compile("Updating to 9.0.0.*0 of 1.*1 failed.*Paused"))
        check_page(self, visitor, "rollout")
        page.get_by_role("link", name="acme/hq").click()
        expect(page.get_by_role("button", name="Connect db")).to_be_visible()
        gateway = Gateway(
            self.testbed, {"connect.url": f"http://127.0.0.1:{self.node.proxy}", "connect.token": token()}
        )
        with socket.create_connection(gateway.address("acme/db")):
            expect(page.get_by_label("Connected now")).to_contain_text("reportsdb")
            press(page.get_by_role("button", name="Close db"))
            expect(page.locator(".ask")).to_contain_text("This ends 1 open connection.")
            press(page.get_by_role("button", name="Keep it"))
            expect(page.get_by_role("button", name="Close db")).to_be_focused()
            expect(page.locator(".activity")).not_to_contain_text("The agent joined")
            page.get_by_role("button", name="Earlier").click()
            expect(page.locator(".activity tr").last).to_contain_text("The agent joined")
            self.assertEqual(page.locator(".activity tr", has_text="asked for").count(), 30)
            check_page(self, visitor, "dark")

    def open_as_operator(self) -> Visitor:
        visitor = visit(self, self.fleet("console"))
        visitor.page.wait_for_url(self.url)
        visitor.expect("status of 409")  # A question has this status.
        return visitor

    def test_exposing_a_name_of_another_agent_asks_what_is_meant(self) -> None:
        self.start()
        address = f"tcp://127.0.0.1:{self.node.admin}"
        self.add_agent("acme/hq", f"--expose=router={address}", f"--expose=db={address}")
        self.add_agent("acme/plant")
        visitor = self.open_as_operator()
        page = visitor.page
        page.get_by_role("link", name="acme/plant").click()
        name = page.get_by_label("Name", exact=True)
        question = page.get_by_role("alert")

        def expose(endpoint: str) -> None:
            name.fill(endpoint)
            page.get_by_label("Address at the customer").fill(address)
            press(page.get_by_role("button", name="Expose"))
            expect(question).to_contain_text(f"acme/hq has a service {endpoint} too")

        expose("db")
        check_page(self, visitor, "shared-question")
        name.fill("other")
        expect(question).to_have_count(0)
        expose("db")
        press(page.get_by_role("button", name="Cancel"))
        expect(question).to_have_count(0)
        expect(name).to_be_focused()
        expose("db")
        press(page.get_by_role("button", name="They are replicas"))
        expect(page.get_by_role("button", name="db is a replica")).to_be_visible()
        # That answer does not apply to the next service.
        expose("router")
        press(page.get_by_role("button", name="Call it plant-router"))
        expect(page.locator(".services td:first-child")).to_have_text(["db (replica)", "plant-router"])
        expect(name).to_have_value("")
        self.assertNotIn("acme", self.fleet("list", "--state=shared"))

    def test_invitation_asks_about_a_similar_tenant_and_a_shared_name(self) -> None:
        self.start()
        self.add_agent("acme/hq", "--expose=router=tcp://127.0.0.1:22")
        visitor = self.open_as_operator()
        page = visitor.page
        question = page.get_by_role("alert")

        def invite(tenant: str, name: str) -> None:
            page.goto(f"{self.url}?invite&tenant={tenant}")
            page.get_by_label("Agent's name").fill(name)
            page.get_by_label("First service").fill("router")
            page.get_by_label("Its address").fill("tcp://127.0.0.1:22")
            page.keyboard.press("Enter")

        invite("Acme", "plant")
        expect(question).to_contain_text("The tenant acme exists")
        check_page(self, visitor, "similar-tenant")
        press(page.get_by_role("button", name="Use acme"))
        expect(question).to_contain_text("acme/hq has a service router too")
        expect(page.locator(".invite")).to_contain_text("a token for acme get in")
        check_page(self, visitor, "shared-invitation")
        press(page.get_by_role("button", name="Call it plant-router"))
        expect(page.locator("h1")).to_have_text("acme/plant is invited")
        self.join(re.findall(r"pico1_[\w-]+", page.inner_text("pre"))[0])
        expect(page.locator(".hops")).to_contain_text("plant-router")

        invite("acme", "standby")
        press(page.get_by_role("button", name="They are replicas"))
        expect(page.locator("h1")).to_have_text("acme/standby is invited")
        self.join(re.findall(r"pico1_[\w-]+", page.inner_text("pre"))[0])
        press(page.get_by_role("link", name="Go to acme/standby"))
        expect(page.get_by_role("button", name="router is a replica")).to_be_visible()

        invite("ACME", "hq")
        press(page.get_by_role("button", name="Add another customer"))
        expect(page.locator("h1")).to_have_text("ACME/hq is invited")

    def test_shared_name_is_a_problem_while_it_is_not_marked(self) -> None:
        self.start()
        for name in ("acme/hq", "acme/plant", "globex/hq"):
            self.add_agent(name, f"--expose=router=tcp://127.0.0.1:{self.node.admin}")
        eventually(lambda: self.fleet("list").count("online") == 3, "the agents")
        visitor = self.open_as_operator()
        page = visitor.page
        expect(page.locator("h1")).to_have_text("2 agents need attention")
        check_page(self, visitor, "shared-list")
        press(page.get_by_role("link", name="Sharing a name"))
        expect(page.locator(".roster a")).to_have_text(["acme/hq", "acme/plant"])
        expect(page.locator(".roster")).to_contain_text("router is shared with another agent")
        press(page.get_by_role("link", name="acme/hq"))
        services = page.locator(".services")
        expect(services).to_contain_text("Requests alternate")
        check_page(self, visitor, "shared-agent")
        press(page.get_by_role("button", name="They are replicas"))
        expect(services).not_to_contain_text("Requests alternate")
        self.assertNotIn("acme", self.fleet("list", "--state=shared"))
        press(page.get_by_role("button", name="router is a replica"))
        check_page(self, visitor, "replica")
        press(page.get_by_role("button", name="They are not replicas"))
        expect(services).to_contain_text("Requests alternate")
        press(page.get_by_role("button", name="Close router"))
        press(page.locator(".ask .danger"))
        expect(services).to_have_count(0)
        page.goto(self.url)
        expect(page.locator("h1")).to_have_text("No agent needs attention")
        expect(page.get_by_role("link", name="Sharing a name")).to_have_count(0)


class StaffTests(SystemTestCase):
    def test_right_to_connect_is_enough_for_a_check_and_hidden_services_are_mentioned(self) -> None:
        issuer, _ = start_provider(self.testbed)
        cluster = StaffCluster(self.testbed, issuer, free_port(), choose_account)
        rights = ["connect", "status"]  # The console needs status to show anything.
        rule = {"allow": ["bob@example.com"], "tenants": ["acme"], "endpoints": ["web"], "rights": rights}
        cluster.reload([rule])
        address = f"http://127.0.0.1:{self.testbed.run(Device('hq')).port}"
        for name, services in (("hq", ["web", "payroll"]), ("plant", ["web"]), ("office", ["payroll"])):
            flags = [f"--expose={each}={address}" for each in services]
            invited = cluster.operator("fleet", "invite", f"acme/{name}", "--endpoint=*", "-o", "json", *flags)
            cluster.start_agent(json.loads(invited)["invitation"], "127.0.0.1").wait_for_log("is connected")
        url = f"{cluster.url}/_pico/fleet"
        visitor = Desk(self, cluster, "bob").open(url)
        page = visitor.page
        hidden = page.locator(".roster tr", has_text="hidden from you")
        expect(hidden.get_by_role("link")).to_have_text(["acme/hq", "acme/office"])
        check_page(self, visitor, "hidden-list")
        press(page.get_by_role("link", name="acme/hq"))
        press(page.get_by_role("button", name="Check web"))
        expect(row_of(page, "web").get_by_role("status")).to_contain_text("HTTP 200 in")
        expect(page.locator(".title")).to_contain_text("some services are hidden from you")
        expect(page.locator(".services button")).to_have_text(["Connect web", "Check web"])
        self.assertNotIn("payroll", page.content())
        check_page(self, visitor, "hidden-agent")
        press(page.get_by_role("link", name="office"))
        expect(page.locator("main")).to_contain_text("None that you may see.")
