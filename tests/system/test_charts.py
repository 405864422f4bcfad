"""Validates the Helm charts against the Kubernetes schemas, and starts their containers as a kubelet would."""

from __future__ import annotations

import functools
import json
import re
import ssl
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import cast

import attrs

from tests.deploy.charts import RENDERINGS
from tests.deploy.pods import Pod, part, parts, pods
from tests.system.case import Node, SystemTestCase, pico, run
from tests.system.http_client import Client, fetch
from tests.system.processes import PICO, Program, eventually, free_port
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

_NODES = [each for each in RENDERINGS if each.chart == "pico"]
_AGENTS = [each for each in RENDERINGS if each.chart == "pico-agent"]

#: The oldest supported version, the one used for rendering, and a recent one.
_VERSIONS = ("1.25", "1.31", "1.34")

#: Matches the message about a resource that is not built into Kubernetes.
_EXTENSIONS = re.compile(r"api version (monitoring\.coreos\.com|gateway\.networking\.k8s\.io|networking\.gke\.io)/v1")

#: URLs of nodes in the renderings of the agent's chart.
_URLS = ("http://pico-upstream:8001", "https://one.example.com", "https://two.example.com")

_INVITATION = "/etc/pico/invitation/invitation"


class SchemaTests(SystemTestCase):
    def test_manifests_match_the_schemas_of_kubernetes(self) -> None:
        program = Path(sys.executable).with_name("kubernetes-validate")
        self.assertTrue(program.exists(), "there is no kubernetes-validate: make system installs it")
        for version in _VERSIONS:
            for rendering in RENDERINGS:
                looked = run([str(program), "--strict", "-k", version, str(rendering.path)])
                said = looked.stdout + looked.stderr
                self.assertEqual(looked.returncode, 0, said)
                unknown = [line for line in said.splitlines() if not line.startswith("INFO")]
                self.assertEqual([line for line in unknown if not _EXTENSIONS.search(line)], [])
                self.assertEqual(said.count(" passed for resource "), len(rendering.manifests()) - len(unknown), said)


@attrs.frozen
class Running:
    """A running container.

    :ivar ports: by their names in the manifest.
    """

    pod: Pod
    program: Program
    ports: Mapping[str, int]

    def passes(self, probe: str) -> bool:
        """Run a probe of the manifest."""
        asked = part(self.pod.container, probe, "httpGet")
        with Client(self.ports[str(part(asked, "port"))]) as client:
            if cast("Mapping[str, str]", asked).get("scheme") == "HTTPS":
                # A kubelet accepts any certificate.
                context = ssl.create_default_context()
                context.check_hostname = False
                context.verify_mode = ssl.CERT_NONE
                client.socket = context.wrap_socket(client.socket)
            client.send(f"GET {part(asked, 'path')} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
            return client.response().status == 200

    def wait_for(self, *probes: str) -> None:
        """Wait until probes pass, in this order."""
        for probe in probes:
            eventually(functools.partial(self.passes, probe), f"{probe} of {self.pod.name} to pass")


class PodTestCase(SystemTestCase):
    """Tests that start containers."""

    def start(
        self,
        pod: Pod,
        *,
        variables: Mapping[str, str] | None = None,
        replaced: Mapping[str, str] | None = None,
        gossip: int | None = None,
        invitation: str = "",
    ) -> Running:
        """Start a container with its arguments, variables and files, adapted to this machine.

        :param variables: variables to replace.
        :param replaced: addresses to replace in files.
        :param gossip: port for other nodes; the other ports are any free ones.
        """
        chosen = {str(part(each, "name")): free_port() for each in parts(pod.container, "ports")}
        if "gossip" in chosen:
            chosen["gossip"] = chosen["link"] = gossip or chosen["gossip"]
        root = self.testbed.directory / f"pod-{len(list(self.testbed.directory.iterdir()))}"
        changes = {"/etc/pico": str(root), "/var/lib/pico": str(root / "state"), **(replaced or {})}
        numbers = {
            str(part(each, "containerPort")): chosen[str(part(each, "name"))] for each in parts(pod.container, "ports")
        }

        def here(text: str) -> str:
            for old, new in changes.items():
                text = text.replace(old, new)
            for old, number in numbers.items():
                # Manifests write addresses of all interfaces like this.
                text = f"127.0.0.1:{number}" if text == f":{old}" else text.replace(f"':{old}'", f"127.0.0.1:{number}")
                text = text.replace(f": :{old}\n", f": 127.0.0.1:{number}\n")
            return text

        secrets = {"/etc/pico/database/url": f"sqlite://{self.testbed.directory}/fleet.db", _INVITATION: invitation}
        for path, text in pod.files.items():
            file = root / Path(path).relative_to("/etc/pico")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(secrets.get(path) or here(text))
            file.chmod(0o440)
        if any(part(each, "mountPath") == "/etc/pico/secrets/tls" for each in parts(pod.container, "volumeMounts")):
            # Kubernetes names the files of such a secret.
            folder = root / "secrets" / "tls"
            folder.mkdir(parents=True)
            for path, name in zip(Authority().write_files(folder, "pico"), ("tls.crt", "tls.key"), strict=True):
                Path(path).rename(folder / name)
        environment = {name: here(value) for name, value in {**pod.environment, **(variables or {})}.items()}
        program = self.testbed.start(pod.name, [*PICO, *map(here, pod.arguments)], environment=environment)
        return Running(pod, program, chosen)


class NodeTests(PodTestCase):
    def test_nodes_find_each_other_carry_traffic_and_stop_in_time(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        for rendering in _NODES:
            first, second = pods(rendering.manifests())[:2]
            gossip = [free_port(), free_port()]
            variables = {"PICO_CLUSTER__JOIN": ",".join(f"127.0.0.1:{port}" for port in gossip)}
            # No load balancer needs time to notice.
            variables["PICO_DRAIN_DELAY"] = "1s"
            running = [
                self.start(pod, variables=variables, gossip=port)
                for pod, port in zip((first, second), gossip, strict=True)
            ]
            for pod, node in zip((first, second), running, strict=True):
                node.program.wait_for_log(f"pico node {pod.name}-")
                node.wait_for("startupProbe", "livenessProbe", "readinessProbe")
                # Ignore warnings about the configuration, which come from "main", and about the open-file limit of the
                # machine.
                warnings = [line for line in node.program.log.splitlines() if re.search(r"\bwarn\b.*\bmain\b", line)]
                self.assertEqual([line for line in warnings if "open-file limit" not in line], [])
            self.testbed.agent(running[0].ports["upstream"], "e", service.port)

            def answered(port: int = running[1].ports["proxy"]) -> bool:
                return fetch(port, "/x", endpoint="e").status == 200

            eventually(answered, "a request over both nodes")
            if rendering.full:
                hook = [str(each) for each in parts(first.container, "lifecycle", "preStop", "exec", "command")]
                self.assertEqual(hook[0], "pico")
                asked = run([*PICO, *hook[1:], f"--server.url=https://127.0.0.1:{running[0].ports['admin']}"])
                self.assertEqual(asked.returncode, 0, asked.stderr)
            for node in running:
                node.program.terminate()
            self.assertEqual([node.program.wait() for node in running], [0, 0])

    def test_first_pod_becomes_ready_alone(self) -> None:
        for rendering in _NODES:
            pod = pods(rendering.manifests())[0]
            gossip = free_port()
            node = self.start(pod, variables={"PICO_CLUSTER__JOIN": f"127.0.0.1:{gossip}"}, gossip=gossip)
            node.wait_for("readinessProbe")

    def test_pod_without_an_address_for_its_name_is_alive_but_not_ready(self) -> None:
        for rendering in _NODES:
            pod = pods(rendering.manifests())[0]
            # RFC 6761 section 6.4 guarantees that this name does not exist.
            variables = {"PICO_CLUSTER__JOIN": "pico.invalid:8003"}
            patient = self.start(pod, variables=variables)
            patient.wait_for("livenessProbe")
            self.assertFalse(patient.passes("readinessProbe"))
            hasty = self.start(pod, variables={**variables, "PICO_CLUSTER__JOIN_TIMEOUT": "1s"})
            self.assertEqual(hasty.program.wait(), 1)
            self.assertIn("no other node was found within 1s at pico.invalid:8003", hasty.program.log)
            self.assertTrue(patient.passes("livenessProbe"))


class AgentTests(PodTestCase):
    def invite(self, node: Node, url: str) -> str:
        admin = f"--server.url=http://127.0.0.1:{node.admin}"
        return json.loads(pico("fleet", "invite", "--endpoint=*", f"--url={url}", "-o", "json", admin).stdout)[
            "invitation"
        ]

    def test_agents_are_alive_without_a_node_and_ready_with_one(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        for rendering in _AGENTS:
            pod = pods(rendering.manifests())[0]
            joins = _INVITATION in pod.files
            node = self.testbed.node({"upstream.auth.hmac_secret_key": "k" * 40} if joins else {})
            nowhere = "http://127.0.0.1:1"
            invitation = self.invite(node, nowhere) if joins else ""
            away = self.start(pod, replaced=dict.fromkeys(_URLS, nowhere), invitation=invitation)
            away.wait_for("livenessProbe")
            self.assertFalse(away.passes("readinessProbe"))
            away.program.terminate()
            self.assertEqual(away.program.wait(), 0)

            url = f"http://127.0.0.1:{node.upstream}"
            replaced = {
                **dict.fromkeys(_URLS, url),
                "my-service:80": f"127.0.0.1:{service.port}",
                "http://shop.default.svc:8080/app": f"http://127.0.0.1:{service.port}/app",
            }
            agent = self.start(pod, replaced=replaced, invitation=self.invite(node, url) if joins else "")
            agent.wait_for("readinessProbe")
            endpoint = "shop" if rendering.full else "my-endpoint"

            def answered(node: Node = node, endpoint: str = endpoint) -> bool:
                return node.fetch("/x", endpoint=endpoint).status == 200

            eventually(answered, "an answer")
            agent.program.terminate()
            self.assertEqual(agent.program.wait(), 0)
