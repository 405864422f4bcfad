"""Which events the agents of complete nodes cause. ``test_history_simulation`` combines the failures."""

from __future__ import annotations

from pico.config.listener import HealthConfig, ListenerConfig
from pico.node.fleet.database.schema import TABLES
from pico.node.fleet.history.absences import DAMPING_BURST, DAMPING_INTERVAL
from pico.node.fleet.history.presence import MAX_HOLD
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.history import JOINED, OFFLINE, ONLINE, HistoryTestCase
from tests.unit.node.server.network import Service
from tests.unit.node.tokens.signed_tokens import sign


@on_both_databases
class PresenceTests(HistoryTestCase):
    def test_agent_is_offline_after_30_seconds_without_a_tunnel(self):
        fleet = self.start()
        device = fleet.device("x", labels={"plan": "gold"}, tenant="acme")
        device.switch_off()
        fleet.advance(29)
        self.assertEqual((fleet.states(), fleet.receiver.types("x")), ([("x", "online")], [JOINED]))
        fleet.advance(7)
        self.assertEqual((fleet.states(), fleet.receiver.types("x")), ([("x", "offline")], [JOINED, OFFLINE]))
        device.switch_on()
        fleet.advance(3)
        fleet.call("/fleet/agents/x?tenant=acme", "DELETE")
        fleet.advance(100)
        self.assertEqual(fleet.receiver.types("x"), [JOINED, OFFLINE, ONLINE, "agent.removed"])
        joined, left, back, _ = fleet.receiver.events
        self.assertEqual(back["data"], {**joined["data"], "offline_since": left["timestamp"]})
        self.assertEqual((joined["data"]["tenant"], joined["data"]["labels"]), ("acme", {"plan": "gold"}))

    def test_ephemeral_agents_and_guests_cause_no_events(self):
        fleet = self.start()
        device = fleet.device("x", ephemeral=True)
        guest = fleet.agent(
            Service(),
            token=sign({"sub": "guest", "pico": {"rights": ["serve"], "endpoints": ["*"]}}).decode(),
            node="a",
        )
        self.assertEqual(fleet.states(), [("guest", "online"), ("x", "online")])
        device.switch_off()
        guest.stopService()
        fleet.advance(100)
        self.assertEqual((fleet.states(), fleet.call("/fleet/events")["events"]), ([("x", "offline")], []))
        self.assertEqual(fleet.call("/status/cluster/problems"), [])

    def test_agent_that_keeps_dropping_is_damped_and_ends_in_its_true_state(self):
        fleet = self.start()
        device = fleet.device("x")
        for _ in range(10):
            device.switch_off()
            fleet.advance(40)
            device.switch_on()
            fleet.advance(2)
        device.switch_off()
        fleet.advance(DAMPING_INTERVAL)
        self.assertEqual(fleet.receiver.types("x"), [JOINED, *[OFFLINE, ONLINE] * DAMPING_BURST, OFFLINE])

    def test_health_of_a_service_causes_events_but_moving_to_another_node_does_not(self):
        fleet = self.start("ab")
        health = HealthConfig(path="/ready", interval=1.0)
        service = fleet.device("x", ListenerConfig(endpoint_id="e", addr="4000", health=health)).service
        healthy, service.response = service.response, b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"
        fleet.advance(15)
        self.assertEqual([each["problem"] for each in fleet.call("/fleet/agents/x")["tunnels"]], ["status 503"])
        for machine in fleet.machines.values():
            machine.stop()
            machine.start()
            fleet.advance(15)
        self.assertEqual(fleet.receiver.types("x"), [JOINED, "service.down"])
        service.response = healthy
        fleet.advance(20)
        self.assertEqual(fleet.receiver.types("x"), [JOINED, "service.down", "service.up"])
        self.assertLessEqual(
            {"endpoint": "e", "problem": "status 503"}.items(), fleet.receiver.events[1]["data"].items()
        )

    def test_node_without_the_database_delays_events_for_a_limited_time(self):
        fleet = self.start("ab")
        device = fleet.device("x")
        fleet.machines["b"].stop()
        fleet.disconnect_database("b")
        fleet.machines["b"].start()
        device.switch_off()
        fleet.advance(MAX_HOLD - 20)
        self.assertEqual(fleet.receiver.types("x"), [JOINED])
        fleet.advance(40)
        self.assertEqual(fleet.receiver.types("x"), [JOINED, OFFLINE])

    def test_failed_report_is_repeated_without_the_visits_that_have_not_changed(self):
        fleet = self.start()
        _, returning = fleet.device("x"), fleet.device("y")
        returning.switch_off()
        fleet.advance(60)
        # A complete report would overwrite this mark.
        fleet.store.execute("UPDATE visits SET tunnels = tunnels || ' ' WHERE closed IS NULL")
        fleet.disconnect_database("a")
        returning.switch_on()
        fleet.advance(60)
        fleet.connect_database("a")
        fleet.advance(15)
        self.assertEqual(fleet.states(), [("x", "online"), ("y", "online")])
        visits = fleet.store.execute("SELECT tunnels FROM visits WHERE closed IS NULL ORDER BY opened")
        self.assertEqual([text[-1] for (text,) in visits], [" ", "]"])

    def test_idle_agents_cause_no_writes_even_if_they_renew_their_tokens(self):
        fleet = self.start()
        for name in "xy":
            fleet.device(name)
        fleet.advance(60)

        def rows():
            return {name: fleet.store.execute(f"SELECT * FROM {name}") for name in TABLES}

        before = rows()
        tokens = (fleet.directory / "x.json").read_text()
        # A new key makes the node ask its agents to renew their tokens.
        fleet.change_cluster_key()
        fleet.advance(600)
        self.assertNotEqual((fleet.directory / "x.json").read_text(), tokens)
        self.assertEqual([name for name, found in rows().items() if found != before[name]], ["reporters"])


class InterleavedPresenceTests(PresenceTests):
    interleaves = True
