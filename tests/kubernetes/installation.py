"""Installs both charts as ``docs/howto/kubernetes.md`` describes, with a service and clients that use it."""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import attrs

from tests.deploy.charts import HELM
from tests.kubernetes import traffic
from tests.kubernetes.cluster import Cluster
from tests.system.processes import eventually

#: How long to wait for Kubernetes, in seconds. A rollout of three nodes takes about 90 seconds.
TIMEOUT = 400


@attrs.define
class Release:
    """A Helm release.

    :ivar workload: the release's StatefulSet or Deployment, as ``kind/name``.
    :ivar values: the values of the latest successful installation or upgrade.
    """

    cluster: Cluster
    namespace: str
    name: str
    chart: Path
    workload: str
    values: Mapping[str, object]

    def kubectl(self, *arguments: str, data: bytes = b"") -> str:
        return self.cluster.kubectl(f"--namespace={self.namespace}", *arguments, data=data)

    def helm(self, *arguments: str, data: bytes = b"") -> str:
        return self.cluster.helm(f"--namespace={self.namespace}", *arguments, data=data)

    def upgrade(self, **changes: object) -> None:
        """Install or upgrade the release with some top-level values replaced, without waiting for the rollout.

        :raises AssertionError: Helm failed.
        """
        values = {**self.values, **changes}
        self.helm("upgrade", "--install", self.name, str(self.chart), "--values=-", data=json.dumps(values).encode())
        self.values = values

    def pods(self) -> dict[str, Any]:
        """Return the pods of the workload by name, including those that are terminating."""
        selector = f"app.kubernetes.io/instance={self.name},!job-name"
        pods = self.cluster.get(self.namespace, "pods", f"--selector={selector}")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def pod_ids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def settle(self) -> None:
        """Wait until the rollout is complete, all pods are ready, and the old pods are gone."""
        self.kubectl("rollout", "status", self.workload, f"--timeout={TIMEOUT}s")
        replicas = self.cluster.get(self.namespace, self.workload)["spec"]["replicas"]
        wait(lambda: [is_ready(pod) for pod in self.pods().values()] == [True] * replicas, f"{replicas} ready pods")

    def evict(self, pod: str) -> None:
        """Evict a pod as ``kubectl drain`` does.

        :raises AssertionError: the disruption budget does not allow it.
        """
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction"
        self.kubectl("create", f"--raw={path}", "--filename=-", data=json.dumps(eviction).encode())


class Installation:
    """Nodes in one namespace, and agents, their service and the clients in another.

    Both namespaces enforce the restricted Pod Security level.
    """

    def __init__(self, cluster: Cluster, nodes_chart: Path = HELM / "pico", agents_chart: Path = HELM / "pico-agent"):
        self.cluster = cluster
        prefix = f"pico-test-{secrets.token_hex(3)}"
        repository, _, tag = cluster.image.rpartition(":")
        image = {"repository": repository, "tag": tag}
        ingress = {"proxy": {"enabled": True, "host": "*.tunnels.example.com", "className": "none"}}
        # A small machine must have room for five nodes.
        common = {"image": image, "resources": {"requests": {"cpu": "50m"}}}
        values = {**common, "ingress": ingress}
        self.nodes = Release(cluster, f"{prefix}-nodes", "pico", nodes_chart, "statefulset/pico", values)
        values = {
            **common,
            "connect": {"url": f"http://pico-upstream.{self.nodes.namespace}:8001"},
            "listeners": [{"endpoint_id": traffic.ENDPOINT, "addr": "my-service:4000"}],
        }
        self.agents = Release(cluster, f"{prefix}-agents", "my", agents_chart, "deployment/my-pico-agent", values)

    def start(self) -> None:
        """Install everything, and wait until requests arrive."""
        for namespace in (self.nodes.namespace, self.agents.namespace):
            metadata = {"name": namespace, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
            self.cluster.apply(namespace, {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
            wait(lambda each=namespace: self.cluster.get(each, "serviceaccount/default"), "the service account")
        spec = {"selector": {"app": "my-service"}, "ports": [{"port": 4000}]}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "my-service"}, "spec": spec}
        self.cluster.apply(self.agents.namespace, service, self._pod("my-service", "service"))
        for release in (self.nodes, self.agents):
            release.upgrade()
            wait(lambda each=release: any(map(is_ready, each.pods().values())), "a ready pod")
        self.agents.settle()
        self.nodes.settle()
        self.cluster.apply(self.agents.namespace, self._pod("clients", "clients", f"pico-proxy.{self.nodes.namespace}"))
        wait(lambda: (report := self._report())["requests"] > report["failed"] + 20, "the first responses")

    def close(self) -> None:
        self.cluster.kubectl("delete", "namespace", "--ignore-not-found", self.nodes.namespace, self.agents.namespace)

    def describe(self) -> str:
        """Return the pods and the latest events of both namespaces, to explain a failure."""
        parts = []
        for release in (self.nodes, self.agents):
            events = release.kubectl("get", "events", "--sort-by=.lastTimestamp").splitlines()
            parts += [release.kubectl("get", "pods", "--output=wide"), *events[-25:]]
        return "\n".join(parts)

    @contextmanager
    def losing_no_request(self) -> Iterator[None]:
        """Assert that the clients sent requests during the block and shortly after it, and that none of them failed."""
        before = self._report()
        yield
        after = self.wait_for_requests()
        failed, sent = (after[name] - before[name] for name in ("failed", "requests"))
        if failed:
            latest = "\n".join(after["latest"][-failed:])
            raise AssertionError(f"{failed} of {sent} requests failed; the latest:\n{latest}")
        print(f"0 of {sent} requests failed", flush=True)

    def wait_for_requests(self) -> Any:
        """Wait until 100 more requests have finished, and return the clients' report."""
        enough = self._report()["requests"] + 100
        return wait(lambda: (report := self._report())["requests"] >= enough and report, "more requests")

    def members(self, pod: str = "pico-0") -> list[Any]:
        """Return the active nodes, as one node reports them."""
        status = self.nodes.kubectl("exec", pod, "--", "pico", "status", "cluster", "nodes", "--output=json")
        return [node for node in json.loads(status)["nodes"] if node["status"] == "active"]

    def _report(self) -> Any:
        return wait(lambda: json.loads(self.agents.kubectl("logs", "clients", "--tail=1") or "{}"), "a report")

    def _pod(self, name: str, *arguments: str) -> object:
        container = {
            "name": name,
            "image": self.cluster.image,
            "imagePullPolicy": "IfNotPresent",
            "command": ["python", "-c", Path(traffic.__file__).read_text(encoding="utf-8"), *arguments],
            "resources": {"requests": {"cpu": "50m"}},
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        spec = {
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [container],
        }
        return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}


def is_ready(pod: Any) -> bool:
    """Whether a pod is ready and not terminating."""
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def wait(condition: Any, what: str, timeout: float = TIMEOUT) -> Any:
    """Wait for a condition that is expensive to check, and return its value."""
    return eventually(condition, what, timeout=timeout, interval=1)
