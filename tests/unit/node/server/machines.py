"""Machines on the in-memory network whose node can crash, or be replaced by another process on the same ports."""

from __future__ import annotations

import random
from collections.abc import Callable
from types import SimpleNamespace
from weakref import WeakSet

from msgspec.structs import replace
from twisted.internet.address import IPv4Address
from twisted.internet.defer import succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import DatagramProtocol, ServerFactory
from twisted.internet.task import Clock

from pico.config.server import ServerConfig
from pico.node.parent.messages import Briefing
from pico.node.server.node import make_server
from pico.node.server.service import NodeService
from pico.testing import MemoryHost, MemoryPipe
from tests.unit.node.server.network import GOSSIP, Network
from tests.unit.node.tokens.signed_tokens import NOW


class Process(MemoryHost):
    """The reactor of one process. Its configured ports receive nothing until its machine hands them over."""

    service: NodeService
    config: ServerConfig
    gossip: DatagramProtocol

    def __init__(self, host: MemoryHost) -> None:
        super().__init__(host.network, host.name, host.address)
        self._clock = host.network.clock
        self._calls: WeakSet[IDelayedCall] = WeakSet()
        self._host = host
        self._first_end: ServerFactory | None = None
        self.find, self.free_port = host.find, host.free_port

    def callLater(self, delay: float, function: Callable[..., object], *args: object) -> IDelayedCall:
        call = self._clock.callLater(delay, function, *args)
        self._calls.add(call)
        return call

    def crash(self) -> None:
        """Move all timers to a clock that stands still, so that the node writes no more files."""
        running, self._clock = self._clock, Clock()
        for call in [each for each in running.calls if each in self._calls]:
            running.calls.remove(call)
            self._clock.calls.append(call)
            call.canceller = self._clock.calls.remove

    def listenTCP(self, port: int, factory: ServerFactory, backlog: int = 50, interface: str = "") -> object:
        return (super() if port else self._host).listenTCP(port, factory, backlog, interface)

    def listenUDP(self, port: int, protocol: DatagramProtocol, interface: str = "", max_size: int = 8192) -> object:
        if port != GOSSIP:
            return self._host.listenUDP(port, protocol, interface, max_size)
        shared = self._host.datagram_ports[GOSSIP]
        own_copy = SimpleNamespace(write=shared.write, getHost=shared.getHost, stopListening=lambda: succeed(None))
        self.gossip = protocol
        protocol.makeConnection(own_copy)
        return own_copy

    def adoptStreamConnection(self, descriptor: int, family: int, factory: ServerFactory) -> None:  # noqa: N802
        """Connect the two ends of a socket pair in memory, as the agent of an SSH client needs it."""
        if self._first_end is None:
            self._first_end = factory
            return
        first, self._first_end = self._first_end, None
        address = IPv4Address("TCP", self.address, self.free_port())
        pipe = MemoryPipe(left_address=address, right_address=address)
        self.network.pipes.append(pipe)
        pipe.connect(first.buildProtocol(address), factory.buildProtocol(address))


class Machine(DatagramProtocol):
    """A host with one node, which does for its processes what the parent process does.

    :ivar processes: all processes since the last crash; the last one has the ports.
    """

    noisy = False

    def __init__(self, net: Network, name: str, config: ServerConfig) -> None:
        self.name = name
        self.processes: list[Process] = []
        self._net = net
        self._host = net.host(name)
        self.config = config
        self._starts = 0

    def datagramReceived(self, datagram: bytes, address: tuple[str, int]) -> None:
        if self.processes:
            self.processes[-1].gossip.datagramReceived(datagram, address)

    def start(self) -> None:
        """Start the node, which finds the state directory as the last one has left it."""
        self._host.listenUDP(GOSSIP, self, maxPacketSize=65536)
        self._hand_over(self._spawn(""))

    def crash(self) -> None:
        """End all processes without a shutdown."""
        for process in self.processes:
            process.crash()
        self.processes.clear()
        self._host.ports.clear()
        self._net.kill(self.name)

    def stop(self) -> None:
        """Shut the node down, and wait until its process has ended."""
        stopped = self.processes[-1].service.stopService()
        self._wait(lambda: stopped.called)
        self.crash()

    def replace(self) -> None:
        """Hand the ports to a new process. The previous one keeps the connections that cannot move."""
        previous = self.processes[-1].service
        process = self._spawn(str(previous.process_port))
        self._wait(lambda: process.service.when_ready().called)
        self._hand_over(process)
        previous.retire()
        previous.stopService()

    def reload(self, **changes: object) -> None:
        """Change settings in all processes that still run."""
        self.config = replace(self.config, **changes)
        for process in self.processes:
            process.service.reloader.apply(replace(process.config, **changes))

    def _spawn(self, previous_port: str) -> Process:
        self._starts += 1
        process, node_id = Process(self._host), f"{self.name}{self._starts}"
        process.config = replace(self.config, cluster=replace(self.config.cluster, node_id=node_id))
        process.service = make_server(
            process.config,
            process,
            clock=process,
            rng=random.Random(node_id),
            wall_time=lambda: NOW + process.seconds(),
            briefing=Briefing("", 0, f"secret of {self.name}", previous_port, replaces=bool(previous_port)),
        )
        process.service.privilegedStartService()
        process.service.startService()
        return process

    def _hand_over(self, process: Process) -> None:
        self.processes.append(process)
        self._host.ports.update(process.ports)
        self._wait(lambda: process.service.when_ready().called)
        self._host.ports.update(process.ports)  # Some ports open only when the node has joined the others.
        process.service.take_over()

    def _wait(self, is_done: Callable[[], bool]) -> None:
        for _ in range(120):
            self._net.pump()
            if is_done():
                return
            self._net.advance(0.5)
        raise AssertionError(f"the node on {self.name} has not started or stopped within a minute")
