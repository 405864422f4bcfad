"""One node with the settings of all guides that can be combined, and the main call of each guide against it.

The settings are read from the manual. Only the addresses of other programs are replaced.
"""

from __future__ import annotations

import hmac
import json
import re
import socket
import sys
import textwrap
from urllib.parse import urlsplit

import yaml
from msgspec.structs import fields

from pico.config.server import ServerConfig
from tests.executables import tool
from tests.manual.page import DOCS
from tests.system.authorization_server import AuthorizationServer
from tests.system.case import SharedTestbedTestCase, SystemTestCase, flags, pico, run
from tests.system.processes import PICO, eventually, free_port
from tests.system.receiver import JOINED, SECRET, Receiver
from tests.system.services import HTTPService
from tests.system.ssh_clients import SSHFiles
from tests.unit.net.tls import Authority

#: The guides, each with a text from each of its blocks of settings that the node gets.
COMBINED = {
    "access-rules": ["*-internal"],
    "applications": ["trusted_proxies"],
    "automatic-certificates": ["# operators"],
    "expose-a-database": ["my-redis"],
    "logins": ["issuer:"],
    "mcp": ["oauth:"],
    "nginx": ["trusted_proxies"],
    "reach-all-customers": ["required: false"],
    "run-a-cluster": ["ssh:"],
    "set-up-a-public-server": ["domain:"],
    "tenants": ["app.customer.com", "tenant_defaults"],
    "tokens": ["operators.pub"],
    "watch-a-fleet": ["secret_file"],
    "without-a-domain": ["ca_file"],
}

#: The guides whose settings are for another kind of installation.
LEFT_OUT = {"coming-from-piko", "keep-the-server-running", "kubernetes", "systemd"}

ADA = {"sub": "ada", "email": "ada@example.com", "email_verified": True}


def settings_in(guide):
    """Return the blocks of a guide that have settings of a node."""
    text = (DOCS / "howto" / f"{guide}.md").read_text(encoding="utf-8")
    blocks = map(textwrap.dedent, re.findall(r"```yaml\n(.*?) *```", text, re.DOTALL))
    only_of_nodes = {each.name for each in fields(ServerConfig)} - {"log", "state_dir", "grace_period"}
    return [each for each in blocks if only_of_nodes & set(re.findall(r"^(\w+):", each, re.MULTILINE))]


def merge(old, new):
    if isinstance(old, dict) and isinstance(new, dict):
        return {**old, **{name: merge(old.get(name), value) for name, value in new.items()}}
    if isinstance(old, list) and isinstance(new, list):
        is_same_tenant = isinstance(new[0], dict) and "id" in new[0] and new[0]["id"] == old[0]["id"]
        return [merge(old[0], new[0])] if is_same_tenant else [*old, *new]
    if isinstance(old, dict) and isinstance(new, list):
        return [*({"port": port, "endpoint_id": name} for port, name in old.items()), *new]
    return new


class GuideTests(SystemTestCase):
    def test_no_guide_with_settings_of_a_node_is_forgotten(self):
        guides = {path.stem for path in (DOCS / "howto").glob("*.md") if settings_in(path.stem)}
        self.assertEqual(guides - LEFT_OUT, COMBINED.keys())


class CombinedTests(SharedTestbedTestCase):
    @classmethod
    def set_scene(cls, testbed):
        cls.folder, cls.port, cls.service = testbed.directory, free_port(), testbed.run(HTTPService("s"))
        cls.issuer, cls.receiver, provider = testbed.run(AuthorizationServer()), testbed.run(Receiver()), free_port()
        program = [sys.executable, "-m", "oidc_provider_mock", "-p", str(provider), "--user-claims", json.dumps(ADA)]
        testbed.start("provider", program).wait_for_log("running on")
        cls.write_files()
        config = {}
        for guide, texts in COMBINED.items():
            for text in texts:
                config = merge(config, yaml.safe_load(next(each for each in settings_in(guide) if text in each)))
        cls.admin, cls.url = f"localhost:{free_port()}", f"https://localhost:{free_port()}"
        config["proxy"]["bind_addr"], config["admin"]["bind_addr"] = f"127.0.0.1:{cls.port}", cls.admin
        config["upstream"]["bind_addr"], config["fleet"]["url"] = urlsplit(cls.url).netloc, cls.url
        del config["fleet"]["public_api"]  # The guide for tokens replaces the node's own key.
        config["cluster"] = {"secret_keys": ["ab" * 32], "gossip": {"bind_addr": "127.0.0.1:0"}}
        config["database"], config["state_dir"] = {}, str(cls.folder / "state")
        config["login"]["issuer"] = f"http://localhost:{provider}"
        config["proxy"]["oauth"][0] |= {"issuer": cls.issuer.issuer, "jwks": {"endpoint": f"{cls.issuer.issuer}/jwks"}}
        config["notify"][0]["url"] = f"http://127.0.0.1:{cls.receiver.server_port}/"
        cls.as_written = cls.check_config(config)
        for_tcp = {name: [{"allow": "everyone"}] for name in ("my-redis", "my-dns", "site", "debug", "vault")}
        cls.corrected = cls.check_config({**config, "access": for_tcp | config["access"]})
        cls.node = testbed.start("node", [*PICO, "server", "-c", str(cls.folder / "pico.yaml")])
        cls.node.wait_for_log("ready: ")
        cls.agents_token = cls.issue("--endpoint=*", "--right=serve")

    @classmethod
    def write_files(cls):
        authority = Authority()
        hosts = ("example.com", "*.example.com", "*.acme.example.com", "app.customer.com", "localhost")
        cert, key = authority.write_files(cls.folder, *hosts)
        (cls.folder / "cert.pem").write_bytes((cls.folder / cert).read_bytes() + authority.certificate)
        (cls.folder / key).rename(cls.folder / "key.pem")
        cls.ca = cls.folder / "ca.pem"
        cls.ca.write_bytes(authority.certificate)
        for name, text in {"login.secret": "s" * 20, "hooks.secret": SECRET, "password": "otter-and-heron"}.items():
            (cls.folder / name).touch(0o600)
            (cls.folder / name).write_text(text)
        for name in ("token", "operators"):
            pico("token", "keys", str(cls.folder / name))

    @classmethod
    def check_config(cls, config):
        (cls.folder / "pico.yaml").write_text(yaml.safe_dump(config, sort_keys=False))
        return pico("config", "check", str(cls.folder / "pico.yaml"))

    @classmethod
    def issue(cls, *arguments, key="token"):
        return pico("token", "issue", f"--key={cls.folder / key}.key", *arguments).stdout.strip()

    def operate(self, *arguments):
        token = self.issue(
            "--endpoint=*", *(f"--right={each}" for each in ("status", "fleet", "expose")), key="operators"
        )
        environment = {"PICO_SERVER__TOKEN": token, "PICO_SERVER__TLS__ROOT_CAS": str(self.ca)}
        result = pico(*arguments, f"--server.url=https://{self.admin}", environment=environment)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def serve(self, endpoint, *arguments, kind="http", port=0, token=""):
        connect = {
            "connect.url": self.url,
            "connect.tls.root_cas": self.ca,
            "connect.token": token or self.agents_token,
        }
        command = [*PICO, "agent", kind, endpoint, str(port or self.service.port), *arguments, *flags(connect)]
        self.testbed.start("agent", command).wait_for_log("connected to")

    def curl(self, url, *arguments):
        """Return the status and the body. Every HTTPS host is the node."""
        targets = [f"--connect-to=:{port}:127.0.0.1:{self.port}" for port in (443, self.port)]
        options = ["--silent", "--show-error", f"--cacert={self.ca}", "--write-out=\n%{http_code}", *targets]
        words = [word for each in options for word in each.split("=", 1)]
        result = run([tool("curl"), *words, *arguments, url])
        body, _, status = result.stdout.rpartition("\n")
        return int(status), body.strip() or result.stderr

    def assert_served(self, url, *arguments):
        self.assertEqual(self.curl(url, *arguments), (200, f"s: GET {urlsplit(url).path}"))

    def test_check_names_the_only_conflict(self):
        """The rule about /admin/* is for all endpoints, but only HTTP has paths."""
        ports = re.findall(r"^pico: proxy.\w+_ports: port (\d+) refuses every client", self.as_written.stderr, re.M)
        self.assertEqual((self.as_written.returncode, ports), (0, ["16379", "8010", "5353"]), self.as_written.stderr)
        self.assertEqual((self.corrected.returncode, self.corrected.stderr), (0, ""))

    def test_public_service_with_the_rules_of_the_node(self):
        for name in ("myapp", "wiki-internal"):
            self.serve(name)
        self.assert_served("https://myapp.example.com/a")
        self.assertEqual(self.curl("https://myapp.example.com/admin/a")[0], 403)
        self.assertEqual(self.curl("https://wiki-internal.example.com/a")[0], 403)
        self.assert_served("https://wiki-internal.example.com/a", "-H", "X-Forwarded-For: 10.2.3.4")

    def test_backend_and_engineer_reach_the_private_services_of_a_customer(self):
        invite = ("fleet", "invite", "connector", "--tenant=globex", "--endpoint=*", "--private", "--output=json")
        invitation = json.loads(self.operate(*invite))["invitation"]
        settings = {"connect.invitation": invitation, "connect.identity": self.folder / "identity.json"}
        targets = f"--targets=localhost:{self.service.port}"
        self.testbed.start("connector", [*PICO, "agent", "start", targets, *flags(settings)]).wait_for_log("joined")
        for name, scheme in (("api", "http"), ("debug", "tcp")):
            self.operate("fleet", "expose", "globex/connector", name, f"{scheme}://localhost:{self.service.port}")
        token = self.issue("--tenant=globex", "--endpoint=*", "--right=connect", "--subject=backend")
        self.assert_served(
            "https://example.com/a", "-H", "x-pico-endpoint: api", "-H", f"Authorization: Bearer {token}"
        )
        self.assertEqual(self.curl("https://example.com/a", "-H", "x-pico-endpoint: api")[0], 502)
        local = free_port()
        connect = {
            "connect.url": f"https://localhost:{self.port}",
            "connect.tls.root_cas": self.ca,
            "connect.token": token,
        }
        self.testbed.start("forward", [*PICO, "forward", "tcp", str(local), "debug", *flags(connect)])
        eventually(lambda: self.curl(f"http://127.0.0.1:{local}/a") == (200, "s: GET /a"), "the forwarded port")
        eventually(lambda: self.operate("fleet", "connections").count("backend") == 2, "the record")
        eventually(lambda: JOINED in self.receiver.types("connector"), "the notification")

    def test_tenant_has_its_own_hosts(self):
        self.serve("api", token=self.issue("--tenant=acme", "--endpoint=*"))
        for host in ("api.acme.example.com", "app.customer.com"):
            self.assert_served(f"https://{host}/a")

    def test_visitor_logs_in(self):
        self.serve("shop", "--login=ada@example.com")
        jar = str(self.folder / "cookies")
        browser = ("-L", "-b", jar, "-c", jar, "-H", "Accept: text/html", "-H", "Sec-Fetch-Mode: navigate")
        _, headers = self.curl(f"https://shop.example.com:{self.port}/a", *browser, "-o", "/dev/null", "-D", "-")
        _, question = self.curl(re.findall(r"(?i)location: (\S+)", headers)[-1], *browser, "-d", "sub=ada")
        link = re.search(r'class=main href="([^"]+)"', question)[1]
        self.assertEqual(self.curl(link, *browser), (200, "s: GET /a"))
        self.serve("spy")
        _, described = self.curl(f"https://example.com:{self.port}/describe", *browser, "-H", "x-pico-endpoint: spy")
        self.assertEqual(
            ("__Host-pico" in (self.folder / "cookies").read_text(), "/describe" in described), (True, True)
        )
        self.assertNotIn("__Host-pico", described)

    def test_password(self):
        self.serve("demo", f"--password-file={self.folder / 'password'}")
        self.assertEqual(self.curl("https://demo.example.com/a")[0], 401)
        self.assert_served("https://demo.example.com/a", "-u", "any:otter-and-heron")

    def test_webhook(self):
        rule = {"webhook": "github", "secret": "otter-and-heron"}
        listener = {"endpoint_id": "hooks", "addr": str(self.service.port), "access": [rule]}
        connect = {"url": self.url, "token": self.agents_token, "tls": {"root_cas": str(self.ca)}}
        (self.folder / "agent.yaml").write_text(json.dumps({"connect": connect, "listeners": [listener]}))
        self.testbed.start("agent", [*PICO, "agent", "start", "-c", str(self.folder / "agent.yaml")]).wait_for_log(
            "connected to"
        )
        signature = "X-Hub-Signature-256: sha256=" + hmac.digest(b"otter-and-heron", b"{}", "sha256").hex()
        self.assertEqual(self.curl("https://hooks.example.com/echo", "-H", signature, "-d", "{}"), (200, "{}"))
        self.assertEqual(self.curl("https://hooks.example.com/echo", "-H", signature, "-d", "[]")[0], 403)

    def test_mcp_client_has_a_token_of_its_authorization_server(self):
        self.serve("my-tools")
        url = "https://my-tools.example.com/mcp"
        self.assertEqual(self.curl(url)[0], 401)
        _, metadata = self.curl("https://my-tools.example.com/.well-known/oauth-protected-resource/mcp")
        self.assertEqual(json.loads(metadata)["authorization_servers"], [self.issuer.issuer])
        self.assert_served(url, "-H", f"Authorization: Bearer {self.issuer.token(url)}")

    def test_tcp_and_udp_ports(self):
        self.serve("my-redis", kind="tcp")
        self.assert_served("http://127.0.0.1:16379/a")
        with socket.socket(type=socket.SOCK_DGRAM) as service, socket.socket(type=socket.SOCK_DGRAM) as client:
            service.bind(("127.0.0.1", 0))
            service.settimeout(20)
            self.serve("my-dns", kind="udp", port=service.getsockname()[1])
            client.sendto(b"query", ("127.0.0.1", 5353))
            self.assertEqual(service.recv(100), b"query")

    def test_tls_end_to_end(self):
        theirs, port = Authority(), free_port()
        cert, key = theirs.write_files(self.folder, "vault.example.com")
        (self.folder / "theirs.pem").write_bytes(theirs.certificate)
        server = [tool("openssl"), "s_server", "-www", "-accept", f"127.0.0.1:{port}", "-cert", cert, "-key", key]
        self.testbed.start("service", server).wait_for_log("ACCEPT")
        self.serve("vault", kind="tls", port=port)
        self.assertEqual(self.curl("https://vault.example.com/", "--cacert", str(self.folder / "theirs.pem"))[0], 200)

    def test_ssh_instead_of_an_agent(self):
        forward = f"by-ssh:80:127.0.0.1:{self.service.port}"
        command = SSHFiles(self.folder / "ssh").openssh(self.port, forward, token=self.agents_token)
        self.testbed.start("ssh", command.words, environment=command.environment)
        eventually(lambda: self.curl("https://by-ssh.example.com/a") == (200, "s: GET /a"), "the forwarded port")
