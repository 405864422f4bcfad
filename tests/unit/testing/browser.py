"""Opens pages in headless Chromium and collects what is wrong with them.

All names and addresses lead to the loopback interface, so a page can be opened under any hostname, and nothing leaves
this machine. While the browser runs, ``asyncio.run`` fails in the same thread, which runs Playwright's own loop.
"""

from __future__ import annotations

import atexit
import functools
import os
import re
from collections.abc import Collection
from importlib.resources import files
from urllib.parse import urlsplit

from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright
from twisted.trial.unittest import SynchronousTestCase

from tests.executables import tool
from tests.system.processes import DEADLINE

expect.set_options(timeout=DEADLINE * 1000)

_ARGUMENTS = ["--disable-quic", "--host-resolver-rules=MAP * 127.0.0.1, EXCLUDE 127.*.*.*"]


class Visitor:
    """A new browser profile with one page. Pages that it opens are watched, too."""

    def __init__(self, servers: Collection[str], *, size: tuple[int, int], dark: bool, scripts: bool) -> None:
        self._servers = {_server(url) for url in servers}
        self._seen: list[str] = []
        self._expected = [r"/favicon\.ico$"]  # The browser asks for it by itself, when it likes.
        self.context = _browser().new_context(
            viewport={"width": size[0], "height": size[1]},
            color_scheme="dark" if dark else "light",
            java_script_enabled=scripts,
            ignore_https_errors=True,
        )
        self.context.set_default_timeout(DEADLINE * 1000)
        self.context.on("console", self._console)
        self.context.on("weberror", lambda error: self._seen.append(f"uncaught: {error.error}"))
        self.context.on("request", lambda request: self._request(request.url))
        self.context.on("page", lambda page: page.on("websocket", lambda socket: self._request(socket.url)))
        self.page: Page = self.context.new_page()

    @property
    def problems(self) -> list[str]:
        """Errors in the console, which include violations of the content security policy, uncaught exceptions, and
        requests to other servers, except those that the test expects.
        """
        return [each for each in self._seen if not any(re.search(pattern, each) for pattern in self._expected)]

    def expect(self, *patterns: str) -> None:
        """Accept the problems that match a regular expression, before and after this call.

        The browser reports a problem some time after its cause, and a page that polls repeats it until it is closed.
        """
        self._expected += patterns

    def inaccessible(self) -> list[str]:
        """Return what axe-core finds in the page: the rule and the elements. This needs scripts."""
        self.page.evaluate(_axe())
        found = self.page.evaluate("axe.run()")["violations"]
        return [f"{rule['id']}: {node['html']} ({node['failureSummary']})" for rule in found for node in rule["nodes"]]

    def screenshot(self, name: str) -> None:
        """Save a picture of the whole page, if the environment variable SCREENSHOTS names a directory for them."""
        if directory := os.environ.get("SCREENSHOTS"):
            self.page.screenshot(path=f"{directory}/{name}.png", full_page=True)

    def _console(self, message: ConsoleMessage) -> None:
        if message.type in {"error", "warning"}:
            self._seen.append(f"{message.type}: {message.text} at {message.location['url']}")

    def _request(self, url: str) -> None:
        if _server(url) not in self._servers and not url.startswith(("data:", "blob:", "about:")):
            self._seen.append(f"request to another server: {url}")


def visit(
    test: SynchronousTestCase,
    url: str,
    *,
    servers: Collection[str] = (),
    size: tuple[int, int] = (1400, 900),
    dark: bool = False,
    scripts: bool = True,
) -> Visitor:
    """Open a page. When the test ends, it fails if there are still problems.

    :param servers: URLs of other servers that the page may use.
    """
    visitor = Visitor([url, *servers], size=size, dark=dark, scripts=scripts)
    test.addCleanup(lambda: test.assertEqual(visitor.problems, []))
    test.addCleanup(visitor.context.close)
    visitor.page.goto(url)
    return visitor


def _server(url: str) -> tuple[str, str]:
    """Return a server as secure or not, and host with port, the same for HTTP and WebSocket."""
    parts = urlsplit(url)
    return parts.scheme.replace("ws", "http"), parts.netloc


@functools.cache
def _browser() -> Browser:
    """Start Chromium, which takes a second, for all tests of this process."""
    chromium = tool("chromium")
    playwright = sync_playwright().start()
    atexit.register(playwright.stop)
    return playwright.chromium.launch(executable_path=chromium, args=_ARGUMENTS)


@functools.cache
def _axe() -> str:
    return files("axe_playwright_python").joinpath("axe.min.js").read_text(encoding="utf-8")
