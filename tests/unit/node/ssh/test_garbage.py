"""An SSH session must not leave reference cycles, because the garbage collector runs rarely in a node."""

from __future__ import annotations

import gc
from collections.abc import Callable, Collection

from twisted.internet.address import IPv4Address
from twisted.trial.unittest import SynchronousTestCase

from pico.testing import MemoryPipe, RecordingProtocol
from tests.unit.node.ssh.clients import OK, Client, Login, Session, SSHNetwork

#: The packages whose objects must not be part of a cycle.
PACKAGES = ("pico.node.ssh", "pico.tunnel", "pico.wire", "pico.agent", "pico.client", "pico.auth", "pico.access")


class RecordingNetwork(SSHNetwork):
    """Remembers all connections, including those that have been closed."""

    def __init__(self, login: Login | None = None) -> None:
        self.all_pipes: list[MemoryPipe] = []
        super().__init__(login=login)

    def _make_pipe(self, left: IPv4Address, right: IPv4Address) -> MemoryPipe:
        self.all_pipes.append(super()._make_pipe(left, right))
        return self.all_pipes[-1]


def served(network: SSHNetwork, session: Session | None) -> Client:
    """Connect a client that completes one request and has another one in flight."""
    client = network.forward(session=session)
    network.request()
    for service in client.connection.services:
        service.write(OK)
    network.pump()
    network.request()
    return client


#: The states in which a client can be when its connection ends.
SESSIONS: dict[str, Callable[[SSHNetwork], Client]] = {
    "without a session": lambda network: served(network, None),
    "with a terminal": lambda network: served(network, Session("", terminal=True)),
    "with a password": lambda network: served(network, Session("password", terminal=True)),
    "with access requests": lambda network: served(network, Session("ask", terminal=True)),
    "with a filter": lambda network: served(network, Session("password --cors https://a.example", terminal=True)),
    "with a TCP port": lambda network: network.forward(session=Session("tcp", terminal=False)),
    "with invalid arguments": lambda network: network.forward(session=Session("nonsense", terminal=True)),
    "without a port": lambda network: network.connect(Client()),
}


def is_in_cycle(start: object, garbage: Collection[int]) -> bool:
    """Return whether an object refers to itself through other garbage, which is given by its IDs."""
    seen: set[int] = set()
    pending = [start]
    while pending:
        found = [each for each in gc.get_referents(pending.pop()) if id(each) in garbage and id(each) not in seen]
        seen.update(map(id, found))
        pending += found
    return id(start) in seen


class GarbageTests(SynchronousTestCase):
    def setUp(self) -> None:
        gc.freeze()  # hides what earlier tests have left
        self.addCleanup(gc.unfreeze)
        gc.disable()
        self.addCleanup(gc.enable)

    def cycles_after(self, network: RecordingNetwork, connect: Callable[[SSHNetwork], Client]) -> set[str]:
        """Run a session, and return the names of the classes whose instances it leaves in reference cycles."""
        connect(network).transport.loseConnection()
        network.advance(60)
        network.node.tunnels.clear()
        while network.all_pipes:
            pipe = network.all_pipes.pop()
            # Unlike real transports, these keep their protocol.
            self.assertTrue(pipe.closed)
            pipe.left.protocol = pipe.right.protocol = RecordingProtocol()
        gc.set_debug(gc.DEBUG_SAVEALL)
        try:
            gc.collect()
            garbage = {id(each): each for each in gc.garbage}
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
        classes = {type(each) for each in garbage.values() if is_in_cycle(each, garbage)}
        return {f"{each.__module__}.{each.__name__}" for each in classes}

    def assert_no_cycles(self, network: RecordingNetwork, connect: Callable[[SSHNetwork], Client]) -> None:
        gc.collect()
        found = self.cycles_after(network, connect)
        self.assertEqual(sorted(name for name in found if name.startswith(PACKAGES)), [])

    def test_ended_session_leaves_no_cycles(self) -> None:
        for name, connect in SESSIONS.items():
            with self.subTest(name):
                self.assert_no_cycles(RecordingNetwork(), connect)

    def test_refused_login_leaves_no_cycles(self) -> None:
        network = RecordingNetwork(Login(open_to_all=False))
        self.assert_no_cycles(network, lambda network: network.connect(Client(passwords=[b"wrong"])))
