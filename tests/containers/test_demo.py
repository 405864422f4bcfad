"""The Compose demo, used as a newcomer uses it: ``make pico``, ``make image``, ``cd docs/demo``, ``docker compose up``.

This machine's nginx, Prometheus and PostgreSQL stand in for their images. Debian has no Grafana, so its container only
sleeps.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from urllib.request import urlopen

import yaml

from tests.containers.case import ImageTestCase
from tests.containers.roots import root_with
from tests.deploy.compose import DEMO, read, services
from tests.executables import tool
from tests.system.case import Testbed, run
from tests.system.processes import ROOT, eventually

_PICO = str(ROOT / "bin" / "pico")
_DIRECTORY = ROOT / "docs" / "demo"

_USERS = {"etc/passwd": b"nobody:x:65534:65534::/:/bin/sh\n", "etc/group": b"nogroup:x:65534:\n"}

_START_POSTGRES = b"""set -e
echo "$POSTGRES_PASSWORD" > /tmp/password
/bin/initdb --no-sync --encoding=UTF8 --auth=scram-sha-256 --username="$POSTGRES_USER" --pwfile=/tmp/password /tmp/data
echo "host all all all scram-sha-256" >> /tmp/data/pg_hba.conf
echo "CREATE DATABASE $POSTGRES_USER" | /bin/postgres --single -D /tmp/data postgres
exec /bin/postgres -D /tmp/data -h "*" -k /tmp
"""


def _output(*command):
    done = run(command)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _nodes(*options):
    return yaml.safe_load(_output(_PICO, "status", "cluster", "nodes", *options))["nodes"]


def _prometheus(path):
    with urlopen(f"http://localhost:9090/api/v1/{path}", timeout=10) as response:
        return json.load(response)["data"]


def _postgres_root():
    """Return a root in which ``/start`` does what the official image does with its variables."""
    home = max(Path("/usr/lib/postgresql").iterdir(), key=lambda each: int(each.name))
    shared = Path("/usr/share/postgresql", home.name).rglob("*")
    files = {str(path).lstrip("/"): path.read_bytes() for path in shared if path.is_file()}
    files |= {f"lib/{name}": (home / "lib" / name).read_bytes() for name in ("dict_snowball.so", "plpgsql.so")}
    programs = [str(home / "bin" / name) for name in ("initdb", "postgres", "pg_isready")]
    return root_with(programs, files={**files, **_USERS, "start": _START_POSTGRES}, directories=("tmp",))


class DemoTestCase(ImageTestCase):
    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        super().set_scene(testbed)
        directories = ("var/run", "var/lib/nginx", "var/log/nginx", "prometheus")
        for name, programs, command in (
            ("nginx", [tool("nginx", "nginx-light")], ["/bin/nginx", "-g", "daemon off;"]),
            ("prometheus", [tool("prometheus")], ["/bin/prometheus", "--storage.tsdb.path=/prometheus"]),
            ("grafana", [tool("tini")], ["/bin/tini", "--", "/bin/sleep", "86400"]),
        ):
            root = root_with(programs, files=_USERS, directories=directories)
            cls.engine.import_image(str(services()[name]["image"]), f"CMD {json.dumps(command)}", root=root)


class FleetDemoTests(DemoTestCase):
    def test_agent_in_a_container_joins_through_nginx_and_keeps_its_identity_in_the_volume(self):
        image = read("fleet.yaml")["services"]["postgres"]["image"]
        self.engine.import_image(image, "USER 65534", 'CMD ["/bin/sh", "/start"]', root=_postgres_root())
        self.engine.compose_in(DEMO, "-f", "compose.yaml", "-f", "fleet.yaml", "up", "--detach", "--wait")
        invite = ("exec", "pico-1", "pico", "fleet", "invite", "laptop", "--endpoint=*", "-o", "json")
        invitation = json.loads(self.engine.compose_in(DEMO, *invite))["invitation"]
        service = self.testbed.start("service", [sys.executable, "-u", "-m", "http.server", "4000"])
        service.wait_for_log("Serving HTTP")
        start = ("run", "--detach", "--network=host", "--no-healthcheck", "--read-only", "--volume=pico:/var/lib/pico")
        for name, options in (("first", [f"--env=PICO_CONNECT__INVITATION={invitation}"]), ("second", [])):
            self.engine.docker(*start, f"--name={name}", *options, "pico", "agent", "http", name, "4000")
            eventually(lambda name=name: _output(tool("curl"), "--fail", f"http://{name}.localhost:8000"), name)
            self.engine.docker("rm", "--force", name)
        self.assertIn("laptop", self.engine.compose_in(DEMO, "exec", "pico-2", "pico", "fleet", "remove", "laptop"))


class DemoTests(DemoTestCase):
    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        super().set_scene(testbed)
        cls.engine.compose_in(_DIRECTORY, "up", "--detach", "--wait")

    def test_both_directories_describe_the_same_project(self):
        first, second = (self.engine.compose_in(each, "--profile=sample", "config") for each in (_DIRECTORY, DEMO))
        self.assertEqual(yaml.safe_load(first)["services"], yaml.safe_load(second)["services"])
        self.assertIn("pico-demo-nginx-1", self.engine.compose_in(DEMO, "ps"))

    def test_getting_started(self):
        nodes = eventually(lambda: len(found := _nodes()) == 3 and found, "three nodes")
        for number, node in enumerate(nodes, 1):
            self.assertRegex(node["id"], rf"^pico-{number}-[a-z0-9]{{7}}$")
            address = self.inspect(f"pico-demo-pico-{number}-1")["NetworkSettings"]["Networks"]["pico-demo_default"]
            self.assertEqual(
                [node[name] for name in ("status", "proxy_addr", "admin_addr", "endpoints", "upstreams")],
                ["active", f"{address['IPAddress']}:8000", f"{address['IPAddress']}:8002", 0, 0],
            )
        self.assertEqual(len(_nodes("--forward", nodes[2]["id"])), 3)

        service = self.testbed.start("service", [sys.executable, "-u", "-m", "http.server", "4000"])
        service.wait_for_log("Serving HTTP")
        agent = self.testbed.start("agent", [_PICO, "agent", "--endpoints", "my-endpoint/localhost:4000"])
        self.assertIn("Usage: pico agent", _output(_PICO, "agent", "-h"))
        (connected,) = eventually(lambda: [node for node in _nodes() if node["upstreams"]], "the tunnel")
        self.assertEqual((connected["endpoints"], connected["upstreams"]), (1, 1))
        endpoints = _output(_PICO, "status", "proxy", "endpoints", "--forward", connected["id"])
        self.assertTrue(re.fullmatch(r"endpoints:\n  my-endpoint:\n  - [0-9.]+:\d+\n", endpoints), endpoints)

        for node in nodes:
            eventually(lambda node=node: any(each["upstreams"] for each in _nodes("--forward", node["id"])), "gossip")
        by_header = ["http://localhost:8000", "-H", "x-pico-endpoint: my-endpoint"]
        by_host = ["--connect-to", "my-endpoint.example.com:8000:localhost:8000", "http://my-endpoint.example.com:8000"]
        for arguments in [by_header] * 6 + [by_host] * 6:
            self.assertIn("Directory listing", _output(tool("curl"), *arguments))
        for program in (agent, service):
            program.terminate()
            program.wait()

    def test_sample_is_served_and_everything_is_scraped(self):
        self.engine.compose_in(_DIRECTORY, "--profile=sample", "up", "--detach", "--wait")
        self.addCleanup(self.engine.compose_in, _DIRECTORY, "rm", "--stop", "--force", "agent", "sample")
        eventually(lambda: _output(tool("curl"), "--fail", "http://sample.localhost:8000"), "the sample")
        self.assertNotIn("unknown environment variable", self.log_of("pico-demo-agent-1"))

        def scraped():
            targets = _prometheus("targets")["activeTargets"]
            return sorted(each["labels"]["job"] for each in targets if each["health"] == "up")

        eventually(lambda: scraped() == ["pico", "pico", "pico", "pico-agent"], "all targets", timeout=90, interval=1)
        self.assertTrue(_prometheus("rules")["groups"])
