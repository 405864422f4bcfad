"""Handles an SSH client after its login: checks its port forwarding requests, and runs an agent for each port.

A client sends its forwarding requests before the arguments after the host, which may restrict who can visit. No
endpoint is therefore served until the arguments are known. A client without a session (``ssh -N``) has no arguments. A
client sends all of these messages without waiting for replies, so by the time it answers a ping, it has opened its
session if it wants one. If OpenSSH shares the connection (``ControlPersist``), the session follows shortly afterwards.

An ``ssh`` that uses another process's connection (``ControlMaster``) opens its session only after its port was
confirmed. A port that is confirmed without a session of its own is therefore held: requests wait until it is clear that
no session follows. If a session does follow, its arguments are too late, and the port is closed before it has served
anything.
"""

from __future__ import annotations

import enum
import time
from abc import abstractmethod
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

import attrs
from twisted.internet.defer import gatherResults
from twisted.internet.interfaces import IAddress
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.agent.events import (
    AccessRequested,
    AgentConnected,
    AgentEvent,
    AgentLost,
    AgentRefused,
    ConnectionServed,
    RequestServed,
)
from pico.agent.service import AgentService
from pico.base.names import TCP
from pico.config.addresses import PROXY_PORT
from pico.config.kinds import parse_endpoint
from pico.config.text import quoted
from pico.dialing.core import PROTECTED
from pico.errors import ConfigError
from pico.net.deadlines import Deadline, Deadlines
from pico.net.waiters import background
from pico.node.ssh.agents import AgentMaker, ForwardedService
from pico.node.ssh.approvals import SessionPrompts
from pico.node.ssh.arguments import Arguments, parse_arguments
from pico.node.ssh.channel import Channel
from pico.node.ssh.connection import (
    ChannelRefused,
    ChannelRequest,
    Connection,
    ConnectionUser,
    PacketTransport,
    Reply,
    WindowBudget,
)
from pico.node.ssh.direct import Connector, DirectChannel
from pico.node.ssh.interfaces import SSHLimits, SSHUser
from pico.node.ssh.messages import Fields, OpenFailure, number
from pico.node.ssh.terminal import Terminal, describe, describe_link
from pico.tunnel.endpoint import name_for_browsers

_log: Final = Logger(namespace="ssh")

#: The bind addresses that clients send if the user names none. The SSH user name is then the endpoint's name.
_UNNAMED: Final = ("", "*", "localhost", "127.0.0.1", "0.0.0.0", "::", "::1")

#: The port that is reported to a client that lets the server choose by requesting port 0.
_PORT: Final = 80

#: The maximum number of error messages that are kept until there is a terminal to show them on.
_MAX_PROBLEMS: Final = 20

#: The disconnect reason code SSH_DISCONNECT_BY_APPLICATION (RFC 4253 section 11.1).
BY_APPLICATION: Final = 11

#: The maximum number of forwarding requests over a connection's lifetime, because each request starts an agent.
_MAX_ASKED: Final = 1000

#: The timeout in seconds for receiving the arguments after the host, and for the node to accept an endpoint.
_SETUP_TIMEOUT: Final = 15.0

#: Seconds to wait for a session from a client that may be sharing its connection.
_SESSION_DELAY: Final = 0.5

#: Seconds for which requests wait after a port without a session was confirmed, in addition to one round trip.
HOLD: Final = 2.0

#: Seconds in which a client has to disconnect after its session has ended.
_LEAVE_TIMEOUT: Final = 5.0

USAGE: Final = "forward a port to use this server, as in: ssh -R myapp:80:localhost:3000 HOST"

#: Seconds between the checks whether a client can be disconnected during a shutdown.
_IDLE_INTERVAL: Final = 0.2

_SHUTTING_DOWN: Final = "the server is shutting down; connect again"
_CONNECTING: Final = "ssh -L, -J, -W and -D reach endpoints by their names, as in: ssh -N -L 5432:db.acme:5432 HOST"
_CANNOT_CONNECT: Final = (
    "your login cannot connect to endpoints (-L, -J, -W, -D); use a token with the right connect, "
    'or a key with connect="acme/db"'
)


class ClientTransport(PacketTransport):
    """The connection of a client that has logged in."""

    @property
    @abstractmethod
    def peer(self) -> IAddress:
        """The address of the client."""

    @property
    @abstractmethod
    def host(self) -> IAddress:
        """The address that the client has connected to."""

    @abstractmethod
    def end(self, code: int, reason: str) -> None:
        """Disconnect the client, with a reason that the client shows to its user."""


@attrs.frozen
class ClientTools:
    """The services and limits that all SSH clients share."""

    agents: AgentMaker
    deadlines: Deadlines
    limits: SSHLimits
    windows: WindowBudget
    connector: Connector | None = None
    time_of_day: Callable[[], float] = time.time


@attrs.define(eq=False)
class _Forward:
    """A remote port that a client has asked to forward.

    :ivar address: the bind address in the client's request.
    :ivar port: the port in the client's request, or the assigned port if the client requested port 0.
    :ivar assigned: the reply's payload, which holds the assigned port if the client requested port 0.
    :ivar reply: the reply to the forwarding request, which is sent once the node has accepted or refused the endpoint.
    :ivar problem: the reason to report if the agent does not connect.
    :ivar late: whether the request came without a session of its own, so that its arguments may still follow.
    """

    endpoint: str
    address: bytes
    port: int
    assigned: bytes
    reply: Reply
    agent: AgentService | None = None
    service: ForwardedService | None = None
    connected: bool = False
    late: bool = False
    problem: str = "the node has not accepted it in time"


class _Stage(enum.Enum):
    NEW = "the client has asked for nothing"
    ASKED = "it has asked for a port, and may send the arguments after the host"
    ALONE = "it has no session so far"
    SERVING = "forwarded ports are served as soon as the client asks for them"
    LEAVING = "requests in flight are finished, then the client disconnects"


class Client(ConnectionUser):
    """Handles the forwarding requests and the session of one logged-in SSH client.

    :ivar connection: the client's channels.
    """

    def __init__(self, transport: ClientTransport, name: str, user: SSHUser, tools: ClientTools) -> None:
        """:param name: the SSH user name, as in ``name@host``."""
        limits = tools.limits
        self.connection = Connection(
            transport,
            self,
            [tools.windows, WindowBudget(limits.max_buffered // 8)],
            tools.deadlines,
            max_channels=limits.max_channels,
            max_window=limits.max_window,
        )
        self._transport = transport
        self._name = name
        self._user = user
        self._tools = tools
        self._stage = _Stage.NEW
        self._arguments = Arguments()
        self._forwards: dict[tuple[bytes, int], _Forward] = {}
        self._asked = 0
        #: The client's connections to endpoints.
        self._direct: dict[DirectChannel, None] = {}
        self._idle_check: Deadline = tools.deadlines.watch(self._end_when_idle)
        self._terminal: Terminal | None = None
        #: The approval prompts, if the arguments let visitors request access.
        self._prompts: SessionPrompts | None = None
        #: The error messages about ports that could not be forwarded.
        self._problems: list[str] = []
        self._deadline: Deadline = tools.deadlines.watch(self._timed_out)
        self._hold: Deadline = tools.deadlines.watch(self._release)
        #: The number of unanswered pings. The hold on new ports starts counting when a ping is answered.
        self._unconfirmed = 0
        self._use(parse_arguments(user.command))

    @property
    def serves_endpoints(self) -> bool:
        """Whether the client serves an endpoint with ``ssh -R``."""
        return bool(self._forwards)

    # ConnectionUser

    def channel_requested(self, request: ChannelRequest) -> None:
        if request.kind == b"direct-tcpip":
            self._connect(request)
            return
        if request.kind != b"session":
            raise ChannelRefused("this server has no such channels", OpenFailure.UNKNOWN_TYPE)
        if self._terminal is not None:
            # OpenSSH then opens a connection of its own, but does not cancel the ports that it has added to this one.
            for forward in [each for each in self._forwards.values() if each.late]:
                self._close(forward)
                self._show(f"{forward.endpoint}: closed, because it may belong to another ssh (ControlMaster)")
            raise ChannelRefused("this connection has a session already", OpenFailure.SHORTAGE)
        request.accept(self._make_terminal)

    def _connect(self, request: ChannelRequest) -> None:
        connector = self._tools.connector
        transport = self._transport
        if connector is None or not self._user.token:
            raise ChannelRefused(_CANNOT_CONNECT)
        if not self.connection.round_trip and self.connection.unanswered == inf:
            self.connection.ping()  # Windows grow only once the round trip is known.
        connector.connect(request, self._user, transport.peer, transport.host, self._direct, self._stdio_cut)

    def _stdio_cut(self) -> None:
        """Make ``ssh -W`` fail. SSH has no way to say that one channel was cut, so ssh would exit with status 0."""
        if self.connection.channels == 1 and not self.serves_endpoints:
            self._end("the connection to the endpoint was cut")

    def _end_when_idle(self) -> None:
        """Disconnect the client once its connections to endpoints have ended, and it has received all their data."""
        if self._direct or self.connection.is_sending:
            self._idle_check.set(_IDLE_INTERVAL)
        else:
            self._end(_SHUTTING_DOWN)

    def _make_terminal(self, connection: Connection, channel: Channel) -> Terminal:
        self._terminal = Terminal(connection, channel, self)
        if self._stage is _Stage.ALONE:
            self._stage = _Stage.ASKED
            self._deadline.set(_SETUP_TIMEOUT)
        return self._terminal

    def global_request(self, request: bytes, fields: Fields, reply: Reply) -> None:
        if request == b"tcpip-forward":
            self._forward_requested(fields.string(), fields.number(), reply)
        elif request == b"cancel-tcpip-forward":
            forward = self._forwards.get((fields.string(), fields.number()))
            if forward is None:
                reply.refuse()
            else:
                self._drop(forward)
                reply.accept()
        else:
            reply.refuse()

    # TerminalUser

    def command_received(self, command: str) -> None:
        if self._stage is _Stage.SERVING and command and command != self._user.command:
            # The reason is logged, so it does not repeat the arguments, which may set secret headers.
            for forward in list(self._forwards.values()):
                self._close(forward)
            self._end("the arguments after the host came after the port was forwarded; use ssh without ControlMaster")
        if self._stage in (_Stage.SERVING, _Stage.LEAVING):
            self._begin_hold()
            return
        try:
            self._use(self._arguments_for(command))
        except ConfigError as error:
            # Ports that are asked for later are refused, too: it is not known who may visit.
            self._show(str(error))
            for forward in list(self._forwards.values()):
                self._drop(forward)
            self._leave(1)
            return
        # Some clients ask for their ports only now.
        self.connection.ping(self._serve)

    def _arguments_for(self, command: str) -> Arguments:
        """Return the arguments that apply to a session.

        :raises ConfigError: if the client's arguments are invalid, or differ from the command of its key. Rules are
            alternatives, so adding some would weaken the key's, and ignoring them would deceive the user.
        """
        arguments = parse_arguments(command.strip() or self._user.command)
        if self._user.command and arguments != self._arguments:
            raise ConfigError("your key has its own arguments in ssh.authorized_keys; write nothing after the host")
        return arguments

    def _use(self, arguments: Arguments) -> None:
        self._arguments = arguments
        if arguments.ask:
            tools = self._tools
            self._prompts = SessionPrompts(self._user.tenant, self._show, tools.deadlines.clock, tools.time_of_day)

    def interrupted(self) -> None:
        if self._stage is _Stage.LEAVING:
            self._end("stopped")
            return
        if any(forward.agent is not None and forward.agent.requests for forward in self._forwards.values()):
            self._show("finishing the requests in flight; press Ctrl-C again to stop at once")
        self._leave(0)

    def typed(self, data: bytes, *, lines: bool) -> None:
        if self._prompts is not None:
            self._prompts.typed(data, lines=lines)

    def input_ended(self) -> None:
        if self._prompts is not None:
            self._prompts.input_ended()

    # The connection

    def drain(self) -> None:
        """Finish the requests in flight, then disconnect."""
        self._show(_SHUTTING_DOWN)
        if self._stage is not _Stage.LEAVING:
            self._stage = _Stage.LEAVING
            self._deadline.clear()
            self._stop_agents(self._end_when_idle)

    def lost(self, reason: Failure) -> None:
        """Stop the client's agents and release its channels, because the connection is lost."""
        self._stage = _Stage.LEAVING
        self._deadline.cancel()
        self._hold.cancel()
        self._idle_check.cancel()
        for client in list(self._direct):
            client.cancel()
        self.connection.lost(reason)
        self._stop_agents(lambda: None)
        # These refer back to this object, which would then be freed only by the garbage collector.
        self._forwards.clear()
        self._terminal = self._prompts = None

    # Forwarded ports

    def _forward_requested(self, address: bytes, port: int, reply: Reply) -> None:
        if self._stage is _Stage.LEAVING:
            reply.refuse()
            return
        if self._stage is _Stage.NEW:
            self._stage = _Stage.ASKED
            self._deadline.set(_SETUP_TIMEOUT)
            self.connection.ping(self._session_expected)
        forward = _Forward("", address, port or _PORT, b"" if port else number(_PORT), reply)
        try:
            forward.endpoint = self._endpoint_of(forward)
        except (ConfigError, ValueError) as error:
            reply.refuse()
            self._problem(str(error))
            return
        self._forwards[address, forward.port] = forward
        if self._stage is _Stage.SERVING:
            forward.late = True
            self._start(forward)
            self._deadline.set(_SETUP_TIMEOUT)

    def _endpoint_of(self, forward: _Forward) -> str:
        """Validate a forwarding request, and return the name of its endpoint.

        :raises ValueError: the port cannot be forwarded.
        """
        asked = forward.address.decode("utf-8", "replace")
        name = parse_endpoint(self._name if asked in _UNNAMED else asked)
        similar = name_for_browsers(name)
        if similar:
            raise ConfigError(f"{quoted(name)} does not fit into a web address; use {similar!r}")
        if not self._user.allows(name, forward.port):
            raise ConfigError(f"you may not forward {name}:{forward.port}; use a name and port that your login permits")
        if any(each.endpoint == name for each in self._forwards.values()):
            raise ConfigError(f"{name} is forwarded already; use another name")
        if len(self._forwards) >= self._tools.limits.max_forwards:
            raise ConfigError(f"at most {self._tools.limits.max_forwards} ports can be forwarded")
        self._asked += 1
        if self._asked > _MAX_ASKED:
            raise ConfigError("too many ports were forwarded one after the other; connect again")
        return name

    def _session_expected(self) -> None:
        """Called once the client's initial messages have all arrived. If it has no session, wait briefly for one."""
        if self._terminal is None and self._stage is _Stage.ASKED:
            self._stage = _Stage.ALONE
            self._deadline.set(_SESSION_DELAY)

    def _serve(self) -> None:
        """Start serving the forwarded ports, now that the arguments with the access rules are known."""
        if self._stage in (_Stage.SERVING, _Stage.LEAVING):
            return
        self._stage = _Stage.SERVING
        self._deadline.set(_SETUP_TIMEOUT)
        for problem in self._problems:
            self._show(problem)
        for forward in list(self._forwards.values()):
            self._start(forward)
        self._check_served()

    def _start(self, forward: _Forward) -> None:
        """Create and start the agent for a forwarded port."""
        transport = self._transport
        tools = self._tools
        forward.late |= self._terminal is None
        forward.service = service = ForwardedService(
            self.connection,
            forward.address,
            forward.port,
            peer=transport.peer,
            host=transport.host,
            deadlines=tools.deadlines,
            held=forward.late,
        )
        password = tools.agents.password_for(self._user, forward.endpoint) if self._arguments.password else ""
        try:
            forward.agent = tools.agents.make(
                self._user,
                transport.peer,
                self._arguments.listener(forward.endpoint, password),
                service,
                partial(self._agent_reported, forward, password),
                lambda notice: self._show(f"{forward.endpoint}: {notice}"),
                requests=self._terminal is not None,
                access_store=self._prompts.store if self._prompts is not None else None,
            )
        except ConfigError as error:
            self._fail(forward, str(error))
        else:
            forward.agent.startService()

    def _agent_reported(self, forward: _Forward, password: str, event: AgentEvent) -> None:
        if isinstance(event, AgentConnected):
            if not forward.connected:
                forward.connected = True
                forward.reply.accept(forward.assigned)
                self._begin_hold()
                self._show(self._describe_link(event, forward, password))
        elif isinstance(event, AgentRefused) and event.reason == PROTECTED:
            # The client stays connected: a script would connect again, and serve once the hold has ended.
            self._show(f"{forward.endpoint}: {event.reason}")
        elif isinstance(event, AgentRefused):
            if forward.connected:
                self._end(f"{forward.endpoint}: {event.reason}")
            else:
                self._fail(forward, event.reason)
        elif isinstance(event, AgentLost) and not forward.connected:
            forward.problem = event.reason
        elif isinstance(event, AccessRequested) and self._prompts is not None:
            self._prompts.access_requested(event)
        elif isinstance(event, AgentLost | RequestServed | ConnectionServed) and self._terminal is not None:
            self._terminal.write(describe(event, self._tools.time_of_day()))

    def _begin_hold(self) -> None:
        """Start the short wait for an SSH session, whose arguments might add access rules. If none comes after the
        client has seen its port forwardings confirmed, let requests through to those ports.
        """
        if any(each.service is not None and each.service.held for each in self._forwards.values()):
            self._unconfirmed += 1
            self.connection.ping(self._confirmation_seen)

    def _confirmation_seen(self) -> None:
        self._unconfirmed -= 1
        self._hold.set(HOLD)

    def _release(self) -> None:
        if self._unconfirmed or (self._terminal is not None and not self._terminal.started):
            return  # the hold begins again with the answer, or with the arguments
        if any(not each.connected for each in self._forwards.values()):
            self._hold.set(HOLD)  # replies are sent in order, and the client waits for all of them
            return
        for forward in list(self._forwards.values()):
            if forward.service is not None:
                forward.service.release()

    def _close(self, forward: _Forward) -> None:
        """Stop forwarding a port, and open no further connections to its service."""
        if forward.service is not None:
            forward.service.refuse()
        self._drop(forward)

    def _describe_link(self, event: AgentConnected, forward: _Forward, password: str) -> str:
        if self._arguments.protocol == TCP and not event.proxy.protocol:
            # Only an agent leads there.
            url = f"{'https' if event.proxy.secure else 'http'}://HOST:{event.proxy.port or PROXY_PORT}"
            return f"  pico forward tcp {forward.port} {forward.endpoint} --connect.url {url}"
        return describe_link(event, self._transport.host, self._user.tenant, password)

    def _fail(self, forward: _Forward, reason: str) -> None:
        """Stop forwarding a port that could not be set up, and tell the user why."""
        self._drop(forward)
        self._problem(f"{forward.endpoint}: {reason}")
        self._check_served()

    def _drop(self, forward: _Forward) -> None:
        """Stop forwarding a port and stop its agent, letting requests in flight finish."""
        self._forwards.pop((forward.address, forward.port), None)
        forward.reply.refuse()
        agent = forward.agent
        forward.agent = None
        if agent is not None:
            background(agent.stopService(), _log, "the end of an agent")

    def _timed_out(self) -> None:
        if self._stage is _Stage.LEAVING:
            self._end("goodbye")
        elif self._stage is _Stage.ASKED:
            self._end("your ssh client did not say what to do after the login; with -N it has no session")
        elif self._stage is _Stage.ALONE:
            self._serve()
            return
        for forward in [each for each in self._forwards.values() if not each.connected]:
            self._fail(forward, forward.problem)

    # The end

    def _check_served(self) -> None:
        """Disconnect a client that forwards nothing, unless it has come to connect to endpoints."""
        if self._stage is not _Stage.SERVING or self._forwards:
            return
        if self._user.connects and not self._problems and self._terminal is not None:
            self._show(_CONNECTING)
            if self._direct or not self._user.serves:
                return
        if self._terminal is None:
            self._end("; ".join(self._problems) or USAGE)
            return
        if not self._problems:
            self._show(USAGE)
        self._leave(1)

    def _leave(self, status: int) -> None:
        """End the session after the requests in flight. Clients exit with the status if all channels were closed."""

        def stopped() -> None:
            self._deadline.set(_LEAVE_TIMEOUT)
            self.connection.ping(partial(self._exit, status))

        self._stage = _Stage.LEAVING
        self._deadline.clear()
        self._stop_agents(stopped)

    def _exit(self, status: int) -> None:
        if self._terminal is not None:
            self._terminal.exit(status)
        self._deadline.set(_LEAVE_TIMEOUT)

    def _stop_agents(self, stopped: Callable[[], None]) -> None:
        agents = [forward.agent for forward in self._forwards.values() if forward.agent is not None]
        for forward in self._forwards.values():
            forward.agent = None
        stopping = gatherResults([agent.stopService() for agent in agents])
        background(stopping.addCallback(lambda _: stopped()), _log, "the end of agents")

    def _end(self, reason: str) -> None:
        self._transport.end(BY_APPLICATION, reason)

    def _problem(self, text: str) -> None:
        if len(self._problems) < _MAX_PROBLEMS:
            self._problems.append(text)
        if self._stage is _Stage.SERVING:
            self._show(text)

    def _show(self, text: str) -> None:
        if self._terminal is not None:
            self._terminal.write(text)
