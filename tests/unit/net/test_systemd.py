"""Tests for :mod:`pico.net.process`."""

from __future__ import annotations

import os
import socket
import tempfile
from pathlib import Path

from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed
from twisted.internet.protocol import ServerFactory
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.systemd import (
    InheritedDescriptor,
    Supervision,
    message_of,
    parse_descriptors,
    parse_supervision,
    take_variables,
)
from pico.errors import ListenError
from pico.net.listening import adopt_tcp
from pico.net.supervisor import STATUS_INTERVAL, STOPPING_INTERVAL, Supervised, SupervisorSocket, inherited_sockets
from tests.unit.net.fakes import FakeNotifier


class VariableTests(SynchronousTestCase):
    def test_variables_are_removed_from_the_environment(self) -> None:
        environ = {"NOTIFY_SOCKET": "/n", "LISTEN_PID": "1", "PATH": "/bin", "WATCHDOG_USEC": "5"}
        taken = take_variables(environ)
        self.assertEqual(environ, {"PATH": "/bin"})
        self.assertEqual(taken, {"NOTIFY_SOCKET": "/n", "LISTEN_PID": "1", "WATCHDOG_USEC": "5"})

    def test_notification_variables_are_parsed(self) -> None:
        for variables, expected in (
            ({}, Supervision()),
            ({"NOTIFY_SOCKET": "@n"}, Supervision("@n")),
            ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "30000000"}, Supervision("/n", 30.0)),
            ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "500000", "WATCHDOG_PID": "7"}, Supervision("/n", 0.5)),
            ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "500000", "WATCHDOG_PID": "8"}, Supervision("/n")),
            ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "often"}, Supervision("/n")),
            ({"NOTIFY_SOCKET": "/n", "WATCHDOG_USEC": "-1"}, Supervision("/n")),
            ({"WATCHDOG_USEC": "30000000"}, Supervision()),
        ):
            self.assertEqual(parse_supervision(variables, 7), expected, variables)

    def test_descriptors_are_numbered_from_three_and_named(self) -> None:
        for variables, expected in (
            ({}, []),
            ({"LISTEN_PID": "7"}, []),
            ({"LISTEN_PID": "7", "LISTEN_FDS": "0"}, []),
            (
                {"LISTEN_PID": "7", "LISTEN_FDS": "2", "LISTEN_FDNAMES": "proxy:admin"},
                [InheritedDescriptor("proxy", 3), InheritedDescriptor("admin", 4)],
            ),
            ({"LISTEN_PID": "7", "LISTEN_FDS": "1"}, [InheritedDescriptor("unknown", 3)]),
            ({"LISTEN_PID": "8", "LISTEN_FDS": "1", "LISTEN_FDNAMES": "proxy"}, []),
            ({"LISTEN_FDS": "1", "LISTEN_FDNAMES": "proxy"}, []),
        ):
            self.assertEqual(list(parse_descriptors(variables, 7)), expected, variables)

    def test_invalid_descriptor_variables_are_errors(self) -> None:
        for variables, expected in (
            ({"LISTEN_FDS": "two"}, "LISTEN_FDS=two is not a number of sockets"),
            ({"LISTEN_FDS": "-1"}, "LISTEN_FDS=-1 is not a number of sockets"),
            ({"LISTEN_FDS": ""}, "LISTEN_FDS= is not a number of sockets"),
            ({"LISTEN_FDS": "2", "LISTEN_FDNAMES": "proxy"}, "LISTEN_FDNAMES has 1 names for 2 sockets"),
        ):
            with self.assertRaises(ListenError) as caught:
                parse_descriptors({"LISTEN_PID": "7", **variables}, 7)
            self.assertEqual(str(caught.exception), expected)

    def test_notification_has_one_line_per_field(self) -> None:
        self.assertEqual(message_of({"READY": "1", "STATUS": "a\nb  c"}), b"READY=1\nSTATUS=a b c")


class InheritedTests(SynchronousTestCase):
    def passed(self, made: socket.socket, name: str = "proxy") -> InheritedDescriptor:
        """Detach a socket, as if it were inherited."""
        self.addCleanup(_close, made.fileno())
        return InheritedDescriptor(name, made.detach())

    def listening(self) -> socket.socket:
        made = socket.create_server(("127.0.0.1", 0))
        made.set_inheritable(True)
        return made

    def test_sockets_are_returned_by_name_and_not_inherited_further(self) -> None:
        descriptors = [self.passed(self.listening(), name) for name in ("proxy", "admin", "proxy")]
        taken = inherited_sockets(descriptors, ("proxy", "upstream", "admin"))
        self.assertEqual([each.fileno() for each in taken["proxy"]], [descriptors[0].number, descriptors[2].number])
        self.assertEqual([each.fileno() for each in taken["admin"]], [descriptors[1].number])
        for each in (*taken["proxy"], *taken["admin"]):
            self.assertFalse(each.get_inheritable())
            self.assertFalse(each.getblocking())
            each.close()

    def refusal(self, *descriptors: InheritedDescriptor) -> str:
        """The error for invalid descriptors."""
        with self.assertRaises(ListenError) as caught:
            inherited_sockets(descriptors, ("proxy", "admin"))
        return str(caught.exception)

    def test_unknown_name_is_an_error_and_closes_the_other_sockets(self) -> None:
        good = self.passed(self.listening())
        self.assertEqual(
            self.refusal(good, self.passed(self.listening(), "pico-proxy.socket")),
            'unknown name "pico-proxy.socket" of an inherited socket: FileDescriptorName= must be one of proxy, admin',
        )
        self.assertRaises(OSError, os.fstat, good.number)

    def test_descriptor_that_is_not_a_listening_tcp_socket_is_an_error(self) -> None:
        made = os.open(os.devnull, os.O_RDONLY)
        self.addCleanup(_close, made)
        self.assertEqual(
            self.refusal(InheritedDescriptor("proxy", made)),
            f'the inherited descriptor {made} ("proxy") is not a socket',
        )
        self.assertIn("bad file descriptor", self.refusal(InheritedDescriptor("proxy", 9999)).lower())
        udp = self.passed(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        self.assertIn("is not a TCP socket", self.refusal(udp))
        local, other = socket.socketpair(socket.AF_UNIX)
        self.addCleanup(other.close)
        self.assertIn("is not a TCP socket", self.refusal(self.passed(local)))
        self.assertIn("does not listen", self.refusal(self.passed(socket.socket())))

    def test_other_reactor_adopts_the_descriptor_itself(self) -> None:
        reactor = MemoryReactorClock()
        listening = self.listening()
        factory = ServerFactory()
        adopt_tcp(reactor, listening, factory)
        ((_, family, adopted),) = reactor.adoptedPorts
        self.assertEqual((family, adopted), (socket.AF_INET, factory))
        self.assertEqual(listening.fileno(), -1)


class NotifierTests(SynchronousTestCase):
    def receiver(self, address: str) -> socket.socket:
        made = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(made.close)
        made.bind(address)
        made.setblocking(False)
        return made

    def test_notifications_reach_paths_and_abstract_addresses(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            path = str(Path(directory) / "notify")
            abstract = f"pico-test-{os.getpid()}"
            for address, bound in ((path, path), ("@" + abstract, "\0" + abstract)):
                receiver = self.receiver(bound)
                notifier = SupervisorSocket(address)
                notifier.send(timeout=1.0, READY="1", STATUS="two words")
                self.assertEqual(receiver.recv(1000), b"READY=1\nSTATUS=two words")
                notifier.close()

    def test_missing_or_slow_supervisor_is_ignored(self) -> None:
        abstract = f"pico-test-full-{os.getpid()}"
        self.receiver("\0" + abstract)
        for address in ("/nonexistent/notify", "@" + abstract):
            notifier = SupervisorSocket(address)
            for _ in range(2000):
                notifier.send(WATCHDOG="1")
            notifier.close()


class Slow(Service):
    """A service that starts and stops when the test says so."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.ready: Deferred[None] = Deferred()
        self.stopping: Deferred[None] = Deferred()
        self.status = "0 tunnels"

    def privilegedStartService(self) -> None:
        self.calls.append("privileged")

    def startService(self) -> None:
        self.calls.append("start")

    def stopService(self) -> Deferred[None]:
        self.calls.append("stop")
        return self.stopping


class SupervisedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.service = Slow()
        self.notifier = FakeNotifier()

    def supervised(self, watchdog: float = 0.0) -> Supervised:
        return Supervised(
            self.service,
            self.notifier,
            clock=self.clock,
            status=lambda: self.service.status,
            when_ready=lambda: self.service.ready,
            watchdog=watchdog,
        )

    def test_supervisor_is_notified_from_start_to_stop(self) -> None:
        watched = self.supervised()
        watched.privilegedStartService()
        watched.startService()
        self.assertEqual(self.service.calls, ["privileged", "start"])
        self.service.ready.callback(None)
        self.assertEqual(self.notifier.take(), [])
        self.clock.advance(0)
        self.assertIn({"READY": "1", "STATUS": "0 tunnels"}, self.notifier.take())
        self.clock.advance(STATUS_INTERVAL * 3)
        self.assertEqual(self.notifier.take(), [])
        self.service.status = "1 tunnel"
        self.clock.advance(STATUS_INTERVAL)
        self.assertEqual(self.notifier.take(), [{"STATUS": "1 tunnel"}])

        self.service.status = "draining: 2 requests left"
        stopped = watched.stopService()
        self.assertEqual(self.notifier.take(), [{"STOPPING": "1"}, {"STATUS": "draining: 2 requests left"}])
        self.service.status = "draining: 1 request left"
        self.clock.advance(STOPPING_INTERVAL)
        self.assertEqual(self.notifier.take(), [{"STATUS": "draining: 1 request left"}])
        self.assertNoResult(stopped)
        self.service.stopping.callback(None)
        self.successResultOf(stopped)
        self.assertTrue(self.notifier.closed)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_watchdog_is_notified_twice_per_interval(self) -> None:
        watched = self.supervised(watchdog=4.0)
        watched.startService()
        self.clock.advance(0)
        self.notifier.take()
        for _ in range(3):
            self.clock.advance(2)
            self.assertIn({"WATCHDOG": "1"}, self.notifier.take())
        self.service.ready.callback(None)
        stopped = watched.stopService()
        self.notifier.take()
        self.clock.pump([0.5] * 4)
        self.assertIn({"WATCHDOG": "1"}, self.notifier.take())
        self.service.stopping.callback(None)
        self.successResultOf(stopped)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_service_stopped_early_is_never_reported_as_ready(self) -> None:
        watched = self.supervised()
        watched.startService()
        stopped = watched.stopService()
        self.clock.advance(0)
        self.service.ready.callback(None)
        self.service.stopping.callback(None)
        self.successResultOf(stopped)
        self.assertEqual(self.notifier.take(), [{"STOPPING": "1"}])

    def test_failure_to_stop_is_passed_on(self) -> None:
        watched = self.supervised()
        self.service.ready = succeed(None)
        watched.startService()
        self.clock.advance(0)
        stopped = watched.stopService()
        self.service.stopping.errback(ListenError("no"))
        self.failureResultOf(stopped, ListenError)
        self.assertTrue(self.notifier.closed)


def _close(number: int) -> None:
    try:
        os.close(number)
    except OSError:
        pass
