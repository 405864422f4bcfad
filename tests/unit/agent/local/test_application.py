from __future__ import annotations

import socket
from collections.abc import Callable
from queue import SimpleQueue

from twisted.internet.address import UNIXAddress
from twisted.internet.error import ConnectionRefusedError as ConnectionRefused
from twisted.internet.interfaces import IProtocolFactory
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.apps.worker import Worker
from pico.agent.http.backend import ServiceBackend
from pico.agent.http.listener import LIMITS
from pico.agent.local.application import LocalApplication
from pico.net.deadlines import Deadlines
from pico.net.http1.client import HTTP1ClientProtocol
from pico.net.waiters import SingleProtocolFactory
from pico.testing import MemoryPipe
from pico.wire.http1.headers import HeaderCache
from tests.unit.net.http.intermediary import Peer


class _Reactor:
    """Connects the agent's ends in memory, and collects the calls of threads."""

    def __init__(self) -> None:
        self.calls: SimpleQueue[Callable[[], object]] = SimpleQueue()

    def adoptStreamConnection(self, fd: int, family: int, factory: IProtocolFactory) -> None:  # noqa: N802 - Twisted's
        protocol = factory.buildProtocol(UNIXAddress(None))
        assert protocol is not None
        MemoryPipe().connect(protocol, Peer())

    def callFromThread(self, call: Callable[..., object], *args: object) -> None:  # noqa: N802 - Twisted's
        self.calls.put(lambda: call(*args))


class _Program(Worker):
    """Ends when the test says so."""

    def __init__(self) -> None:
        self.finishing = False
        self.status: SimpleQueue[int] = SimpleQueue()
        self.taken = 0

    def wait_until_ready(self) -> bool:
        return True

    def take(self, connection: socket.socket) -> None:
        self.taken += 1

    def finish(self) -> None:
        self.finishing = True

    def wait(self) -> int:
        return self.status.get()


class ApplicationTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = _Reactor()
        self.first = _Program()
        self.statuses: list[int] = []
        self.application = LocalApplication("main:app", self.first, reactor=self.reactor, on_end=self.statuses.append)

    def connect(self) -> HTTP1ClientProtocol:
        deadlines, cache = Deadlines(Clock()), HeaderCache()
        backend = ServiceBackend(
            self.application, max_idle=1, idle_timeout=9.0, cache=cache, limits=LIMITS, deadlines=deadlines
        )
        client = HTTP1ClientProtocol(backend, cache=cache, limits=LIMITS)
        self.assertIs(self.successResultOf(self.application.connect(SingleProtocolFactory(client))), client)
        return client

    def end(self, program: _Program, status: int) -> None:
        program.status.put(status)
        self.reactor.calls.get(timeout=10.0)()

    def test_replaced_application_gets_no_more_requests(self) -> None:
        client, second = self.connect(), _Program()
        self.assertTrue(client.reusable)
        self.application.replace(second)
        self.assertEqual((client.reusable, self.first.finishing, second.finishing), (False, True, False))
        self.connect()
        self.assertEqual((self.first.taken, second.taken), (1, 1))
        stopped = self.application.stop()
        self.end(second, 0)
        self.assertNoResult(stopped)
        self.end(self.first, 0)
        self.successResultOf(stopped)
        self.assertEqual(self.statuses, [])

    def test_application_that_ends_by_itself_is_reported_and_refuses_connections(self) -> None:
        self.end(self.first, 3)
        self.assertEqual(self.statuses, [3])
        self.failureResultOf(self.application.connect(SingleProtocolFactory(Peer())), ConnectionRefused)
        self.successResultOf(self.application.stop())
