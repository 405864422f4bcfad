"""A joined agent over a long time."""

from __future__ import annotations

from pico.agent.events import AgentConnected
from tests.scrape import value_of
from tests.unit.agent.joined_agent_case import JoinedAgentTestCase

HOUR = 3600


class RenewalTests(JoinedAgentTestCase):
    def test_endpoint_that_is_not_permitted_causes_no_further_attempts(self):
        self.start(self.invite(), "e/4000,f/4000,g/4000", keepalive_interval="0")
        self.net.advance(HOUR)
        metrics = self.send("GET", "/metrics")
        self.assertLessEqual(value_of(metrics, 'pico_fleet_requests_total{route="token",status="200"}'), 1)
        self.assertLessEqual(value_of(metrics, 'pico_upstreams_refused_total{status="401",reason="endpoint"}'), 4)
        self.assertEqual(len(self.events(AgentConnected)), 1)
