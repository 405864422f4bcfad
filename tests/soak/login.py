"""Logs in at an endpoint as a browser would: through the login page, the identity provider and the consent page."""

from __future__ import annotations

import html
import re
from collections import defaultdict
from typing import Protocol
from urllib.parse import urljoin, urlsplit

from tests.soak.connections import Reply, Request
from tests.system.http_client import AsyncClient

_MAX_STEPS = 12


class Sender(Protocol):
    """Sends requests to a node."""

    async def send(self, request: Request) -> Reply: ...


async def log_in(client: Sender, url: str) -> str:
    """Visit ``url`` without a session, log in, and return the Cookie header for the host of ``url``."""
    cookies: defaultdict[str, dict[str, str]] = defaultdict(dict)
    host = urlsplit(url).netloc
    for _ in range(_MAX_STEPS):
        parts = urlsplit(url)
        target = f"{parts.path}?{parts.query}".rstrip("?")
        cookie = "; ".join(f"{name}={value}" for name, value in cookies[parts.netloc].items() if value)
        if parts.hostname == "127.0.0.1":
            reply = await _choose_account(parts.port, target)
        else:
            headers = {"accept": "text/html", "sec-fetch-mode": "navigate", "sec-fetch-dest": "document"}
            reply = await client.send(Request("GET", parts.netloc, target, {**headers, "cookie": cookie}))
        if reply.status == 200 and parts.netloc == host:
            return cookie
        for name, value in reply.headers:
            if name == "set-cookie":
                key, _, content = value.partition(";")[0].partition("=")
                cookies[parts.netloc][key] = content
        url = urljoin(url, reply.header("location") or _next_link(reply))
    raise AssertionError(f"the login has not ended after {_MAX_STEPS} requests")


async def _choose_account(port: int, target: str) -> Reply:
    provider = await AsyncClient.connect(port)
    try:
        form = [("Content-Type", "application/x-www-form-urlencoded")]
        response = await provider.exchange(
            "POST", target, body=b"sub=ada", headers=form, host=f"127.0.0.1:{port}", endpoint=None
        )
    finally:
        provider.close()
    return Reply(response.status, response.headers, response.body)


def _next_link(reply: Reply) -> str:
    found = re.search(r'href="([^"]+)"[^>]*>(?:Continue|Log in)', reply.body.decode())
    if found is None:
        raise AssertionError(f"the login ended with status {reply.status}: {reply.body[-600:]!r}")
    return html.unescape(found[1])
