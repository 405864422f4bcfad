"""The command ``pico forward``, which makes endpoints available on local ports."""

from __future__ import annotations

import sys

import click

from pico.base.names import TCP, UDP
from pico.cli.command import Group, argument
from pico.cli.options import PREFIX, TreeCommand, load_config, settings_in
from pico.config.addresses import parse_local
from pico.config.forward import ForwardConfig
from pico.config.kinds import parse_full_name
from pico.errors import ConfigError, PicoError
from pico.runtime.forwarder import run_forwarder

_ADDRESS = argument(
    "addr", metavar="ADDR", explanation="Where to listen: a port of this machine, or host:port to let others connect."
)
_ENDPOINT = argument("endpoint", metavar="ENDPOINT", explanation="Name of the endpoint, or TENANT/ENDPOINT.")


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
@_ENDPOINT
def tcp(addr: str, endpoint: str, **values: object) -> None:
    """Make one TCP service available on a port of this machine.

    \b
    Examples:
      pico forward tcp 5432 acme/db
      pico forward tcp 5432 my-postgres --connect.url example.com --connect.token-file token
      ssh -o ProxyCommand='pico forward tcp - %h' my-device
    """
    if addr == "-" and sys.platform == "win32":
        raise PicoError("standard input and output need Linux or macOS; here, forward a port, such as 2222")
    if addr == "-":
        run_forwarder(load_config(ForwardConfig, settings_in(values)), (), streams=_checked(endpoint))
    _forward(TCP, addr, endpoint, values)


@forward.command("udp", cls=TreeCommand, tree=ForwardConfig)
@_ADDRESS
@_ENDPOINT
def udp(addr: str, endpoint: str, **values: object) -> None:
    """Make one UDP service available on a port of this machine.

    \b
    Example:
      pico forward udp 5353 my-dns
    """
    _forward(UDP, addr, endpoint, values)


@forward.command("http", cls=TreeCommand, tree=ForwardConfig)
@_ADDRESS
@_ENDPOINT
def http(addr: str, endpoint: str, **values: object) -> None:
    """Make one HTTP service available on a port of this machine, for programs that send no token themselves.

    Ports on localhost share their cookies, so use pico forward gateway for browsers.

    \b
    Example:
      pico forward http 8080 acme/api
    """
    _forward("http", addr, endpoint, values)


def _forward(protocol: str, addr: str, endpoint: str, values: dict[str, object]) -> None:
    try:
        address = parse_local(addr)
    except ValueError as error:
        raise click.UsageError(f"ADDR: {error}") from None
    run_forwarder(load_config(ForwardConfig, settings_in(values)), [(protocol, address, _checked(endpoint))])


def _checked(endpoint: str) -> str:
    try:
        return parse_full_name(endpoint)
    except ValueError as error:
        raise click.UsageError(f"ENDPOINT: {error}") from None


@forward.command("gateway", cls=TreeCommand, tree=ForwardConfig)
def gateway(**values: object) -> None:
    """Serve the web pages of all endpoints that the token covers, and open local addresses for them on request.

    Every user of this machine can use the gateway. Its start page, http://localhost:7000, says how.

    \b
    Examples:
      pico forward gateway --connect.url example.com --connect.token-file token
      curl -X PUT localhost:7000/addresses/acme/db
    """
    run_forwarder(load_config(ForwardConfig, settings_in(values)), (), is_gateway=True)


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


# Each command accepts only the flags that it uses.
for _command in (tcp, udp, http, gateway, start):
    _unused = []
    if _command is not start:
        _unused.append(f"{PREFIX}ports")
    if _command is not gateway:
        _unused.append(f"{PREFIX}gateway")
    if _command in (tcp, udp):
        _unused.append(f"{PREFIX}trust")
    _command.params = [param for param in _command.params if not str(param.name).startswith(tuple(_unused))]
