from __future__ import annotations

import json

import attrs
import yaml
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.admin_client import Reply
from pico.cli.nodes.status_forms import (
    ERRORS,
    GOSSIP_NODE,
    GOSSIP_NODES,
    MAX_ENDPOINTS,
    NODE,
    NODES,
    PROXY_ENDPOINTS,
    TUNNELS,
    UPSTREAM_ENDPOINTS,
    Form,
    Rates,
    Table,
    as_json,
    as_yaml,
    nodes_form,
    rates,
    size,
    summarize,
)
from pico.config.text import format_age
from pico.errors import PicoError

FORMS = (NODES, NODE, UPSTREAM_ENDPOINTS, PROXY_ENDPOINTS, TUNNELS, GOSSIP_NODES, GOSSIP_NODE)


def _node(name: str) -> dict[str, object]:
    return {
        "id": name,
        "status": "active",
        "proxy_addr": "172.18.0.3:8000",
        "admin_addr": "172.18.0.3:8002",
        "endpoints": 1,
        "upstreams": 2,
    }


def _member(name: str, **facts: object) -> dict[str, object]:
    return {
        "id": name,
        "addr": "172.18.0.3:8003",
        "version": 7,
        "left": False,
        "unreachable": False,
        "expiry": "0001-01-01T00:00:00Z",
        **facts,
    }


def _tunnel(number: int, **facts: object) -> dict[str, object]:
    return {
        "id": number,
        "endpoint": "e",
        "status": "active",
        "agent_addr": "10.0.0.1:1",
        "agent_version": "0.1.0",
        "capabilities": ["go-away"],
        "since": "2001-09-09T01:46:40Z",
        "rtt_ms": None,
        "streams": 3,
        "idle_streams": 2,
        "in_flight": 1,
        "requests": 100,
        "bytes_received": 2048,
        "bytes_sent": 500,
        **facts,
    }


def _document(form: Form, value: object) -> str:
    return as_yaml(form.document(value))


def _table(form: Form, value: object, rates: Rates | None = None, now: float | None = None) -> Table:
    return form.table(Reply(form.document(value), now), rates)


class DocumentTests(SynchronousTestCase):
    def test_nodes_are_sorted_by_id(self) -> None:
        self.assertEqual(
            _document(NODES, [_node("pico-2-rjtlyx1"), _node("pico-1-fuvaflv")]),
            "nodes:\n"
            "- id: pico-1-fuvaflv\n"
            "  status: active\n"
            "  proxy_addr: 172.18.0.3:8000\n"
            "  admin_addr: 172.18.0.3:8002\n"
            "  endpoints: 1\n"
            "  upstreams: 2\n"
            "- id: pico-2-rjtlyx1\n"
            "  status: active\n"
            "  proxy_addr: 172.18.0.3:8000\n"
            "  admin_addr: 172.18.0.3:8002\n"
            "  endpoints: 1\n"
            "  upstreams: 2\n",
        )

    def test_node_has_its_endpoints_sorted_by_name(self) -> None:
        node = {**_node("n"), "endpoints": {"f": 2, "e": 1}}
        del node["upstreams"]
        head = "id: n\nstatus: active\nproxy_addr: 172.18.0.3:8000\nadmin_addr: 172.18.0.3:8002\n"
        self.assertEqual(_document(NODE, node), head + "endpoints:\n  e: 1\n  f: 2\n")
        self.assertEqual(_document(NODE, {**node, "endpoints": None}), head + "endpoints: {}\n")

    def test_nodes_are_filtered_by_status(self) -> None:
        value = [
            {**_node(name), "status": status} for name, status in (("a", "active"), ("b", "left"), ("c", "active"))
        ]
        for status, names in ((None, "abc"), ("active", "ac"), ("left", "b"), ("unreachable", "")):
            text = _document(nodes_form(status), value)
            self.assertEqual([node["id"] for node in yaml.safe_load(text)["nodes"]], list(names))
        self.assertEqual(_document(nodes_form("leaving"), value), "nodes: []\n")

    def test_gossip_nodes_have_plain_timestamps(self) -> None:
        self.assertEqual(
            _document(GOSSIP_NODES, [_member("b", unreachable=True, expiry="2001-09-09T01:47:40Z"), _member("a")]),
            "nodes:\n"
            "- id: a\n"
            "  addr: 172.18.0.3:8003\n"
            "  version: 7\n"
            "  left: false\n"
            "  unreachable: false\n"
            "  expiry: 0001-01-01T00:00:00Z\n"
            "- id: b\n"
            "  addr: 172.18.0.3:8003\n"
            "  version: 7\n"
            "  left: false\n"
            "  unreachable: true\n"
            "  expiry: 2001-09-09T01:47:40Z\n",
        )

    def test_gossip_node_has_metadata_and_entries(self) -> None:
        entry = {"key": "endpoint:e", "value": "1 0", "version": 4, "internal": False, "deleted": False}
        text = (
            "nodemetadata:\n"
            "  id: a\n"
            "  addr: 172.18.0.3:8003\n"
            "  version: 7\n"
            "  left: false\n"
            "  unreachable: false\n"
            "  expiry: 0001-01-01T00:00:00Z\n"
            "entries:"
        )
        self.assertEqual(
            _document(GOSSIP_NODE, {**_member("a"), "Entries": [entry]}),
            text + "\n- key: endpoint:e\n  value: 1 0\n  version: 4\n  internal: false\n  deleted: false\n",
        )
        self.assertEqual(_document(GOSSIP_NODE, {**_member("a"), "Entries": None}), text + " []\n")
        part = GOSSIP_NODE.document({**_member("a"), "Entries": [entry], "Total": 5})
        self.assertIn("1 of 5", GOSSIP_NODE.note(part))
        self.assertEqual(GOSSIP_NODE.note(GOSSIP_NODE.document({**_member("a"), "Entries": [entry]})), "")

    def test_malformed_timestamp_is_text(self) -> None:
        text = _document(GOSSIP_NODES, [_member("a", expiry="x: [\x1b")])
        self.assertEqual(yaml.safe_load(text)["nodes"][0]["expiry"], "x: [\x1b")
        self.assertNotIn("\x1b", text)

    def test_endpoints_are_sorted_by_name(self) -> None:
        self.assertEqual(_document(UPSTREAM_ENDPOINTS, {"my-endpoint": 2, "a": 1}), "a: 1\nmy-endpoint: 2\n")
        self.assertEqual(_document(UPSTREAM_ENDPOINTS, {}), "{}\n")
        self.assertEqual(
            _document(PROXY_ENDPOINTS, {"my-endpoint": ["172.18.0.7:39084", "172.18.0.6:1"]}),
            "endpoints:\n  my-endpoint:\n  - 172.18.0.7:39084\n  - 172.18.0.6:1\n",
        )

    def test_tunnels_are_unchanged(self) -> None:
        text = _document(TUNNELS, {"total": 1, "tunnels": [_tunnel(1)]})
        self.assertTrue(text.startswith("total: 1\ntunnels:\n- id: 1\n  endpoint: e\n"))

    def test_names_that_yaml_or_a_terminal_would_misread_are_escaped(self) -> None:
        for name in ("no", "12:34", "\x1b[2J", "a: b", "\u00e9", "x" * 255 + " y", "*a", ""):
            text = _document(UPSTREAM_ENDPOINTS, {name: 1})
            self.assertEqual(yaml.safe_load(text), {name: 1})
            self.assertNotIn("\x1b", text)
            self.assertEqual(json.loads(as_json({name: 1})), {name: 1})

    def test_json_is_indented_or_compact(self) -> None:
        self.assertEqual(as_json({"a": [1]}), '{\n  "a": [\n    1\n  ]\n}\n')
        self.assertEqual(as_json({"a": [1]}, compact=True), '{"a": [1]}\n')

    def test_unexpected_response_is_an_error(self) -> None:
        for form in FORMS:
            strange: tuple[object, ...] = (None, 1, "x", [1], [[]], {"tunnels": 1}, {"tunnels": [1]})
            for value in (*strange, {"endpoints": [1]}):
                try:
                    _table(form, value, {})
                    form.counters(form.document(value))
                    form.note(form.document(value))
                except PicoError as error:
                    self.assertIn("admin port", str(error))


class TableTests(SynchronousTestCase):
    def test_table_of_nodes(self) -> None:
        table = _table(NODES, [_node("b"), _node("a")])
        self.assertEqual(table.columns, ("ID", "STATUS", "PROXY", "ADMIN", "ENDPOINTS", "UPSTREAMS"))
        self.assertEqual([row[0] for row in table.rows], ["a", "b"])
        self.assertEqual(table.rows[0][4:], ["1", "2"])

    def test_table_of_a_nodes_endpoints(self) -> None:
        table = _table(NODE, {**_node("n"), "endpoints": {"e": 1}})
        self.assertEqual(table.caption, "node n  status active  proxy 172.18.0.3:8000  admin 172.18.0.3:8002")
        self.assertEqual(table.rows, [["e", "1"]])
        self.assertEqual(_table(NODE, {**_node("n"), "endpoints": None}).rows, [])

    def test_last_errors_have_readable_times(self) -> None:
        error = {"time": 1e9 + 0.5, "endpoint": "e", "method": "GET", "path": "/", "status": 502, "reason": "r"}
        document = ERRORS.document({"last_errors": [error]})
        self.assertEqual(document, [{**error, "time": "2001-09-09T01:46:40Z"}])
        (row,) = ERRORS.table(Reply(document), None).rows
        self.assertEqual(row, ["2001-09-09T01:46:40Z", "e", "GET", "/", "502", "r", ""])
        self.assertRaises(PicoError, ERRORS.document, {"last_errors": [{}]})

    def test_endpoint_with_several_agents_is_named_once(self) -> None:
        self.assertEqual(_table(UPSTREAM_ENDPOINTS, {"e": 3}).rows, [["e", "3"]])
        self.assertEqual(
            _table(PROXY_ENDPOINTS, {"e": ["a:1", "b:2"], "f": ["c:3"]}).rows,
            [["e", "a:1"], ["", "b:2"], ["f", "c:3"]],
        )

    def test_tables_of_gossip_state(self) -> None:
        value = [
            _member("a"),
            _member("b", unreachable=True, expiry="2001-09-09T01:47:40Z"),
            _member("c", left=True, expiry="2001-09-09T01:46:45Z"),
        ]
        rows = _table(GOSSIP_NODES, value, now=1_000_000_000.0).rows
        self.assertEqual([row[3:] for row in rows], [["alive", ""], ["unreachable", "1m00s"], ["left", "5s"]])
        entries = [
            {"key": "endpoint:e", "value": "1 0", "version": 4, "internal": False, "deleted": False},
            {"key": "i", "value": "", "version": 5, "internal": True, "deleted": True},
        ]
        table = _table(GOSSIP_NODE, {**_member("a"), "Entries": entries})
        self.assertEqual(table.caption, "node a  addr 172.18.0.3:8003  version 7  status alive")
        self.assertEqual(table.rows, [["4", "endpoint:e", "1 0", ""], ["5", "i", "", "internal deleted"]])

    def test_table_of_tunnels_has_a_tenant_column_only_if_needed(self) -> None:
        tunnel = _tunnel(1, rtt_ms=41.3, peak_bytes_received_per_second=1_200_000)
        table = _table(TUNNELS, {"total": 1, "tunnels": [tunnel]}, None, 1_000_000_090.0)
        self.assertEqual(
            dict(zip(table.columns, table.rows[0], strict=True)),
            {
                "ID": "1",
                "ENDPOINT": "e",
                "AGENT": "10.0.0.1:1",
                "VERSION": "0.1.0",
                "STATUS": "active",
                "AGE": "1m30s",
                "STREAMS": "3",
                "BUSY": "1",
                "REQUESTS": "100",
                "IN": "2.0 KiB",
                "OUT": "500 B",
                "RTT": "41 ms",
                "PEAK IN": "9.6 Mbit/s",
                "PEAK OUT": "-",
            },
        )
        with_tenant = _table(TUNNELS, {"total": 1, "tunnels": [_tunnel(1, tenant="t", agent_version="")]})
        cells = dict(zip(with_tenant.columns, with_tenant.rows[0], strict=True))
        self.assertEqual((cells["TENANT"], cells["VERSION"], cells["AGE"]), ("t", "-", "-"))

    def test_rates_need_an_earlier_value_of_the_same_tunnel(self) -> None:
        before = TUNNELS.counters({"tunnels": [_tunnel(1), _tunnel(2)]})
        value: dict[str, object] = {
            "total": 3,
            "tunnels": [
                _tunnel(1, requests=125, bytes_received=2048 + 1024 * 50),
                _tunnel(2, since="2001-09-09T02:00:00Z", requests=1000),
                _tunnel(3),
            ],
        }
        grown = rates(before, TUNNELS.counters(value), 5.0)
        table = _table(TUNNELS, value, grown)
        shown = [dict(zip(table.columns, row, strict=True)) for row in table.rows]
        self.assertEqual([row["REQ/S"] for row in shown], ["5.0", "-", "-"])
        self.assertEqual([row["IN/S"] for row in shown], ["10.0 KiB", "-", "-"])
        self.assertEqual([row["OUT/S"] for row in shown], ["0 B", "-", "-"])

    def test_spare_columns_can_be_removed(self) -> None:
        table = Table(("A", "B", "C"), [["1", "2", "3"]], frozenset("B"), "above", ["B", "C"])
        self.assertEqual(table.without("B"), Table(["A", "C"], [["1", "3"]], frozenset("B"), "above", ["C"]))
        none_yet: Rates = {}
        for grown in (None, none_yet):
            table = _table(TUNNELS, {"total": 1, "tunnels": [_tunnel(1)]}, grown)
            for title in table.spare:
                table = table.without(title)
            self.assertIn("ENDPOINT", table.columns)

    def test_counter_that_was_reset_has_no_rate(self) -> None:
        key = ((1,), "requests")
        self.assertEqual(rates({key: 10}, {key: 5}, 1.0), {})
        self.assertEqual(rates({key: 10}, {key: 15}, 0.0), {})
        self.assertEqual(rates({key: 10}, {key: 15}, 2.0), {key: 2.5})

    def test_note_says_that_tunnels_are_missing(self) -> None:
        self.assertIn("2 of 9", TUNNELS.note({"total": 9, "tunnels": [_tunnel(1), _tunnel(2)]}))
        self.assertEqual(TUNNELS.note({"total": 1, "tunnels": [_tunnel(1)]}), "")

    def test_cells_are_safe_for_terminals(self) -> None:
        table = _table(TUNNELS, {"total": 1, "tunnels": [_tunnel(1, endpoint="\x1b[2J", agent_version="\x9b1A\n")]})
        self.assertNotRegex("".join(table.rows[0]), "[\x00-\x1f\x7f-\x9f]")
        self.assertNotRegex("".join(_table(UPSTREAM_ENDPOINTS, {"\x1b": 1}).rows[0]), "\x1b")

    def test_sizes_and_ages_are_short(self) -> None:
        for value, text in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (150 * 1024, "150 KiB"),
            (5 * 1024**3, "5.0 GiB"),
            (5 * 1024**5, "5120 TiB"),
            (None, "-"),
        ]:
            self.assertEqual(size(value), text)
        for seconds, text in [
            (-5.0, "0s"),
            (59.9, "59s"),
            (61.0, "1m01s"),
            (3600 * 3 + 120.0, "3h02m"),
            (86_400 * 12 + 3600 * 4.0, "12d04h"),
        ]:
            self.assertEqual(format_age(seconds), text)


def node(name: str, status: str = "active", endpoints: int = 1) -> dict[str, object]:
    return {"id": name, "status": status, "endpoints": endpoints}


class SummaryTests(SynchronousTestCase):
    def test_headline_says_whether_something_needs_attention(self) -> None:
        for nodes, problems, headline in (
            ([node("a")], [], "node a is ready: 1 endpoint, 2 tunnels"),
            ([node("a"), node("b", "left", 0)], [], "cluster is ready: 1 node, 1 endpoint, 2 tunnels"),
            ([node("a"), node("b", "unreachable")], ["x"], "cluster needs attention: 2 nodes, 1 endpoint, 4 tunnels"),
            ([node("a", "leaving")], ["x"], "node a needs attention: 1 endpoint, 2 tunnels"),
        ):

            def ask(*names: str, nodes: object = nodes) -> object:
                return {"id": "a", "endpoints": {"e": 2}} if names[2:] else nodes

            self.assertEqual(attrs.evolve(summarize(ask), problems=problems).headline, headline)

    def test_endpoints_with_the_fewest_tunnels_are_listed(self) -> None:
        endpoints = {f"e{number:02}": number + 1 for number in range(MAX_ENDPOINTS + 2)}
        summary = summarize(
            lambda *names: {"id": "a", "endpoints": endpoints} if names[2:] else [node("a", endpoints=9)]
        )
        _, table = summary.tables
        self.assertEqual([row[0] for row in table.rows], [f"e{number:02}" for number in range(MAX_ENDPOINTS)])
        self.assertEqual(summary.note, "and 2 more endpoints, each with at least as many tunnels")
