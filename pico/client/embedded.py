"""An agent within another program: :func:`expose` for scripts and notebooks, :func:`listen` and :func:`forward` for
Twisted programs."""

from __future__ import annotations

import logging
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, cast

from attrs import evolve
from msgspec.structs import replace
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocolFactory, IReactorSocket, IReactorTCP, IReactorTime
from twisted.internet.posixbase import PosixReactorBase
from twisted.internet.threads import blockingCallFromThread
from twisted.logger import ILogObserver, LogEvent, Logger, LogLevel, formatEvent, globalLogPublisher
from zope.interface import provider

from pico.agent.assembly import make_agent
from pico.agent.endpoints.endpoint_set import LocalService
from pico.agent.events import AgentConnected, AgentEvent, AgentLost, AgentRefused
from pico.agent.local.application import LocalApplication, ProgramPart
from pico.agent.local.loop_check import leads_back
from pico.agent.options import DialOptions, Observers, Runtime
from pico.client.functions import HasAddress, ServedEndpoint, global_reactor
from pico.client.functions import listen as listen_without_rules
from pico.config.access import given_rules, simple_rules
from pico.config.addresses import parse_service_of, protocol_in
from pico.config.agent import AgentConfig, AgentServer
from pico.config.kinds import Kind
from pico.config.listener import HealthConfig, ListenerConfig
from pico.config.load import Loaded
from pico.config.sections import AccessLog
from pico.dialing.settings import TOKEN_FILE, load_agent, state_directory
from pico.dialing.token import RenewingToken
from pico.errors import ConfigError
from pico.net.listening import adopt
from pico.tunnel.endpoint import default_name, link_to, machine_name, readable_name

if TYPE_CHECKING:
    from pico.agent.inspector.service import Inspector

_log = Logger(namespace="client")

#: The addresses reported for the two ends of an agent's connection to a factory. Web servers expect a host and a port,
#: so the connection looks as if it came from a local reverse proxy.
_AGENT = IPv4Address("TCP", "127.0.0.1", 0)
_PROGRAM = IPv4Address("TCP", "127.0.0.1", 80)

_LEVELS = {
    LogLevel.info: logging.INFO,
    LogLevel.warn: logging.WARNING,
    LogLevel.error: logging.ERROR,
    LogLevel.critical: logging.CRITICAL,
}


def _make_inspector(config: AgentConfig, reactor: IReactorTCP, clock: IReactorTime) -> Inspector | None:
    if not config.is_inspected(sys.stdout.isatty()):
        return None
    from pico.agent.endpoints.inspection import make_inspector

    return make_inspector(config, reactor, clock)


class ServedService(ServedEndpoint):
    """An endpoint that an agent in this program serves."""

    def __init__(
        self,
        loaded: Loaded[AgentConfig],
        listener: ListenerConfig,
        reactor: IReactorTCP,
        local: LocalService | None = None,
        token: RenewingToken | None = None,
    ) -> None:
        """:param local: an in-process service to use instead of connecting to the listener's address.
        :param token: a token source to use instead of the token in the settings.
        """
        super().__init__(loaded.config.connect.tenant_id, loaded.config.grace_period)
        self._listener = listener
        self._local = local
        self._reactor = reactor
        config = replace(loaded.config, listeners=(listener,), targets=(), server=AgentServer())
        clock = IReactorTime(reactor)
        self._agent = make_agent(
            config,
            Runtime(reactor, clock),
            Observers(self._event, requests=False, inspector=_make_inspector(config, reactor, clock)),
            DialOptions(
                environment=os.environ, token=token, token_file=loaded.files.get(TOKEN_FILE, ""), machine=machine_name()
            ),
            local={listener.endpoint_id: local} if local is not None else None,
            state=state_directory() if listener.access else "",
        )

    @property
    def requests(self) -> str:
        """The link to the page that shows the latest requests; empty unless the program runs in a terminal."""
        return self._agent.inspector.link if self._agent.inspector is not None else ""

    def startListening(self) -> None:
        self._agent.startService()

    def stop(self, grace: float) -> Deferred[None]:
        return self._agent.stopService()  # The agent knows how long to wait.

    def connected(self, endpoint: str, tunnel: HasAddress) -> None:
        """Report the endpoint as connected, after checking that the service is not the node itself, which would
        loop.
        """
        if self.url or self._local is not None:
            super().connected(endpoint, tunnel)
            return
        service = parse_service_of(self._listener.protocol, self._listener.addr)

        def checked(loop: bool) -> None:
            if loop:
                text = f"port {service.port} is that of the node itself; expose the port of your service"
                self.give_up(ConfigError(text))
            else:
                super(ServedService, self).connected(endpoint, tunnel)

        url = link_to(endpoint, tunnel.url, tunnel.proxy, self._tenant).url
        leads_back(service, url, self._reactor).addCallback(checked)

    def _event(self, event: AgentEvent) -> None:
        if isinstance(event, AgentConnected):
            self.connected(event.endpoint, event)
        elif isinstance(event, AgentRefused):
            self.refused(event.endpoint, event.reason)
        elif isinstance(event, AgentLost):
            self.lost(event.endpoint, event.reason, event.retry_in)


class ServedFactory(ServedService):
    """An endpoint whose embedded agent forwards requests to a Twisted protocol factory."""

    def __init__(
        self, loaded: Loaded[AgentConfig], listener: ListenerConfig, reactor: IReactorTCP, factory: IProtocolFactory
    ) -> None:
        self._factory = factory
        part = ProgramPart(self._take, reactor=cast(IReactorSocket, reactor))
        super().__init__(loaded, listener, reactor, part)

    def startListening(self) -> None:
        self._factory.doStart()
        super().startListening()

    def stop(self, grace: float) -> Deferred[None]:
        return super().stop(grace).addCallback(lambda _: self._factory.doStop())

    def _take(self, connection: socket.socket) -> None:
        try:
            protocol = self._factory.buildProtocol(_AGENT)
            if protocol is not None:
                adopt(cast(IReactorSocket, self._reactor), connection, protocol, _AGENT, _PROGRAM)
        except Exception:
            _log.failure("{endpoint}: a connection could not be served", endpoint=self._listener.endpoint_id)
            protocol = None
        if protocol is None:
            raise ConnectionRefusedError


def load_service(
    target: str,
    name: str,
    grace: float,
    health: str,
    rules: Mapping[str, str],
    identity: bool = True,
    /,
    **settings: str,
) -> tuple[Loaded[AgentConfig], ListenerConfig]:
    """Return the configuration of an embedded agent, and the settings of its one listener, which forwards the endpoint
    ``name`` to the address ``target``. See :func:`forward` for the other arguments.

    :param rules: the values of ``allow``, ``password`` and ``login``, which say who may use the endpoint.
    :param identity: see :func:`pico.dialing.settings.load_agent`.
    :raises ConfigError: a setting is invalid.
    """
    loaded = load_agent(identity=identity, **settings)
    try:
        access = simple_rules(*(rules.get(name, "") for name in ("allow", "password", "login")))
        checks = HealthConfig(path=str(Kind.CHECKED_PATH.parse(health)))
        protocol = protocol_in(target)
        parse_service_of(protocol, target)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    config = replace(loaded.config, grace_period=grace)
    listener = ListenerConfig(
        endpoint_id=name,
        addr=target,
        protocol=protocol,
        access=access,
        health=checks,
        access_log=AccessLog(disable=True),
    )
    return evolve(loaded, config=config), listener


def listen(
    name: str,
    factory: IProtocolFactory,
    *,
    server: str = "",
    token: str = "",
    tenant: str = "",
    profile: str = "",
    grace: float = 30.0,
    allow: str | None = None,
    login: str | None = None,
    password: str | None = None,
    reactor: IReactorTCP | None = None,
) -> Deferred[ServedEndpoint]:
    """Serve an endpoint with a protocol factory, such as a ``Site``; see :func:`pico.client.functions.listen`.

    With ``allow``, ``login`` or ``password``, which :func:`forward` describes, the factory receives only the HTTP
    requests that these rules allow. Clients then share connections, and ``X-Forwarded-For`` holds each client's
    address.
    """
    reactor = reactor or global_reactor()
    settings = {"server": server, "token": token, "tenant": tenant, "profile": profile}
    rules = given_rules(allow=allow, login=login, password=password)
    if not rules:
        port = listen_without_rules(name, factory, grace=grace, reactor=reactor, **settings)
        return cast("Deferred[ServedEndpoint]", port)
    loaded, listener = load_service("http://localhost", name, grace, "", rules, **settings)
    return ServedFactory(loaded, listener, reactor, factory).start()


def forward(
    name: str,
    addr: int | str,
    *,
    server: str = "",
    token: str = "",
    tenant: str = "",
    profile: str = "",
    grace: float = 30.0,
    allow: str | None = None,
    login: str | None = None,
    password: str | None = None,
    health: str = "",
    reactor: IReactorTCP | None = None,
) -> Deferred[ServedService]:
    """Serve an endpoint by forwarding its traffic to a service that listens on a port, as an agent does.

    :param addr: the port, host:port or URL of an HTTP service, or ``tcp://host:port`` for a TCP service.
    :param allow: the addresses and networks to allow, separated by commas; other clients need ``login`` or
        ``password``.
    :param login: the accounts to allow after a login, such as ``ada@example.com,*@example.org``.
    :param password: a password with which visitors get access.
    :param health: the path for health checks, such as ``/ready``. While the check fails, requests go to other agents.
    :return: see :func:`pico.client.functions.listen`.
    """
    rules = given_rules(allow=allow, login=login, password=password)
    loaded, listener = load_service(
        str(addr), name, grace, health, rules, server=server, token=token, tenant=tenant, profile=profile
    )
    served = ServedService(loaded, listener, reactor or global_reactor())
    return cast("Deferred[ServedService]", served.start())


@contextmanager
def expose(
    target: int | str | Callable[..., Any],
    name: str = "",
    *,
    server: str = "",
    token: str = "",
    tenant: str = "",
    profile: str = "",
    grace: float = 5.0,
    allow: str | None = None,
    login: str | None = None,
    password: str | None = None,
    health: str = "",
) -> Iterator[str]:
    """Expose a service on this machine, or an application, while the block runs::

        with pico.expose(3000) as url:
            print(url)

    :param target: port, host:port or URL of the service, a folder such as ``./site``, ``unix:PATH``, or an
        ASGI or WSGI application (with the extra ``run``).
    :param name: the name of the endpoint. The default is a readable name that depends on the directory and the target.
    :param server: the node to connect to. See :func:`pico.aio.listener.listen` for this and the other connection
        settings.
    :param grace: the seconds that open connections get to finish when the block ends.
    :param allow: the addresses and networks to allow, separated by commas; other clients need ``login`` or
        ``password``.
    :param login: the accounts to allow after a login, such as ``ada@example.com,*@example.org``.
    :param password: a password with which visitors get access.
    :param health: the path for health checks, such as ``/ready``. While the check fails, requests go to other agents.
    :return: the public URL of the endpoint.
    :raises pico.tunnel.handshake.DialError: no node accepts the endpoint.
    :raises pico.errors.ConfigError: a setting cannot be used.
    """
    addr = "http://localhost" if callable(target) else str(target)
    rules = given_rules(allow=allow, login=login, password=password)
    loaded, listener = load_service(
        addr, name, grace, health, rules, server=server, token=token, tenant=tenant, profile=profile
    )
    if not name:
        if callable(target):
            name = readable_name(repr(type(target)))
        else:
            name = default_name(parse_service_of(listener.protocol, addr))
        listener = replace(listener, endpoint_id=name)
    with reactor_in_thread() as reactor, _application(target, name, grace, reactor) as application:
        served = ServedService(loaded, listener, reactor, application)
        try:
            blockingCallFromThread(reactor, served.start)  # type: ignore[arg-type]  # mypy loses the type of its result
            if served.requests:
                print(f"requests: {served.requests}", file=sys.stderr)
            yield served.url
        finally:
            blockingCallFromThread(reactor, served.stopListening)  # type: ignore[arg-type]  # as above


@contextmanager
def _application(
    target: object, name: str, grace: float, reactor: PosixReactorBase
) -> Iterator[LocalApplication | None]:
    """Run ``target`` in a thread while the block runs if it is an ASGI or WSGI application; otherwise yield
    ``None``.
    """
    if not callable(target):
        yield None
        return
    try:
        from pico.agent.apps.asgi import WorkerThread
    except ModuleNotFoundError as error:
        raise ConfigError(
            "applications need further packages; in the directory with Pico's source, run: pip install '.[run]'"
        ) from error
    worker = WorkerThread(target, grace=grace)
    try:
        if not worker.wait_until_ready():
            raise RuntimeError("the application has not started")
        yield LocalApplication(name, worker, reactor=reactor)
    finally:
        worker.finish()


def _make_reactor() -> PosixReactorBase:
    if sys.platform == "linux":
        from pico.net.reactor import ShortEPollReactor as Reactor
    else:
        from twisted.internet.selectreactor import SelectReactor as Reactor
    return Reactor()


@contextmanager
def reactor_in_thread() -> Iterator[PosixReactorBase]:
    """Run a private reactor in a new thread while the block runs. The program's global reactor is not used."""
    reactor = _make_reactor()
    reactor.seconds = time.monotonic
    running = threading.Event()
    reactor.callWhenRunning(running.set)
    thread = threading.Thread(target=reactor.run, args=(False,), name="pico", daemon=True)
    thread.start()
    running.wait()

    @provider(ILogObserver)
    def log(event: LogEvent) -> None:
        """Forward the agent's log events to the standard library's ``logging``."""
        if threading.current_thread() is thread:
            level = _LEVELS.get(event["log_level"], logging.DEBUG)
            logging.getLogger("pico").log(level, "%s", formatEvent(event))

    globalLogPublisher.addObserver(log)
    try:
        yield reactor
    finally:
        reactor.callFromThread(reactor.stop)
        thread.join()
        # Twisted leaves both open, because its reactors live as long as the process.
        reactor.waker.connectionLost(None)
        if (poller := getattr(reactor, "_poller", None)) is not None:
            poller.close()
        globalLogPublisher.removeObserver(log)
