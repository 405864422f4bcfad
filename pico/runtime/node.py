"""Runs a node as the program of this process, with its log and signals, and tells the operator how to go on."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from pico.config.addresses import UPSTREAM_PORT, Address, is_local, parse_address
from pico.config.exposure import with_addresses
from pico.config.server import ServerConfig, why_alone
from pico.node.parent.messages import Briefing

assert sys.platform != "win32"  # see pico.cli.main

if TYPE_CHECKING:
    from pico.base.log.start import Log


def run_node(config: ServerConfig, flags: Mapping[str, str], briefing: Briefing | None) -> int:
    """Run the node until it has stopped.

    :param briefing: the information from the parent process; ``None`` if the node runs without a parent.
    """
    from pico.runtime.foreground import Supervisor, announce_stop, install, open_log, run_service

    reactor, tcp, clock = install()
    from twisted.logger import Logger

    from pico.base.metrics import Metrics
    from pico.net.process import watch_log
    from pico.node.server.node import PORTS, make_server
    from pico.node.server.preload import import_all
    from pico.runtime.node_reload import accept_reloads, fit_to_file_limit, make_reload

    with closing(open_log(config.log, clock)) as log:
        supervisor = Supervisor(clock)
        child = None
        if briefing is not None and sys.platform == "linux":
            from pico.runtime.child import Child, check

            check(config)
            child = Child(briefing, supervisor.kept_sockets(), reactor)
        elif config.workers:
            Logger(namespace="main").info("workers has no effect: {reason}", reason=why_alone(config))
        config = fit_to_file_limit(config)
        watch_log(metrics := Metrics(), log)
        node = make_server(
            config, tcp, clock=clock, metrics=metrics, inherited=supervisor.sockets(PORTS), briefing=briefing
        )
        import_all()
        when_ready = node.when_ready
        if child is not None:
            child.watch(node)
            when_ready = child.when_ready
        service = supervisor.watch(node, lambda: node.status, when_ready)
        hints = [next_step(node.reloader.config, node.agent_command), dashboard_hint(config)]
        if any(hints) and not (briefing is not None and briefing.join):
            node.when_ready().addCallback(lambda _: _show("\n".join(filter(None, hints)), log))
        if child is None:
            accept = partial(accept_reloads, make_reload(flags, node.reloader, log), reactor)
            on_stop = announce_stop
        else:
            accept = partial(child.accept_signals, flags, log)
            on_stop = child.stop
        return run_service(service, reactor, log, node.when_failed(), accept, on_stop)


def next_step(config: ServerConfig, path: str) -> str:
    """Return instructions for connecting an agent, or an empty string if no ready-made command would work.

    :param path: the file that holds an agent command with a newly generated token; empty if there is none.
    """
    if path:
        return f"Connect an agent, on any machine:\n\n  {Path(path).read_text(encoding='ascii')}{_ssh_hint(config)}"
    upstream = config.upstream
    if upstream.auth.required or upstream.tls.enabled or config.domain:
        return ""
    address = parse_address(with_addresses(config).upstream.bind_addr)
    if not address.port or (address.host and not is_local(address.host)):
        return ""
    url = f" --connect.url http://localhost:{address.port}" if address.port != UPSTREAM_PORT else ""
    return f"Next, on this machine, expose a service that listens on port 3000:\n\n  pico agent http 3000{url}\n"


def _ssh_hint(config: ServerConfig) -> str:
    """Return instructions for using ``ssh -R`` instead of an agent, or an empty string if the node does not accept
    SSH.
    """
    if not config.ssh.active:
        return ""
    port = parse_address(config.ssh.bind_addr or config.proxy.bind_addr).port
    command = f"ssh -p {port} -R myapp:80:localhost:3000 {config.domain}"
    return f"\nOr use ssh, which asks for the token above:\n\n  {command}\n"


def dashboard_hint(config: ServerConfig) -> str:
    """Return a line with the dashboard's URL, or an empty string if the admin port is configured as port 0."""
    address = parse_address(with_addresses(config).admin.bind_addr)
    if not address.port:
        return ""
    shown = Address("localhost" if is_local(address.host) else address.local_host, address.port)
    return f"Dashboard: {'https' if config.admin.tls.enabled else 'http'}://{shown}\n"


def _show(text: str, log: Log) -> None:
    """Print start-up hints only on a terminal, because they may contain a token and other people may read the logs."""
    log.flush()
    terminal = next((stream for stream in (sys.stdout, sys.stderr) if stream.isatty()), None)
    if terminal is not None:
        print(f"\n{text}", file=terminal, flush=True)
