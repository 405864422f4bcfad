"""Tests for :mod:`pico.demo.run`."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Sequence

from rich.console import Console
from twisted.trial.unittest import SynchronousTestCase

from pico.demo.run import Child, Demo, DemoError, ProcessGroup, fetch_json, introduction, make_nodes

PORTS = {"proxy": 8000, "upstream": 8001, "admin": 8002, "gossip": 8003, "tcp": 8004, "service": 4000}


class DemoTests(SynchronousTestCase):
    """The demo with shells as its processes.

    :ivar scripts: what runs instead of a process, by a word of its command; others do nothing until they are killed.
    :ivar steps: keys to press, and functions to call; Ctrl-C follows.
    """

    def setUp(self) -> None:
        self.group = ProcessGroup({})
        self.addCleanup(self.group.kill)
        self.nodes = make_nodes(3, PORTS)
        self.children: list[Child] = []
        self.scripts: dict[str, str] = {}
        self.steps: list[str | Callable[[], object]] = []
        self.states = [
            {"id": node.id, "status": "active", "endpoints": 1, "upstreams": 1, "proxy_addr": node.addresses["proxy"]}
            for node in self.nodes
        ]
        self.events = []
        self.output = io.StringIO()

    def run_demo(self) -> str:
        console = Console(file=self.output, force_terminal=True, color_system=None, width=80, height=24)
        demo = Demo(self.nodes, PORTS, self.group.directory, True, self.start, self.fetch, self.wait_for_key, console)
        try:
            demo.run()
        except KeyboardInterrupt:
            pass
        # Where the table was redrawn there are control sequences.
        return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "\n", self.output.getvalue())

    def start(self, command: Sequence[str]) -> Child:
        script = next((script for word, script in self.scripts.items() if word in " ".join(command)), "exec sleep 1000")
        self.children.append(self.group.start(["/bin/sh", "-c", script]))
        return self.children[-1]

    def fetch(self, address: str, path: str) -> object:
        if path.startswith("/fleet/events"):
            return {"events": self.events[int(path.partition("=")[2]) :], "cursor": len(self.events), "more": False}
        return {"agents": [{}] * 3} if path.startswith("/fleet/agents") else self.states

    def wait_for_key(self, seconds: float) -> str:
        if not self.steps:
            raise KeyboardInterrupt
        step = self.steps.pop(0)
        if isinstance(step, str):
            return step
        step()
        return ""

    def test_commands_and_table_fit_80_columns(self) -> None:
        lines = self.run_demo().splitlines()
        self.assertEqual(len(self.children), 10)
        self.assertEqual(len([line for line in lines if line.startswith("  curl ")]), 4)
        self.assertIn(f"  {self.nodes[1].id}  active  1          1          {self.nodes[1].addresses['proxy']}", lines)
        self.assertLessEqual(max(len(line) for line in lines if "#token=" not in line), 80)

    def test_the_number_of_a_node_kills_it_and_starts_it_again(self) -> None:
        self.steps = ["2", "7", "2"]
        shown = self.run_demo()
        self.assertEqual(self.children[1].process.returncode, -9)
        self.assertEqual(len(self.children), 11)
        self.assertRegex(shown, r"(?s)\n  node 2 was killed by signal 9\n.*\n  node 2 was started again\n")

    def test_requests_and_the_end_of_a_node_are_shown(self) -> None:
        self.scripts[self.nodes[2].id] = "echo '12:00:00 info  proxy.access: GET / 200 2ms id=x'; exit 3"
        self.steps = [lambda: self.children[2].process.wait()]
        shown = self.run_demo()
        self.assertIn("\n  node 3  GET / 200 2ms\n", shown)
        self.assertIn("\n  node 3 exited with status 3\n", shown)

    def test_each_event_is_shown_once(self) -> None:
        event = {"id": "e", "cursor": 1, "type": "agent.joined", "timestamp": "2027-01-01T00:00:00Z"}
        self.events = [{**event, "data": {"name": "plant-2"}}]
        self.steps = ["", ""]
        shown = self.run_demo()
        self.assertEqual(shown.count("\n  event   Agent plant-2 has joined.\n"), 1)
        self.assertIn(f"\n  kill -STOP {self.children[-1].process.pid}\n", shown)

    def test_the_end_of_another_process_ends_the_demo(self) -> None:
        self.scripts["--inspect.always"] = "echo reason; exit 1"
        self.steps = [lambda: self.children[5].process.wait()]
        error = self.assertRaises(DemoError, self.run_demo)
        self.assertEqual(str(error), "the agent exited with status 1\n  reason")

    def test_a_node_that_ends_before_all_are_ready_ends_the_demo(self) -> None:
        self.states = self.states[:2]
        self.scripts[self.nodes[0].id] = "exit 1"
        self.steps = ["", lambda: self.children[0].process.wait()]
        error = self.assertRaises(DemoError, self.run_demo)
        self.assertEqual(str(error), "node 1 exited with status 1")

    def test_start_takes_too_long(self) -> None:
        self.states = []
        self.steps = [""] * 1000
        error = self.assertRaises(DemoError, self.run_demo)
        self.assertIn("not ready within a minute", str(error))


class TextTests(SynchronousTestCase):
    def test_commands_for_a_service_of_ones_own_name_other_ports(self) -> None:
        text = introduction({**PORTS, "proxy": 9000, "upstream": 9001}, sample=False)
        self.assertIn(
            "\n  pico agent --endpoints my-endpoint/localhost:4000 --connect.url http://localhost:9001\n", text
        )
        self.assertIn('\n  curl http://localhost:9000 -H "x-pico-endpoint: my-endpoint"\n', text)

    def test_a_node_that_does_not_answer_reports_nothing(self) -> None:
        self.assertIsNone(fetch_json("127.0.0.1:1", "/"))
