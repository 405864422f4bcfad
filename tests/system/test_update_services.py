"""A service that was down before an update counts against no version."""

from __future__ import annotations

from tests.system.service_states import ServiceStatesTestCase


class ServiceStatesTests(ServiceStatesTestCase):
    def test_agent_updates_and_goes_back_with_a_service_in_each_state(self):
        self.update_and_go_back("5.0.0")
