"""Tests for :mod:`pico.runtime.child`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.cluster import Cluster
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.runtime.child import check


class CheckTests(SynchronousTestCase):
    def test_configuration_for_a_single_process_needs_a_restart(self) -> None:
        check(ServerConfig(workers=1, cluster=Cluster(node_id_prefix="paris-", join=("other",))))
        for config, reason in (
            (ServerConfig(), "cannot be turned off while the node runs"),
            (ServerConfig(workers=1, cluster=Cluster(node_id="paris")), "processes cannot share a cluster.node_id"),
        ):
            with self.assertRaisesRegex(ConfigError, f"^workers: {reason}.*; restart the node to apply"):
                check(config)
