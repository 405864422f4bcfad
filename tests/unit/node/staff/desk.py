"""A member of staff, with a browser and a command line, on the in-memory network."""

from __future__ import annotations

import json
import re
from html import unescape
from itertools import cycle
from urllib.parse import quote, urlsplit

from msgspec.structs import replace

from pico.config.login import StaffRule
from pico.wire.staff import challenge_of
from tests.unit.node.login.memory_provider import ISSUER, parameters
from tests.unit.node.server.login_browser import LOGIN, PAGE, location_of
from tests.unit.node.server.network import request_bytes
from tests.unit.node.tokens.signed_tokens import NOW

HOST = "login.example.com"
URL = f"https://{HOST}"
VERIFIER = "v" * 43
LINK = f"{URL}/_pico/staff/sign-in?port=50000&state={'s' * 22}&challenge={challenge_of(VERIFIER)}"

#: The header lines of the console's own requests.
CONSOLE = ("Sec-Fetch-Mode: cors", "Sec-Fetch-Site: same-origin", f"Origin: {URL}")


def rule(allow, tenants=(), endpoints="*", rights="connect status"):
    return StaffRule(allow=(allow,), tenants=tenants, endpoints=tuple(endpoints.split()), rights=tuple(rights.split()))


def login_with(*rules, **settings):
    return replace(LOGIN, staff=rules, **settings)


def links_of(page):
    return {text: unescape(url) for url, text in re.findall(r'href="([^"]+)">([^<]+)</a>', page.body.decode())}


class Desk:
    """Each request goes to the next node."""

    def __init__(self, net, provider, email="ada@example.com", groups=("support",)):
        self.net, self.provider, self.email, self.groups = net, provider, email, groups
        self.cookies, self._nodes = {}, cycle(net.machines)

    def send(self, method, url, *lines, body=None, cookies=True):
        host = urlsplit(url).netloc
        jar = self.cookies.setdefault(host, {}) if cookies else {}
        sent = ["Cookie: " + "; ".join(f"{name}={value}" for name, value in jar.items())] if jar else []
        data = b"" if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        request = request_bytes(method, url.partition(host)[2], "X-Forwarded-Proto: https", *lines, *sent, body=data)
        client = self.net.request(request.replace(b"Host: h", f"Host: {host}".encode(), 1), node=next(self._nodes))
        self.net.answered(client)
        jar.update(re.findall(r"Set-Cookie: ([^=]+)=([^;]*)", client.head.decode()))
        return client

    def open(self, url):
        """Open a page, and follow its redirects through the provider. Stop at a redirect to the command line."""
        while url := location_of(page := self.send("GET", url, *PAGE)):
            if url.startswith("http://127.0.0.1"):
                break
            if url.startswith(ISSUER):
                self.asked, now = parameters(url), NOW + self.net.clock.seconds()
                claims = {"email": self.email, "sub": f"id-{self.email}", "groups": self.groups}
                self.provider.claims |= {**claims, "nonce": self.asked["nonce"], "iat": now, "exp": now + 300}
                url = f"{self.asked['redirect_uri']}?code=c&state={quote(self.asked['state'])}"
        return page

    def code(self):
        return parameters(links_of(self.open(LINK))["Sign in"])["code"]

    def exchange(self, code, *lines, verifier=VERIFIER):
        body = {"code": code, "verifier": verifier}
        return self.send("POST", f"{URL}/_pico/staff/token", *lines, body=body, cookies=False)

    def sign_in(self):
        self.token = json.loads(self.exchange(self.code()).body)["token"]
        self.line = f"x-pico-authorization: Bearer {self.token}"
        return self

    def api(self, method, path, body=None):
        return self.send(method, f"{URL}/_pico/fleet/{path}", self.line, body=body, cookies=False)

    def reach(self, name):
        """Return the status of a request to an endpoint, such as acme/web."""
        tenant, _, endpoint = name.rpartition("/")
        lines = (self.line, f"x-pico-endpoint: {endpoint}", *[f"x-pico-tenant-id: {tenant}"] * bool(tenant))
        return self.send("GET", f"{URL}/", *lines, cookies=False).status

    def log_out(self):
        return self.send("DELETE", f"{URL}/_pico/staff/token", self.line, cookies=False)
