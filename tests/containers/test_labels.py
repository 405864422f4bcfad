"""``pico agent docker`` with real engines: Docker, Compose, Podman and a socket proxy."""

from __future__ import annotations

import json
import time
from base64 import b64encode
from pathlib import Path

from pico.agent.docker.machine import own_container
from tests.containers.engine import IMAGE, Engine
from tests.executables import tool
from tests.system.case import SystemTestCase, flags, leave_shared_scene
from tests.system.processes import PICO, eventually, free_port

_PROXY = """
defaults
  mode http
  timeout connect 5s
  timeout client 2s
  timeout server 2s
listen engine
  bind 127.0.0.1:{port}
  http-request deny unless METH_GET {{ path_beg /containers /images /events }}
  server engine {socket}
"""


class EngineTestCase(SystemTestCase):
    podman = False

    def setUp(self):
        super().setUp()
        leave_shared_scene()  # Two engines cannot share the network namespace.
        self.engine = Engine(podman=self.podman)
        self.addCleanup(self.engine.close)
        self.engine.start()
        self.node = self.testbed.node()

    def start_agent(self, **settings):
        settings = {
            "docker.host": self.engine.host,
            "connect.url": f"http://127.0.0.1:{self.node.upstream}",
            **settings,
        }
        self.agent = self.testbed.start("agent", [*PICO, "agent", "docker", *flags(settings)])
        self.agent.wait_for_log("watching the containers")

    def run_container(self, name, *options, image=IMAGE, **labels):
        labels = [f"--label=pico.{key}={value}" for key, value in {"endpoint": name, **labels}.items()]
        self.engine.docker("run", "--detach", f"--name={name}", f"--hostname={name}", *labels, *options, image)

    def get(self, endpoint, *headers):
        return self.node.fetch(endpoint=None, host=f"{endpoint}.localhost", headers=headers)

    def check_life_cycle_and_refusals(self):
        self.run_container("before")
        self.start_agent()
        self.run_container("after", allow="192.0.2.0/24")
        for name in ("before", "after"):
            self.node.wait_for_tunnels(name)
        self.assertEqual((self.get("before").body, self.get("after").status), (b"before\n", 403))
        self.engine.docker("kill", "before")
        self.node.wait_for_tunnels("before", 0)
        self.engine.import_image("localhost/labelled", "EXPOSE 80", "LABEL pico.allow=everyone")
        self.run_container("inherits", image="localhost/labelled")
        self.run_container("misspelled", alow="10.0.0.0/8")
        self.run_container("hostnet", "--network=host")
        self.run_container("two", "--expose=81")
        for name, reason in {
            "inherits": "its image has the label 'pico.allow'",
            "misspelled": "unknown label 'pico.alow'; did you mean pico.allow",
            "hostnet": "it uses the host's network",
            "two": "it exposes the ports 80, 81",
        }.items():
            self.agent.wait_for_log(f"container {name} is not exposed: {reason}")
            self.assertEqual(self.node.tunnels(name), 0)
        self.agent.terminate()
        self.assertEqual(self.agent.wait(), 0)


class PodmanTests(EngineTestCase):
    podman = True

    def test_containers_are_followed_or_refused(self):
        self.check_life_cycle_and_refusals()


class DockerTests(EngineTestCase):
    def test_containers_are_followed_or_refused(self):
        self.check_life_cycle_and_refusals()

    def test_replicas_of_compose_share_the_load_behind_a_password_while_they_are_healthy(self):
        passwords, port = self.testbed.directory / "passwords", free_port()
        passwords.mkdir()
        (passwords / "shop").write_text("otter-lamp\n")
        server = {"server.enabled": None, "server.bind_addr": f"127.0.0.1:{port}"}
        self.start_agent(**{"docker.password_dir": passwords, "inspect.bind_addr": free_port()}, **server)
        self.agent.wait_for_log("health and metrics")
        labels = {"pico.endpoint": "shop", "pico.password": "true", "pico.health.path": "/"}
        check = {"test": "test ! -e /sick", "interval": "1s", "retries": 1}
        project = json.dumps({"services": {"web": {"image": IMAGE, "labels": labels, "healthcheck": check}}})
        self.engine.compose(project, "up", "--detach", "--scale=web=2")
        self.node.wait_for_tunnels("shop", 2)
        password = "Authorization", "Basic " + b64encode(b":otter-lamp").decode()
        self.assertEqual(self.get("shop").status, 401)
        self.assertEqual(len({self.get("shop", password).body for _ in range(20)}), 2)
        first, second = self.engine.compose(project, "ps", "--quiet").split()
        self.engine.compose(project, "run", "--detach", "--name=migrate", "web")
        self.agent.wait_for_log("container migrate is not exposed: it is a one-off container")
        self.engine.docker("rm", "--force", "migrate")
        self.engine.docker("exec", first, "touch", "/sick")
        self.node.wait_for_tunnels("shop", 1)
        self.assertEqual({self.get("shop", password).body for _ in range(10)}, {f"{second[:12]}\n".encode()})
        self.engine.docker("exec", first, "rm", "/sick")
        self.node.wait_for_tunnels("shop", 2)
        self.run_container("open", endpoint="shop", allow="everyone")
        self.node.wait_for_tunnels("shop", 0)
        self.engine.docker("rm", "--force", "open")
        self.node.wait_for_tunnels("shop", 2)
        self.engine.compose(project, "down", "--timeout=0")
        self.node.wait_for_tunnels("shop", 0)
        self.assertNotIn("otter-lamp", self.agent.log)

    def test_agent_in_a_container_can_tell_which_container_that_is(self):
        self.run_container("owner")
        mounts = self.engine.docker(
            "run",
            "--network=container:owner",
            IMAGE,
            "/bin/sh",
            "-c",
            'while read -r line; do echo "$line"; done </proc/self/mountinfo',
        )
        self.assertEqual(own_container(mounts), self.engine.docker("inspect", "--format={{.Id}}", "owner").strip())

    def test_address_that_is_reused_while_the_socket_proxy_is_down_gets_no_requests(self):
        port, file = free_port(), self.testbed.directory / "haproxy.cfg"
        file.write_text(_PROXY.format(port=port, socket=self.engine.socket))
        command = [tool("haproxy"), "-db", "-f", str(file)]
        proxy = self.testbed.start("haproxy", command)
        self.start_agent(**{"docker.host": f"tcp://127.0.0.1:{port}"})
        self.run_container("public")
        self.node.wait_for_tunnels("public")
        proxy.kill()
        self.node.wait_for_tunnels("public", 0)
        self.agent.wait_for_log("cannot list the containers of tcp://")
        self.engine.docker("rm", "--force", "public")
        self.run_container("private", allow="127.0.0.1")
        self.testbed.start("haproxy", command)
        self.node.wait_for_tunnels("private")
        self.assertEqual((self.get("private").body, self.node.tunnels("public")), (b"private\n", 0))


class ScaleTests(EngineTestCase):
    def test_agent_follows_200_containers(self):
        names = [f"web{number}" for number in range(200)]
        self.start_agent()
        for name in names:
            self.run_container(name)
        self.node.wait_for_tunnels(names[-1])
        self.assertEqual([self.get(name).body.decode().strip() for name in names], names)
        self.assertNotIn("cannot list", self.agent.log)
        self.agent.terminate()
        self.agent.wait()
        started = time.monotonic()
        self.start_agent()
        eventually(lambda: len(self.node.status("/status/upstream/endpoints")) == 200, "200 endpoints", interval=0.1)
        connected = time.monotonic()
        self.engine.docker("kill", names[0])
        self.node.wait_for_tunnels(names[0], 0)
        ticks = sum(map(int, Path(f"/proc/{self.agent.pid}/stat").read_text().split()[13:15]))
        print(
            f"200 containers: connected in {connected - started:.1f}s with {ticks / 100:.1f}s of CPU time and "
            f"{self.agent.rss / 2**20:.0f} MiB; one killed and withdrawn in {time.monotonic() - connected:.1f}s"
        )
