"""Nodes and agents under a supervisor.

The test plays the role of systemd: it receives notifications, holds the sockets of a node across restarts, and sends
signals.
"""

from __future__ import annotations

import itertools
import os
import re
import resource
import shlex
import signal
import socket
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from unittest import SkipTest

from pico.config.agent import AgentConfig
from pico.config.server import ServerConfig
from tests.executables import tool
from tests.system.case import Node, SystemTestCase, Testbed, flags, pico, run
from tests.system.http_client import Broken, Client, request_bytes
from tests.system.processes import PICO, ROOT, TWISTD, Program, eventually, free_port
from tests.system.services import HTTPService

SERVER = (*PICO, "server")

#: Arranges descriptors and sets LISTEN_PID as systemd does, then executes a program.
_LAUNCH = """
import fcntl, os, sys
high = [fcntl.fcntl(int(each), fcntl.F_DUPFD, 100) for each in sys.argv[1].split(",") if each]
for index, each in enumerate(high):
    os.dup2(each, 3 + index)
    os.close(each)
os.environ["LISTEN_PID"] = os.environ["WATCHDOG_PID"] = str(os.getpid())
os.execv(sys.argv[2], sys.argv[2:])
"""


#: Sets the time of day back by an hour when there is a file of that name.
_ADJUSTABLE_CLOCK = """
import os, time
path, clock = os.path.join(os.path.dirname(__file__), "set-back"), time.time
time.time = lambda: clock() - 3600 * os.path.exists(path)
"""


#: Runs a command in a terminal of its own, which closes on SIGUSR2.
_TERMINAL = """
import os, pty, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
log = os.dup(2)
child, terminal = pty.fork()
if not child:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGUSR2])
    os.dup2(log, 2)
    os.execv(sys.argv[1], sys.argv[1:])
signal.sigwait([signal.SIGUSR2])
os.close(terminal)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


class Systemd:
    """A minimal service manager.

    :ivar sockets: sockets to pass on, by name.
    """

    def __init__(self, testbed: Testbed, *names: str) -> None:
        self.testbed = testbed
        self.sockets = {name: socket.create_server(("127.0.0.1", 0), backlog=4096) for name in names}
        self.ports = {name: made.getsockname()[1] for name, made in self.sockets.items()}
        self.path = testbed.directory / "notify"
        self.heard: list[tuple[float, str]] = []
        self._notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notify.bind(str(self.path))
        self._thread = threading.Thread(target=self._hear, daemon=True)
        self._thread.start()

    def start(
        self, name: str, command: Sequence[str], *, watchdog: float = 0.0, environment: Mapping[str, str] | None = None
    ) -> Program:
        variables = {"NOTIFY_SOCKET": str(self.path)}
        if watchdog:
            variables["WATCHDOG_USEC"] = str(int(watchdog * 1e6))
        if self.sockets:
            variables |= {"LISTEN_FDS": str(len(self.sockets)), "LISTEN_FDNAMES": ":".join(self.sockets)}
        numbers = [each.fileno() for each in self.sockets.values()]
        return self.testbed.start(
            name,
            [sys.executable, "-c", _LAUNCH, ",".join(map(str, numbers)), *command],
            environment={**variables, **(environment or {})},
            pass_fds=numbers,
        )

    def wait_for(self, text: str) -> float:
        """Wait for a notification, and return when it arrived."""

        def find() -> float:
            return next((moment for moment, said in self.heard if text in said), 0.0)

        return eventually(find, f"{text!r} to be notified ({[said for _, said in self.heard][-5:]})")

    @property
    def beats(self) -> list[float]:
        """The times of watchdog notifications."""
        return [moment for moment, said in self.heard if "WATCHDOG=1" in said]

    def close(self) -> None:
        for each in self.sockets.values():
            each.close()
        self._notify.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._notify.close()

    def _hear(self) -> None:
        while True:
            said = self._notify.recv(4096)
            if not said:
                return
            self.heard.append((time.monotonic(), said.decode()))


class SupervisedNode(Node):
    """A node started by the service manager."""

    def __init__(
        self, systemd: Systemd, settings: Mapping[str, object], command: Sequence[str], *, watchdog: float = 0.0
    ) -> None:
        self._systemd = systemd
        self._watchdog = watchdog
        super().__init__(systemd.testbed, settings, command=command)

    def start(self) -> Program:
        # If the node tried to bind a passed port itself, it would fail, because port 1 is not available.
        settings = {
            f"{name}.bind_addr": "127.0.0.1:1" if name in self._systemd.sockets else "127.0.0.1:0"
            for name in ("proxy", "upstream", "admin", "cluster.gossip")
        }
        command = [*self._command, *flags({**settings, **self._settings})]
        program = self._systemd.start("node", command, watchdog=self._watchdog)
        found = program.wait_for_log(r"ready: proxy \S*:(\d+), upstream \S*:(\d+), admin \S*:(\d+)")
        self.proxy, self.upstream, self.admin = (int(port) for port in found.groups())
        return program


class Load:
    """Clients that send requests continuously, each on a new connection.

    :ivar answers: the statuses of responses.
    :ivar failures: the errors of failed requests.
    """

    def __init__(self, port: int, clients: int = 4) -> None:
        self._port = port
        self._done = threading.Event()
        self._threads = [threading.Thread(target=self._ask, daemon=True) for _ in range(clients)]
        self.answers: list[int] = []
        self.failures: list[BaseException] = []

    def __enter__(self) -> Load:
        for each in self._threads:
            each.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._done.set()
        for each in self._threads:
            each.join()

    def wait_for(self, count: int) -> None:
        """Wait for a number of further responses."""
        before = len(self.answers)
        eventually(lambda: len(self.answers) >= before + count or self.failures, f"{count} answers")

    def _ask(self) -> None:
        while not self._done.wait(0.02):
            try:
                with Client(self._port) as client:
                    client.send(request_bytes("GET", "/load", headers=[("Connection", "close")]))
                    self.answers.append(client.response().status)
            except (OSError, Broken) as error:
                self.failures.append(error)


class DaemonTestCase(SystemTestCase):
    """Tests with a service manager."""

    def systemd(self, *names: str) -> Systemd:
        """Create a service manager that holds sockets with these names."""
        made = Systemd(self.testbed, *names)
        self.addCleanup(made.close)
        return made


class ServerTests(DaemonTestCase):
    command: Sequence[str] = SERVER

    def test_node_notifies_systemd_of_readiness_status_and_stop(self) -> None:
        systemd = self.systemd()
        node = SupervisedNode(systemd, {"grace_period": "10m"}, self.command, watchdog=0.4)
        systemd.wait_for("READY=1\nSTATUS=0 tunnels, 0 endpoints")
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port)
        systemd.wait_for("STATUS=1 tunnel, 1 endpoint")
        with node.client() as client:
            client.send(request_bytes("GET", "/gate/g"))
            eventually(lambda: service.waiting["/gate/g"], "the request at the gate")
            began = time.monotonic()
            node.program.terminate()
            stopping = systemd.wait_for("STOPPING=1")
            self.assertGreaterEqual(stopping, began)
            systemd.wait_for("STATUS=draining: 1 request left")
            # Watchdog notifications continue while the node drains.
            eventually(lambda: systemd.beats[-1] > stopping, "a sign of life")
            service.open_gate("g")
            self.assertEqual(client.response().status, 200)
        self.assertEqual(node.program.wait(), 0)
        gaps = sorted(after - before for before, after in itertools.pairwise(systemd.beats))
        # The node notifies twice per interval. The median tolerates delays on a busy machine.
        self.assertLess(gaps[len(gaps) // 2], 0.3)

    def test_timeouts_end_when_the_clock_is_set_back(self) -> None:
        (self.testbed.directory / "sitecustomize.py").write_text(_ADJUSTABLE_CLOCK)
        command = ("env", f"PYTHONPATH={self.testbed.directory}", *self.command)
        node = Node(self.testbed, {"proxy.http.read_header_timeout": "1s"}, command=command)
        with node.client() as client:
            client.send(b"GET / HTTP/1.1\r\nHost:")
            (self.testbed.directory / "set-back").touch()
            self.assertEqual(client.response().status, 408)

    def test_hanging_node_sends_no_watchdog_notification(self) -> None:
        systemd = self.systemd()
        node = SupervisedNode(systemd, {}, self.command, watchdog=0.2)
        systemd.wait_for("WATCHDOG=1")
        node.program.freeze()
        count = len(systemd.heard)
        time.sleep(0.5)
        self.assertLessEqual(len(systemd.heard), count + 1)
        node.program.thaw()
        eventually(lambda: len(systemd.heard) > count + 1, "signs of life")

    def test_restart_with_socket_activation_refuses_no_connection(self) -> None:
        systemd = self.systemd("proxy", "upstream", "admin")
        node = SupervisedNode(systemd, {}, self.command)
        self.assertEqual(
            (node.proxy, node.upstream, node.admin), tuple(systemd.ports[n] for n in ("proxy", "upstream", "admin"))
        )
        service = self.testbed.run(HTTPService("s"))
        agents = [self.testbed.agent(node, "e", service.port, connected=number) for number in (1, 2)]
        with Load(node.proxy) as load:
            load.wait_for(100)
            for _ in range(2):
                node.program.terminate()
                self.assertEqual(node.program.wait(), 0)
                node.program = node.start()
                load.wait_for(100)
        self.assertEqual(load.failures, [])
        self.assertEqual(set(load.answers), {200})
        node.wait_for_tunnels("e", 2)
        self.assertTrue(all(agent.running for agent in agents))

    def test_node_binds_ports_for_which_it_got_no_socket(self) -> None:
        systemd = self.systemd("proxy")
        node = SupervisedNode(systemd, {}, self.command)
        self.assertEqual(node.proxy, systemd.ports["proxy"])
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port)
        self.assertEqual(node.fetch("/x").status, 200)

    def test_max_unsent_bytes_applies_to_passed_sockets(self) -> None:
        systemd = self.systemd("proxy")
        for written, limit in (("64KiB", 65_536), ("0", 0)):
            node = SupervisedNode(systemd, {"proxy.http.max_unsent_bytes": written}, self.command)
            held = systemd.sockets["proxy"].getsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT)
            self.assertEqual(held, limit)
            node.program.terminate()
            self.assertEqual(node.program.wait(), 0)

    def test_unusable_socket_is_reported_in_one_line(self) -> None:
        systemd = self.systemd("pico.socket")
        program = systemd.start("node", self.command)
        self.assertEqual(program.wait(), 1)
        self.assertIn(
            'pico: unknown name "pico.socket" of an inherited socket: FileDescriptorName= must be one of '
            "proxy, upstream, admin",
            program.log,
        )
        self.assertNotIn("Traceback", program.log)
        self.assertEqual(systemd.heard, [])
        systemd.sockets["pico.socket"].close()
        systemd.sockets = {"proxy": socket.socket(socket.AF_INET, socket.SOCK_DGRAM)}
        program = systemd.start("node", self.command)
        self.assertEqual(program.wait(), 1)
        self.assertIn('descriptor 3 ("proxy") is not a TCP socket', program.log)

    def test_open_file_limit_is_raised_and_a_low_one_reported(self) -> None:
        few = {"proxy.http.max_connections": 50, "upstream.max_tunnels": 20, "upstream.max_handshakes": 5}
        for settings, warnings in ((few, 0), ({**few, "upstream.max_tunnels": 620}, 1)):
            limited = ["/bin/sh", "-c", 'ulimit -Sn 400; ulimit -Hn 800; exec "$@"', "sh", *self.command]
            node = Node(self.testbed, {**settings, "admin.max_connections": 100}, command=limited)
            soft, hard = resource.prlimit(node.program.pid, resource.RLIMIT_NOFILE)
            self.assertEqual((soft, hard), (800, 800))
            node.program.signal(signal.SIGHUP)
            node.program.wait_for_log("configuration reloaded")
            told = re.findall(
                r"the open-file limit is 800; the current settings may need 807; raise .*; until then, at most \d+ "
                r"clients and \d+ tunnels",
                node.program.log,
            )
            self.assertEqual(len(told), warnings, node.program.log)

    def test_sighup_does_not_open_a_port_to_everyone(self) -> None:
        file = self.testbed.directory / "pico.yaml"
        file.write_text(f"upstream: {{auth: {{hmac_secret_key: {'x' * 32}}}}}\n")
        host = self.testbed.network().host()
        node = self.testbed.start("node", host.command([*self.command, "--config.path", str(file)]))
        node.wait_for_log("open to agents with a token: upstream :8001")
        node.wait_for_log("ready: ")
        file.write_text("{}\n")
        node.signal(signal.SIGHUP)
        node.wait_for_log("not reloaded, nothing has changed: upstream: requires no credentials any more")
        status = Client(8001, host=host.address).get("/pico/v1/upstream/e").status
        self.assertEqual(status, 401)
        node.terminate()
        self.assertEqual(node.wait(), 0)

    def test_reload_applies_the_configuration_without_dropping_anything(self) -> None:
        file = self.testbed.directory / "pico.yaml"
        file.write_text("grace_period: 1m\n")
        node = Node(self.testbed, {"config.path": file}, command=self.command)
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port)
        with Load(node.proxy) as load, node.client() as client:
            client.send(request_bytes("GET", "/gate/g"))
            for content, expected in [
                (
                    "proxy: {http: {max_body_bytes: 3}}\nlog: {level: debug}\n",
                    "info  audit: *configuration reloaded; changed: proxy.http.max_body_bytes, log.level",
                ),
                ("proxy: {http: {max_body_bytes: x}}\n", "configuration not reloaded, nothing has changed: proxy.http"),
                ("cluster: {name: c}\n", "restart the node to apply changes of cluster.name"),
            ]:
                file.write_text(content)
                result = pico("reload", str(node.program.pid))
                self.assertEqual(result.returncode, "not reloaded" in expected, result.stderr)
                node.program.wait_for_log(expected)
                self.assertIn(expected.rpartition("*")[2], result.stdout + result.stderr)
                load.wait_for(20)
                too_large = node.fetch("/x", "POST", body=b"four").status == 413
                self.assertEqual(too_large, not content.startswith("cluster"), content)
                successful = node.metrics()["pico_config_last_reload_successful"]
                self.assertEqual(successful, "not reloaded" not in expected)
            service.open_gate("g")
            self.assertEqual(client.response().status, 200)
        self.assertEqual((load.failures, set(load.answers)), ([], {200}))
        node.program.terminate()
        self.assertEqual(node.program.wait(), 0)

    def test_closed_terminal_stops_a_node_gracefully(self) -> None:
        node = Node(self.testbed, {}, command=(sys.executable, "-c", _TERMINAL, *self.command))
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port)
        with node.client() as client:
            client.send(request_bytes("GET", "/gate/g"))
            eventually(lambda: service.waiting["/gate/g"], "the request at the gate")
            node.program.signal(signal.SIGUSR2)
            node.program.wait_for_log("draining: 1 request in flight")
            service.open_gate("g")
            self.assertEqual(client.response().status, 200)
        self.assertEqual(node.program.wait(), 0)

    def test_second_sigterm_ends_a_drain_immediately(self) -> None:
        systemd = self.systemd()
        node = SupervisedNode(systemd, {"drain_delay": "10m"}, self.command)
        systemd.wait_for("READY=1")
        node.program.terminate()
        systemd.wait_for("STOPPING=1")
        began = time.monotonic()
        node.program.terminate()
        self.assertEqual(node.program.wait(), 1)
        self.assertLess(time.monotonic() - began, 10)
        self.assertNotIn("Traceback", node.program.log)

    def test_node_stopped_right_after_it_is_ready_drains(self) -> None:
        systemd = self.systemd()
        program = systemd.start("node", [*self.command, *flags(dict.fromkeys(_BIND, "127.0.0.1:0"))])
        systemd.wait_for("READY=1")
        program.terminate()
        self.assertEqual(program.wait(), 0)

    def test_clients_are_accepted_during_the_drain_delay(self) -> None:
        node = SupervisedNode(self.systemd(), {"drain_delay": "1h"}, self.command)
        service = self.testbed.run(HTTPService("s"))
        agent = self.testbed.agent(node, "e", service.port)
        node.program.terminate()
        eventually(lambda: not node.ready, "the node not to be ready")
        agent.wait_for_log("no other node yet: .*503")
        self.assertEqual(node.fetch("/x").status, 200)

    def test_node_stops_when_the_drain_delay_is_over(self) -> None:
        systemd = self.systemd()
        node = SupervisedNode(systemd, {"drain_delay": "1s"}, self.command)
        systemd.wait_for("READY=1")
        began = time.monotonic()
        node.program.terminate()
        self.assertEqual(node.program.wait(), 0)
        self.assertGreater(time.monotonic() - began, 0.9)

    def test_exit_status_tells_failure_from_wrong_usage(self) -> None:
        node = SupervisedNode(self.systemd(), {"grace_period": "200ms"}, self.command)
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port)
        with node.client() as client:
            client.send(request_bytes("GET", "/gate/never"))
            eventually(lambda: service.waiting["/gate/never"], "the request at the gate")
            node.program.terminate()
            self.assertEqual(node.program.wait(), 0)
            self.assertRaises(Broken, client.response)
        self.assertIn("grace period over: 1 connection cut", node.program.log)
        with socket.create_server(("127.0.0.1", 0)) as taken:
            for arguments, status, text in (
                ([f"--admin.bind-addr=127.0.0.1:{taken.getsockname()[1]}"], 1, "address already in use"),
                (["--proxy.bind-addr=nonsense"], 2, "nonsense"),
                (["--config.path=/nonexistent.yaml"], 1, "/nonexistent.yaml"),
                (["--no-such-flag"], 2, "no-such-flag"),
            ):
                result = run([*self.command, *arguments])
                self.assertEqual(result.returncode, status, (arguments, result.stdout, result.stderr))
                # twistd writes standard error to its log.
                said = result.stdout + result.stderr
                self.assertIn(text, said)
                self.assertNotIn("Traceback", said)


class TwistdTests(ServerTests):
    command = TWISTD

    def test_twistd_needs_a_state_directory_of_the_user_that_it_changes_to(self) -> None:
        if os.geteuid() != 0:
            raise SkipTest("only root can change the user")
        refused = run([*TWISTD[:-1], "--uid=daemon", "pico", "--domain=example.com", "--state-dir=/root"])
        self.assertEqual(refused.returncode, 1)
        self.assertIn("state_dir: the user daemon cannot write to /root: permission denied; set it to", refused.stderr)

    def test_twistd_in_the_background_keeps_a_pid_file(self) -> None:
        path = self.testbed.directory / "pico.pid"
        log = self.testbed.directory / "twistd.out"
        port = free_port()
        settings = flags({**dict.fromkeys(_BIND, "127.0.0.1:0"), "admin.bind_addr": f"127.0.0.1:{port}"})
        command = [TWISTD[0], f"--pidfile={path}", f"--logfile={log}", "pico", *settings]
        result = run(command)
        self.assertEqual(result.returncode, 0, result.stderr)
        pid = int(eventually(lambda: path.exists() and path.read_text(), "the file"))
        self.addCleanup(_kill, pid, command)
        eventually(lambda: Client(port).get("/ready").status == 200, "the node to be ready")
        again = run(command)
        self.assertNotEqual(again.returncode, 0)
        self.assertIn("running", again.stdout + again.stderr)
        os.kill(pid, signal.SIGTERM)
        eventually(lambda: not path.exists(), "the file to go")
        eventually(lambda: not Path(f"/proc/{pid}/cmdline").exists(), "the node to end")


class AgentTests(DaemonTestCase):
    def test_agent_notifies_systemd_of_readiness_status_and_stop(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        systemd = self.systemd()
        agent = systemd.start(
            "agent",
            [*PICO, "agent", "http", "e", str(service.port), f"--connect.url=http://127.0.0.1:{node.upstream}"],
            watchdog=0.4,
        )
        systemd.wait_for("READY=1\nSTATUS=1 of 1 endpoints connected")
        node.wait_for_tunnels("e", 1)
        systemd.wait_for("WATCHDOG=1")
        node.program.kill()
        systemd.wait_for("STATUS=0 of 1 endpoints connected; e: ")
        agent.terminate()
        systemd.wait_for("STOPPING=1")
        self.assertEqual(agent.wait(), 0)

    def test_sighup_stops_an_agent_gracefully(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        agent = self.testbed.agent(node, "e", service.port)
        with node.client() as client:
            client.send(request_bytes("GET", "/gate/g"))
            eventually(lambda: service.waiting["/gate/g"], "the request at the gate")
            for _ in range(2):  # a terminal and its shell both send it
                agent.signal(signal.SIGHUP)
            node.program.wait_for_log("tunnel leaving: e")
            service.open_gate("g")
            self.assertEqual(client.response().status, 200)
        self.assertEqual(agent.wait(), 0)

    def test_agent_without_a_node_is_started_and_keeps_trying(self) -> None:
        systemd = self.systemd()
        url = f"http://127.0.0.1:{free_port()}"
        agent = systemd.start("agent", [*PICO, "agent", "http", "e", "4000", f"--connect.url={url}"])
        systemd.wait_for("READY=1\nSTATUS=0 of 1 endpoints connected; e: ")
        agent.terminate()
        self.assertEqual(agent.wait(), 0)


class UnitTests(DaemonTestCase):
    def command(self, unit: dict[str, list[str]], config: Path) -> list[str]:
        """Return the command of a unit, adapted to the program under test and a configuration of the test."""
        program, *arguments = shlex.split(unit["ExecStart"][0])
        self.assertEqual(program, "/opt/pico/bin/pico")
        index = arguments.index("--config.path") + 1
        self.assertTrue(arguments[index].startswith("/etc/pico/"))
        return [*PICO, *arguments[:index], str(config), *arguments[index + 1 :]]

    def test_node_unit_starts_with_sockets(self) -> None:
        sockets = [_unit(path) for path in sorted(_UNITS.glob("*.socket"))]
        ports = {each["FileDescriptorName"][0]: each["ListenStream"] for each in sockets}
        self.assertEqual(
            ports, {"admin": ["127.0.0.1:8002"], "proxy": ["127.0.0.1:8000"], "upstream": ["127.0.0.1:8001"]}
        )
        self.assertEqual([each["Service"] for each in sockets], [["pico.service"]] * 3)
        unit = _unit(_UNITS / "pico.service")
        self.assertEqual((unit["Type"], unit["NotifyAccess"]), (["notify"], ["main"]))
        systemd = self.systemd(*ports)
        config = self.testbed.directory / "pico.yaml"
        text = (_UNITS.parent / "pico.yaml").read_text()
        config.write_text(text.replace('gossip:\n    bind_addr: ""', 'gossip:\n    bind_addr: "127.0.0.1:0"'))
        program = systemd.start("node", self.command(unit, config), watchdog=0.5)
        systemd.wait_for("READY=1")
        systemd.wait_for("WATCHDOG=1")
        self.assertEqual(Client(systemd.ports["admin"]).get("/ready").status, 200)
        program.terminate()
        systemd.wait_for("STOPPING=1")
        self.assertEqual(program.wait(), 0)

    def test_agent_unit_serves_the_listeners_of_its_file(self) -> None:
        node = self.testbed.node()
        service = self.testbed.run(HTTPService("s"))
        unit = _unit(_UNITS / "pico-agent@.service")
        systemd = self.systemd()
        config = self.testbed.directory / "agent.yaml"
        config.write_text(
            f"connect: {{url: 'http://127.0.0.1:{node.upstream}'}}\n"
            f"listeners: [{{endpoint_id: e, addr: '{service.port}'}}]\n"
        )
        agent = systemd.start("agent", self.command(unit, config))
        systemd.wait_for("READY=1\nSTATUS=1 of 1 endpoints connected")
        self.assertEqual(node.fetch("/x").status, 200)
        agent.terminate()
        self.assertEqual(agent.wait(), 0)

    def test_stop_timeout_exceeds_the_grace_period(self) -> None:
        for name, config in (("pico.service", ServerConfig()), ("pico-agent@.service", AgentConfig())):
            delay = getattr(config, "drain_delay", 0.0)
            self.assertGreater(int(_unit(_UNITS / name)["TimeoutStopSec"][0]), delay + config.grace_period + 10)

    def test_systemd_analyze_accepts_the_units(self) -> None:
        analyze = tool("systemd-analyze", "systemd")
        # systemd-analyze requires that the program exists.
        for path in _UNITS.iterdir():
            text = path.read_text().replace("/opt/pico/bin/pico ", "/bin/true ")
            (self.testbed.directory / path.name).write_text(text)
        names = [path.name.replace("@.", "@x.") for path in _UNITS.iterdir()]
        result = run([analyze, "verify", *(str(self.testbed.directory / name) for name in names)])
        about_ours = [line for line in result.stderr.splitlines() if "pico" in line]
        self.assertEqual(about_ours, [])
        for name in ("pico.service", "pico-agent@.service"):
            result = run([analyze, "security", "--offline=yes", "--threshold=15", str(self.testbed.directory / name)])
            self.assertEqual(result.returncode, 0, result.stdout + result.stderr)


_UNITS = ROOT / "etc" / "systemd"

_BIND = ("proxy.bind_addr", "upstream.bind_addr", "admin.bind_addr", "cluster.gossip.bind_addr")


def _unit(path: Path) -> dict[str, list[str]]:
    """Parse the settings of a unit."""
    settings: dict[str, list[str]] = {}
    for line in path.read_text().splitlines():
        name, equals, value = line.partition("=")
        if equals and not line.startswith("#"):
            settings.setdefault(name, []).append(value)
    return settings


def _kill(pid: int, command: Sequence[str]) -> None:
    try:
        cmdline = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return
    if command[1].encode() in cmdline:
        os.kill(pid, signal.SIGKILL)
