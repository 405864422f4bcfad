"""Joined agents with busy services, on shared connections and on separate tunnels, while their nodes restart."""

from __future__ import annotations

from tests.system.sharing_case import FIVE, SharingTestCase


class RollingTests(SharingTestCase):
    def test_restarts_lose_no_request_while_nodes_stop_and_begin_to_share(self):
        self.start_cluster()
        self.join("one", *FIVE)
        self.join("two", "two", connections=2)
        self.join("separate", "separate", **{"connect.shared_tunnels": "false"})
        endpoints = (*FIVE, "two", "separate")
        self.wait_for(shared=3, tunnels=16)
        self.restart_all(endpoints, lambda name: {"upstream.shared_tunnels": "false"})
        self.wait_for(shared=0, tunnels=16)
        self.restart_all(endpoints, lambda name: {"upstream.shared_tunnels": "true"})
        self.wait_for(shared=3, tunnels=16)
