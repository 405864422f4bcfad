"""Both charts with persistent volumes, and an agent that joins with an invitation."""

from __future__ import annotations

import json
import os
from unittest import SkipTest

from tests.containers.image import image_archive
from tests.kubernetes.installation import Installation, wait
from tests.kubernetes.local import LocalCluster
from tests.system.case import SystemTestCase


def _add_volume(cluster: LocalCluster, name: str) -> None:
    """Create a volume that belongs to root, like a new disk."""
    cluster.sandbox.run(["mkdir", path := f"/run/{name}"])
    machine = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [machine]}},
    }
    cluster.apply("default", {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})


class FleetTests(SystemTestCase):
    def test_agent_stays_the_same_agent_when_its_pod_and_the_pod_of_the_node_are_replaced(self):
        if os.environ.get("KUBE_CONTEXT"):
            raise SkipTest("this test needs access to the machine of the cluster")
        cluster = self.testbed.run(LocalCluster(image_archive()))
        site = Installation(cluster)
        nodes, agents = site.nodes, site.agents
        for release in (nodes, agents):
            _add_volume(cluster, release.namespace)
            cluster.kubectl("create", "namespace", release.namespace)
        config = {"upstream": {"auth": {"hmac_secret_key": "k" * 32}}, "fleet": agents.values["connect"]}
        nodes.upgrade(replicas=1, persistence={"enabled": True}, config=config)
        nodes.settle()

        def fleet(*arguments):
            return json.loads(nodes.kubectl("exec", "pico-0", "--", "pico", "fleet", *arguments, "--output=json"))

        invitation = fleet("invite", "shop", "--endpoint=*")["invitation"]
        agents.kubectl("create", "secret", "generic", "invitation", f"--from-literal=invitation={invitation}")
        agents.upgrade(replicas=1, connect={"invitationSecret": {"name": "invitation"}})
        agents.settle()
        joined = fleet("show", "shop")["id"]

        # The invitation is used up, so the new pod is ready only if both volumes have kept their files.
        for release in (nodes, agents):
            old = release.pod_ids()
            release.kubectl("delete", "pod", *release.pods())
            wait(lambda each=release, old=old: each.pod_ids() - old, "a new pod")
            release.settle()
        self.assertEqual(fleet("show", "shop")["id"], joined)
        self.assertNotRegex(agents.kubectl("logs", agents.workload), "cannot (write|renew|join)")
