"""Tests for :mod:`pico.demo.run`."""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.demo.run import ProcessGroup, check_ports, make_commands, make_nodes
from pico.errors import ListenError

PORTS = {"proxy": 8000, "upstream": 8001, "admin": 8002, "gossip": 8003, "tcp": 8004, "service": 4000}


class CommandTests(SynchronousTestCase):
    def test_nodes_have_addresses_of_their_own_on_linux_and_ports_of_their_own_elsewhere(self) -> None:
        for linux, first, second in [
            (True, "127.0.1.1:8000", "127.0.1.2:8000"),
            (False, "127.0.0.1:8010", "127.0.0.1:8020"),
        ]:
            nodes = make_nodes(2, PORTS, linux=linux)
            self.assertEqual([node.addresses["proxy"] for node in nodes], [first, second])
            self.assertRegex(" ".join(node.id for node in nodes), r"^pico-1-[a-z0-9]{7} pico-2-[a-z0-9]{7}$")

    def test_nodes_join_each_other_and_the_balancer_knows_all_of_them(self) -> None:
        commands = make_commands(make_nodes(3, PORTS, linux=True), PORTS, Path("demo"), sample=False)
        self.assertEqual(list(commands), ["node 1", "node 2", "node 3", "the load balancer"])
        self.assertIn("--cluster.join=127.0.1.1:8003,127.0.1.3:8003", commands["node 2"])
        self.assertIn("8001=127.0.1.1:8001,127.0.1.2:8001,127.0.1.3:8001", commands["the load balancer"])
        alone = make_commands(make_nodes(1, PORTS), PORTS, Path("demo"), sample=False)["node 1"]
        self.assertNotIn("--cluster.join=", " ".join(alone))

    def test_all_busy_ports_are_named_with_their_flags(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
            proxy, service = one.getsockname()[1], other.getsockname()[1]
            # As after "make demo", which installs no command.
            self.patch(os, "environ", {"PATH": ""})
            error = self.assertRaises(ListenError, check_ports, [], {"proxy": proxy, "service": service})
        self.assertEqual(
            str(error),
            f"cannot listen on port {proxy}: address already in use\n"
            f"cannot listen on port {service}: address already in use\n"
            "stop the program that listens there, or choose another port:"
            f" {sys.executable} -m pico demo cluster --proxy-port PORT --service-port PORT",
        )
        check_ports([], {"proxy": proxy})


class ProcessGroupTests(SynchronousTestCase):
    def test_output_and_exit_are_reported(self) -> None:
        group = ProcessGroup({"PICO_PROXY__TIMEOUT": "1", "HOME": "/home/x"})
        self.addCleanup(group.kill)
        for script, lines, how in [
            ("echo one; printf two; echo three >&2", ["one", "twothree"], "exited with status 0"),
            ("echo $HOME$PICO_PROXY__TIMEOUT; exit 3", ["/home/x"], "exited with status 3\n  /home/x"),
            ("kill -9 $$", [], "was killed by signal 9"),
        ]:
            child = group.start(["/bin/sh", "-c", script])
            child.process.wait()
            self.assertEqual((child.read_lines(), child.describe_exit()), (lines, how))

    def test_kill_ends_processes_that_ignore_signals(self) -> None:
        group = ProcessGroup({})
        children = [group.start(["/bin/sh", "-c", "trap '' TERM INT; exec sleep 1000"]) for _ in range(2)]
        group.kill()
        self.assertEqual([child.process.returncode for child in children], [-9, -9])
