"""The settings with which agents, forwarders and the commands for operators reach a node."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.fields import Traits
from pico.config.kinds import Bool, Count, Duration, File, Header, Kind, Text, Token, URLs
from pico.config.sections import ClientTLS


class NodeConnection(msgspec.Struct, frozen=True, kw_only=True):
    """How agents and forwarders connect to a node."""

    url: Annotated[
        URLs,
        "A node's upstream port: host, host:port or URL. Without a scheme, public names such as example.com mean"
        " https://. If you list several nodes, the agent tries one node after the other.",
        Traits(aliases=("server.url",)),
    ] = ("http://localhost:8001",)
    token: Annotated[Token, "Token that authenticates the agent.", Traits(aliases=("auth.api_key",))] = ""
    token_command: Annotated[
        Text,
        "Command that prints the token. The command runs again before the token expires, and when a node refuses the "
        "token.",
        Traits(excludes="token"),
    ] = ""
    tenant_id: Annotated[Header, "Tenant that owns the endpoints."] = ""
    timeout: Annotated[Duration, "Timeout for one connection attempt.", Traits(least=0.001)] = 30.0
    proxy_url: Annotated[
        str,
        Kind.PROXY,
        "HTTP proxy, such as http://user:password@proxy:3128. If this setting is empty, the variables "
        "HTTPS_PROXY and NO_PROXY apply, but only to nodes with an https:// URL.",
    ] = ""
    max_segment_size: Annotated[
        Count,
        "Largest TCP segment between this machine and the node, in bytes (0 = the system decides). Set it to 1200 if "
        "the network silently drops large packets (MTU). Only Linux supports this setting.",
        Traits(most=9000),
    ] = 0
    tls: ClientTLS = ClientTLS()


class Connect(NodeConnection, frozen=True, kw_only=True):
    """The connection to a node."""

    invitation: Annotated[
        Token, "Invitation from pico fleet invite. The agent joins the fleet at its first start, as with pico join."
    ] = ""
    identity: Annotated[
        File,
        "File in which the agent keeps its key and token after joining a fleet. The default is identity.json in the "
        "user's state directory.",
    ] = ""
    #: Whether ``url`` comes from the identity, and so changes when the fleet moves. This is no setting.
    follows_fleet: bool = False
    keepalive_interval: Annotated[
        Duration,
        "Probe the node after this much inactivity (0 = never). With a longer interval, the node probes less often "
        "too, and a refused agent retries less often, which saves mobile data.",
    ] = 5.0
    keepalive_timeout: Annotated[
        Duration, "Reconnect if the node does not answer a probe within this time.", Traits(least=0.001)
    ] = 5.0
    shared_tunnels: Annotated[
        Bool,
        "Carry all services of an agent that has joined a fleet over one connection. On a line that loses packets, "
        "one service's downloads then delay the others: with 1 % loss, a small request takes 75 instead of 51 ms.",
    ] = True
    pacing: Annotated[
        Bool,
        "Send data to the node no faster than the network can carry it, so that small responses are not queued "
        "behind large downloads.",
    ] = True
    bbr: Annotated[Bool, "Use BBR congestion control for tunnels if the system allows it (Linux)."] = True


class ForwardConnect(NodeConnection, frozen=True, kw_only=True):
    """The connection to a node."""

    url: Annotated[
        URLs,
        "A node's proxy port: host, host:port or URL. Without a scheme, public names such as example.com mean "
        "https://. If you list several nodes and one cannot be reached, the next node is used.",
    ] = ("http://localhost:8000",)
    token: Annotated[Token, "Token, if the node requires one from clients."] = ""
    timeout: Annotated[Duration, "Timeout for connecting to a service through the node.", Traits(least=0.001)] = 60.0
    shared_connections: Annotated[
        Count,
        "Maximum number of connections to a node that carry many clients each (0 = one connection for each client). "
        "Sharing needs a token.",
    ] = 4


class AdminConnection(msgspec.Struct, frozen=True, kw_only=True):
    """The connection to an admin port."""

    url: Annotated[Text, "Admin port of a node: host, host:port or URL; pico health also accepts an agent's port."] = (
        "http://localhost:8002"
    )
    token: Annotated[
        Token, "Token, if the node requires one. The variable PICO_SERVER__TOKEN keeps it off the command line."
    ] = ""
    tls: ClientTLS = ClientTLS()


class OperatorConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of the commands for operators. It comes from flags, variables and profiles, not from a file."""

    server: AdminConnection = AdminConnection()
