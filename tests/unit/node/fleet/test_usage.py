"""What complete nodes count as usage, and how it survives failures."""

from __future__ import annotations

from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig
from pico.config.proxy import ClientPort, Proxy, ProxyHTTP
from pico.node.fleet.history.usage import INTERVAL, SPOOL
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.history import HistoryTestCase
from tests.unit.node.server.network import DOWNLOAD, UPGRADE, request_bytes
from tests.unit.node.tokens.signed_tokens import NOW

SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n"


@on_both_databases
class UsageTests(HistoryTestCase):
    def usage(self, query="", **options):
        """Return the requests, connections, bytes in and bytes out of each row, once all nodes have written them."""
        self.fleet.advance(INTERVAL + 1)
        return [tuple(row.values())[3:] for row in self.fleet.call(f"/fleet/usage{query}", **options)["usage"]]

    def get(self, count=1, node="a"):
        for _ in range(count):
            self.assertEqual(self.fleet.get(node=node).body, b"hello")

    def test_request_that_crosses_two_nodes_counts_once(self):
        fleet = self.start("ab")
        fleet.device("e")
        self.get(node="a")
        self.get(node="b")
        self.assertEqual(self.usage(), [(2, 0, 0, 10)])
        self.assertEqual(self.usage(node="b"), [(2, 0, 0, 10)])

    def test_requests_that_a_node_refuses_do_not_count(self):
        fleet = self.start(proxy=Proxy(wait_for_upstream=0, http=ProxyHTTP(max_body_bytes=10)))
        fleet.device("e")
        too_large = fleet.request(request_bytes("POST", "/", "x-pico-endpoint: e", body=bytes(11)), node="a")
        self.assertEqual((fleet.get(endpoint="unknown", node="a").status, too_large.status), (502, 413))
        self.assertEqual(self.usage(), [])

    def test_errors_count_only_if_the_service_has_sent_them(self):
        fleet = self.start()
        fleet.device("e").service.response = b"HTTP/1.1 500 Oops\r\nContent-Length: 2\r\n\r\nno"
        fleet.device("down", ListenerConfig(endpoint_id="down", addr="4001"))
        self.assertEqual([fleet.get(endpoint=each, node="a").status for each in ("e", "down")], [500, 502])
        self.assertEqual(self.usage(), [(1, 0, 0, 2)])

    def test_response_of_the_agent_counts(self):
        fleet = self.start()
        fleet.device("e", ListenerConfig(endpoint_id="e", addr="4000", access=(AccessRule(allow=("192.0.2.1",)),)))
        refused = fleet.get(node="a")
        self.assertEqual((refused.status, self.usage()), (403, [(1, 0, 0, len(refused.body))]))

    def test_tcp_over_a_websocket_counts_once_and_without_the_frames(self):
        fleet = self.start()
        service = fleet.device("e", ListenerConfig(endpoint_id="e", addr="4000", protocol="tcp")).service
        client = fleet.request((UPGRADE % b"e").replace(b"/pico/v1/upstream", b"/_pico/v1/tcp"), node="a")
        fleet.send(client, b"\x82\x83\0\0\0\0abc")
        fleet.send(service.connections[-1], b"defgh")
        self.assertEqual((service.received, self.usage()), (b"abc", [(0, 1, 3, 5)]))
        client.transport.abortConnection()
        self.assertEqual(self.usage(), [(0, 1, 3, 5)])

    def test_transfers_count_while_they_are_in_progress_and_not_again_when_they_end(self):
        fleet = self.start()
        service = fleet.device("e").service
        service.response = b""
        client = fleet.request(request_bytes("POST", "/", "x-pico-endpoint: e", body=b"x" * 20)[:-5], node="a")
        self.assertEqual(self.usage(), [(0, 0, 15, 0)])
        fleet.send(client, b"x" * 5)
        fleet.send(service.connections[-1], DOWNLOAD)
        self.assertEqual(self.usage(), [(1, 0, 20, 5)])
        fleet.send(service.connections[-1], bytes(95))
        self.assertEqual(self.usage(), [(1, 0, 20, 100)])

    def test_request_counts_if_its_client_leaves_while_the_service_works(self):
        fleet = self.start()
        fleet.device("e").service.response = b""
        fleet.get(node="a").transport.abortConnection()
        self.assertEqual(self.usage(), [(1, 0, 0, 0)])

    def test_upgraded_and_tcp_connections_count_with_their_data(self):
        fleet = self.start(proxy=Proxy(tcp_ports=(ClientPort(port="5432", endpoint_id="tcp"),)))
        web = fleet.device("e").service
        web.response = SWITCHED
        database = fleet.device("tcp", ListenerConfig(endpoint_id="tcp", addr="4000", protocol="tcp")).service
        clients = [fleet.get("/", "Connection: Upgrade", "Upgrade: echo", node="a"), fleet.client(5432, node="a")]
        for client, service in zip(clients, (web, database), strict=True):
            fleet.send(client, b"abc")
            fleet.send(service.connections[-1], b"defgh")
        self.assertEqual(self.usage(), [(0, 1, 3, 5)] * 2)
        for client in clients:
            fleet.send(client, b"i")
            client.transport.abortConnection()
        self.assertEqual(self.usage(), [(0, 1, 4, 5)] * 2)

    def test_planned_restart_loses_nothing_and_a_crash_only_the_last_interval(self):
        fleet = self.start()
        fleet.device("e")
        machine, total = fleet.machines["a"], 0
        for steps, lost in [
            ([machine.stop, machine.start], 0),
            ([machine.replace], 0),
            ([machine.crash, machine.start], 1),
        ]:
            self.get(2)
            fleet.advance(INTERVAL)
            self.get()
            for step in steps:
                step()
            fleet.advance(30)
            total += 3 - lost
            self.assertEqual(self.usage(), [(total, 0, 0, 5 * total)])

    def test_outage_of_the_database_is_made_up_for_from_the_state_directory_once(self):
        fleet = self.start()
        fleet.device("e")
        machine, spool = fleet.machines["a"], fleet.directory / "a" / SPOOL
        self.get()
        self.assertEqual(self.usage(), [(1, 0, 0, 5)])
        fleet.disconnect_database("a")
        for end in (machine.stop, machine.crash):
            self.get(2)
            fleet.advance(2 * INTERVAL if end == machine.crash else 0)
            end()
            machine.start()
            fleet.advance(30)
        files = {path: path.read_bytes() for path in spool.glob("*.json")}
        fleet.connect_database("a")
        self.assertEqual((self.usage(), len(files), list(spool.glob("*.json"))), ([(5, 0, 0, 25)], 2, []))
        for path, content in files.items():
            path.write_bytes(content)
        self.assertEqual(self.usage(), [(5, 0, 0, 25)])

    def test_usage_is_listed_by_day_and_month_in_pages_and_within_the_tenant(self):
        midnight = 1_801_440_000  # 2027-02-01
        fleet = self.start()
        fleet.skip(midnight - NOW - fleet.clock.seconds() - 60)
        fleet.device("e")
        fleet.device("f")
        for _ in range(2):
            self.get()
            fleet.get(endpoint="f", node="a")
            fleet.advance(80)
        for month, day in [("2027-01", "2027-01-31"), ("", "2027-02-01")]:
            first = fleet.call(f"/fleet/usage?month={month}&limit=1")
            second = fleet.call(f"/fleet/usage?month={month}&after={first['next']}")
            rows = [(row["day"], row["endpoint"], row["requests"]) for row in first["usage"] + second["usage"]]
            self.assertEqual((rows, second["next"]), ([(day, "e", 1), (day, "f", 1)], None))
        self.assertEqual((self.usage("?endpoint=f"), self.usage(tenant="acme")), ([(1, 0, 0, 5)], []))
