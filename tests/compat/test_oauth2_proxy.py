"""Follows the manual's recipe for oauth2-proxy with the real program."""

from __future__ import annotations

import json
import re
import shlex
import time

from dev.generate.files import ROOT
from tests.compat.case import InstallingTestCase
from tests.executables import tool
from tests.system.authorization_server import AuthorizationServer
from tests.system.case import PICO, run
from tests.system.processes import eventually, free_port
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

MODULE = "github.com/oauth2-proxy/oauth2-proxy/v7@v7.15.6"

PAGE = ROOT / "docs" / "howto" / "logins.md"

URL = "https://shop.example.com/describe?a=1&b=2"


class OpenIDServer(AuthorizationServer):
    """Logs in one person without asking."""

    email = "ada@example.org"

    def respond(self, path: str, form: dict[str, str], body: bytes) -> tuple[int, object]:
        if path == "/token":
            token = self.token("pico", email=self.email, email_verified=True, iat=int(time.time()))
            return 200, {"access_token": "a", "token_type": "Bearer", "expires_in": 600, "id_token": token}
        if path == "/.well-known/openid-configuration":
            _, metadata = super().respond("/.well-known/oauth-authorization-server", form, body)
            return 200, {**metadata, "id_token_signing_alg_values_supported": ["ES256"]}
        return super().respond(path, form, body)


class OAuth2ProxyTests(InstallingTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.run_command([tool("go", "golang"), "install", MODULE], GOBIN=str(self.directory))
        self.provider = self.testbed.run(OpenIDServer())
        authority = Authority()
        cert, key = authority.write_files(self.directory, "*.example.com")
        (self.directory / "ca.pem").write_bytes(authority.certificate)
        self.node = self.testbed.node({"proxy.domains": "*.example.com", "proxy.tls.cert": cert, "proxy.tls.key": key})
        self.follow_recipe()

    def follow_recipe(self) -> None:
        """Start what the page says, changing only the ports and the address of the provider."""
        values = {
            "4180": str(free_port()),
            "4000": str(self.testbed.run(HTTPService("s")).port),
            "https://id.example.com": self.provider.issuer,
        }
        text = re.sub("|".join(values), lambda found: values[found[0]], PAGE.read_text(encoding="utf-8"))
        blocks = dict(re.findall(r"(?s)```(\w+)\n(.*?)```", text))
        program, *flags = shlex.split(blocks["sh"].replace("\\\n", ""))
        secrets = {"OAUTH2_PROXY_CLIENT_SECRET": "s", "OAUTH2_PROXY_COOKIE_SECRET": "k" * 32}
        self.testbed.start(program, [str(self.directory / program), *flags], environment=secrets)
        config = self.directory / "agent.yaml"
        config.write_text(blocks["yaml"])
        connect = f"--connect.url=http://127.0.0.1:{self.node.upstream}"
        self.testbed.start("agent", [*PICO, "agent", "start", f"--config.path={config}", connect])
        self.node.wait_for_tunnels("shop")
        eventually(lambda: self.visit("https://auth.example.com/ping", "ping")[0] == 200, "oauth2-proxy to respond")

    def visit(self, url: str, browser: str, *flags: str) -> tuple[int, str, str]:
        """Follow redirects with the cookies of a browser, and return the last status, URL and body."""
        jar = str(self.directory / f"{browser}.cookies")
        command = [tool("curl"), "-sSL", "--noproxy", "*", "--cacert", str(self.directory / "ca.pem"), *flags]
        command += ["--connect-to", f":443:127.0.0.1:{self.node.proxy}", "-b", jar, "-c", jar]
        done = run([*command, "-H", "Accept: text/html", "-w", "\n%{http_code}\n%{url_effective}", url])
        body, status, last_url = done.stdout.rsplit("\n", 2)
        return int(status), last_url, body

    def test_only_a_visitor_of_the_listed_domain_reaches_the_requested_page(self) -> None:
        status, url, body = self.visit(URL, "ada", "-H", "X-Auth-Request-Email: root@example.org")
        self.assertEqual((status, url), (200, URL), body)
        addresses = [value for name, value in json.loads(body)["headers"] if name.lower() == "x-auth-request-email"]
        self.assertEqual(addresses, ["ada@example.org"])

        self.provider.email = "grace@example.net"
        self.assertEqual(self.visit(URL, "grace")[0], 403)
