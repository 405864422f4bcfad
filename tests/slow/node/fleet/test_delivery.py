"""How complete nodes deliver events, and how they serve them from a cursor."""

from __future__ import annotations

from contextlib import closing
from email.utils import formatdate

from pico.config.notify import Receiver as Settings
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.transaction import Mode
from pico.node.fleet.history.delivery import GONE_PAUSE, RETRY_PERIOD, TIMEOUT
from pico.node.fleet.history.events import RETENTION, record_failed_renewal
from tests.log_events import keep_log_events
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.history import JOINED, HistoryTestCase, Receiver
from tests.unit.node.fleet.memory_fleet import Device
from tests.unit.node.tokens.signed_tokens import NOW

REMOVED = "agent.removed"


@on_both_databases
class DeliveryTests(HistoryTestCase):
    def test_failed_delivery_holds_back_only_its_agent_and_survives_a_crash(self):
        fleet = self.start()
        fleet.receiver.respond = lambda event: 500 if event["data"]["name"] == "x" else 204
        for name in "xy":
            fleet.device(name)
            fleet.call(f"/fleet/agents/{name}", "DELETE")
        fleet.advance(100)
        self.assertEqual((fleet.receiver.types("x"), fleet.receiver.types("y")), ([], [JOINED, REMOVED]))
        (problem,) = fleet.call("/status/cluster/problems")
        self.assertIn("events cannot be delivered", problem)
        attempts = [event for event in fleet.receiver.attempts if event["data"]["name"] == "x"]
        self.assertEqual(attempts, [attempts[0]] * 5)
        fleet.machines["a"].crash()
        fleet.receiver.respond = lambda event: 204
        fleet.machines["a"].start()
        fleet.advance(100)
        self.assertEqual(fleet.receiver.types("x"), [JOINED, REMOVED])
        self.assertIn(attempts[0], fleet.receiver.events)
        self.assertEqual(fleet.call("/status/cluster/problems"), [])

    def test_receiver_that_asks_for_a_pause_or_is_gone_gets_no_event_from_any_node_meanwhile(self):
        in_ten_minutes = formatdate(NOW + 620, usegmt=True).encode()
        for status, retry_after, pause in [(429, b"300", 300), (503, in_ten_minutes, 600), (410, b"", GONE_PAUSE)]:
            fleet = self.start("ab")
            fleet.receiver.respond = lambda event, status=status: status
            fleet.receiver.headers = b"Retry-After: %b\r\n" % retry_after
            fleet.device("x")
            fleet.advance(5)
            fleet.device("y")
            fleet.receiver.respond = lambda event: 204
            for _ in range(5):
                fleet.skip(pause / 5 - 6)
            self.assertEqual(len(fleet.receiver.attempts), 1, status)
            fleet.advance(60)
            self.assertEqual([fleet.receiver.types(name)[:1] for name in "xy"], [[JOINED]] * 2, status)

    def test_unreachable_receiver_is_tried_less_and_less_often_however_many_events_wait(self):
        fleet = self.start(notify=(Settings(url="http://receiver/", format="ntfy"),))
        invitation, connections = fleet.invite(uses=20), []
        fleet.receiver.buildProtocol = connections.append
        for _ in range(20):
            fleet.join(Device(invitation))
        fleet.advance(300)
        self.assertIn(len(connections), range(4, 8))

    def test_successful_test_ends_a_pause(self):
        fleet = self.start()
        fleet.receiver.respond = lambda event: 410
        fleet.device("x")
        fleet.advance(10)
        fleet.receiver.respond = lambda event: 204
        fleet.call("/fleet/notify/test", "POST")
        fleet.advance(10)
        self.assertEqual(fleet.receiver.types("x"), [JOINED])

    def test_each_event_is_sent_once_by_a_cluster(self):
        fleet = self.start("abc")
        for name in "xyz":
            fleet.device(name)
        fleet.advance(100)
        self.assertEqual([event["data"]["name"] for event in fleet.receiver.attempts], ["x", "y", "z"])

    def test_no_node_reports_a_problem_once_any_node_has_delivered_the_event(self):
        fleet = self.start("abc")
        fleet.receiver.respond = lambda event: 500
        fleet.device("x")
        fleet.advance(20)
        (failing, *_) = (
            node for node in "abc" if f"node {node}1: events" in str(fleet.call("/status/cluster/problems"))
        )
        fleet.disconnect_database(failing)
        fleet.receiver.respond = lambda event: 204
        fleet.advance(60)
        self.assertEqual(fleet.receiver.types("x"), [JOINED])
        fleet.connect_database(failing)
        fleet.advance(20)
        self.assertEqual(fleet.call("/status/cluster/problems"), [])

    def test_slow_receiver_delays_no_other_and_a_new_receiver_gets_no_old_events(self):
        fleet = self.start()
        fleet.receiver.respond = lambda event: None
        fleet.device("x")
        other = Receiver(fleet.host("other"))
        receivers = (Settings(url="http://receiver/"), Settings(url="http://other/", events=(JOINED,)))
        fleet.machines["a"].reload(notify=receivers)
        fleet.device("y")
        fleet.call("/fleet/agents/y", "DELETE")
        fleet.advance(TIMEOUT / 2)
        self.assertEqual([(event["type"], event["data"]["name"]) for event in other.attempts], [(JOINED, "y")])

    def test_old_deliveries_are_given_up_with_a_warning_and_old_events_are_deleted(self):
        fleet, log = self.start(), keep_log_events(self)
        fleet.receiver.respond = lambda event: 500
        for name in "xy":
            fleet.device(name)
        first = fleet.call("/fleet/events")["events"][0]["cursor"]
        fleet.store.execute(
            f"UPDATE deliveries SET queued = queued - {RETRY_PERIOD} + CASE WHEN event > {first} THEN 3600 ELSE 0 END",
            f"UPDATE events SET recorded = recorded - {RETENTION} WHERE number = {first}",
        )
        fleet.advance(400)
        self.assertEqual(len([each for each in log.messages("fleet") if each.startswith("warn: gave up 1 ")]), 1)
        fleet.receiver.respond = lambda event: 204
        fleet.advance(310)
        self.assertEqual([event["data"]["name"] for event in fleet.receiver.events], ["y"])
        self.assertEqual(fleet.call("/fleet/events")["events"], fleet.receiver.events)

    def test_failed_renewal_that_several_nodes_notice_is_one_event_for_each_certificate(self):
        fleet = self.start()
        with closing(make_connection(fleet.database, lambda: NOW)) as connection:
            for expires in ("2027-02-01", "2027-02-01", "2027-04-01"):
                with connection.transaction(Mode.RECORD) as transaction:
                    record_failed_renewal(transaction, "example.com", expires, "refused")
        events = fleet.call("/fleet/events")["events"]
        self.assertEqual([event["data"]["expires"] for event in events], ["2027-02-01", "2027-04-01"])
        self.assertEqual(fleet.call("/fleet/events", tenant="acme")["events"], [])

    def test_receivers_can_be_tested_but_not_by_a_tenant(self):
        fleet = self.start(notify=(Settings(url="http://receiver/secret"), Settings(url="http://receiver:81/secret")))
        good, bad = fleet.call("/fleet/notify/test", "POST")["receivers"]
        self.assertEqual(good, {"receiver": "notify[0] (receiver)", "format": "webhook", "problem": ""})
        self.assertIn("refused", bad["problem"])
        self.assertNotIn("secret", bad["problem"])
        self.assertEqual(fleet.ask("/fleet/notify/test", "POST", tenant="acme").status, 403)
        self.assertEqual([event["type"] for event in fleet.receiver.attempts], ["notify.test"])
        self.assertEqual(fleet.call("/fleet/events")["events"], [])

    def test_events_are_read_from_a_cursor_within_the_tenant(self):
        fleet = self.start()
        for tenant, name in [("acme", "w"), ("globex", "x"), ("acme", "y"), ("globex", "z")]:
            fleet.device(name, tenant=tenant)
        cursors = [0, *(event["cursor"] for event in fleet.call("/fleet/events")["events"])]
        for query, tenant, expected in [
            ("limit=3", "", ("wxy", 3, True)),
            (f"after={cursors[3]}", "", ("z", 4, False)),
            (f"after={cursors[4]}", "", ("", 4, False)),
            ("newest=true&limit=2", "", ("yz", 4, False)),
            ("tenant=globex", "", ("xz", 4, False)),
            ("", "acme", ("wy", 4, False)),
            (f"agent_id={fleet.receiver.events[1]['data']['agent_id']}", "acme", ("", 4, False)),
        ]:
            page = fleet.call(f"/fleet/events?{query}", tenant=tenant)
            names = "".join(event["data"]["name"] for event in page["events"])
            self.assertEqual((names, cursors.index(page["cursor"]), page["more"]), expected, query)
        self.assertEqual(fleet.ask("/fleet/events?tenant=globex", tenant="acme").status, 403)
