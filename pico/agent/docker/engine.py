"""A read-only client for the Docker Engine API, which Podman offers too.

It sends only GET requests, to ``/events``, ``/containers``, ``/images`` and ``/info``. A socket proxy may refuse all
others, and ``/info`` too.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from math import inf
from typing import Annotated, Final, TypeVar, cast
from urllib.parse import quote

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IReactorTCP,
    IReactorTime,
    IStreamClientEndpoint,
    ITransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import URI, Agent
from twisted.web.iweb import IAgentEndpointFactory, IResponse
from zope.interface import implementer

from pico.agent.docker.labels import ENDPOINT, own_keys
from pico.agent.docker.machine import AgentMachine, CheckedImages
from pico.agent.docker.plan import LOCAL, Container, EngineLocation
from pico.errors import PicoError, describe_error
from pico.net.web_client import Document, WebClient

#: Seconds that the engine has for each response.
TIMEOUT: Final = 10.0

#: Seconds until a container whose inspection has timed out is inspected again, which delays all other containers.
HUNG_INTERVAL: Final = 120.0

#: The maximum size of a response, and of one event, in bytes.
MAX_RESPONSE: Final = 64 * 1024 * 1024
MAX_EVENT: Final = 4 * 1024 * 1024

_LIST: Final = "/containers/json?all=1&filters=" + quote(f'{{"label":["{ENDPOINT}"]}}')
_EVENTS: Final = "/events?filters=" + quote('{"type":["container","network"]}')

#: The states in which a container has processes and an address.
_RUNNING: Final = ("running", "paused")

#: IDs become part of URLs.
_Id = Annotated[str, msgspec.Meta(pattern=r"\A(?:sha256:)?[0-9a-f]{12,64}\Z")]
_Document = TypeVar("_Document")


class _Object(msgspec.Struct, frozen=True, rename="pascal"):
    """The base class of the JSON objects in Docker API responses. Only declared fields are decoded, so others, such as
    a container's environment, are never kept.
    """


class _Network(_Object, frozen=True):
    ipv4: str = msgspec.field(name="IPAddress", default="")
    ipv6: str = msgspec.field(name="GlobalIPv6Address", default="")


class _NetworkSettings(_Object, frozen=True):
    networks: dict[str, _Network] | None = None
    sandbox_key: str = ""


class _Summary(_Object, frozen=True):
    id: _Id
    state: str
    names: list[str] | None = None
    labels: dict[str, str] | None = None
    image: str = msgspec.field(name="ImageID", default="")
    status: str = ""
    network_settings: _NetworkSettings | None = None


class _Health(_Object, frozen=True):
    status: str = ""


class _State(_Object, frozen=True):
    status: str
    health: _Health | None = None
    healthcheck: _Health | None = None  # before Podman 4


class _Config(_Object, frozen=True):
    labels: dict[str, str] | None = None
    exposed_ports: dict[str, object] | None = None


class _HostConfig(_Object, frozen=True):
    network_mode: str


class _Details(_Object, frozen=True):
    state: _State
    config: _Config
    host_config: _HostConfig
    network_settings: _NetworkSettings


class _Image(_Object, frozen=True):
    config: _Config | None


class _Info(_Object, frozen=True):
    name: str = ""
    operating_system: str = ""
    security_options: list[str] | None = None


class _Actor(_Object, frozen=True):
    id: str = msgspec.field(name="ID", default="")
    attributes: dict[str, str] | None = None


class _Event(_Object, frozen=True):
    type: str = ""
    action: str = ""
    actor: _Actor = _Actor()


@attrs.frozen
class ContainerEvent:
    """A container has changed.

    :ivar is_labelled: whether the event shows the label ``pico.endpoint``. Events of networks show no labels.
    :ivar frees_address: whether the engine may now give the container's address to another container.
    """

    id: str
    is_labelled: bool
    frees_address: bool


class Engine:
    """Lists the labelled containers of one engine, and reports its events."""

    def __init__(
        self, endpoint: IStreamClientEndpoint, reactor: IReactorTCP, machine: AgentMachine, checked: CheckedImages
    ) -> None:
        self._checked = checked
        self._clock = IReactorTime(reactor)
        self._machine = machine
        self._client = WebClient(reactor, connect_timeout=TIMEOUT, max_body=MAX_RESPONSE, endpoint=endpoint)
        self._endpoint = _FixedEndpoint(endpoint)
        self._agent = Agent.usingEndpointFactory(reactor, self._endpoint)
        #: What ``/info`` has revealed; ``None`` until it has been answered.
        self._reported: EngineLocation | None = None
        #: The inspected containers, each with the part of the list's entry that would show a change, and the time
        #: until which the result is used.
        self._inspected: dict[str, tuple[object, float, Container]] = {}
        self._image_labels: dict[str, dict[str, str]] = {}

    async def subscribe(self, on_event: Callable[[ContainerEvent], None], on_end: Callable[[], None]) -> EventStream:
        """Open the stream of events.

        :raises PicoError: the engine has refused the request. Errors of the connection are raised as they are.
        """
        requesting = self._agent.request(b"GET", f"http://localhost{_EVENTS}".encode("ascii"))
        response: IResponse = await requesting.addTimeout(TIMEOUT, self._clock)
        stream = EventStream(on_event, on_end)
        response.deliverBody(cast(IProtocol, stream))
        if response.code != 200:
            stream.close()
            raise PicoError(_refusal(_EVENTS, response.code))
        self._inspected.clear()  # Events may have been missed.
        self._reported = None  # Another engine may answer now.
        return stream

    async def location(self) -> EngineLocation:
        """Find out where the engine runs, as seen from the agent. Call :meth:`subscribe` first.

        :raises PicoError: the engine has not answered, or its answer is invalid.
        """
        reported = self._reported = self._reported or await self._ask_location()
        location = reported or LOCAL
        own = self._machine.container
        details = await self._get(f"/containers/{own}/json", _Details) if own else None
        if details is not None:
            return attrs.evolve(location, is_remote=False, own_networks=set(details.network_settings.networks or ()))
        return attrs.evolve(location, is_remote=location.is_remote or not self._endpoint.is_local)

    async def _ask_location(self) -> EngineLocation | None:
        """Return what ``/info`` reveals; ``None`` if the connection closes twice, which is how some proxies refuse."""
        for _ in range(2):
            try:
                response = await self._request("/info")
            except PicoError:
                continue
            if 400 <= response.status < 500:
                info = _Info()
            else:
                info = _decode("/info", response, _Info)
            return EngineLocation(
                # The name reveals an engine whose socket is forwarded, for example by SSH.
                is_remote=info.name not in ("", self._machine.host_name()),
                is_isolated="name=rootless" in (info.security_options or ())
                or info.operating_system == "Docker Desktop",
            )
        return None

    async def containers(self, changed: Sequence[str] = ()) -> list[Container]:
        """Return all containers with the label ``pico.endpoint``, including the stopped containers.

        :param changed: the IDs of the containers that have had events since the last call.
        :raises PicoError: the engine has not answered, or its answer is invalid.
        """
        summaries = await self._get(_LIST, list[_Summary])
        if summaries is None:
            raise PicoError(_refusal(_LIST, 404))
        kept = {each.id for each in summaries}.difference(changed)
        images = {each.image for each in summaries}
        self._inspected = {key: value for key, value in self._inspected.items() if key in kept}
        if not images.issuperset(self._image_labels) or not self._image_labels:
            self._checked.keep_only(images)
        self._image_labels = {key: value for key, value in self._image_labels.items() if key in images}
        return [await self._describe(each) for each in summaries]

    async def _describe(self, summary: _Summary) -> Container:
        """Return the labels, addresses and state of a container from Docker's container list.

        A running container is also inspected, because Podman's list has a wrong network mode. That result is cached
        until the container changes. An error affects only this container, whose access rules still count.
        """
        signature = summary.state, summary.names, summary.network_settings, summary.status.partition("(")[2]
        known = self._inspected.get(summary.id)
        if known is not None and known[0] == signature and self._clock.seconds() < known[1]:
            return known[2]
        name = re.sub(r"[^\w.-]", "", min(summary.names or (), key=len, default=summary.id[:12]))
        found = Container(id=summary.id, name=name, labels=summary.labels or {}, running=summary.state in _RUNNING)
        try:
            image_labels = await self._labels_of(summary.image)
            found = attrs.evolve(found, image_labels=image_labels or {})
            details = await self._get(f"/containers/{summary.id}/json", _Details) if found.running else None
        except TimedOut:
            found = attrs.evolve(found, problem="the engine does not respond when it is inspected")
            self._inspected[summary.id] = signature, self._clock.seconds() + HUNG_INTERVAL, found
            return found
        except (PicoError, OSError) as error:
            return attrs.evolve(found, problem=f"the engine cannot inspect it: {describe_error(error)}")
        if details is None or details.state.status not in _RUNNING:
            return attrs.evolve(found, running=False)
        if image_labels is None:
            return attrs.evolve(found, problem="its image no longer exists, so it cannot be checked; recreate it")
        found = _with_details(found, details)
        self._inspected[summary.id] = signature, inf, found
        return found

    async def _labels_of(self, image: str) -> dict[str, str] | None:
        """Return the labels of an image; ``None`` if the image does not exist and has never passed the check."""
        if image not in self._image_labels:
            found = await self._get(f"/images/{quote(image, safe=':')}/json", _Image) if image else None
            if found is None and image not in self._checked:
                return None
            labels = self._image_labels[image] = (found.config.labels if found and found.config else None) or {}
            if not own_keys(labels):
                self._checked.add(image)
        return self._image_labels[image]

    async def _get(self, path: str, shape: type[_Document]) -> _Document | None:
        """Send a GET request to the Docker API, and return its JSON decoded as ``shape``; ``None`` for status 404."""
        response = await self._request(path)
        return None if response.status == 404 else _decode(path, response, shape)

    def _request(self, path: str) -> Deferred[Document]:
        requesting = Deferred.fromCoroutine(self._client.request("GET", f"http://localhost{path}"))
        return requesting.addTimeout(TIMEOUT, self._clock)


def _decode(path: str, response: Document, shape: type[_Document]) -> _Document:
    if response.status != 200:
        raise PicoError(_refusal(path, response.status))
    try:
        return msgspec.json.decode(response.body, type=shape)
    except ValueError as error:
        raise PicoError(f"its response to GET {path.partition('?')[0]} is invalid: {error}") from None


def _refusal(path: str, status: int) -> str:
    advice = "; a socket proxy must allow GET for /containers, /images and /events" if status == 403 else ""
    return f"it answers GET {path.partition('?')[0]} with status {status}{advice}"


def _with_details(container: Container, details: _Details) -> Container:
    health = (details.state.health or details.state.healthcheck or _Health()).status
    problem = "" if health in ("", "none", "healthy") else f"its health check reports {health!r}"
    ports = (re.fullmatch("([1-9][0-9]{0,4})(?:/tcp)?", each) for each in details.config.exposed_ports or ())
    return attrs.evolve(
        container,
        problem="it is paused" if details.state.status == "paused" else problem,
        # A rootless engine keeps its network namespaces in the user's runtime directory.
        is_rootless=details.network_settings.sandbox_key.startswith(("/run/user/", "/var/run/user/")),
        network_mode=details.host_config.network_mode,
        networks={name: each.ipv4 or each.ipv6 for name, each in (details.network_settings.networks or {}).items()},
        ports=sorted(int(found[1]) for found in ports if found is not None and int(found[1]) < 65_536),
    )


class EventStream(Protocol):
    """Receives the engine's events, which are JSON objects on separate lines.

    :ivar is_open: false once events may have been missed.
    """

    def __init__(self, on_event: Callable[[ContainerEvent], None], on_end: Callable[[], None]) -> None:
        self.is_open = True
        self._buffer = b""
        self._on_end = on_end
        self._on_event = on_event

    def close(self) -> None:
        """Close the connection without reporting its end."""
        if self.is_open:
            self.is_open = False
            cast(ITransport, self.transport).loseConnection()

    def dataReceived(self, data: bytes) -> None:
        if not self.is_open:
            return
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        try:
            events = [msgspec.json.decode(line, type=_Event) for line in lines if line.strip()]
        except ValueError:
            events = None
        if events is None or len(self._buffer) > MAX_EVENT:
            self.close()
            self._on_end()
            return
        for event in events:
            if not event.action.startswith("exec"):  # Each health check causes several of these events.
                attributes = event.actor.attributes or {}
                container = attributes.get("container", event.actor.id) if event.type == "network" else event.actor.id
                frees = event.action in ("die", "died", "disconnect")
                self._on_event(ContainerEvent(container, ENDPOINT in attributes, frees))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self.is_open:
            self.is_open = False
            self._on_end()


@implementer(IAgentEndpointFactory, IStreamClientEndpoint)
@attrs.define
class _FixedEndpoint:
    """Connects to the engine, whatever the URL is.

    :ivar is_local: whether the latest connection has stayed on this machine.
    """

    _endpoint: IStreamClientEndpoint
    is_local: bool = False

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:  # noqa: N802 - Twisted's name
        return self

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        return self._endpoint.connect(protocolFactory).addCallback(self._connected)

    def _connected(self, protocol: IProtocol) -> IProtocol:
        transport = cast(ITransport, cast(Protocol, protocol).transport)
        own, peer = (getattr(each, "host", "") for each in (transport.getHost(), transport.getPeer()))
        self.is_local = own == peer or peer.startswith("127.")
        return protocol
