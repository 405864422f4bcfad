"""``pico bench``: generate load for a running node, or compare Pico with nginx."""

from __future__ import annotations

import json
import random
import shutil
import signal
import sys
from collections.abc import Callable, Coroutine, Mapping
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from pico.cli.command import Decorated, Group, option, output_flag
from pico.config.text import parse_duration, parse_size
from pico.errors import PicoError
from pico.runtime.terminal import is_terminal

if TYPE_CHECKING:
    from pico.tools.bench.run import Run


def _parsed_by(parse: Callable[[str], float]) -> Callable[[click.Context, click.Parameter, str], float]:
    """Make the callback of a flag whose value has a unit, such as 10s or 1KiB."""

    def convert(ctx: click.Context, param: click.Parameter, value: str) -> float:
        try:
            return parse(value)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None

    return convert


def _option(flag: str, metavar: str, default: object, text: str, **more: Any) -> Callable[[Decorated], Decorated]:
    """Make a flag with a default. Its parameter is named like the flag, with underscores."""
    name = flag.removeprefix("--").replace("-", "_").replace(".", "_")
    if metavar == "DURATION":
        more["callback"] = _parsed_by(parse_duration)
    if default == "":
        text += " [default: none]"
    shown = default != ""
    return option(flag, name, metavar=metavar, default=default, show_default=shown, help=text, **more)


def _count(
    flag: str, default: int, text: str, *, least: int = 1, most: int | None = None
) -> Callable[[Decorated], Decorated]:
    return _option(flag, "COUNT", default, text, type=click.IntRange(least, most))


def _parse_body_size(text: str) -> int:
    size = parse_size(text)
    if size > 64 * 1024 * 1024:
        raise ValueError(f"{text} is too large; must be at most 64MiB")
    return size


_proxy_url = _option("--connect.proxy-url", "URL", "http://localhost:8000", "Proxy port of a node.")
_upstream_url = _option("--connect.upstream-url", "URL", "http://localhost:8001", "Upstream port of a node.")
_token = _option("--connect.token", "TOKEN", "", "Token to authenticate with.")
_token_file = _option("--connect.token-file", "FILE", "", "File that contains the token.")
_timeout = _option("--connect.timeout", "DURATION", "5s", "Time limit for connecting, and for opening the next tunnel.")
_output = output_flag(["text", "json"], "Output format.")


@click.group("bench", cls=Group)
def bench() -> None:
    """Generate load for a running node, or compare Pico with nginx.

    \b
    Example:
      pico bench http --requests 10000
    """


@bench.command("http")
@_count("--requests", 100_000, "Requests to send.")
@_count("--clients", 100, "Number of clients. Each client sends one request at a time.", most=10_000)
@_count("--endpoints", 100, "Number of endpoints (bench-0, bench-1 and so on). Each request goes to a random endpoint.")
@_count(
    "--upstreams",
    100,
    "Number of tunnels to open. Use 0 if `pico bench upstreams` is already running.",
    least=0,
    most=100_000,
)
@_option(
    "--size",
    "SIZE",
    "1KiB",
    "Size of each request body (0 = GET requests without a body).",
    callback=_parsed_by(_parse_body_size),
)
@_option(
    "--rate",
    "NUMBER",
    0.0,
    "Requests per second (0 = unlimited). Latency is measured from the time at which a request was scheduled"
    " to be sent.",
    type=click.FloatRange(0),
)
@_option("--timeout", "DURATION", "30s", "Time limit for a response (0 = none).")
@_proxy_url
@_upstream_url
@_token
@_token_file
@_timeout
@_output
def http(
    requests: int,
    clients: int,
    endpoints: int,
    upstreams: int,
    size: int,
    rate: float,
    timeout: float,
    connect_proxy_url: str,
    connect_upstream_url: str,
    connect_token: str,
    connect_token_file: str,
    connect_timeout: float,
    output: str,
) -> None:
    """Send requests through a node and measure throughput and latency.

    The command opens tunnels of its own, and checks that each response echoes its request. The command runs its
    clients, agents and services on one CPU core, so the command itself may be the bottleneck. The exit status is 1 if a
    request failed.

    \b
    Example:
      pico bench http --requests 10000 --clients 50
    """
    from pico.tools.bench.load import Requests
    from pico.tools.bench.run import Node

    if upstreams:
        _check_spread(endpoints, upstreams)
    plan = Requests(requests, clients, endpoints, size, rate, timeout)
    node = Node(
        connect_proxy_url, connect_upstream_url, connect_timeout, _read_token(connect_token, connect_token_file)
    )

    async def measure(run: Run) -> int:
        tunnels = await run.open(upstreams, endpoints, node) if upstreams else None
        opened = {}
        if tunnels:
            opened = tunnels.data(interrupted=run.interrupted)
            _print(tunnels.lines(interrupted=run.interrupted), output)
        try:
            load = await run.request(plan, node)
        finally:
            if tunnels:
                await run.close(tunnels)
                opened["lost"] = tunnels.lost
        _print(load.lines(interrupted=run.interrupted), output)
        _print_json({**load.data(interrupted=run.interrupted), "upstreams": opened}, output)
        return _exit_status(interrupted=run.interrupted, failed=bool(load.tally.failed))

    _run(measure)


@bench.command("upstreams")
@_count("--upstreams", 1000, "Tunnels to open.", most=100_000)
@_count("--endpoints", 100, "Endpoints to spread the tunnels over: bench-0, bench-1 and so on.")
@_option("--duration", "DURATION", "0", "How long to keep the tunnels open (0 = until Ctrl-C).")
@_upstream_url
@_token
@_token_file
@_timeout
@_output
def upstreams(
    upstreams: int,
    endpoints: int,
    duration: float,
    connect_upstream_url: str,
    connect_token: str,
    connect_token_file: str,
    connect_timeout: float,
    output: str,
) -> None:
    """Open tunnels to a node and keep them open.

    The service behind the tunnels echoes request bodies. The exit status is 1 if a tunnel was lost or needed more than
    one attempt.

    \b
    Example:
      pico bench upstreams --upstreams 500 --duration 10s
    """
    from pico.tools.bench.run import Node

    _check_spread(endpoints, upstreams)
    node = Node("", connect_upstream_url, connect_timeout, _read_token(connect_token, connect_token_file))

    async def measure(run: Run) -> int:
        load = await run.open(upstreams, endpoints, node)
        opened_all = not run.interrupted
        _print(load.lines(interrupted=run.interrupted), output)
        if opened_all:
            await run.hold(load, duration)
        # Without a duration, Ctrl-C is the normal way to stop.
        interrupted = run.interrupted and (bool(duration) or not opened_all)
        data = load.data(interrupted=interrupted)
        await run.close(load)
        _print([f"lost        {load.lost:,}"], output)
        _print_json(data, output)
        return _exit_status(interrupted=interrupted, failed=bool(load.lost or load.tally.failed))

    _run(measure)


#: Maps each stage of ``pico bench nginx`` to the measurement that covers it.
_STAGES: Final = {
    "requests": "requests",
    "watching": "variants",
    "bodies": "bodies",
    "nodes": "nodes",
    "tunnels": "tunnels",
    "ready": "tunnels",
    "gossip": "gossip",
}

_FILE: Final = click.Path(path_type=Path, dir_okay=False)


@bench.command("nginx")
@option("--quick", is_flag=True, help="Run one short round instead of five long rounds.")
@option("--output", type=_FILE, help="Also write all samples to this file, as JSON. [default: none]")
@option("--docs", type=_FILE, help="Also write the results to this file, as a Markdown page. [default: none]")
@option(
    "--only",
    multiple=True,
    metavar="STAGE",
    type=click.Choice(list(_STAGES)),
    help="Run only this stage: requests, watching (metrics and logs), bodies, nodes, tunnels, ready or gossip. The "
    "flag can be repeated. [default: all]",
)
def nginx(quick: bool, output: Path | None, docs: Path | None, only: tuple[str, ...]) -> None:
    """Compare a node and an agent with two nginx on this machine.

    The command starts all programs itself. It needs Linux, nginx, wrk, and an otherwise idle machine.

    \b
    Example:
      pico bench nginx --quick --only requests
    """
    if sys.platform != "linux":
        raise PicoError("pico bench nginx needs Linux; here, use pico bench http")
    from pico.net.process import raise_open_files_limit
    from pico.tools.bench.comparison import PICO, compare, describe_machine
    from pico.tools.bench.figures import make_table
    from pico.tools.bench.programs import NGINX

    raise_open_files_limit()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, frame: sys.exit(128 + number))  # which stops the programs
    machine = describe_machine()
    samples = compare(list(dict.fromkeys(_STAGES[each] for each in only or _STAGES)), quick=quick)
    text = f"{machine}\n\n{make_table(samples, {PICO: [NGINX]})}"
    click.echo(text, nl=False)
    _save(output, json.dumps({"machine": machine, "samples": samples}, indent=2, ensure_ascii=False) + "\n")
    _save(docs, f"# Pico compared with nginx\n\n{text}")


def _save(path: Path | None, text: str) -> None:
    try:
        if path is not None:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, "utf-8")
    except OSError as error:
        raise PicoError(f"cannot write {path}: {error.strerror}") from None


def _read_token(token: str, file: str) -> str:
    from pico.dialing.settings import read_token_file

    if token and file:
        raise click.UsageError("--connect.token and --connect.token-file cannot be used together; remove one of them")
    return read_token_file(file) if file else token


def _check_spread(endpoints: int, upstreams: int) -> None:
    if endpoints > upstreams:
        raise click.UsageError(
            f"--endpoints {endpoints} is more than --upstreams {upstreams}: some would have no tunnel"
        )


def _print(lines: list[str], output: str) -> None:
    if output == "text":
        click.echo("\n".join(lines))


def _exit_status(*, interrupted: bool, failed: bool) -> int:
    if interrupted:
        return 130
    return 1 if failed else 0


def _print_json(data: Mapping[str, object], output: str) -> None:
    if output == "json":
        click.echo(json.dumps(data, indent=2))


def _run(measure: Callable[[Run], Coroutine[Any, Any, int]]) -> None:
    """Run the ``measure`` coroutine on a reactor, and exit with the status that it returns."""
    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from pico.config.sections import Log
    from pico.net.process import raise_open_files_limit, tune
    from pico.runtime.foreground import handle_signals, install, open_log
    from pico.tools.bench.run import Bar, Run

    raise_open_files_limit()
    reactor, tcp, clock = install()
    bar = Bar(sys.stderr, terminal=is_terminal(sys.stderr), columns=shutil.get_terminal_size().columns)
    run = Run(tcp, clock, random.Random(), bar)
    results: list[int | Failure] = []

    def finish(result: int | Failure) -> None:
        results.append(result)
        reactor.stop()

    handle_signals(lambda: reactor.callFromThread(run.stop))
    reactor.callFromThread(lambda: Deferred.fromCoroutine(measure(run)).addBoth(finish))
    tune()
    with closing(open_log(Log(level="error"), clock)):
        reactor.run(installSignalHandlers=False)
    (result,) = results
    if isinstance(result, Failure):
        result.raiseException()
    sys.exit(result)
