"""The base class for tests of a cluster on the loopback interface."""

from __future__ import annotations

from functools import partial

from tests.system.case import Node, SystemTestCase
from tests.system.processes import eventually

KEY = "a-secret-of-this-cluster-long-and-random"


class ClusterTestCase(SystemTestCase):
    """Nodes of one cluster on the loopback interface."""

    def secret(self, *keys: str) -> str:
        """Write secrets to a file."""
        path = self.testbed.directory / f"secret-{'-'.join(keys)}"
        path.write_text("".join(f"{key}\n" for key in keys))
        path.chmod(0o600)
        return str(path)

    def node(self, name: str, join: object = "", **settings: object) -> Node:
        """Start a node, and wait until it has joined.

        :param join: ports of other nodes.
        :param settings: settings of ``cluster`` to change.
        """
        mine: dict[str, object] = {"node_id": name, "secret_keys_file": self.secret(KEY), **settings}
        if join:
            mine["join"] = join
        dotted = {f"cluster.{key.replace('__', '.')}": value for key, value in mine.items()}
        return self.testbed.node(dotted)

    def cluster(self) -> list[Node]:
        """Start three nodes."""
        first = self.node("a")
        nodes = [first, *(self.node(name, f"127.0.0.1:{first.gossip}") for name in "bc")]
        for node in nodes:
            self.wait_until_known(node, a="active", b="active", c="active")
        return nodes

    def known(self, node: Node) -> dict[str, str]:
        """Return the status of all nodes, as a node sees them."""
        found = node.status("/status/cluster/nodes")
        assert isinstance(found, list)
        return {each["id"]: each["status"] for each in found}

    def wait_until_known(self, node: Node, **statuses: str) -> None:
        """Wait until a node knows exactly these nodes, including itself."""
        eventually(lambda: self.known(node) == statuses, f"{statuses}, known at {node.admin}")

    def is_served(self, node: Node) -> bool:
        """Whether the endpoint can be reached through a node."""
        return node.fetch().status == 200

    def wait_until_served(self, *nodes: Node) -> None:
        for node in nodes:
            eventually(partial(self.is_served, node), f"an answer from {node.proxy}")
