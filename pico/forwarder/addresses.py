"""The gateway's local addresses, each of which leads to one endpoint.

A pool of database connections keeps an address for weeks, while the gateway restarts and may lose its files. A driver
sends its password to whatever answers, so an address must never lead to another endpoint later. Therefore addresses are
not assigned, but derived from the nodes' URLs, the tenant and the endpoint, and a collision is refused.

Without its files, the gateway cannot know that an address was another name's. That has to be rare, so there are as many
addresses as possible: 5.4e11.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Iterator, Sequence
from functools import partial
from hashlib import sha256
from math import inf
from pathlib import Path
from typing import Final, cast

from twisted.internet.defer import Deferred, gatherResults, succeed
from twisted.internet.interfaces import (
    IAddress,
    IDelayedCall,
    IHalfCloseableProtocol,
    IListeningPort,
    IProtocol,
    IReactorTCP,
    ITransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.base.names import EndpointKey, split_name
from pico.base.state_files import json_file
from pico.config.addresses import Address
from pico.dialing.bound_name import BoundName
from pico.errors import ListenError, RemoteProtocolError, RequestError, Unavailable
from pico.forwarder.browsers import is_browser_stream
from pico.forwarder.ports import ForwardedPort, LocalConnection, errno_of
from pico.forwarder.web import ForwardedWebPort, Nodes
from pico.net.early_data import EarlyData
from pico.net.http.transport import IStreamTransport
from pico.net.splice import SpliceEnd
from pico.tunnel.handshake import DialError

_log: Final = Logger(namespace="forwarder")

#: The ports of addresses. No other program can listen on all interfaces at a port that an address has. Servers avoid
#: these ports anyway, because Linux uses most of them for outgoing connections.
PORTS: Final = range(32_768, 65_536)

#: The ports of the addresses that version 0.4.0 has opened. They stay open, but no other endpoint gets such an address.
FORMER_PORTS: Final = range(20_000, 22_000)

#: The end of the name of the file that remembers the open addresses, for each range of ports.
_FILE_SUFFIXES: Final = {FORMER_PORTS: ".json", PORTS: ".2.json"}

#: The number of addresses that are tried for an endpoint, in case other programs have their ports.
_CANDIDATES: Final = 4

#: Seconds for which changes are gathered before they are saved, and for which an endpoint is known to speak HTTP.
_SAVE_DELAY: Final = 0.5
_HTTP_MEMORY: Final = 60.0


def derive_addresses(urls: Sequence[str], key: EndpointKey, ports: range = PORTS) -> Iterator[Address]:
    """Yield the addresses that an endpoint may have, the preferred one first. None of them begins with 127.0."""
    for number in range(_CANDIDATES):
        digest = sha256(json.dumps([sorted(urls), key.tenant, key.endpoint, number]).encode()).digest()
        first, second, third, port = (int.from_bytes(digest[start : start + 8]) for start in (0, 8, 16, 24))
        yield Address(f"127.{1 + first % 254}.{second % 256}.{1 + third % 254}", ports[port % len(ports)])


class AddressBook:
    """Opens and closes addresses, and opens them again after a restart."""

    def __init__(self, nodes: Nodes, limit: int, stem: Path | None, reactor: IReactorTCP) -> None:
        """:param stem: the beginning of the paths of the files that remember the names of the open addresses."""
        self._nodes = nodes
        self._limit = limit
        suffixes = _FILE_SUFFIXES if stem is not None else {}
        self._files = {ports: json_file(Path(f"{stem}{suffix}"), list[str]) for ports, suffix in suffixes.items()}
        self._reactor = reactor
        self._ports: dict[EndpointKey, tuple[_AddressPort, IListeningPort]] = {}
        self._keys: dict[Address, EndpointKey] = {}
        #: The remembered names that could not be opened at the start, with their ports. The next start tries again.
        self._unopened: dict[str, range] = {}
        self._saving: IDelayedCall | None = None

    @property
    def addresses(self) -> dict[str, Address]:
        """The open addresses, by the names of their endpoints."""
        return {key.name: port.address for key, (port, _) in self._ports.items()}

    def start(self) -> None:
        remembered: dict[str, range] = {}
        for ports, file in self._files.items():
            try:
                remembered |= dict.fromkeys(file.read() or (), ports)
            except OSError as error:
                _log.warn("cannot read the remembered addresses: {reason}", reason=str(error))
        for name, ports in remembered.items():
            try:
                self._open(split_name(name), ports)
            except RequestError as error:
                self._unopened[name] = ports
                _log.warn("{name}: {reason}", name=name, reason=error.detail)

    def close_idle(self) -> int:
        """Close the idle HTTP connections of all addresses, and return the number of open connections."""
        return sum(port.close_idle() for port, _ in self._ports.values())

    def stop(self) -> Deferred[None]:
        if self._saving is not None:
            self._saving.cancel()
            self._save()
        return gatherResults([self._close(key) for key in list(self._ports)]).addCallback(lambda _: None)

    def open(self, key: EndpointKey) -> Address:
        """Return the address of an endpoint, and open it if necessary.

        :raises RequestError: it cannot be opened.
        """
        if key not in self._ports:
            self._open(key, PORTS)
            self._changed(key)
        return self._ports[key][0].address

    def close(self, key: EndpointKey) -> bool:
        """Close the address of an endpoint and its connections, and return whether it was open."""
        self._changed(key)
        if key not in self._ports:
            return False
        self._close(key)
        return True

    def _open(self, key: EndpointKey, ports: range) -> None:
        if len(self._ports) >= self._limit:
            detail = f"{self._limit} addresses are open; close one with DELETE, or raise gateway.max_addresses"
            raise RemoteProtocolError(409, "too many addresses", detail)
        detail = ""
        for address in derive_addresses(self._nodes.urls, key, ports):
            if self._keys.get(address) == key:  # Its port is still bound, so the next candidate would be chosen.
                raise Unavailable("address is closing", "another request has just closed it; ask again")
            if address in self._keys:
                detail = f"its address belongs to {self._keys[address].name}; use pico forward tcp for one of them"
                raise RemoteProtocolError(409, "address collision", detail)
            port = _AddressPort(self._nodes, key, address)
            try:
                self._ports[key] = (port, port.listen(self._reactor))
                self._keys[address] = key
            except ListenError as error:
                detail = str(error)
                if errno_of(error) == errno.EADDRNOTAVAIL:
                    detail = "this system has only 127.0.0.1; choose a port with pico forward tcp instead"
                if errno_of(error) != errno.EADDRINUSE:
                    break
            else:
                return
        raise Unavailable("cannot listen", detail)

    def _close(self, key: EndpointKey) -> Deferred[EndpointKey]:
        port, listening = self._ports.pop(key)
        closing = listening.stopListening() or succeed(None)
        port.close()
        return closing.addCallback(lambda _: self._keys.pop(port.address))

    def _changed(self, key: EndpointKey) -> None:
        self._unopened.pop(key.name, None)
        if self._saving is None:
            self._saving = self._nodes.deadlines.clock.callLater(_SAVE_DELAY, self._save)

    def _save(self) -> None:
        self._saving = None
        for ports, file in self._files.items():
            names = [name for name, address in self.addresses.items() if address.port in ports]
            names += [name for name, former in self._unopened.items() if former == ports]
            if names or file.path.exists():
                consequence = "programs have to ask for their addresses again after a restart"
                file.save(partial(_replace_with, sorted(names)), consequence)


def _replace_with(names: list[str], former: list[str] | None) -> list[str]:
    return names


class _AddressPort(ForwardedPort):
    """An address, which leads to a TCP or an HTTP endpoint.

    :ivar http_until: until when connections are served as HTTP, without trying TCP first.
    """

    def __init__(self, nodes: Nodes, key: EndpointKey, address: Address) -> None:
        self._bound = BoundName(key.name, is_complete=True)
        super().__init__(nodes.endpoint(self._bound), address)
        self.http_until = -inf
        self._nodes = nodes
        self._web: ForwardedWebPort | None = None
        self._is_closed = False

    def serve_http(self) -> IProtocol:
        self._web = self._web or ForwardedWebPort(self._nodes, self._bound, self.address)
        return self._web.buildProtocol(None)

    def learn_http(self) -> None:
        self.http_until = self._nodes.deadlines.clock.seconds() + _HTTP_MEMORY

    def close_idle(self) -> int:
        return len(self.open) + (self._web.close_idle() if self._web is not None else 0)

    def close(self) -> None:
        self._is_closed = True
        self.drop()
        if self._web is not None:
            self._web.drop()

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:  # type: ignore[override]  # Twisted allows None
        if self._is_closed:
            return None
        is_http = self._nodes.deadlines.clock.seconds() < self.http_until
        if is_http:
            return cast(Protocol, self.serve_http())
        return _AddressConnection(self)


class _AddressConnection(LocalConnection):
    _port: _AddressPort

    def _may_send(self, received: bytes) -> bool:
        return is_browser_stream(received) is False

    def _client_side(self, early: EarlyData) -> IProtocol:
        if early.sent:
            return super()._client_side(early)
        return cast(IProtocol, _NoBrowser(self._splice.left, self._port.name))

    def _failed(self, reason: Failure) -> None:
        is_http = isinstance(reason.value, DialError) and reason.value.is_for_other_protocol
        if not is_http or cast(EarlyData, self._early).sent:
            super()._failed(reason)
            return
        del self._port.open[self]
        self._port.learn_http()
        self._take_early().hand_over(self._port.serve_http())


@implementer(IHalfCloseableProtocol)
class _NoBrowser(Protocol):
    """Reads the beginning of a connection, and drops it if a browser sends a request. Any page can work out an address,
    and some services carry out the lines of a request that they do not understand.
    """

    transport: IStreamTransport

    def __init__(self, end: SpliceEnd, name: str) -> None:
        self._end = end
        self._name = name
        self._start = b""

    def connectionMade(self) -> None:
        self._end.makeConnection(cast(ITransport, self.transport))

    def dataReceived(self, data: bytes) -> None:
        self._start += data
        is_browser = is_browser_stream(self._start)
        if is_browser:
            _log.warn(
                "{name}: a browser has tried to use this address; web pages need the gateway's port", name=self._name
            )
            self.transport.abortConnection()
        elif is_browser is not None:
            self._step_aside()

    def _step_aside(self) -> None:
        self.transport.protocol = cast(IProtocol, self._end)
        if self._start:
            self._end.dataReceived(self._start)

    def readConnectionLost(self) -> None:
        self._step_aside()
        self._end.readConnectionLost()

    def writeConnectionLost(self) -> None:
        """Required by the interface."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._end.connectionLost(reason)
