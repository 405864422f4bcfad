"""Opens the recorded fleet of every version with the current code, at the time of its recording."""

from __future__ import annotations

from collections.abc import Iterator

from twisted.trial.unittest import SynchronousTestCase

from pico.config.auth import ClientAuth
from pico.config.fleet import DEFAULT_FILE
from pico.config.proxy import Proxy
from pico.node.fleet.history.usage import INTERVAL
from tests.released.recorded_fleet import RecordedFleet, open_samples
from tests.released.samples import client_token
from tests.unit.node.fleet.memory_fleet import Device, json_of
from tests.unit.node.tokens.signed_tokens import SECRET

#: The fields that describe an agent's connection, which has ended with the recording.
_CURRENT = {"state", "since", "address", "connected_endpoints", "services", "nodes", "rtt", "machines"}


class FleetSampleTests(SynchronousTestCase):
    def fleets(self) -> Iterator[RecordedFleet]:
        return open_samples(self, "fleet")

    def test_all_records_are_listed_as_before(self):
        for fleet in self.fleets():
            for name in ("invitations", "agents", "events"):
                before, now = fleet.observed.records[name], json_of(fleet.api("GET", f"/fleet/{name}"))[name]
                self.assertTrue(before, name)
                for old, new in zip(before, now[: len(before)], strict=True):
                    lasting = old.keys() - _CURRENT
                    self.assertEqual({key: new[key] for key in lasting}, {key: old[key] for key in lasting})

    def test_usage_from_an_outage_is_added_to_the_stored_usage(self):
        for fleet in self.fleets():
            fleet.advance(2 * INTERVAL)
            (before,), now = fleet.observed.records["usage"], json_of(fleet.api("GET", "/fleet/usage"))["usage"]
            self.assertEqual(now, [{**before, "requests": 2, "bytes_out": 2 * before["bytes_out"]}])

    def test_stored_tokens_are_accepted_or_refused_as_before(self):
        for fleet in self.fleets():
            self.assertEqual(fleet.tunnel(fleet.token_of("kept"), "kept").status, 101)
            self.assertEqual(fleet.tunnel(fleet.token_of("removed"), "removed").status, 401)
            self.assertEqual(fleet.tunnel(fleet.observed.former_token, "lost").status, 401)

    def test_only_the_member_can_renew_its_token(self):
        for fleet in self.fleets():
            self.assertEqual((fleet.renews("kept"), fleet.renews("removed")), (True, False))

    def test_open_invitation_admits_one_agent(self):
        for fleet in self.fleets():
            fleet.advance(2)
            self.assertEqual([fleet.join(Device(fleet.observed.invitation)).status for _ in range(2)], [200, 403])


class ManagedSampleTests(SynchronousTestCase):
    def fleets(self) -> Iterator[RecordedFleet]:
        proxy = Proxy(auth=ClientAuth(hmac_secret_key=SECRET, required=False), wait_for_upstream=0)
        return open_samples(self, "managed", proxy=proxy)

    def test_services_are_listed_as_before(self):
        for fleet in self.fleets():
            (before,) = fleet.observed.records["agents/plant/services"]
            (now,) = json_of(fleet.api("GET", "/fleet/agents/plant/services"))["services"]
            self.assertEqual({key: now[key] for key in before}, {**before, "state": now["state"]})

    def test_connection_from_an_outage_is_added_to_the_stored_one(self):
        for fleet in self.fleets():
            fleet.advance(2 * INTERVAL)
            (before,) = fleet.observed.records["connections"]
            late, early = json_of(fleet.api("GET", "/fleet/connections"))["connections"]
            self.assertEqual({key: early[key] for key in before}, before)
            self.assertEqual((late["subject"], late["agent"], late["requests"]), ("late", "plant", 1))

    def test_agent_serves_its_stored_service_privately_without_the_database(self):
        for fleet in self.fleets():
            (service,) = fleet.observed.records["agents/plant/services"]
            (fleet.directory / "node" / DEFAULT_FILE).write_bytes(b"damaged" * 1000)
            fleet.start_member("plant", int(service["address"].rpartition(":")[2]), targets=("127.0.0.1",))
            with_token = fleet.get("/", f"Authorization: Bearer {client_token('visitor')}", endpoint="web", node="a")
            self.assertEqual((with_token.status, fleet.get(endpoint="web", node="a").status), (200, 502))
