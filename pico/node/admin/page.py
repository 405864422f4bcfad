"""Renders the dashboard as HTML. The module performs no I/O.

The page consists of parts, each an element with an id. The same functions make the first page and its updates, so the
browser needs no templates.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from html import escape
from http import HTTPStatus
from itertools import dropwhile, zip_longest
from math import ceil
from operator import not_
from time import gmtime, strftime
from urllib.parse import urlencode

import attrs

from pico.net.http.responses import Response
from pico.net.pages.routes import make_page
from pico.net.pages.site import PAGE_LINES
from pico.node.admin.overview import Certificate, EndpointRow, NodeRow, Overview, Problem, attention, share, slowest
from pico.node.admin.traffic import INTERVAL, FailedRequest
from pico.wire.throughput import format_rate, format_round_trip

#: The headers of a page with forms. Without a referrer, browsers would not say that a form comes from this page.
FORM_LINES = tuple(line.replace(b"no-referrer", b"same-origin") for line in PAGE_LINES)

#: The number of endpoints per page, and the maximum numbers of rows in the tables of errors and certificates.
PAGE_SIZE = 100
_MAX_ERRORS = 12
_MAX_CERTIFICATES = 20

#: The minutes that a chart can span. The last is all that a node keeps.
_WINDOWS = (5, 15, 30, 60, 120)

#: The number of characters that are shown at each end of a long request ID.
_ENDS = 6

#: The placeholder for a number that is not available.
_NONE = "\N{EN DASH}"

#: An endpoint is highlighted if at least this fraction of its requests failed.
_FAILING = 0.01

_ICONS = {
    "fail": "M2 2l8 8M10 2l-8 8",
    "warn": "M6 1v6.5M6 10.5v.01",
    "ok": "M1.5 6.5l3 3 6-7",
    "off": "M2 6h8",
}

#: The column title and sort key of each sort order. Offline endpoints come last, except when sorting by name.
_SORTS: Mapping[str, tuple[str, Callable[[EndpointRow], object]]] = {
    "name": ("Name", lambda row: row.name),
    "requests": ("Requests", lambda row: (row.offline is not None, -row.totals[0], row.name)),
    "errors": ("Errors", lambda row: (-row.failing, row.offline is not None, row.name)),
    "agents": ("Agents", lambda row: (row.offline is not None, -len(row.agents or ()), -row.tunnels, row.name)),
}


@attrs.frozen
class Selection:
    """The search text, sort order and offset that select which endpoints the dashboard shows.

    :ivar text: the text that endpoint names must contain.
    :ivar start: the number of endpoints to skip.
    """

    text: str = ""
    sort: str = "requests"
    start: int = 0

    @classmethod
    def of(cls, arguments: Mapping[str, str]) -> Selection:
        sort = arguments.get("sort", "")
        start = arguments.get("from", "")
        return cls(
            arguments.get("q", "").strip()[:100],
            sort if sort in _SORTS else "requests",
            int(start) if start.isascii() and start.isdigit() and len(start) < 9 else 0,
        )

    def link(self, sort: str, start: int = 0) -> str:
        given = {"q": self.text, "sort": sort if sort != "requests" else "", "from": start}
        return "?" + urlencode({name: value for name, value in given.items() if value})


@attrs.frozen
class Frame:
    """The inputs of the dashboard page that do not depend on the cluster's state.

    :ivar title: the name of the cluster; empty if it has none.
    :ivar url_of: the URL of an endpoint by its name; empty if it has none.
    :ivar signed_in: whether a cookie holds the token.
    """

    title: str
    url_of: Callable[[str], str]
    signed_in: bool = False


def document(frame: Frame, parts: Mapping[str, str], last: str) -> str:
    """Render the complete dashboard page.

    :param last: the ID of the state that the page shows, from which its event stream continues.
    """
    return html_document(
        frame.title or "Overview",
        f'{_SYMBOLS}{parts["top"]}{parts["strip"]}<main data-last="{escape(last)}">{parts["state"]}'
        f'<div class="cluster">{parts["side"]}{parts["list"]}</div></main>',
        "/dashboard/",
        "dashboard.js",
    )


def _name(cluster: str) -> str:
    return f'<p class="name">{escape(cluster)}</p>' if cluster else ""


def sign_in(title: str, target: str, problem: str = "") -> str:
    """Render the sign-in page, which asks for a token and then leads to the page at ``target``."""
    hint = escape(problem) or "The browser keeps it in a cookie until you close it."
    return html_document(
        "Sign in",
        f"""<header class="bar">{_MARK}{_name(title)}</header>
<main><form class="first" method="post" action="/dashboard"><h1>Sign in</h1>
<label for="token">Token with the right <code>status</code>, and further rights for actions</label>
<input id="token" name="token" type="password" autocomplete="off" required autofocus aria-describedby="help">
<p id="help" class="{"bad" if problem else "dim"}">{hint}</p>
<input name="key" type="hidden"><input name="next" type="hidden" value="{escape(target)}">
<p><button class="main">Sign in</button></p>
<p class="dim">Without a token, run <code>sudo pico fleet console</code> on the node's machine.</p></form></main>""",
        "/dashboard/",
        "console/sign-in.js",
    )


_MARK = '<a class="mark" href="/dashboard"><span aria-hidden="true">p<i></i>co</span><span class="vh">Pico</span></a>'

_NAVIGATION = (
    '<nav class="tabs" aria-label="Pages"><a href="/dashboard" aria-current="page">Overview</a>'
    '<a href="/dashboard/agents">Agents</a></nav>'
)
_SIGN_OUT = (
    '<form method="post" action="/dashboard"><button class="quiet" name="sign-out" value="1">Sign out</button></form>'
)
_SYMBOLS = "<svg hidden>{}</svg>".format(
    "".join(f'<symbol id="{name}" viewBox="0 0 12 12"><path d="{path}"/></symbol>' for name, path in _ICONS.items())
)


def html_page(text: str, status: int = HTTPStatus.OK) -> Response:
    return make_page(text.encode("utf-8", "replace"), b"text/html; charset=utf-8", status, FORM_LINES)


def html_document(title: str, body: str, folder: str = "/dashboard/", *files: str) -> str:
    """Render a document that loads the common style sheet and further style sheets and scripts from a folder."""
    tags = {"css": '<link rel="stylesheet" href="{}">', "js": '<script type="module" src="{}"></script>'}
    loaded = "\n".join(tags[name.rpartition(".")[2]].format(escape(folder + name)) for name in ("style.css", *files))
    return f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{escape(title)} · Pico</title>
<link rel="icon" href="data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E%3Cpath
 fill='%23008594' d='M5 1h6v5H5zM5 8h6v7H5z'/%3E%3C/svg%3E">
{loaded}
</head>
<body>{body}</body>
</html>
"""


def parts(overview: Overview, frame: Frame, selection: Selection) -> Mapping[str, str]:
    """Render the parts of the dashboard that can be updated separately, keyed by element ID."""
    problems = attention(overview)
    return {
        "top": _top(overview, frame, needs=bool(problems)),
        "strip": _strip(overview),
        "state": _state(overview, problems),
        "side": _side(overview),
        "list": _list(overview, frame, selection),
    }


def _top(overview: Overview, frame: Frame, *, needs: bool) -> str:
    mark = _MARK.replace('"mark"', '"mark needs"') if needs else _MARK
    sign_out = _SIGN_OUT if frame.signed_in else ""
    return (
        f'<header id="top" class="bar">{mark}{_name(frame.title)}{_NAVIGATION}'
        f'<p class="dim end wide">answered by {escape(overview.node)} at {_clock(overview.now)} UTC</p>'
        f"{sign_out}</header>"
    )


def _state(overview: Overview, found: Sequence[Problem]) -> str:
    things = f"{len(found)} thing{'s need' if len(found) > 1 else ' needs'} attention"
    if found:
        headline = f'<span class="bad">{icon("fail")}</span> {things}'
    else:
        headline = f"{icon('ok')} Nothing needs attention"
    present = [node for node in overview.nodes if node.status != "left"]
    active = sum(node.status == "active" for node in present)
    served = [row for row in overview.endpoints if row.offline is None]
    counted = sum(overview.requests), sum(overview.errors)
    if not overview.requests:  # a tenant sees only its endpoints
        if served:
            requests, errors = zip(*(row.totals for row in served), strict=True)
        else:
            requests = ()
            errors = ()
        counted = sum(requests), sum(errors)
    nodes = f"{active} of {len(present)}" if active < len(present) else f"{active}"
    totals = {
        "Nodes": nodes if present else "",
        "Endpoints": f"{len(served) + overview.unlisted_totals[0]:,}",
        **_agent_total(served, overview.unlisted_totals[1]),
        "Requests": _rate(overview.requests[-1] / INTERVAL if overview.requests else sum(row.rate for row in served)),
        "Errors": _percent(share(*counted)),
    }
    listed = "".join(f"<div><dt>{name}</dt><dd>{value}</dd></div>" for name, value in totals.items() if value)
    items = "".join(
        f'<li{"" if each.urgent else " class=soon"}><span class="{"bad" if each.urgent else "warn"}">'
        f"{icon('fail' if each.urgent else 'warn')}</span> <strong>{escape(_capital(each.what))}</strong> "
        f"<span>{_advice(each)}</span></li>"
        for each in found
    )
    return (
        f'<div id="state"><section class="state" aria-labelledby="headline"><h1 id="headline" aria-live="polite">'
        f'{headline}</h1><dl class="totals">{listed}</dl></section>'
        f"{f'<ul class=todo>{items}</ul>' if items else ''}</div>"
    )


def _advice(problem: Problem) -> str:
    if problem.link is None:
        return escape(_capital(problem.advice))
    text, path = problem.link
    return f'<a href="{escape(path)}">{escape(text)}</a>'


def _agent_total(served: Sequence[EndpointRow], unlisted: int) -> Mapping[str, str]:
    """Count the agents, each once however many endpoints it serves, or the tunnels if some agents are unknown."""
    if unlisted or any(row.agents is None for row in served):
        return {"Tunnels": f"{sum(row.tunnels for row in served) + unlisted:,}"}
    return {"Agents": f"{len({agent for row in served for agent in row.agents or ()}):,}"}


def _agents(row: EndpointRow) -> str:
    """Describe how many agents serve an endpoint, adding the number of tunnels if that differs."""
    tunnels = f"{row.tunnels:,} tunnel{'' if row.tunnels == 1 else 's'}"
    if row.agents is None and row.tunnels > 1:
        return tunnels
    count = row.tunnels if row.agents is None else len(row.agents)
    return f"{count:,} agent{'' if count == 1 else 's'}" + (f", {tunnels}" if count < row.tunnels else "")


def _strip(overview: Overview) -> str:
    """Render the chart of the cluster's requests, with one bar per interval and the newest bar on the right."""
    if not overview.requests:
        return '<div id="strip"></div>'
    minutes = _window(len(overview.requests) * INTERVAL / 60)
    width = minutes * 60 // INTERVAL * 4
    peak = _rate(max(overview.requests) / INTERVAL)
    requests = sum(overview.requests)
    errors = sum(overview.errors)
    label = f"Requests in the last {minutes} minutes: {requests:,}, of which {errors:,} failed"
    strokes = _strokes(overview.requests, overview.errors, width=width, step=4, bottom=48, height=42)
    times = "".join(f"<span>{minutes * fifths // 5} min ago</span>" for fifths in range(5, 0, -1))
    return (
        f'<div id="strip" class="chart">'
        '<p class="caption" aria-hidden="true">Requests per second, failed ones in red</p>'
        f'<p class="scale" aria-hidden="true"><span>{peak}</span><span>0</span></p>'
        f'<svg class="peaks" viewBox="0 0 {width} 48" preserveAspectRatio="none" role="img" aria-label="{label}">'
        f'<path class="rule" d="M0 6H{width}"/>{strokes}</svg><p class="axis" aria-hidden="true">{times}</p></div>'
    )


def _window(minutes: float) -> int:
    """Return the minutes that a chart spans if it has data for this long, so that a young chart is not mostly empty."""
    return next((window for window in _WINDOWS if minutes <= window), _WINDOWS[-1])


def _spark_window(rows: Sequence[NodeRow | EndpointRow]) -> int:
    """Return the minutes that the small charts of a table span."""
    series = [each for row in rows for each in (row.requests, row.errors)]
    return _window(max((len(list(dropwhile(not_, each))) for each in series), default=0))


def _last(minutes: int) -> str:
    return "Last hour" if minutes == 60 else f"Last {minutes} min"


def _strokes(requests: Sequence[int], errors: Sequence[int], *, width: int, step: int, bottom: int, height: int) -> str:
    """Render right-aligned bars as SVG paths. The failed share of a bar is red, with a dot above the bar."""
    highest = max(requests, default=0) or max(errors, default=0)
    fine = []
    bad = []
    for index, (count, failed) in enumerate(zip_longest(reversed(requests), reversed(errors), fillvalue=0)):
        if not count and not failed:
            continue
        x = width - index * step - step // 2
        length = max(2, ceil(min(max(count, failed) / highest, 1) * height))
        red = round(share(count, failed) * length)
        if length > red:
            fine.append(f"M{x} {bottom}v-{length - red}")
        if failed:
            bad.append((f"M{x} {bottom - length + red}v-{red}" if red else "") + f"M{x} {bottom - length - 2}v-3")
    return f'<path d="{"".join(fine)}"/>' + (f'<path class="bad" d="{"".join(bad)}"/>' if bad else "")


def _spark(row: NodeRow | EndpointRow, minutes: int) -> str:
    """Render a small chart with one bar per minute, and the value of its highest bar."""
    requests = row.requests
    strokes = _strokes(requests, row.errors, width=minutes * 4, step=4, bottom=20, height=14)
    peak = f"max {max(requests):,}/min" if any(requests) else ""
    return (
        f'<div class="scaled"><svg class="spark" viewBox="0 0 {minutes * 4} 20" height="20" preserveAspectRatio="none" '
        f'aria-hidden="true">{strokes}</svg><small>{peak}</small></div>'
    )


#: Explains an error rate without listed errors. Clients can invent any name, so such requests are not recorded.
_ONLY_UNKNOWN_NAMES = (
    "None for known endpoints. The error rate also counts requests for names that no agent has served, which the "
    "access log lists."
)


def _side(overview: Overview) -> str:
    minutes = _spark_window(overview.nodes)
    rows = [_node(node, minutes) for node in overview.nodes]
    nodes = table_section("nodes", "Nodes", ("Name", "State", "#Requests", _last(minutes)), rows)
    errors = table_section(
        "errors",
        "Last errors",
        ("Time, UTC", "Request", "Status"),
        map(_error, _groups(overview.last_errors)[:_MAX_ERRORS]),
        empty=_ONLY_UNKNOWN_NAMES if any(overview.errors) else "None.",
    )
    certificates = table_section(
        "certificates",
        "Certificates",
        ("Name", "Ends", "State"),
        map(_certificate, overview.certificates[:_MAX_CERTIFICATES]),
    )
    return (
        f'<div id="side">{nodes if overview.nodes else ""}{errors}{certificates if overview.certificates else ""}</div>'
    )


def table_section(name: str, title: str, columns: Sequence[str], rows: Iterable[str], empty: str = "None.") -> str:
    """Render a section with a heading and a table. A column whose title begins with ``#`` is aligned to the right."""
    body = "".join(rows)
    heads = "".join(
        f'<th scope="col"{" class=n" if each.startswith("#") else ""}>{each.removeprefix("#")}</th>' for each in columns
    )
    table = f'<p class="none dim">{empty}</p>'
    if body:
        table = f'<table class="{name}"><thead><tr>{heads}</tr></thead><tbody>{body}</tbody></table>'
    return f'<section aria-labelledby="{name}"><header><h2 id="{name}">{title}</h2></header>{table}</section>'


def _node(node: NodeRow, minutes: int) -> str:
    lasted = "" if node.seconds is None else f" {span(node.seconds)}"
    symbol, word = {
        "active": ("ok", f"up{lasted}" if lasted else "active"),
        "leaving": ("warn", "drains"),
        "unreachable": ("fail", f"silent for{lasted}" if lasted else "unreachable"),
    }.get(node.status, ("off", escape(node.status)))
    bad = symbol == "fail"
    return (
        f'<tr id="node-{escape(node.id)}"{" class=hit" if bad else ""}><td>{escape(node.id)}</td>'
        f"<td{' class=bad' if bad else ''}>{icon(symbol)} {word}</td>"
        f'<td class="n">{_NONE if node.rate is None else _rate(node.rate)}</td>'
        f"<td>{_spark(node, minutes)}</td></tr>"
    )


def _groups(requests: Sequence[FailedRequest]) -> Sequence[tuple[FailedRequest, int]]:
    """Group errors that differ only in time and request ID. Return the newest error and the size of each group."""
    found: dict[tuple[object, ...], tuple[FailedRequest, int]] = {}
    for each in requests:
        kind = (each.endpoint, each.method, each.path, each.status, each.reason)
        newest, count = found.get(kind, (each, 0))
        found[kind] = newest, count + 1
    return [*found.values()]


def _error(group: tuple[FailedRequest, int]) -> str:
    request, count = group
    times = f' <span class="dim">{count} times</span>' if count > 1 else ""
    return (
        f'<tr><td class="dim">{_clock(request.time)}</td><td><strong>{escape(request.endpoint)}</strong> '
        f"<code>{escape(request.method)} {escape(request.path)}</code>{times}<br>"
        f'<span class="dim">{escape(request.reason)}, {_request_id(request.request_id)}</span></td>'
        f'<td class="bad">{icon("fail")} {request.status}</td></tr>'
    )


def _request_id(text: str) -> str:
    """Render a request ID. The middle of a long ID is hidden, but is still included when the ID is selected."""
    if len(text) <= 2 * _ENDS:
        return f"<code>{escape(text)}</code>"
    parts = (escape(each) for each in (text[:_ENDS], text[_ENDS:-_ENDS], text[-_ENDS:]))
    return '<code class="id">{}<span class="vh">{}</span><span>{}</span></code>'.format(*parts)


def _certificate(certificate: Certificate) -> str:
    if certificate.problem:
        state = f'<td class="bad">{icon("fail")} failing'
    else:
        state = f"<td>{icon('ok')} renews itself"
    return (
        f"<tr><td>{escape(certificate.name)}</td>"
        f'<td class="dim">{escape(certificate.expires[:10]) or _NONE}</td>{state}</td></tr>'
    )


def _list(overview: Overview, frame: Frame, selection: Selection) -> str:
    text = selection.text.lower()
    found = sorted(
        overview.search(text),
        key=_SORTS[selection.sort][1],  # type: ignore[arg-type]  # each returns values of one type
    )
    start = selection.start if selection.start < len(found) else 0
    shown = found[start : start + PAGE_SIZE]
    minutes = _spark_window(shown)
    heads = "".join(_column_heads(name, title, selection, minutes) for name, (title, _) in _SORTS.items())
    rows = "".join(_endpoint(row, frame, minutes, nodes=bool(overview.nodes)) for row in shown)
    sort = f'<input type="hidden" name="sort" value="{selection.sort}">' if selection.sort != "requests" else ""
    table = (
        f'<table class="endpoints"><caption class="vh">Endpoints by {selection.sort}</caption>'
        f"<thead><tr>{heads}</tr></thead><tbody>{rows}</tbody></table>"
    )
    if not shown:
        none = f"No endpoint has “{escape(selection.text)}” in its name." if text else _NO_ENDPOINTS
        table = f'<p class="none dim">{none}</p>'
    if overview.unlisted and not text:
        table += f'<p class="none dim">Search to find the other {overview.unlisted_totals[0]:,} idle endpoints.</p>'
    return (
        f'<section id="list" aria-labelledby="endpoints"><header><h2 id="endpoints">Endpoints</h2>'
        f'<form class="search" role="search"><label class="vh" for="q">Search endpoints</label>{sort}'
        f'<input id="q" name="q" type="search" placeholder="Search endpoints" value="{escape(selection.text)}">'
        f'<kbd aria-hidden="true">/</kbd></form></header>{table}{_pages(len(found), start, selection)}</section>'
    )


_NO_ENDPOINTS = "None yet. Connect an agent: <code>pico agent http myapp 3000</code>"


def _pages(total: int, start: int, selection: Selection) -> str:
    """Render the links to the previous and next pages of endpoints."""
    if total <= PAGE_SIZE:
        return ""
    links = [f"{start + 1:,} to {min(start + PAGE_SIZE, total):,} of {total:,}"]
    if start:
        links.append(f'<a href="{escape(selection.link(selection.sort, max(0, start - PAGE_SIZE)))}">Previous</a>')
    if start + PAGE_SIZE < total:
        links.append(f'<a href="{escape(selection.link(selection.sort, start + PAGE_SIZE))}">Next</a>')
    return f'<nav class="pages" aria-label="Pages of endpoints">{" ".join(links)}</nav>'


def _column_heads(name: str, title: str, selection: Selection, minutes: int) -> str:
    """Return the head of a column that can be sorted, and of the column that follows it on wide screens."""
    attributes = ""
    if name in ("requests", "errors"):
        attributes += " class=n"
    if name == selection.sort:
        attributes += " aria-sort=ascending" if name == "name" else " aria-sort=descending"
    heads = f'<th scope="col"{attributes}><a href="{escape(selection.link(name))}">{title}</a></th>'
    if name == "requests":
        heads += f'<th scope="col" class="wide">{_last(minutes)}</th>'
    elif name == "errors":
        heads += '<th scope="col" class="wide n">Round trip, peak rate</th>'
    return heads


def _endpoint(row: EndpointRow, frame: Frame, minutes: int, *, nodes: bool) -> str:
    url = frame.url_of(row.name)
    name = escape(row.name)
    link = f'<a href="{escape(url)}">{name}</a>' if url else name
    if row.offline is not None:
        agents = f"{icon('off')} offline for {span(row.offline)}"
    else:
        on = f'<span class="wide dim"> on {escape(", ".join(sorted(row.nodes)))}</span>' if nodes else ""
        agents = _agents(row) + on if row.tunnels or not row.down else ""
        if row.down:
            down = "service down" if not row.tunnels else f"{len(row.down):,} down"
            mark = f'<span class="bad">{icon("fail")} {down}</span>'
            agents = f"{agents} {mark}" if agents else mark
    errors = _percent(row.failing)
    errors_class = "n"
    if row.failing >= _FAILING:
        errors = f"{icon('fail')} {errors}"
        errors_class = "n bad"
    quiet = row.offline is not None and not any(row.totals)
    return (
        f'<tr id="endpoint-{name}"><td>{link}</td>'
        f'<td class="n">{_NONE if row.offline is not None else _rate(row.rate)}</td>'
        f'<td class="wide">{_spark(row, minutes)}</td>'
        f'<td class="{errors_class}">{_NONE if quiet else errors}</td>'
        f'<td class="wide n">{_speeds(row)}</td><td>{agents}</td></tr>'
    )


def _speeds(row: EndpointRow) -> str:
    """Render a line for each of an endpoint's slowest tunnels, with the peak rate of its busier direction."""
    lines = [
        f'<span title="{escape(each.agent)}: {format_rate(each.peak_received)} from the agent, '
        f'{format_rate(each.peak_sent)} to it">{format_round_trip(each.rtt_ms)}, '
        f"{format_rate(max(each.peak_received, each.peak_sent))}</span>"
        for each in slowest(row.speeds)
    ]
    return "<br>".join(lines) or _NONE


def icon(name: str) -> str:
    """Render one of the symbols ``ok``, ``warn``, ``fail`` and ``off``."""
    return f'<svg class="i" aria-hidden="true"><use href="#{name}"/></svg>'


def _capital(text: str) -> str:
    return text[:1].upper() + text[1:]


def _clock(moment: float) -> str:
    return strftime("%H:%M:%S", gmtime(moment))


def _rate(rate: float) -> str:
    if rate >= 10 or rate == 0:
        return f"{rate:,.0f}/s"
    return f"{rate:.1f}/s" if rate >= 0.1 else f"{rate:.2f}/s"


def _percent(part: float) -> str:
    percent = part * 100
    if percent == 0 or percent >= 10:
        return f"{percent:.0f} %"
    return f"{percent:.1f} %" if percent >= 0.1 else f"{max(percent, 0.01):.2f} %"


def span(seconds: float) -> str:
    """Format a duration in its largest unit."""
    for unit, size in (("day", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * size:
            count = int(seconds // size)
            return f"{count:,} {unit}{'s' if unit == 'day' else ''}"
    return f"{max(0, int(seconds))} s"
