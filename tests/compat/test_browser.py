"""A real browser with HTTP/2: event streams, uploads and WebSockets of one page."""

from __future__ import annotations

import json
from urllib.parse import quote, unquote

from tests.executables import tool
from tests.system.case import SystemTestCase
from tests.system.processes import eventually
from tests.system.services import HTTPService, WebSocketEcho
from tests.system.tls_node import start

#: Reports what it has seen as the path of a request.
_PAGE = """HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: close\r\n\r\n<script>
const events = [...Array(20).keys()].map(n => new Promise((resolve, reject) => {
  const source = new EventSource(`/sse/${n}`);
  source.onmessage = message => resolve(message.data);
  source.onerror = () => reject(`event stream ${n} failed`);
}));
const echo = () => new Promise((resolve, reject) => {
  const socket = new WebSocket(`wss://echo.example.com:${location.port}/`);
  socket.onopen = () => socket.send("hello");
  socket.onmessage = message => resolve(message.data);
  socket.onerror = () => reject("the WebSocket failed");
});
const upload = async () => (await (await fetch("/echo", {method: "POST", body: new Uint8Array(3000000)})).blob()).size;
const protocols = () => [...new Set(performance.getEntries().map(entry => entry.nextHopProtocol).filter(Boolean))];
Promise.all([Promise.all(events), echo(), upload()]).then(seen => [...seen, protocols()], String)
  .then(seen => fetch("/report/" + encodeURIComponent(JSON.stringify(seen))));
</script>"""


class BrowserTests(SystemTestCase):
    def test_page_has_many_event_streams_on_one_connection_and_websockets_on_another(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node, _ = start(self.testbed, service)
        echo = self.testbed.run(WebSocketEcho())
        self.testbed.agent(node, "echo", echo.port)
        for number in range(20):
            service.push(str(number), str(number))
        options = (
            "--headless --no-sandbox --disable-gpu --no-first-run --disable-background-networking "
            "--disable-component-update --disable-sync --ignore-certificate-errors"
        )
        url = f"https://web.example.com:{node.proxy}/raw?bytes={quote(_PAGE)}"
        resolve = "--host-resolver-rules=MAP *.example.com 127.0.0.1"
        profile = f"--user-data-dir={self.testbed.directory / 'profile'}"
        self.testbed.start("chromium", [tool("chromium"), *options.split(), resolve, profile, url])
        report = eventually(
            lambda: next((path for path in list(service.counts) if path.startswith("/report/")), ""), "the report"
        )
        expected = [[str(number) for number in range(20)], "hello", 3_000_000, ["h2"]]
        self.assertEqual(json.loads(unquote(report.removeprefix("/report/"))), expected)
        self.assertEqual(node.metrics()["pico_proxy_connections"], 2)
