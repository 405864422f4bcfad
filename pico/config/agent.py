"""The configuration of an agent. :mod:`pico.config.listener` has the settings of each of its endpoints."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.connect import Connect
from pico.config.docker import DockerConfig
from pico.config.fields import Traits
from pico.config.kinds import Bool, Count, Duration, Kind, ListenAddress, Size
from pico.config.listener import MAX_CONNECTIONS, ListenerConfig, parse_listener
from pico.config.sections import Log


class AgentServer(msgspec.Struct, frozen=True, kw_only=True):
    """The agent's own port for operators."""

    enabled: Annotated[Bool, "Serve the agent's health, readiness and metrics."] = False
    bind_addr: Annotated[ListenAddress, "Address of the agent's health and metrics port."] = ":5000"


class Inspect(msgspec.Struct, frozen=True, kw_only=True):
    """The inspector, which keeps the latest requests in memory and shows them on a page."""

    bind_addr: Annotated[
        str,
        Kind.INSPECTOR,
        "Address of the inspector's web page, or none to turn the inspector off. The default is 127.0.0.1:4040 if "
        "the agent runs in a terminal.",
    ] = ""
    always: Annotated[
        bool,
        Kind.BOOL,
        "Run the inspector even without a terminal, unless inspect.bind_addr is none. Pico's systemd services turn "
        "this setting on.",
    ] = False
    max_memory: Annotated[
        Size, "Maximum memory for recorded requests. The oldest requests are evicted first.", Traits(least=65_536)
    ] = 64 * 1024 * 1024
    max_body: Annotated[Size, "How much of each request and response body the inspector keeps."] = 1024 * 1024


class AgentConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of an agent."""

    listeners: Annotated[
        tuple[ListenerConfig, ...],
        Kind.LISTENERS,
        "Endpoints to expose: a list of sections, or ENDPOINT/ADDR[,…].",
        Traits(aliases=("endpoints",), items=ListenerConfig, short_form=parse_listener),
    ] = ()
    targets: Annotated[
        tuple[str, ...],
        Kind.TARGETS,
        "Hosts, addresses or networks to which the fleet's operator may open services, each with optional ports, such "
        "as localhost or 10.0.5.0/24:80,443. By default, the operator can open nothing.",
    ] = ()
    connections: Annotated[
        Count,
        "Number of tunnels to keep open per endpoint, to different nodes if possible.",
        Traits(least=1, most=MAX_CONNECTIONS),
    ] = 1
    access_key: Annotated[
        str,
        Kind.SECRET,
        "Key that encrypts visitors' session cookies. Agents on several machines need the same key (openssl rand -hex "
        "32).",
    ] = ""
    ttl: Annotated[
        Duration, "Stop the agent after it has run for this time, letting requests in flight finish first (0 = never)."
    ] = 0.0
    start_timeout: Annotated[
        Duration, "Exit with status 1 if an endpoint has not connected this long after the start (0 = keep trying)."
    ] = 0.0
    update_key: Annotated[
        tuple[str, ...],
        Kind.UPDATE_KEYS,
        "Let the fleet update this agent to releases that are signed with one of these keys. Anyone with such a key "
        "can run any code under the agent's account.",
    ] = ()
    update_window: Annotated[
        str, Kind.HOURS, "Hours of the local time in which an update may begin. The default is any time."
    ] = ""
    connect: Connect = Connect()
    server: AgentServer = AgentServer()
    inspect: Inspect = Inspect()
    docker: DockerConfig = DockerConfig()
    log: Log = Log()
    grace_period: Annotated[Duration, "On shutdown, how long to wait for requests in flight."] = 60.0

    def is_inspected(self, terminal: bool) -> bool:
        """Return whether to run the inspector: it needs an HTTP endpoint, and a terminal or a setting."""
        setting = self.inspect.bind_addr
        wanted = setting != "none" if setting else terminal or self.inspect.always
        return wanted and (not self.listeners or any(each.protocol == "http" for each in self.listeners))
