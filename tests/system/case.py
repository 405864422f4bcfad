"""Test cases for system tests, and the testbed with their nodes, agents and services."""

from __future__ import annotations

import atexit
import functools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import ClassVar, Protocol, TypeVar
from unittest import SkipTest

from twisted.trial.unittest import SynchronousTestCase

from tests.system.http_client import Client, Response, fetch
from tests.system.network import Host, Network
from tests.system.processes import (
    DEADLINE,
    PICO,
    ROOT,
    Program,
    can_fork,
    clean_environment,
    eventually,
    forkserver,
    free_port,
)
from tests.system.services import HTTPService


class ThreadedService(Protocol):
    """Runs in threads of the test."""

    def start(self) -> object: ...
    def close(self) -> object: ...


Service = TypeVar("Service", bound=ThreadedService)

Settings = Mapping[str, object]


def flags(settings: Settings) -> list[str]:
    """Convert settings, by dotted path, to flags. ``None`` means a flag without a value."""
    return [f"--{name.replace('_', '-')}" + ("" if value is None else f"={value}") for name, value in settings.items()]


class Node:
    """A ``pico server``.

    :ivar host: the address that its ports are bound to.
    :ivar proxy: its port for clients.
    :ivar upstream: its port for agents.
    :ivar admin: its port for operators.
    :ivar gossip: its port for other nodes.
    """

    def __init__(
        self,
        testbed: Testbed,
        settings: Settings,
        *,
        command: Sequence[str] | None = None,
        on: Host | None = None,
    ) -> None:
        """:param command: start this command; by default, fork a node from a process that has imported its modules.
        :param on: the host to run on; by default this machine.
        """
        self._testbed = testbed
        self._namespace = on.name if on is not None else ""
        self.host = on.address if on is not None else "127.0.0.1"
        self._forked = command is None
        self._command = command or (*PICO, "server")
        self._settings = dict(settings)
        self.proxy = self.upstream = self.admin = self.gossip = 0
        self.program = self.start()

    def restart(self, settings: Settings | None = None) -> None:
        """Start the node again on the same ports, after it has exited.

        :param settings: settings to change.
        """
        self._settings.update(settings or {})
        for name, port in (
            ("proxy", self.proxy),
            ("upstream", self.upstream),
            ("admin", self.admin),
            ("cluster.gossip", self.gossip),
        ):
            self._settings[f"{name}.bind_addr"] = f"{self.host}:{port}"
        self.program = self.start()

    def status(self, path: str) -> object:
        """Return a JSON response of the admin port."""
        with Client(self.admin, host=self.host) as client:
            client.send(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
            response = client.response()
        if response.status != 200:
            raise AssertionError(f"{path}: {response.status} {response.body!r}")
        return response.json()

    def metrics(self) -> dict[str, float]:
        """Return all metrics by name and labels, as in ``/metrics``."""
        with Client(self.admin, host=self.host) as client:
            client.send(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            text = client.response().body.decode()
        lines = [line.rpartition(" ") for line in text.splitlines() if line and not line.startswith("#")]
        return {name: float(value) for name, _, value in lines}

    @property
    def ready(self) -> bool:
        """Whether the node reports that it is ready."""
        with Client(self.admin, host=self.host) as client:
            client.send(b"GET /ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            return client.response().status == 200

    def tunnels(self, endpoint: str) -> int:
        """Return the number of tunnels of an endpoint."""
        endpoints = self.status("/status/upstream/endpoints")
        assert isinstance(endpoints, dict)
        return int(endpoints.get(endpoint, 0))

    def wait_for_tunnels(self, endpoint: str, count: int = 1, timeout: float = DEADLINE) -> None:
        """Wait for a number of tunnels."""
        eventually(
            lambda: self.tunnels(endpoint) == count,
            f"{count} tunnels for {endpoint}",
            timeout=timeout,
            interval=0.05,
        )

    def client(self) -> Client:
        return Client(self.proxy, host=self.host)

    def fetch(self, target: str = "/", method: str = "GET", **request: object) -> Response:
        """Send a request on a new connection."""
        return fetch(self.proxy, target, method, at=self.host, **request)

    def start(self) -> Program:
        settings: dict[str, object] = {
            "proxy.bind_addr": f"{self.host}:0",
            "upstream.bind_addr": f"{self.host}:0",
            "admin.bind_addr": f"{self.host}:0",
            "cluster.gossip.bind_addr": f"{self.host}:0",
            **self._settings,
        }
        command = [*self._command, *flags(settings)]
        program = self._testbed.start("node", command, forked=self._forked, namespace=self._namespace)
        found = program.wait_for_log(r"ready: proxy \S*:(\d+), upstream \S*:(\d+), admin \S*:(\d+), gossip \S*:(\d+)")
        self.proxy, self.upstream, self.admin, self.gossip = (int(port) for port in found.groups())
        eventually(lambda: self.ready, "the node to be ready")
        return program


class Testbed:
    """The programs, services and networks of a test, which are stopped when it ends."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="pico-system-"))
        # Nodes remember protected endpoints and their neighbours, which must not reach the nodes of other tests.
        self._former_state = os.environ.get("STATE_DIRECTORY", "")
        os.environ["STATE_DIRECTORY"] = str(self.directory / "default-state")
        self._programs: list[Program] = []
        self._services: list[ThreadedService] = []
        self._networks: list[Network] = []

    def start(
        self,
        name: str,
        command: Sequence[str],
        *,
        environment: Mapping[str, str] | None = None,
        cwd: Path = ROOT,
        stdout: int | None = None,
        pass_fds: Sequence[int] = (),
        forked: bool = True,
        namespace: str = "",
    ) -> Program:
        """Start a program; see :class:`Program`."""
        program = Program(
            name,
            command,
            self.directory,
            environment=environment,
            cwd=cwd,
            stdout=stdout,
            pass_fds=pass_fds,
            forked=forked,
            namespace=namespace,
        )
        self._programs.append(program)
        return program

    def network(self) -> Network:
        self._networks.append(Network())
        return self._networks[-1]

    def node(self, settings: Settings | None = None, *, on: Host | None = None) -> Node:
        """Start a node on free ports."""
        return Node(self, settings or {}, on=on)

    def agent(
        self,
        node: Node | int,
        endpoint: str,
        address: object,
        settings: Settings | None = None,
        *,
        connected: int | None = 1,
    ) -> Program:
        """Start an agent.

        :param node: the node to connect to, or its upstream port.
        :param address: the address of the service.
        :param settings: additional flags.
        :param connected: wait for this number of tunnels; ``None`` to return at once.
        """
        where = f"127.0.0.1:{node}" if isinstance(node, int) else f"{node.host}:{node.upstream}"
        all_settings = {"connect.url": f"http://{where}", **(settings or {})}
        command = [*PICO, "agent", "http", endpoint, str(address), *flags(all_settings)]
        program = self.start("agent", command)
        if connected is not None and not isinstance(node, int):
            node.wait_for_tunnels(endpoint, connected)
        return program

    def run(self, service: Service) -> Service:
        service.start()
        self._services.append(service)
        return service

    def service_program(self, name: str = "service", port: int = 0) -> tuple[Program, int]:
        """Start an :class:`HTTPService` as a process, and return it with its port."""
        port = port or free_port()
        program = self.start(name, [sys.executable, "-m", "tests.system.services", name, str(port)])
        program.wait_for_log("listening on")
        return program, port

    def check(self) -> None:
        """Raise an error if a program has logged a traceback since the last call."""
        for program in self._programs:
            trouble = program.new_errors()
            if trouble:
                raise AssertionError(f"{program.name} ({program.pid}) logged a bug:\n{trouble}")

    def show(self) -> None:
        """Print the end of each log."""
        for program in self._programs:
            state = "runs" if program.running else f"ended with {program.wait()}"
            print(
                f"--- {program.name} ({state}): {' '.join(program.command)}\n{program.log[-3000:]}",
                file=sys.stderr,
            )

    def close(self) -> None:
        """Stop everything."""
        for program in self._programs:
            program.kill()
        for service in self._services:
            service.close()
        for network in self._networks:
            network.close()
        os.environ["STATE_DIRECTORY"] = self._former_state
        shutil.rmtree(self.directory, ignore_errors=True)


def pico(
    *arguments: str, timeout: float = DEADLINE, environment: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a ``pico`` command until it exits."""
    if not can_fork(PICO, environment):
        return run([*PICO, *arguments], timeout=timeout, environment=environment)
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        process = forkserver().start(arguments, output, errors, clean_environment(environment))
        try:
            status = process.wait(timeout)
        finally:
            process.send_signal(signal.SIGKILL)  # unless it has ended
        texts = [os.pread(file.fileno(), 10_000_000, 0).decode() for file in (output, errors)]
    return subprocess.CompletedProcess(arguments, status, *texts)


def run(
    command: Sequence[str], timeout: float = DEADLINE, environment: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command until it exits."""
    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        env=clean_environment(environment),
        cwd=ROOT,
        timeout=timeout,
        check=False,
    )


class SystemTestCase(SynchronousTestCase):
    """A test with its own testbed.

    It fails if a program logs a traceback. If a test fails, the logs of its programs are printed.
    """

    testbed: Testbed

    def __init_subclass__(cls) -> None:
        for name, method in list(vars(cls).items()):
            if name.startswith("test_"):
                setattr(cls, name, _showing_logs(method))

    def setUp(self) -> None:
        self.testbed = Testbed()
        self.addCleanup(self.testbed.close)


class SharedTestbedTestCase(SystemTestCase):
    """Tests that share a testbed, to save the time for starting programs.

    The testbed is closed when a test of another class starts.
    """

    current: ClassVar[type[SharedTestbedTestCase] | None] = None
    shared: ClassVar[Testbed | None] = None

    def setUp(self) -> None:
        owner = SharedTestbedTestCase
        if owner.current is not type(self):
            leave_shared_scene()
            owner.shared, owner.current = Testbed(), type(self)
            try:
                self.set_scene(owner.shared)
            except BaseException:
                owner.shared.show()
                leave_shared_scene()
                raise
        assert owner.shared is not None
        self.testbed = owner.shared

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        """Start what the tests need, and assign it to attributes of the class."""
        raise NotImplementedError


class OneOfEachTestCase(SharedTestbedTestCase):
    """Tests with a node, an agent, and a service for the endpoint ``e``."""

    node: Node
    service: HTTPService
    agent: Program

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.service = testbed.run(HTTPService("s"))
        cls.node = testbed.node()
        cls.agent = testbed.agent(cls.node, "e", cls.service.port)


@atexit.register
def leave_shared_scene() -> None:
    """Close the shared testbed, if there is one."""
    testbed, SharedTestbedTestCase.shared = SharedTestbedTestCase.shared, None
    SharedTestbedTestCase.current = None
    if testbed is not None:
        testbed.close()


def _showing_logs(method: Callable[[SystemTestCase], None]) -> Callable[[SystemTestCase], None]:
    @functools.wraps(method)
    def test(self: SystemTestCase) -> None:
        try:
            method(self)
            self.testbed.check()
        except SkipTest:
            raise
        except BaseException:
            self.testbed.show()
            raise

    return test


def as_json(text: str) -> object:
    return json.loads(text)
