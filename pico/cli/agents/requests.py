"""The commands ``pico requests`` and ``pico replay``, which use the request inspector of a running agent."""

from __future__ import annotations

import json
import shlex
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from pico.cli.command import Command, argument, option, output_flag
from pico.errors import PicoError
from pico.runtime.terminal import STATUS_COLORS, printable, use_color_on

if TYPE_CHECKING:
    from pico.agent.inspector.local import LocalAgent

#: A recorded request as the agent describes it; see :class:`pico.agent.inspector.views.Summary`.
Entry = Mapping[str, Any]


_FORMS = ("curl", "httpx", "pytest", "har", "json")

#: The placeholder that the agent shows instead of a secret.
_MASKED = "\N{BULLET}" * 8

#: Safe HTTP methods, which are replayed for comparison without ``--all-methods``.
_SAFE = ("GET", "HEAD")

#: The search query that selects an endpoint's requests for replay. A replay bypasses the access rules, so only requests
#: that the rules allowed are selected.
_REPEATABLE = "-is:refused -is:unsent -is:replay -is:open -method:ws"

#: The maximum number of differences that are printed for one response.
_MAX_DIFFERENCES = 20

_endpoint = option(
    "--endpoint",
    metavar="NAME",
    default="",
    help="Endpoint to use if several agents are running. [default: the only one]",
)
_secrets = option("--secrets", is_flag=True, help="Show passwords, tokens and cookies.")


def _find_agent(endpoint: str) -> LocalAgent:
    """Return the running agent that serves an endpoint, or the only agent if no endpoint is named.

    If several agents serve the endpoint, the most recently started agent is returned.

    :raises PicoError: no agent matches, or the choice is ambiguous.
    """
    from pico.agent.inspector.local import find_agents
    from pico.runtime.agent_state import state_directories

    agents = [agent for directory in state_directories() for agent in find_agents(directory)]
    found = [agent for agent in agents if not endpoint or endpoint in agent.endpoints]
    names = ", ".join(dict.fromkeys(name for agent in agents for name in agent.endpoints))
    if len({tuple(agent.endpoints) for agent in found}) > 1 and not endpoint:
        raise PicoError(f"several agents run; add --endpoint and one of {names}")
    if found:
        return found[0]
    if agents:
        raise PicoError(f"no running agent serves {endpoint!r}; there is {names}")
    raise PicoError(
        "no agent of this user keeps its requests; start one in a terminal, as in: pico agent http 3000, or set "
        "inspect.always; for an agent of the systemd unit, use sudo"
    )


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return "open"
    return f"{max(seconds * 1000, 1):.0f} ms" if seconds < 1 else f"{seconds:.1f} s"


def _status(entry: Entry) -> str:
    """Return the response status of a request, or the reason why it has none, coloured on a terminal."""
    text = str(entry["status"] or entry["failure"] or "…")
    color = STATUS_COLORS.get(entry["status"] // 100)
    if entry.get("grpc_error"):
        text = f"gRPC {printable(entry['grpc_error'])}"
        color = STATUS_COLORS.get(5)
    elif entry["status"] and entry["failure"] and not entry["own"]:
        text = f"{text}, {entry['failure']}"
        color = STATUS_COLORS.get(5)
    if color and use_color_on(sys.stdout):
        return f"\x1b[{color}m{text}\x1b[0m"
    return text


def _print_list(entries: Sequence[Entry]) -> None:
    width = max((len(entry["target"]) for entry in entries), default=0)
    for entry in entries:
        at = time.strftime("%H:%M:%S", time.localtime(entry["at"]))
        about = ""
        if entry["replay_of"]:
            about = f"  replay of {entry['replay_of']}"
        elif entry["rule"]:
            about = f"  {entry['rule']}"
        if entry.get("route"):
            about += f"  route {printable(entry['route'])}"
        click.echo(
            f"{entry['number']:5}  {at}  {entry['method']:6}  {printable(entry['target']):{min(width, 60)}}  "
            f"{_status(entry)}  {_duration(entry['took']):>7}{about}"
        )


def _print_whole(entry: Entry) -> None:
    """Print a request and its response, including their bodies."""
    click.echo(f"{entry['method']} {printable(entry['target'])} → {_status(entry)} in {_duration(entry['took'])}")
    for name in ("request", "response"):
        part = entry[name]
        if part is None:
            continue
        click.echo(f"\n{name}")
        for header, value, _ in part["headers"]:
            click.echo(f"  {header}: {printable(value)}")
        if part.get("encoding") == "base64":
            click.echo(f"\n  {part['size']} bytes of binary data: --as json has them")
        elif part["text"]:
            click.echo("\n" + "\n".join(f"  {printable(line)}" for line in part["text"].splitlines()))
        if part.get("note"):
            click.echo(f"\n  incomplete: {part['note']}")
        if part.get("trailers"):
            click.echo("\ntrailers")
            for header, value, _ in part["trailers"]:
                click.echo(f"  {header}: {printable(value)}")


@click.command("requests", cls=Command)
@argument(
    "words",
    metavar="[NUMBER | WORDS...]",
    nargs=-1,
    explanation="The number of a request, or search terms, such as status:5xx or path:/hooks.",
)
@option("--as", "form", type=click.Choice(_FORMS), help="Print one request for another program.")
@option(
    "--last",
    type=click.IntRange(min=1),
    metavar="NUMBER",
    default=20,
    show_default=True,
    help="Number of requests to list.",
)
@option("--link", is_flag=True, help="Print the link to the inspector's web page.")
@_endpoint
@_secrets
@output_flag(["text", "json"], "Output format.")
def requests(
    words: Sequence[str], form: str | None, last: int, link: bool, endpoint: str, secrets: bool, output: str
) -> None:
    """Show the latest requests of a running agent.

    Agents that run in a terminal keep their latest requests in memory.

    \b
    Examples:
      pico requests
      pico requests status:5xx path:/hooks
      pico requests 17 --as curl
    """
    agent = _find_agent(endpoint)
    shown = {"secrets": ""} if secrets else {}
    if link:
        click.echo(agent.state["link"] or "this agent has no page; see inspect.bind_addr")
        return
    if len(words) == 1 and words[0].isdecimal():
        found = agent.ask(f"/requests/{words[0]}/{form or 'json'}", shown).decode("utf-8")
        if form is not None or output == "json":
            click.echo(found, nl=False)
            if _MASKED in found:
                click.echo("passwords, tokens and cookies are left out; add --secrets", err=True)
        else:
            _print_whole(json.loads(found))
        return
    if form is not None:
        raise click.UsageError("--as needs the number of a request, as in: pico requests 17 --as curl")
    arguments = {"q": shlex.join(words), "last": last, "endpoint": endpoint, **shown}
    entries = json.loads(agent.ask("/requests", arguments))
    if output == "json":
        click.echo(json.dumps(entries, indent=2, ensure_ascii=False))
    elif entries:
        _print_list(entries)
    else:
        click.echo(_explain_nothing(shlex.join(words)) if words else "no requests yet", err=True)


def _explain_nothing(query: str) -> str:
    from pico.agent.inspector.search import no_filter_in

    text = no_filter_in(query)
    if not text:
        return "no request matches"
    return f"no request matches; {text} is not a filter, so it was searched as text"


@click.command("replay", cls=Command)
@argument("what", metavar="NUMBER | ENDPOINT", explanation="A request's number, or an endpoint to replay.")
@option(
    "--last",
    type=click.IntRange(min=1),
    metavar="NUMBER",
    default=1,
    show_default=True,
    help="How many of the endpoint's latest requests to replay.",
)
@option(
    "--diff",
    is_flag=True,
    help="Compare the new responses with the recorded responses. The exit status is 1 if they differ.",
)
@option("--all-methods", is_flag=True, help="With --diff, also replay unsafe methods, such as POST.")
@_endpoint
@output_flag(["text", "json"], "Output format.")
def replay(what: str, last: int, diff: bool, all_methods: bool, endpoint: str, output: str) -> None:
    """Send requests to the service again.

    Replays go from the agent to the service, not through a node. A request that the agent refused is replayed only if
    you give its number. With --diff, each request is replayed twice. Values that differ between the two new responses,
    such as timestamps, are ignored in the comparison with the recorded response.

    \b
    Examples:
      pico replay 17
      pico replay shop --last 50 --diff
    """
    if not what:
        raise click.UsageError("the argument is empty; write the number of a request, or the name of an endpoint")
    if what.isdecimal():
        agent = _find_agent(endpoint)
        numbers = [int(what)]
        former = json.loads(agent.ask(f"/requests/{what}"))
        if former["rule"] and former["own"]:
            click.echo(f"request {what} was refused ({former['rule']}); sending it to the service anyway", err=True)
    else:
        agent = _find_agent(what)
        arguments = {"endpoint": what, "last": last, "q": _REPEATABLE}
        numbers = [entry["number"] for entry in reversed(json.loads(agent.ask("/requests", arguments)))]
        if not numbers:
            raise PicoError(f"{what} has had no requests yet that were forwarded to its service")
    if diff:
        _replay_and_compare(agent, numbers, all_methods, output)
        return
    made = []
    for number in numbers:
        former = json.loads(agent.ask(f"/requests/{number}"))
        entry = json.loads(agent.ask(f"/requests/{number}/replay", {"wait": ""}, {}))
        made.append(entry)
        if output == "text":
            was = f" (was {former['status']})" if former["status"] != entry["status"] else ""
            click.echo(
                f"{entry['method']} {printable(entry['target'])} → {_status(entry)} in {_duration(entry['took'])}{was}"
            )
    if output == "json":
        click.echo(json.dumps(made, indent=2, ensure_ascii=False))


def _replay_and_compare(agent: LocalAgent, numbers: Sequence[int], all_methods: bool, output: str) -> None:
    """Replay requests, print how the new responses differ from the recorded responses, and exit."""
    results: list[dict[str, Any]] = []
    left_out = 0
    for number in numbers:
        former = json.loads(agent.ask(f"/requests/{number}"))
        if not all_methods and former["method"] not in _SAFE:
            left_out += 1
            continue
        one, two = (json.loads(agent.ask(f"/requests/{number}/replay", {"wait": ""}, {})) for _ in range(2))
        found = json.loads(agent.ask(f"/requests/{number}/compare/{one['number']}", {"again": two["number"]}))
        del found["rows"]
        results.append({"number": number, "method": former["method"], "target": former["target"], **found})
    different = [each for each in results if each["differences"]]
    if output == "json":
        click.echo(json.dumps(results, indent=2, ensure_ascii=False))
    else:
        _print_comparisons(results)
        if left_out:
            click.echo(f"{left_out} not sent, because they may change something; add --all-methods", err=True)
    sys.exit(1 if different else 0)


def _kind_of_comparison(result: Mapping[str, Any]) -> str:
    if result["differences"]:
        return "different"
    if result.get("incomplete"):
        return "part"
    return "noise" if result["noise"] else "same"


def _print_comparisons(results: Sequence[Mapping[str, Any]]) -> None:
    """Print how many responses differ, where they differ, and what was ignored or not compared."""
    kinds = Counter(map(_kind_of_comparison, results))
    differ = f"{kinds['different']} differ{'s' if kinds['different'] == 1 else ''}"
    in_part = f", {kinds['part']} compared only in part" if kinds["part"] else ""
    click.echo(f"{kinds['same']} the same, {kinds['noise']} only in time or ids, {differ}{in_part}")
    for each in results:
        lines = []
        for prefix, places in (("", each["differences"]), ("ignored: ", each.get("ignored", ()))):
            for place in places[:_MAX_DIFFERENCES]:
                lines.append(f"{prefix}{place['where']}: {place['was'] or 'nothing'} → {place['now'] or 'nothing'}")
            if len(places) > _MAX_DIFFERENCES:
                lines.append(f"{prefix}{len(places) - _MAX_DIFFERENCES} more places; --output json lists them")
        if each.get("incomplete"):
            lines.append(f"compared only in part: {each['incomplete']}")
        for line in lines:
            click.echo(f"{each['method']} {printable(each['target'])}   {printable(line)}")
