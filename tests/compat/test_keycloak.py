"""Logging in with Keycloak, in a browser."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from pathlib import Path
from shutil import unpack_archive
from urllib.error import URLError
from urllib.request import urlopen

import httpx

from dev.generate.files import ROOT
from tests.compat.case import InstallingTestCase
from tests.executables import tool
from tests.system import staff
from tests.system.processes import DEADLINE, eventually, free_port
from tests.system.services import HTTPService
from tests.unit.node.login.providers import ADDRESS, KEYCLOAK
from tests.unit.testing.browser import visit

VERSION = "26.7.3"

#: Keycloak builds itself when it starts for the first time.
START_TIMEOUT = 600

ADA = {
    "username": "ada",
    "enabled": True,
    "email": ADDRESS,
    "emailVerified": True,
    "firstName": "Ada",
    "lastName": "Lovelace",
    "groups": ["/shop"],
    "credentials": [{"type": "password", "value": "otter"}],
}

#: The admin console turns on full paths by default.
GROUPS = {
    "name": "groups",
    "protocol": "openid-connect",
    "protocolMapper": "oidc-group-membership-mapper",
    "config": {"claim.name": "groups", "full.path": "true", "id.token.claim": "true"},
}


class KeycloakTests(InstallingTestCase):
    def start_keycloak(self, *clients: dict[str, object], users: Sequence[object] = (ADA,)) -> str:
        """Start Keycloak with a realm that has these clients and users; return its issuer."""
        tool("java", "openjdk-17-jre-headless")
        copy = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy"
        artifact = f"-Dartifact=org.keycloak:keycloak-quarkus-dist:{VERSION}:zip"
        self.run_command([tool("mvn", "maven"), "-q", "-B", copy, artifact, f"-DoutputDirectory={self.directory}"])
        unpack_archive(self.directory / f"keycloak-quarkus-dist-{VERSION}.zip", self.directory)
        home: Path = self.directory / f"keycloak-{VERSION}"
        groups = [{"name": "shop"}, {"name": "support"}]
        realm = {"realm": "team", "enabled": True, "groups": groups, "users": users, "clients": clients}
        (home / "data" / "import").mkdir(parents=True)
        (home / "data" / "import" / "team-realm.json").write_text(json.dumps(realm))
        port = free_port()
        flags = [f"--http-port={port}", "--http-host=127.0.0.1", "--import-realm"]
        self.testbed.start("keycloak", ["sh", str(home / "bin" / "kc.sh"), "start-dev", *flags])
        issuer = f"http://localhost:{port}/realms/team"

        def responds() -> bool:
            try:
                return urlopen(f"{issuer}/.well-known/openid-configuration").status == 200
            except (URLError, ConnectionError):
                return False

        eventually(responds, "Keycloak to respond", timeout=START_TIMEOUT, interval=1)
        return issuer

    def test_person_logs_in_and_out(self) -> None:
        port = free_port()
        login = f"http://login.localhost:{port}"
        secret = "s/3+ :%"
        issuer = self.start_keycloak(
            {
                "clientId": "pico",
                "secret": secret,
                "redirectUris": [f"{login}/_pico/callback"],
                "protocolMappers": [GROUPS],
            }
        )
        node = self.testbed.node(
            {
                "proxy.bind_addr": f"127.0.0.1:{port}",
                "login.issuer": issuer,
                "login.client_id": "pico",
                "login.client_secret": secret,
            }
        )
        assert KEYCLOAK.groups is not None
        group = KEYCLOAK.groups.name
        self.testbed.agent(node, "shop", self.testbed.run(HTTPService("s")).port, {"login": f"group:{group}"})
        url = f"http://shop.localhost:{port}/describe"
        visitor = visit(self, url, servers=[login, issuer])
        page = visitor.page
        page.fill("#username", "ada")
        page.fill("#password", "otter")
        page.click("#kc-login")
        page.click("text=Continue >> nth=-1")
        page.wait_for_url(url)
        headers = {name.lower(): value for name, value in json.loads(page.inner_text("body"))["headers"]}
        self.assertEqual((headers["remote-user"], headers["remote-groups"]), (ADDRESS, group))

        # Because of id_token_hint, Keycloak logs out without asking, and sends the browser back.
        page.goto(f"http://shop.localhost:{port}/_pico/logout")
        page.wait_for_selector("text=You are logged out")
        page.goto(url)
        self.assertTrue(page.locator("#username").is_visible())
        visitor.expect("status of 401", f"at {issuer.partition('/realms')[0]}")

    def test_staff_sign_in_and_work_from_the_console(self) -> None:
        def log_in(page, name):
            page.fill("#username", name)
            page.fill("#password", "otter")
            page.click("#kc-login")

        port = free_port()
        callback = f"http://login.pico.localhost:{port}/_pico/callback"
        client = {"clientId": "pico", "secret": "secret", "redirectUris": [callback], "protocolMappers": [GROUPS]}
        users = [
            {**ADA, "username": name, "email": f"{name}@example.com", "groups": groups}
            for name, groups in staff.GROUPS.items()
        ]
        issuer = self.start_keycloak(client, users=users)
        staff.check_journey(self, staff.StaffCluster(self.testbed, issuer, port, log_in))

    def test_oauth_recipe_of_the_manual_accepts_only_tokens_for_its_resource(self) -> None:
        page = (ROOT / "docs" / "howto" / "mcp.md").read_text(encoding="utf-8")
        (recipe,) = re.findall(r"(?s)```yaml\n(proxy:\n  oauth:.*?)```", page)
        (resource,) = re.findall(r"resource: (\S+)", recipe)
        audience = {
            "name": "audience",
            "protocol": "openid-connect",
            "protocolMapper": "oidc-audience-mapper",
            "config": {"included.custom.audience": resource, "access.token.claim": "true"},
        }
        client = {"secret": "s", "serviceAccountsEnabled": True}
        issuer = self.start_keycloak(
            {**client, "clientId": "tools", "protocolMappers": [audience]}, {**client, "clientId": "other"}
        )
        with httpx.Client(timeout=DEADLINE, trust_env=False) as web:
            metadata = web.get(f"{issuer}/.well-known/oauth-authorization-server").json()
            form = {"grant_type": "client_credentials"}
            tokens = [
                web.post(metadata["token_endpoint"], data=form, auth=(name, "s")).json()["access_token"]
                for name in ("tools", "other")
            ]
        recipe = recipe.replace("https://login.example.com/jwks.json", metadata["jwks_uri"])
        config = self.directory / "pico.yaml"
        config.write_text(recipe.replace("https://login.example.com", issuer))
        node = self.testbed.node({"config.path": config})
        self.testbed.agent(node, "my-tools", self.testbed.run(HTTPService("s")).port)

        def status(token: str) -> int:
            headers = {"x-pico-endpoint": "my-tools", "Authorization": f"Bearer {token}"}
            url = f"http://127.0.0.1:{node.proxy}/mcp"
            return httpx.get(url, headers=headers, timeout=DEADLINE, trust_env=False).status_code

        eventually(lambda: status(tokens[0]) == 200, "the token to be accepted", interval=0.5)
        self.assertEqual(status(tokens[1]), 401)
