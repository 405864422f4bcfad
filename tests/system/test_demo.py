"""Tests for ``pico demo``."""

from __future__ import annotations

import os
import pty
import re
import signal
import termios

from tests.system.case import SystemTestCase, run
from tests.system.console import open_service
from tests.system.http_client import Client, fetch
from tests.system.processes import PICO, ROOT, Program, clean_environment, eventually
from tests.unit.testing.browser import visit

#: The last output before the demo is ready.
READY = r"\n  curl .*\n\n"


def refuses(port: int) -> bool:
    try:
        Client(port).close()
    except ConnectionRefusedError:
        return True
    return False


class DemoTests(SystemTestCase):
    def open_a_customers_page(self, demo: Program) -> None:
        demo.wait_for_log(r"#token=\S+\n")
        (link,) = re.findall(r"http://\S+#token=\S+", demo.log)
        visitor = visit(self, link, servers=["http://warehouse.acme.localhost:7000"])
        page = visitor.page
        page.get_by_role("link", name="acme/warehouse").click()
        page.get_by_text("waiting for the customer").wait_for()
        self.assertEqual(open_service(page, "warehouse").title(), "Pico sample service")
        page.get_by_role("link", name="Invite another").click()
        page.get_by_label("Agent's name").fill("store")
        page.get_by_role("button", name="Create the invitation").click()
        self.assertIn("pico join pico1_", page.inner_text("pre"))
        visitor.expect("at http://warehouse.acme.localhost")  # The gateway has refused the first request.
        visitor.context.close()

    def test_pasted_commands_work(self) -> None:
        demo = self.testbed.start("demo", [*PICO, "demo"])
        demo.wait_for_log(READY)
        by_header, by_host, events, by_tcp = re.findall(r"^  (curl .*)$", demo.log, re.MULTILINE)
        for command in (by_header, by_host, by_tcp):
            self.assertIn("<title>Pico sample service</title>", run(["bash", "-c", command]).stdout)
        ((port, path),) = re.findall(r"^  inspector http://[\w.]+:(\d+)(/\S+)", demo.log, re.MULTILINE)
        self.assertEqual(fetch(int(port), path, host=f"127.0.0.1:{port}", endpoint=None).status, 200)
        stream = self.testbed.start("stream", ["bash", "-c", f"exec {events}"])
        stream.wait_for_log(r"data: .*\n\ndata: ")
        self.open_a_customers_page(demo)
        self.assertIn("HTTP 200", run([*PICO, "fleet", "check", "acme/warehouse"]).stdout)
        freeze, thaw = re.findall(r"^  (kill .*)$", demo.log, re.MULTILINE)
        run(["bash", "-c", freeze])
        demo.wait_for_log("event   Agent globex/plant-2 has been offline since")
        run(["bash", "-c", thaw])
        demo.wait_for_log("event   Agent globex/plant-2 is back online after")
        demo.signal(signal.SIGINT)
        self.assertEqual(demo.wait(), 0)
        self.assertTrue(demo.log.endswith("\nStopped.\n"))
        self.assertNotEqual(stream.wait(), 0)
        self.assertTrue(refuses(8000))

    def test_nothing_is_left_when_the_demo_is_killed(self) -> None:
        demo = self.testbed.start("demo", [*PICO, "demo", "cluster", "--nodes=1", "--no-sample", "--proxy-port=9000"])
        demo.wait_for_log(READY)
        self.assertEqual(fetch(9000, endpoint="my-endpoint").status, 502)
        demo.signal(signal.SIGKILL)
        eventually(lambda: refuses(9000) and refuses(8002), "the load balancer to end")
        again = self.testbed.start("again", [*PICO, "demo", "cluster", "--nodes=1", "--no-sample", "--proxy-port=9000"])
        again.wait_for_log(READY)
        busy = run([*PICO, "demo", "cluster", "--proxy-port=9000", "--upstream-port=9001"])
        self.assertEqual(busy.returncode, 1)
        self.assertIn("pico: cannot listen on port 9000: address already in use\n", busy.stderr)
        self.assertIn(
            "pico demo cluster --proxy-port PORT --admin-port PORT --tcp-port PORT --gossip-port PORT\n", busy.stderr
        )

    def test_keys_kill_and_restart_a_node(self) -> None:
        pid, terminal = pty.fork()
        if not pid:
            os.chdir(ROOT)
            os.execvpe(PICO[0], [*PICO, "demo"], clean_environment({"TERM": "xterm", "COLUMNS": "80"}))
        self.addCleanup(os.close, terminal)
        output = ""

        def shows(pattern: str) -> bool:
            nonlocal output
            output += os.read(terminal, 65_536).decode()
            return re.search(pattern, output) is not None

        def wait_for(pattern: str) -> None:
            nonlocal output
            output = ""
            eventually(lambda: shows(pattern), f"the terminal to show {pattern}")

        wait_for(r"pico-1-\w+ .*active")
        self.assertFalse(termios.tcgetattr(terminal)[3] & termios.ECHO)
        os.write(terminal, b"1")
        wait_for(r"pico-1-\w+ .*unreachable")
        self.assertEqual(fetch(8000, endpoint="my-endpoint").status, 200)
        os.write(terminal, b"1")
        wait_for(r"pico-1-\w+ .*active")
        os.write(terminal, b"\x03")
        wait_for(r"Stopped\.")
        self.assertEqual(os.waitpid(pid, 0)[1], 0)
        self.assertTrue(termios.tcgetattr(terminal)[3] & termios.ECHO)
