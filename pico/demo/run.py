"""Runs the demo: starts its processes, shows what to try, and ends everything on Ctrl-C."""

from __future__ import annotations

import json
import os
import secrets
import select
import shlex
import shutil
import signal
import socket
import sys
import tempfile
import termios
import tty
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from http.client import HTTPException
from pathlib import Path
from subprocess import DEVNULL, PIPE, STDOUT, Popen
from typing import Any
from urllib.request import ProxyHandler, build_opener

import attrs
import msgspec
from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from pico.agent.inspector.local import find_agents
from pico.demo import fleet
from pico.dialing.settings import state_directory
from pico.errors import ListenError, PicoError
from pico.node.fleet.model import EventPage
from pico.node.fleet.sentences import describe_event

assert sys.platform != "win32"  # see pico.cli.main

#: The endpoints that the agent serves. Both lead to the sample service.
ENDPOINT = "my-endpoint"
TCP_ENDPOINT = "my-tcp-endpoint"

#: The ports of a node that the load balancer listens on as well.
_BALANCED = ("proxy", "upstream", "admin", "tcp")

_PICO = (sys.executable, "-m", "pico")


@attrs.frozen
class Node:
    """One of the demo's nodes.

    :ivar name: the name that is shown to the user.
    :ivar addresses: the ``host:port`` of the node's proxy, upstream, admin, TCP and gossip ports, by name.
    """

    name: str
    id: str
    addresses: Mapping[str, str]


def make_nodes(count: int, ports: Mapping[str, int], *, linux: bool = sys.platform == "linux") -> list[Node]:
    """Choose the names and addresses of the demo's nodes.

    On Linux all of 127.0.0.0/8 can be used, so each node has its own address and the usual ports. Elsewhere the nodes
    share 127.0.0.1, and each node's ports are 10 higher than the previous node's.
    """
    return [
        Node(
            f"node {number}",
            f"pico-{number}-{secrets.token_hex(4)[:7]}",
            {
                name: f"127.0.1.{number}:{ports[name]}" if linux else f"127.0.0.1:{ports[name] + 10 * number}"
                for name in (*_BALANCED, "gossip")
            },
        )
        for number in range(1, count + 1)
    ]


def make_commands(
    nodes: Sequence[Node], ports: Mapping[str, int], directory: Path, *, sample: bool
) -> dict[str, list[str]]:
    """Return the command line of each process except the fleet's agents, by the name that the user sees."""
    commands = {}
    for node in nodes:
        others = ",".join(other.addresses["gossip"] for other in nodes if other is not node)
        commands[node.name] = [
            *_PICO,
            "server",
            f"--cluster.node-id={node.id}",
            f"--proxy.bind-addr={node.addresses['proxy']}",
            f"--upstream.bind-addr={node.addresses['upstream']}",
            f"--admin.bind-addr={node.addresses['admin']}",
            f"--proxy.tcp-ports={node.addresses['tcp']}/{TCP_ENDPOINT}",
            f"--cluster.gossip.bind-addr={node.addresses['gossip']}",
            *([f"--cluster.join={others}"] if others else []),
            # After all nodes were killed, the first to come back finds no other.
            "--cluster.join-timeout=3s",
            "--cluster.abort-if-join-fails=false",
            *fleet.node_flags(directory),
        ]
    routes = [f"{ports[name]}={','.join(node.addresses[name] for node in nodes)}" for name in _BALANCED]
    commands["the load balancer"] = [sys.executable, "-m", "pico.demo.balancer", *routes]
    if sample:
        service = str(ports["service"])
        commands["the sample service"] = [sys.executable, "-m", "pico.demo.service", service]
        endpoints = f"{ENDPOINT}/localhost:{service},{TCP_ENDPOINT}/tcp://localhost:{service}"
        commands["the agent"] = [
            *_PICO,
            "agent",
            f"--endpoints={endpoints}",
            f"--connect.url=http://localhost:{ports['upstream']}",
            "--connections=2",
            "--inspect.always",
        ]
    return commands


def check_ports(nodes: Sequence[Node], ports: Mapping[str, int]) -> None:
    """Check that all ports are free.

    :raises ListenError: some ports are in use; the message names them and the flags that choose other ports.
    """
    addresses = [(name, f"127.0.0.1:{port}") for name, port in ports.items() if name != "gossip"]
    addresses += [each for node in nodes for each in node.addresses.items()]
    busy: dict[str, str] = {}
    with ExitStack() as listening:
        for name, address in addresses:
            host, _, port = address.partition(":")
            try:
                listening.enter_context(socket.create_server((host, int(port))))
            except OSError as error:
                busy.setdefault(name, f"cannot listen on port {port}: {os.strerror(error.errno or 0).lower()}")
    if busy:
        flags = " ".join(f"--{name}-port PORT" for name in busy)
        # make demo installs no command.
        pico = "pico" if shutil.which("pico") else shlex.join(_PICO)
        hint = f"stop the program that listens there, or choose another port: {pico} demo cluster {flags}"
        raise ListenError("\n".join([*busy.values(), hint]))


class Child:
    """A process, and the last lines of its output."""

    def __init__(self, process: Popen[bytes]) -> None:
        self.process = process
        self.tail: deque[str] = deque(maxlen=20)
        self._partial = b""
        assert process.stdout is not None
        self._output = process.stdout
        os.set_blocking(self._output.fileno(), False)

    def read_lines(self) -> list[str]:
        """Return the lines that were written since the last call."""
        *complete, self._partial = (self._partial + (self._output.read() or b"")).split(b"\n")
        lines = [line.decode(errors="replace") for line in complete]
        self.tail.extend(lines)
        return lines

    def describe_exit(self) -> str:
        """Say how the process ended; after an error, with the end of its output."""
        status = self.process.returncode
        if status < 0:
            return f"was killed by signal {-status}"
        return "\n  ".join([f"exited with status {status}", *(self.tail if status else ())])


class ProcessGroup:
    """A group of child processes that are killed when this process exits, even if this process is killed itself.

    The children share a process group, which Ctrl-C in the terminal does not reach. The group's leader is a shell that
    reads its standard input. When this process closes that pipe or exits, the shell kills the whole group.

    :ivar directory: a temporary directory for the children's files, which the shell deletes.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        """:param environment: the children's environment. Pico's variables are removed, and a new cluster secret is
        added.
        """
        kept = {name: value for name, value in environment.items() if not name.startswith("PICO_")}
        self._environment = {**kept, "PICO_CLUSTER__SECRET_KEYS": secrets.token_urlsafe(32)}
        self.directory = Path(tempfile.mkdtemp(prefix="pico-demo-"))
        script = 'read line; rm -rf "$0"; kill -KILL 0'
        self._leader = Popen(["sh", "-c", script, self.directory], stdin=PIPE, process_group=0)
        self._processes: list[Popen[bytes]] = []

    def start(self, command: Sequence[str]) -> Child:
        """Start a process in the group, and capture its output."""
        process = Popen(
            command,
            bufsize=0,
            stdin=DEVNULL,
            stdout=PIPE,
            stderr=STDOUT,
            env=self._environment,
            process_group=self._leader.pid,
        )
        self._processes.append(process)
        return Child(process)

    def kill(self) -> None:
        """Kill all processes, and wait until they are gone."""
        for process in self._processes:
            process.kill()
        for process in (*self._processes, self._leader):
            process.communicate()


#: How many times the demo checks for readiness before it gives up, and the seconds between the checks.
_START_CHECKS = 600
_START_INTERVAL = 0.1

#: Seconds between updates of the table.
_INTERVAL = 0.5

_NODES = "/status/cluster/nodes"

#: What a node reports about one node of the cluster.
NodeState = Mapping[str, Any]

#: The table's columns, by key of :data:`NodeState`.
_COLUMNS = {
    "id": "NODE",
    "status": "STATUS",
    "endpoints": "ENDPOINTS",
    "upstreams": "UPSTREAMS",
    "proxy_addr": "PROXY ADDRESS",
}
_STYLES = {"active": "green", "unreachable": "red"}


class DemoError(PicoError):
    """A process of the demo failed, or was not ready in time."""


def run_demo(count: int, ports: Mapping[str, int], *, sample: bool) -> None:
    """Run the demo until Ctrl-C, SIGTERM or SIGHUP.

    :param ports: the port numbers of the load balancer (``proxy``, ``upstream``, ``admin``, ``tcp``), of gossip
        (``gossip``), and of the sample service (``service``).
    :param sample: whether to run the sample service, its agent and a small fleet.
    """
    nodes = make_nodes(count, ports)
    check_ports(nodes, ports)
    # A signal is noticed where the demo waits. An exception raised anywhere else could be lost.
    stopped, stop = os.pipe()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:  # nohup ignores SIGHUP
            signal.signal(number, lambda *_: os.write(stop, b"\n"))
    console = Console(highlight=False, emoji=False, markup=False)
    processes = ProcessGroup(os.environ)
    try:
        with keyboard(stopped) as wait_for_key:
            Demo(nodes, ports, processes.directory, sample, processes.start, fetch_json, wait_for_key, console).run()
    except KeyboardInterrupt:
        console.print("Stopped.")
    finally:
        processes.kill()


@attrs.define
class Demo:
    """Starts the processes, reports what happens to them, and kills or restarts a node when its key is pressed.

    :ivar fetch: takes a node's admin address and a path, and returns the response; ``None`` if there is none.
    :ivar wait_for_key: waits up to the given seconds for a key press, and returns the key or an empty string.
    """

    nodes: Sequence[Node]
    ports: Mapping[str, int]
    directory: Path
    sample: bool
    start: Callable[[Sequence[str]], Child]
    fetch: Callable[[str, str], Any]
    wait_for_key: Callable[[float], str]
    console: Console
    _running: dict[str, Child] = attrs.field(factory=dict, init=False)
    _ready: bool = attrs.field(default=False, init=False)
    _cursor: int = attrs.field(default=0, init=False)

    def run(self) -> None:
        """Run until interrupted.

        :raises DemoError: a process exited. Nodes may exit without an error once the demo is ready.
        """
        commands = make_commands(self.nodes, self.ports, self.directory, sample=self.sample)
        nodes = f"{len(self.nodes)} nodes" if len(self.nodes) > 1 else "a node"
        sample = ", a sample service and agents" if self.sample else ""
        self._say(f"Starting {nodes} behind a load balancer{sample} ...")
        fleet.write_credentials(self.directory)
        if self.sample:
            fleet.write_invitations(self.directory, f"http://localhost:{self.ports['upstream']}", self.ports["service"])
        self._running = {name: self.start(command) for name, command in commands.items()}
        self._wait_until(self._is_complete)
        gateway = fleet.free_gateway_port()
        member = self._start_fleet(gateway) if self.sample else 0
        self._ready = True
        agent = self._running.get("the agent")
        inspector = find_inspector(agent.process.pid) if agent is not None else ""
        self._say(introduction(self.ports, sample=self.sample, inspector=inspector, member=member))
        if self.sample:
            # A session on this machine is valid at only one node, so the link does not lead to the load balancer.
            link = fleet.console_link(self.directory, self.nodes[-1].addresses["admin"])
            self._say(f"Open the fleet's console. Its button Open uses the gateway on port {gateway}:\n\n  {link}\n")
        with Live(console=self.console, auto_refresh=False, transient=True) as live:
            self.console.show_cursor()  # or it would stay hidden if this process were killed
            while True:
                live.update(make_screen(self._ask(_NODES) or []), refresh=True)
                name = f"node {self.wait_for_key(_INTERVAL)}"
                if name in self._running:
                    self._running[name].process.kill()
                    self._running[name].process.wait()
                elif name in commands:
                    self._running[name] = self.start(commands[name])
                    self._say(f"  {name} was started again")
                self._report()
                self._report_events()

    def _wait_until(self, is_ready: Callable[[], bool]) -> None:
        for _ in range(_START_CHECKS):
            if is_ready():
                return
            self.wait_for_key(_START_INTERVAL)
            self._report()
        raise DemoError("the demo was not ready within a minute; run 'pico doctor' to find out why")

    def _is_complete(self) -> bool:
        # The load balancer is asked as well, so it is known to run.
        for address in (f"127.0.0.1:{self.ports['admin']}", *(node.addresses["admin"] for node in self.nodes)):
            states: Sequence[NodeState] = self.fetch(address, _NODES) or []
            active = sum(state["status"] == "active" for state in states)
            # Each of the two endpoints gets two tunnels, so a third one means that both are served.
            if active != len(self.nodes) or (self.sample and sum(state["upstreams"] for state in states) <= 2):
                return False
        return True

    def _start_fleet(self, gateway: int) -> int:
        """Start the gateway and the fleet's agents, wait for the agents, and return the process ID of the last."""
        arguments = fleet.gateway_arguments(self.directory, self.ports["proxy"], gateway)
        self._running["the gateway"] = self.start([*_PICO, *arguments])
        for name in fleet.MEMBERS:
            child = self.start([*_PICO, *fleet.agent_arguments(self.directory, name, self.ports["service"])])
            self._running[f"the agent {name}"] = child
        online = "/fleet/agents?state=online&label=plan"
        self._wait_until(lambda: len((self._ask(online) or {}).get("agents", ())) == len(fleet.MEMBERS))
        return child.process.pid

    def _ask(self, path: str) -> Any:
        """Return the response of the first node that answers."""
        answers = (self.fetch(node.addresses["admin"], path) for node in self.nodes if node.name in self._running)
        return next(filter(None, answers), None)

    def _report_events(self) -> None:
        answer = self._ask(f"/fleet/events?after={self._cursor}")
        if answer is not None:
            page = msgspec.convert(answer, EventPage)
            self._cursor = page.cursor
            for event in page.events:
                self._say(f"  event   {describe_event(event.type, event.timestamp, msgspec.to_builtins(event.data))}")

    def _report(self) -> None:
        """Print the requests that the nodes have logged, and report processes that have exited."""
        for name, child in list(self._running.items()):
            ended = child.process.poll() is not None
            for line in child.read_lines():
                _, found, request = line.partition(" proxy.access: ")
                if found:
                    self._say(f"  {name}  {request.partition(' id=')[0]}")
            if ended:
                del self._running[name]
                if not self._ready or not name.startswith("node "):
                    raise DemoError(f"{name} {child.describe_exit()}")
                self._say(f"  {name} {child.describe_exit()}")

    def _say(self, text: str) -> None:
        self.console.print(text, soft_wrap=True)


def introduction(ports: Mapping[str, int], *, sample: bool, inspector: str = "", member: int = 0) -> str:
    """Return the text that lists the demo's addresses and the commands to try.

    :param inspector: the link to the agent's inspector, if it has one.
    :param member: the process ID of the fleet's last agent, if there is a fleet.
    """
    proxy = f"http://localhost:{ports['proxy']}"
    header = f'-H "x-pico-endpoint: {ENDPOINT}"'
    if sample:
        hint = f"Paste these into another terminal, or open http://{ENDPOINT}.localhost:{ports['proxy']}"
        commands = [
            f"curl {proxy} {header}",
            f"curl --connect-to ::localhost:{ports['proxy']} http://{ENDPOINT}.example.com:{ports['proxy']}",
            f"curl -N {proxy}/events {header}",
            f"curl http://localhost:{ports['tcp']}",
        ]
    else:
        hint = "To expose a service of your own, run each of these in another terminal:"
        upstream = "" if ports["upstream"] == 8001 else f" --connect.url http://localhost:{ports['upstream']}"
        commands = [
            "python3 -m http.server 4000",
            f"pico agent --endpoints {ENDPOINT}/localhost:4000{upstream}",
            f"curl {proxy} {header}",
        ]
    freezing = [
        f"Freeze the agent {[*fleet.MEMBERS][-1]} for an offline event in 30 s or less, and thaw it:",
        "",
        f"  kill -STOP {member}",
        f"  kill -CONT {member}",
        "",
    ]
    return "\n".join(
        [
            "",
            f"  proxy     http://127.0.0.1:{ports['proxy']}  clients connect here",
            f"  tcp       tcp://127.0.0.1:{ports['tcp']}   clients of {TCP_ENDPOINT} connect here",
            f"  upstream  http://127.0.0.1:{ports['upstream']}  agents connect here",
            f"  admin     http://127.0.0.1:{ports['admin']}  dashboard and status",
            *([f"  inspector {inspector}  recent requests"] if inspector else []),
            "",
            hint,
            "",
            *(f"  {command}" for command in commands),
            "",
            *(freezing if member else []),
        ]
    )


def make_screen(states: Sequence[NodeState]) -> Group:
    """Build the live display: a table of the cluster's nodes, and a line that explains the keys."""
    table = Table(box=None, padding=(0, 0, 0, 2), header_style="bold")
    for title in _COLUMNS.values():
        table.add_column(title, no_wrap=True)
    for state in states:
        cells = [str(state[key]) for key in _COLUMNS]
        table.add_row(*(Text(cell, style=_STYLES.get(cell, "")) for cell in cells))
    return Group("", table, "", "Press a node's number to kill or restart it, Ctrl-C to stop the demo.")


def find_inspector(pid: int) -> str:
    """Return the link to the inspector of the agent with a process ID; empty if the agent does not answer."""
    return next((str(agent.state["link"] or "") for agent in find_agents(state_directory(), pid)), "")


def fetch_json(address: str, path: str) -> Any:
    """Fetch a route of a node's admin port; return ``None`` if the node does not answer."""
    # Whatever proxy the environment names cannot reach the loopback interface.
    opener = build_opener(ProxyHandler({}))
    try:
        with opener.open(f"http://{address}{path}", timeout=2.0) as response:
            return json.load(response)
    except (OSError, HTTPException, ValueError):
        return None


@contextmanager
def keyboard(stopped: int) -> Iterator[Callable[[float], str]]:
    """Read single keys from the terminal.

    :param stopped: a file descriptor that becomes readable when the demo is to stop.
    :return: a function that waits up to the given seconds for a key press, and returns the key or an empty string. The
        function raises KeyboardInterrupt when the demo is to stop.
    """
    try:
        in_foreground = os.tcgetpgrp(0) == os.getpgrp()
    except OSError:  # standard input is not the terminal
        in_foreground = False

    def wait_for_key(seconds: float) -> str:
        ready, _, _ = select.select([stopped, 0] if in_foreground else [stopped], [], [], seconds)
        if stopped in ready:
            raise KeyboardInterrupt
        return os.read(0, 1).decode("ascii", "replace") if ready else ""

    if not in_foreground:
        yield wait_for_key
        return
    before = termios.tcgetattr(0)
    tty.setcbreak(0)
    try:
        yield wait_for_key
    finally:
        termios.tcsetattr(0, termios.TCSADRAIN, before)
