"""The command ``pico forward``, which makes TCP and UDP endpoints available on local ports."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING, NoReturn, cast

import click

from pico.base.names import TCP, UDP
from pico.cli.agent_process import changing_token_file
from pico.cli.command import Group, argument
from pico.cli.options import PREFIX, TreeCommand, load_config, settings_in
from pico.config.addresses import Address, parse_local
from pico.config.agent import ForwardConfig
from pico.config.load import Loaded
from pico.errors import ConfigError, PicoError

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorFDSet

    from pico.base.log.start import Log
    from pico.cli.run import Reactor
    from pico.client.forwarding import ClientEndpoint


@click.group("forward", cls=Group)
def forward() -> None:
    """Make services of a node's endpoints available on this machine.

    \b
    Example:
      pico forward tcp 5432 my-postgres --connect.url example.com
    """


@forward.command("tcp", cls=TreeCommand, tree=ForwardConfig)
@argument(
    "addr",
    metavar="ADDR",
    explanation="Where to listen: a port of this machine, or host:port to let others connect. With -, the command"
    " relays one connection over standard input and output instead.",
)
@argument("endpoint", metavar="ENDPOINT", explanation="Name of the endpoint.")
def tcp(addr: str, endpoint: str, **values: object) -> None:
    """Make one TCP service available on a port of this machine.

    \b
    Examples:
      pico forward tcp 5432 my-postgres
      pico forward tcp 5432 my-postgres --connect.url example.com --connect.token-file token
      ssh -o ProxyCommand='pico forward tcp - %h' my-device
    """
    if addr == "-" and sys.platform == "win32":
        raise PicoError("standard input and output need Linux or macOS; here, forward a port, such as 2222")
    if addr == "-":
        run_forwarder(load_config(ForwardConfig, settings_in(values)), (), streams=endpoint)
    _forward(TCP, addr, endpoint, values)


@forward.command("udp", cls=TreeCommand, tree=ForwardConfig)
@argument(
    "addr", metavar="ADDR", explanation="Where to listen: a port of this machine, or host:port to let others connect."
)
@argument("endpoint", metavar="ENDPOINT", explanation="Name of the endpoint.")
def udp(addr: str, endpoint: str, **values: object) -> None:
    """Make one UDP service available on a port of this machine.

    \b
    Example:
      pico forward udp 5353 my-dns
    """
    _forward(UDP, addr, endpoint, values)


def _forward(protocol: str, addr: str, endpoint: str, values: dict[str, object]) -> None:
    try:
        address = parse_local(addr)
    except ValueError as error:
        raise click.UsageError(f"ADDR: {error}") from None
    run_forwarder(load_config(ForwardConfig, settings_in(values)), [(protocol, address, endpoint)])


# These commands forward a single port, so they do not accept --ports.
for _command in (tcp, udp):
    _command.params = [param for param in _command.params if param.name != f"{PREFIX}ports"]


@forward.command("start", cls=TreeCommand, tree=ForwardConfig)
def start(**values: object) -> None:
    """Make the services in the section "ports" of a file available on ports of this machine.

    \b
    Examples:
      pico forward start --config.path etc/forward.yaml
      pico forward start --ports 5432/my-postgres,6379/my-redis
    """
    loaded = load_config(ForwardConfig, settings_in(values))
    if not loaded.config.ports:
        raise ConfigError("no ports configured; add them to the configuration file, or use --ports 5432/my-postgres")
    run_forwarder(loaded, [(each.protocol, parse_local(each.addr), each.endpoint_id) for each in loaded.config.ports])


def run_forwarder(
    loaded: Loaded[ForwardConfig], ports: Sequence[tuple[str, Address, str]], *, streams: str = ""
) -> NoReturn:
    """Run a forwarder until it is stopped, then exit the process.

    :param ports: the protocol, local address and endpoint name of each port to forward.
    :param streams: the endpoint to connect to standard input and output instead of opening ports.
    """
    from pico.agent.connect.dialer import NodeClient, make_dial_settings
    from pico.agent.connect.token import make_token
    from pico.cli.agent_output import ARROW, write_line
    from pico.cli.run import install, open_log, run_service
    from pico.client.forwarding import ClientEndpoint, ForwardedPort, ForwardedUDPPort, Forwarder, LocalPort
    from pico.config.addresses import PROXY_PORT

    config = loaded.config
    reactor, tcp, clock = install()
    with closing(open_log(config.log, clock)) as log:
        token = make_token(
            config.connect, changing_token_file(loaded.files, os.environ), clock=clock, time_of_day=time.time
        )
        nodes = [
            NodeClient(settings, reactor=tcp, clock=clock)
            for settings in make_dial_settings(config.connect, token, os.environ, port=PROXY_PORT)
        ]

        def make_port(protocol: str, address: Address, name: str) -> LocalPort:
            service = ClientEndpoint(name, nodes)
            return ForwardedUDPPort(service, address, clock) if protocol == UDP else ForwardedPort(service, address)

        if streams:
            status = _run_streams(ClientEndpoint(streams, nodes), reactor, log)
        else:
            forwarder = Forwarder(
                [make_port(*each) for each in ports],
                tcp,
                lambda port: write_line(sys.stdout, f"  {port.address} {ARROW} {port.name}"),
            )
            status = run_service(forwarder, reactor, log)
    sys.exit(status)


def _run_streams(service: ClientEndpoint, reactor: Reactor, log: Log) -> int:
    """Connect standard input and output to a service until the connection ends, and return the exit status."""
    from twisted.internet.defer import Deferred

    from pico.cli.run import run_service
    from pico.client.standard_streams import StandardStreams

    failed: Deferred[PicoError] = Deferred()

    def ended(error: PicoError | None) -> None:
        if error is not None:
            failed.callback(error)
        else:
            signal.raise_signal(signal.SIGTERM)

    streams = StandardStreams(service, cast("IReactorFDSet", reactor), ended)
    return run_service(streams, reactor, log, failed, on_stop=lambda: None)
