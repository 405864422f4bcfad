"""Two replicas of a Socket.IO server with sticky agents, behind three nodes and a load balancer."""

from __future__ import annotations

import re

from tests.compat.case import InstallingTestCase
from tests.executables import tool
from tests.system.balancers import HAProxy
from tests.system.processes import eventually, free_port
from tests.system.rolling import RollingTestCase

VISITORS = 20

#: Each visitor keeps one session with long polling, in which every request can reach another node. Between its calls,
#: the visitor opens new sessions with the default transports. No session reconnects, so any failure ends the visit.
_SERVER = """
const fs = require("fs");
const visitor = `<script src="/socket.io/socket.io.js"></script><script type="module">
const open = options => io({forceNew: true, reconnection: false, ackTimeout: 30000, ...options});
const lasting = open({transports: ["polling"]}), name = location.hostname;
while (await lasting.emitWithAck("step", name)) {
  const fresh = open();
  await fresh.emitWithAck("step", name);
  await new Promise(resolve => setTimeout(resolve, 1000));
  await fresh.emitWithAck("step", name);
  fresh.close();
}
await lasting.emitWithAck("done", name);
</script>`;
const server = require("http").createServer((request, response) => {
  // Each frame has its own host, and therefore its own cookies.
  const frame = number => `<iframe src="//chat.browser-${number}.example.com:${process.argv[3]}/visitor"></iframe>`;
  response.setHeader("Content-Type", "text/html");
  response.end(request.url == "/visitor" ? visitor : [...Array(+process.argv[4]).keys()].map(frame).join(""));
});
require("socket.io")(server).on("connection", socket => {
  for (const event of ["step", "done"]) {
    socket.on(event, (name, reply) => { console.log(event, name); reply(!fs.existsSync("stop")); });
  }
});
server.listen(process.argv[2], "127.0.0.1", () => console.log("listening"));
"""

_CLIENTS = """
import sys, threading, time, requests, socketio

def visit(name):
    def connect(**options):
        client = socketio.Client(reconnection=False, request_timeout=30, http_session=cookies)
        client.connect(f"http://127.0.0.1:{sys.argv[1]}", {"x-pico-endpoint": "chat"}, wait_timeout=30, **options)
        return client

    cookies = requests.Session()
    cookies.headers["x-pico-endpoint"] = "chat"
    lasting = connect(transports=["polling"])
    while lasting.call("step", name):
        fresh = connect()
        fresh.call("step", name)
        time.sleep(1)
        fresh.call("step", name)
        fresh.disconnect()
    lasting.call("done", name)

for number in range(int(sys.argv[2])):
    threading.Thread(target=visit, args=[f"python-{number}"]).start()
"""


class SocketIOTests(RollingTestCase, InstallingTestCase):
    def test_all_visitors_keep_their_sessions_during_a_rolling_restart(self) -> None:
        self.npm_install("socket.io")
        python = str(self.pip_install("python-socketio[client]") / "python")
        (self.directory / "server.js").write_text(_SERVER)
        places = self.places[:3]
        for place in places:
            self.start(place)
        balancer = HAProxy(self.testbed, places, check_seconds=5)
        arguments, replicas = [str(balancer.clients), str(VISITORS)], []
        for port in (free_port(), free_port()):
            replicas.append(
                self.testbed.start("replica", ["node", "server.js", str(port), *arguments], cwd=self.directory)
            )
            replicas[-1].wait_for_log("listening")
            self.testbed.agent(balancer.agents, "chat", port, {"sticky": None}).wait_for_log("connected to")

        def names(event, programs=replicas):
            return {name for each in programs for name in re.findall(rf"^{event} (\S+)$", each.log, re.MULTILINE)}

        options = ["--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking"]
        options += [
            "--host-resolver-rules=MAP *.example.com 127.0.0.1, MAP * ~NOTFOUND",
            f"--user-data-dir={self.directory}/profile",
        ]
        self.testbed.start("chromium", [tool("chromium"), *options, f"http://chat.example.com:{balancer.clients}/"])
        self.testbed.start("clients", [python, "-c", _CLIENTS, *arguments])
        eventually(lambda: len(names("step")) == 2 * VISITORS, "all visitors to begin")
        for place in places:
            self.stop(place.name)
            self.restart(place.name)
        (self.directory / "stop").touch()
        eventually(lambda: names("done") == names("step"), "all visitors to end")
        first, second = (names("step", [each]) for each in replicas)
        self.assertEqual((bool(first), bool(second), first & second), (True, True, set()))
