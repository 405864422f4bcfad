"""Sticky agents in a browser."""

from __future__ import annotations

from urllib.parse import quote

from tests.system.case import SystemTestCase
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority
from tests.unit.testing.browser import visit

#: Returns the names of the services that respond to a series of requests.
ASK = """async () => {
  const names = new Set()
  for (let number = 0; number < 8; number++) names.add((await fetch(`/?${number}`)).headers.get('x-service'))
  return [...names]
}"""


class StickyTests(SystemTestCase):
    def test_visitor_stays_with_one_agent_in_a_frame_on_another_site_and_in_a_tab(self) -> None:
        cert, key = Authority().write_files(self.testbed.directory, "web.example.com")
        node = self.testbed.node({"proxy.tls.cert": cert, "proxy.tls.key": key})
        for count, name in enumerate("ab", 1):
            service = self.testbed.run(HTTPService(name))
            self.testbed.agent(node, "web", service.port, {"sticky": True}, connected=count)
        url = f"https://web.example.com:{node.proxy}/"
        outer = f'HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n<iframe src="{url}"></iframe>'
        # The browser's profile is private, so it blocks third-party cookies.
        page = visit(self, f"http://127.0.0.1:{service.port}/raw?bytes={quote(outer)}", servers=[url]).page
        self.assertEqual(len(page.frames[1].evaluate(ASK)), 1)
        page.goto(url)
        self.assertEqual(len(page.evaluate(ASK)), 1)
