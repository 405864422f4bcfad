"""A browser that signs in through a node in memory, and the node's settings for that."""

from __future__ import annotations

import re
from urllib.parse import quote, urlsplit

from pico.config.login import Login
from pico.config.proxy import Proxy
from tests.unit.node.login.memory_provider import ISSUER, Provider, parameters
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import Client, request_bytes

#: A load balancer adds TLS.
PROXY = Proxy(public_url="https://*.example.com", domains=("*.example.com",), trusted_proxies=("0.0.0.0/0",))

LOGIN = Login(issuer=ISSUER, client_id="pico", client_secret="s")

#: Header lines of a browser that loads a page, and of a script in one.
PAGE = ("Accept: text/html", "Sec-Fetch-Mode: navigate", "Sec-Fetch-Site: none")


class Browser:
    """Keeps cookies for each host."""

    def __init__(self, net: GossipCluster, node: str = "a") -> None:
        self.cookies: dict[str, dict[str, str]] = {}
        self.net = net
        self.node = node

    def get(self, url: str, *lines: str) -> Client:
        parts = urlsplit(url)
        cookies = self.cookies.setdefault(parts.netloc, {})
        sent = [f"Cookie: {'; '.join(f'{name}={value}' for name, value in cookies.items())}"] if cookies else []
        target = url.partition(parts.netloc)[2] or "/"
        data = request_bytes("GET", target, "X-Forwarded-Proto: https", *(lines or PAGE), *sent)
        client = self.net.request(data.replace(b"Host: h\r\n", f"Host: {parts.netloc}\r\n".encode()), node=self.node)
        for name, value in re.findall(r"Set-Cookie: ([^=]+)=([^;]*)", client.head.decode()):
            cookies[name] = value
        return client

    def follow(self, url: str) -> str:
        """Follow redirects; return the first URL that is none."""
        while location := location_of(self.get(url)):
            url = location
            if url.startswith(ISSUER):
                break
        return url

    def call_back(self, provider: Provider, url: str) -> Client:
        """Log in at the provider, and return the node's response to the callback."""
        asked = parameters(self.follow(url))
        provider.claims["nonce"] = asked["nonce"]
        return self.get(f"{asked['redirect_uri']}?code=c&state={quote(asked['state'])}")

    def log_in(self, provider: Provider, url: str) -> str:
        """Log in at the provider, and agree to the question if there is one."""
        answer = self.call_back(provider, url)
        return self.follow(main_link(answer) or location_of(answer))


def main_link(client: Client) -> str:
    found = re.search(r'class=main href="([^"]+)"', client.body.decode())
    return found[1] if found is not None else ""


def location_of(client: Client) -> str:
    found = re.search(rb"Location: (.*?)(?:\r|\Z)", client.head)
    return found[1].decode() if found is not None else ""
