"""Formats a node's status as YAML, JSON and tables, and builds the summary of ``pico status``. It performs no I/O."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial

import attrs
import yaml

from pico.cli.admin_client import Reply
from pico.config.text import format_age, format_time
from pico.errors import PicoError
from pico.runtime.terminal import printable
from pico.wire.throughput import format_rate, format_round_trip

#: The format of times in a node's status.
_TIMESTAMP = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}Z")

#: Identifies a row of a table across refreshes.
RowKey = tuple[object, ...]

#: Growth of counters per second, by row and name.
Rates = Mapping[tuple[RowKey, str], float]


@attrs.frozen
class Table:
    """A table of text cells, independent of how it is drawn.

    :ivar right: titles of right-aligned columns.
    :ivar spare: titles of columns that narrow terminals omit, the least important first.
    :ivar caption: a line above the table.
    """

    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
    right: frozenset[str] = frozenset()
    caption: str = ""
    spare: Sequence[str] = ()

    def without(self, title: str) -> Table:
        """Return the table without a column."""
        index = list(self.columns).index(title)
        columns, *rows = ([*row[:index], *row[index + 1 :]] for row in (self.columns, *self.rows))
        spare = [other for other in self.spare if other != title]
        return attrs.evolve(self, columns=columns, rows=rows, spare=spare)


@attrs.frozen
class Form:
    """Describes how to display the response of one status route.

    :ivar document: converts the response into the document that is printed as YAML or JSON.
    :ivar table: builds a table from a document. If the rates are ``None``, the table has no rate columns.
    :ivar counters: extracts the counters from a document.
    :ivar note: returns a hint about a document, or an empty string.
    :ivar blank_line: whether the YAML ends with an empty line, as in Piko.
    :ivar of_one_node: whether the response lists only the tunnels of one node, which a reader may not expect.
    """

    document: Callable[[object], object]
    table: Callable[[Reply, Rates | None], Table]
    counters: Callable[[object], Mapping[tuple[RowKey, str], float]] = lambda document: {}
    note: Callable[[object], str] = lambda document: ""
    blank_line: bool = False
    of_one_node: bool = False


class Timestamp(str):
    """A time, which YAML writes without quotes."""

    __slots__ = ()


class _Dumper(yaml.SafeDumper):
    def timestamp(self, value: Timestamp) -> yaml.Node:
        return self.represent_scalar("tag:yaml.org,2002:timestamp", str(value))


_Dumper.add_representer(Timestamp, _Dumper.timestamp)


def as_yaml(document: object) -> str:
    text: str = yaml.dump(
        document, Dumper=_Dumper, sort_keys=False, default_flow_style=False, allow_unicode=True, width=1_000_000
    )
    return text


def as_json(document: object, *, compact: bool = False) -> str:
    return json.dumps(document, indent=None if compact else 2) + "\n"


def rates(
    before: Mapping[tuple[RowKey, str], float], after: Mapping[tuple[RowKey, str], float], seconds: float
) -> Rates:
    """Return the growth of each counter per second. Counters that are new or were reset are omitted."""
    if seconds <= 0:
        return {}
    return {
        key: (value - before[key]) / seconds for key, value in after.items() if key in before and value >= before[key]
    }


#: Possible statuses of a node.
STATUSES = ("active", "unreachable", "leaving", "left")


def _nodes_document(value: object) -> dict[str, object]:
    return {"nodes": sorted(records(value), key=lambda node: str(node.get("id", "")))}


def nodes_form(status: str | None) -> Form:
    """Return the description of how to display the list of nodes, optionally restricted to the nodes with a status."""

    def document(value: object) -> object:
        return {"nodes": [node for node in records(_nodes_document(value)["nodes"]) if node.get("status") == status]}

    return NODES if status is None else attrs.evolve(NODES, document=document)


def _nodes_table(reply: Reply, rates: Rates | None) -> Table:
    columns = ("ID", "STATUS", "PROXY", "ADMIN", "ENDPOINTS", "UPSTREAMS")
    names = ("id", "status", "proxy_addr", "admin_addr", "endpoints", "upstreams")
    rows = [_row(node, *names) for node in records(_field(reply.value, "nodes"))]
    return Table(columns, rows, frozenset(columns[4:]))


def _node_document(value: object) -> object:
    node = mapping(value)
    return {**node, "endpoints": _endpoints_document(node.get("endpoints") or {})}


def _node_table(reply: Reply, rates: Rates | None) -> Table:
    node = mapping(reply.value)
    caption = _caption(node, node="id", status="status", proxy="proxy_addr", admin="admin_addr")
    return attrs.evolve(_endpoints_table(Reply(node.get("endpoints") or {}), None), caption=caption)


def _endpoints_document(value: object) -> object:
    return dict(sorted(mapping(value).items()))


def _endpoints_table(reply: Reply, rates: Rates | None) -> Table:
    columns = ("ENDPOINT", "UPSTREAMS")
    rows = [[printable(name), _shown(count)] for name, count in mapping(reply.value).items()]
    return Table(columns, rows, frozenset(columns[1:]))


def _proxy_document(value: object) -> object:
    return {"endpoints": _endpoints_document(value)}


def _proxy_table(reply: Reply, rates: Rates | None) -> Table:
    endpoints = mapping(_field(reply.value, "endpoints"))
    rows = [
        [printable(name) if not index else "", _shown(address)]
        for name, addresses in endpoints.items()
        for index, address in enumerate(addresses if isinstance(addresses, list) else [])
    ]
    return Table(("ENDPOINT", "AGENT"), rows)


def _tunnels_document(value: object) -> object:
    document = mapping(value)
    records(_field(document, "tunnels"))
    return document


def _tunnel_key(tunnel: Mapping[str, object]) -> RowKey:
    # A node reuses the IDs after a restart.
    return (tunnel.get("id"), tunnel.get("since"))


def _tunnels_counters(document: object) -> Mapping[tuple[RowKey, str], float]:
    return {
        (_tunnel_key(tunnel), name): value
        for tunnel in records(_field(document, "tunnels"))
        for name in ("requests", "bytes_received", "bytes_sent")
        if isinstance(value := tunnel.get(name), int | float)
    }


def _tunnels_table(reply: Reply, rates: Rates | None) -> Table:
    tunnels = records(_field(reply.value, "tunnels"))
    tenants = any("tenant" in tunnel for tunnel in tunnels)
    head = ("ID", *(("TENANT",) if tenants else ()), "ENDPOINT", "AGENT", "VERSION", "STATUS", "AGE")
    subjects = ("SUBJECT",) if any("subject" in tunnel for tunnel in tunnels) else ()
    numbers: tuple[str, ...] = ("STREAMS", "BUSY", "REQUESTS", "IN", "OUT")
    spare = ["VERSION", "STREAMS", "STATUS", "AGE"]
    if rates is not None:
        numbers = ("STREAMS", "BUSY", "REQUESTS", "REQ/S", "IN", "IN/S", "OUT", "OUT/S")
        spare = ["VERSION", "IN", "OUT", *spare[1:], "REQUESTS"]
    numbers = (*numbers, "RTT", "PEAK IN", "PEAK OUT")
    spare = [spare[0], "PEAK OUT", *spare[1:], "PEAK IN", "RTT"]
    rows = []
    for tunnel in tunnels:
        key = _tunnel_key(tunnel)
        cells = {
            "ID": _text(tunnel, "id"),
            "TENANT": _text(tunnel, "tenant"),
            "ENDPOINT": _text(tunnel, "endpoint"),
            "SUBJECT": _text(tunnel, "subject") or "-",
            "AGENT": _text(tunnel, "agent_addr"),
            "VERSION": _text(tunnel, "agent_version") or "-",
            "STATUS": _text(tunnel, "status"),
            "AGE": _span(tunnel.get("since"), reply.now),
            "STREAMS": _text(tunnel, "streams"),
            "BUSY": _text(tunnel, "in_flight"),
            "REQUESTS": _text(tunnel, "requests"),
            "IN": size(tunnel.get("bytes_received")),
            "OUT": size(tunnel.get("bytes_sent")),
            "RTT": _number(tunnel.get("rtt_ms"), format_round_trip),
            "PEAK IN": _number(tunnel.get("peak_bytes_received_per_second"), format_rate),
            "PEAK OUT": _number(tunnel.get("peak_bytes_sent_per_second"), format_rate),
        }
        if rates is not None:
            requests = rates.get((key, "requests"))
            cells["REQ/S"] = "-" if requests is None else f"{requests:.1f}"
            cells["IN/S"] = size(rates.get((key, "bytes_received")))
            cells["OUT/S"] = size(rates.get((key, "bytes_sent")))
        rows.append([cells[title] for title in (*head, *numbers, *subjects)])
    return Table((*head, *numbers, *subjects), rows, frozenset(("ID", "AGE", *numbers)), spare=spare)


def _members_document(value: object) -> object:
    return {"nodes": [_member(member) for member in sorted(records(value), key=lambda each: str(each.get("id", "")))]}


def _members_table(reply: Reply, rates: Rates | None) -> Table:
    columns = ("ID", "ADDR", "VERSION", "STATUS", "EXPIRES IN")
    rows = [
        [
            *_row(member, "id", "addr", "version"),
            _gossip_status(member),
            _span(reply.now, member.get("expiry")) if _gossip_status(member) != "alive" else "",
        ]
        for member in records(_field(reply.value, "nodes"))
    ]
    return Table(columns, rows, frozenset(("VERSION", "EXPIRES IN")))


def _member_document(value: object) -> object:
    given = mapping(value)
    entries = records(given.get("Entries") or [])
    member = _member({name: each for name, each in given.items() if name not in ("Entries", "Total")})
    total = {"total": given["Total"]} if "Total" in given else {}
    return {"nodemetadata": member, "entries": entries, **total}


def _member_table(reply: Reply, rates: Rates | None) -> Table:
    member = mapping(_field(reply.value, "nodemetadata"))
    member = {**member, "status": _gossip_status(member)}
    caption = _caption(member, node="id", addr="addr", version="version", status="status")
    rows = [
        [*_row(entry, "version", "key", "value"), " ".join(name for name in ("internal", "deleted") if entry.get(name))]
        for entry in records(_field(reply.value, "entries"))
    ]
    return Table(("VERSION", "KEY", "VALUE", ""), rows, frozenset(("VERSION",)), caption)


def _member(record: dict[str, object]) -> dict[str, object]:
    expiry = str(record.get("expiry"))
    return {**record, "expiry": Timestamp(expiry)} if _TIMESTAMP.fullmatch(expiry) else record


def _gossip_status(member: Mapping[str, object]) -> str:
    if member.get("left"):
        return "left"
    return "unreachable" if member.get("unreachable") else "alive"


def _truncated(field: str, advice: str, document: object) -> str:
    shown = len(records(_field(document, field)))
    total = _field(document, "total")
    if isinstance(total, int) and total > shown:
        return f"showing {shown} of {total} {field}; {advice}"
    return ""


_MORE_TUNNELS = partial(_truncated, "tunnels", "use --limit for more, or --endpoint for a single endpoint")
_MORE_ENTRIES = partial(_truncated, "entries", "use --limit for more")


def _certificates_table(reply: Reply, rates: Rates | None) -> Table:
    columns = ("NAME", "EXPIRES", "RENEWAL", "PROBLEM")
    rows = [_row(each, "name", "expires", "renewal", "problem") for each in records(reply.value)]
    return Table(columns, rows, spare=("RENEWAL", "EXPIRES"))


def _errors_document(value: object) -> object:
    return [{**each, "time": _moment(each.get("time"))} for each in records(_field(value, "last_errors"))]


def _moment(seconds: object) -> str:
    if not isinstance(seconds, int | float):
        raise _unexpected()
    return format_time(seconds)


def _errors_table(reply: Reply, rates: Rates | None) -> Table:
    columns = ("TIME", "ENDPOINT", "METHOD", "PATH", "STATUS", "REASON", "REQUEST_ID")
    rows = [_row(each, *map(str.lower, columns)) for each in records(reply.value)]
    return Table(columns, rows, spare=("REQUEST_ID", "TIME"))


def _ports_table(reply: Reply, rates: Rates | None) -> Table:
    columns = ("PORT", "PROTOCOL", "TENANT", "ENDPOINT", "CLIENTS")
    return Table(columns, [_row(each, *map(str.lower, columns)) for each in records(reply.value)])


NODES = Form(_nodes_document, _nodes_table)
NODE = Form(_node_document, _node_table)
UPSTREAM_ENDPOINTS = Form(_endpoints_document, _endpoints_table, of_one_node=True)
PROXY_ENDPOINTS = Form(_proxy_document, _proxy_table, of_one_node=True)
CERTIFICATES = Form(lambda value: records(value), _certificates_table)
ERRORS = Form(_errors_document, _errors_table)
PORTS = Form(lambda value: records(value), _ports_table)
GOSSIP_NODES = Form(_members_document, _members_table, blank_line=True)
GOSSIP_NODE = Form(_member_document, _member_table, note=_MORE_ENTRIES, blank_line=True)
TUNNELS = Form(_tunnels_document, _tunnels_table, _tunnels_counters, _MORE_TUNNELS, of_one_node=True)


def size(value: object) -> str:
    """Format a number of bytes with a binary unit, such as ``1.5 MiB``; return ``-`` if the value is not a number."""
    if not isinstance(value, int | float):
        return "-"
    number = float(value)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if abs(number) < 1024 or unit == "TiB":
            break
        number /= 1024
    if unit == "B" or number >= 100:
        return f"{number:.0f} {unit}"
    return f"{number:.1f} {unit}"


def _number(value: object, show: Callable[[float], str]) -> str:
    return show(value) if isinstance(value, int | float) else "-"


def _span(begin: object, end: object) -> str:
    """Format the time between two moments, each in seconds or in ISO format."""
    try:
        first, last = (
            each if isinstance(each, float) else datetime.fromisoformat(str(each)).timestamp() for each in (begin, end)
        )
    except (ValueError, OverflowError):
        return "-"
    return format_age(last - first)


def _caption(record: Mapping[str, object], **names: str) -> str:
    return "  ".join(f"{title} {_text(record, name)}" for title, name in names.items())


def _row(record: Mapping[str, object], *names: str) -> list[str]:
    return [_text(record, name) for name in names]


def _text(record: Mapping[str, object], name: str) -> str:
    return _shown(record.get(name, ""))


def _shown(value: object) -> str:
    return "" if value is None else printable(str(value))


def mapping(value: object) -> dict[str, object]:
    if not isinstance(value, dict):
        raise _unexpected()
    return value


def records(value: object) -> list[dict[str, object]]:
    if not isinstance(value, list):
        raise _unexpected()
    return [mapping(each) for each in value]


def strings(value: object) -> list[str]:
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise _unexpected()
    return [printable(each) for each in value]


def _field(value: object, name: str) -> object:
    return mapping(value).get(name)


def _unexpected() -> PicoError:
    return PicoError("unexpected response; is this the admin port of a node of the same version?")


#: The summary counts the endpoints of at most this many nodes, and lists only as many endpoints as fit on a screen.
MAX_NODES = 100
MAX_ENDPOINTS = 15


@attrs.frozen
class Summary:
    """The state of a node and its cluster.

    :ivar node: the ID of the node that was queried.
    :ivar nodes: all nodes of the cluster, as in ``pico status cluster nodes``.
    :ivar endpoints: the number of tunnels of each endpoint in the whole cluster.
    :ivar problems: descriptions of problems, each with advice.
    """

    node: str
    nodes: Sequence[Mapping[str, object]]
    endpoints: Mapping[str, int]
    problems: Sequence[str] = ()

    @property
    def headline(self) -> str:
        present = sum(node.get("status") != "left" for node in self.nodes)
        nodes = [(present, "node")] if len(self.nodes) > 1 else []
        counts = [*nodes, (len(self.endpoints), "endpoint"), (sum(self.endpoints.values()), "tunnel")]
        text = ", ".join(f"{count} {what}{'' if count == 1 else 's'}" for count, what in counts)
        name = "cluster" if nodes else f"node {printable(self.node)}"
        return f"{name} {'needs attention' if self.problems else 'is ready'}: {text}"

    @property
    def document(self) -> Mapping[str, object]:
        """The summary as a document for JSON output."""
        return {"problems": self.problems, "nodes": self.nodes, "endpoints": self.endpoints}

    @property
    def tables(self) -> Sequence[Table]:
        """A table of the nodes, and a table of the endpoints that have the fewest tunnels."""
        fewest = sorted(self.endpoints.items(), key=lambda item: (item[1], item[0]))[:MAX_ENDPOINTS]
        nodes = NODES.table(Reply({"nodes": list(self.nodes)}), None)
        return [nodes, *([UPSTREAM_ENDPOINTS.table(Reply(dict(sorted(fewest))), None)] if fewest else [])]

    @property
    def note(self) -> str:
        """A line that says how many endpoints the tables omit; empty if they omit none."""
        left_out = len(self.endpoints) - MAX_ENDPOINTS
        if left_out > 0:
            return f"and {left_out} more endpoints, each with at least as many tunnels"
        return ""


def summarize(ask: Callable[..., object]) -> Summary:
    """Query a node and build the summary, leaving its list of problems empty.

    :param ask: requests a path below ``/status``, given by its parts.
    """
    nodes = records(mapping(NODES.document(ask("cluster", "nodes")))["nodes"])
    local = mapping(ask("cluster", "nodes", "local"))
    tunnels: Counter[str] = Counter()
    for name in [str(node.get("id")) for node in nodes if node.get("endpoints")][:MAX_NODES]:
        details = local if name == local.get("id") else mapping(ask("cluster", "nodes", name))
        for endpoint, count in mapping(details.get("endpoints") or {}).items():
            tunnels[endpoint] += count if isinstance(count, int) else 0
    return Summary(str(local.get("id")), nodes, dict(sorted(tunnels.items())))
