"""Runs a forwarder as the program of this process, with its log and signals."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING, NoReturn, cast

from pico.base.names import UDP
from pico.config.addresses import Address
from pico.config.forward import ForwardConfig
from pico.config.load import Loaded
from pico.errors import PicoError
from pico.runtime.agent import changing_token_file

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorFDSet

    from pico.base.log.start import Log
    from pico.forwarder.web import Nodes
    from pico.runtime.foreground import Reactor

#: The gateway's port on a Mac whose AirPlay receiver has port 7000.
_PORT_BESIDE_AIRPLAY = 7001


def run_forwarder(
    loaded: Loaded[ForwardConfig],
    ports: Sequence[tuple[str, Address, str]],
    *,
    streams: str = "",
    is_gateway: bool = False,
) -> NoReturn:
    """Run a forwarder until it is stopped, then exit the process.

    :param ports: the protocol, local address and endpoint name of each port to forward.
    :param streams: the endpoint to connect to standard input and output instead of opening ports.
    :param is_gateway: whether to run the gateway instead.
    """
    from twisted.internet.defer import succeed

    from pico.config.addresses import PROXY_PORT
    from pico.dialing.node_client import make_dial_settings
    from pico.dialing.settings import state_directory
    from pico.dialing.token import make_token
    from pico.forwarder.gateway import GatewayService
    from pico.forwarder.ports import ForwardedPort, ForwardedUDPPort, Forwarder, LocalPort
    from pico.forwarder.web import ForwardedWebPort, Nodes
    from pico.runtime.agent_output import ARROW, write_line
    from pico.runtime.foreground import Supervisor, install, open_log, raise_file_limit, run_service
    from pico.tools.doctor.open_files import OTHER_FILES, OpenFiles

    config = loaded.config
    reactor, tcp, clock = install()
    with closing(open_log(config.log, clock)) as log:
        token = make_token(
            config.connect, changing_token_file(loaded.files, os.environ), clock=clock, time_of_day=time.time
        )
        all_settings = make_dial_settings(config.connect, token, os.environ, port=PROXY_PORT)
        nodes = Nodes(
            all_settings,
            tcp,
            clock,
            shared_connections=config.connect.shared_connections,
            trust_address_bar=config.trust_address_bar,
        )
        if streams:
            sys.exit(_run_streams(nodes, streams, reactor, log))

        def make_port(protocol: str, address: Address, name: str) -> LocalPort:
            if protocol == "http":
                return ForwardedWebPort(nodes, nodes.bind(name), address)
            service = nodes.endpoint(name)
            return ForwardedUDPPort(service, address, clock) if protocol == UDP else ForwardedPort(service, address)

        def show(port: LocalPort) -> None:
            scheme = "http://" if is_gateway else ""
            write_line(sys.stdout, f"  {scheme}{port.address} {ARROW} {port.name}")

        addresses = config.gateway.max_addresses if is_gateway else 0
        raise_file_limit(OpenFiles(OTHER_FILES + addresses, "gateway.max_addresses"))
        forwarder: Forwarder
        if is_gateway:
            may_meet_airplay = sys.platform == "darwin" and "gateway.port" not in loaded.origins
            fallback = _PORT_BESIDE_AIRPLAY if may_meet_airplay else 0
            forwarder = GatewayService(nodes, config.gateway, state_directory(), tcp, show, fallback_port=fallback)
        else:
            forwarder = Forwarder([make_port(*each) for each in ports], tcp, show)
        clock.callLater(0, nodes.follow_token)
        status = run_service(
            Supervisor(clock).watch(forwarder, lambda: "forwarding", lambda: succeed(None)), reactor, log
        )
    sys.exit(status)


def _run_streams(nodes: Nodes, name: str, reactor: Reactor, log: Log) -> int:
    """Connect standard input and output to a service until the connection ends, and return the exit status."""
    from twisted.internet.defer import Deferred

    from pico.forwarder.standard_streams import StandardStreams
    from pico.runtime.foreground import run_service

    failed: Deferred[PicoError] = Deferred()

    def ended(error: PicoError | None) -> None:
        if error is not None:
            failed.callback(error)
        else:
            Deferred.fromCoroutine(nodes.flush()).addBoth(lambda _: signal.raise_signal(signal.SIGTERM))

    streams = StandardStreams(nodes.endpoint(name), cast("IReactorFDSet", reactor), ended)
    return run_service(streams, reactor, log, failed, on_stop=lambda: None)
