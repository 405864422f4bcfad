"""Protocols may fail in every callback, and call any method from it."""

from __future__ import annotations

from collections.abc import Callable

from pico.testing import RecordingProducer
from pico.tunnel.stream import HIGH_WATER, TunnelStream
from tests.unit.tunnel.sessions import HalfCloser, LoneSession, Recorder, StreamTestCase
from tests.unit.wire.yamux.sessions import W, data, fin, rst, syn, window


class Acting(Recorder):
    """Does something once, in one of its callbacks: "data", "read lost", "write lost" or "lost"."""

    def __init__(self, callback: str, act: Callable[[], object]) -> None:
        super().__init__()
        self._callback = callback
        self._act: Callable[[], object] | None = act

    def record(self, call: str) -> None:
        super().record(call)
        if call == self._callback and self._act is not None:
            act, self._act = self._act, None
            act()


class ActingHalfCloser(Acting, HalfCloser):
    pass


def fail() -> None:
    raise ZeroDivisionError


class FailureTests(StreamTestCase):
    """Each failure is logged, and costs the stream alone."""

    def assert_other_stream_works(self) -> None:
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        self.assertEqual(self.tunnel.session.streams, 1)
        self.tunnel.receive(data(4, b"alive"))
        self.assertEqual(self.other.received, b"alive")

    def connect(self, protocol: Recorder | None = None, *_: object) -> None:
        super().connect(protocol)
        self.other = self.tunnel.accepted()

    def test_protocol_fails(self) -> None:
        for callback, cause in (("data", data(2, b"a") + data(2, b"b")), ("read lost", fin(2)), ("lost", rst(2))):
            self.connect(ActingHalfCloser(callback, fail))
            self.tunnel.receive(cause)
            self.assertEqual(self.protocol.log[-1], "lost")
            self.assertEqual(self.tunnel.sent(), b"" if callback == "lost" else rst(2))
            self.assert_other_stream_works()

    def test_protocol_fails_after_half_close(self) -> None:
        self.connect(ActingHalfCloser("write lost", fail))
        self.stream.loseWriteConnection()
        self.tunnel.turn()
        self.assert_other_stream_works()

    def test_protocol_fails_with_held_data(self) -> None:
        self.connect(ActingHalfCloser("data", fail))
        self.stream.pauseProducing()
        self.tunnel.receive(data(2, b"a") + data(2, b"b"))
        self.stream.resumeProducing()
        self.assertEqual(self.tunnel.sent(), rst(2))
        self.assertEqual(self.protocol.log, ["made", "data", "lost"])
        self.assert_other_stream_works()

    def test_producer_fails(self) -> None:
        for method in ("pauseProducing", "resumeProducing"):
            self.connect()
            producer = RecordingProducer()
            self.patch(producer, method, fail)
            self.stream.registerProducer(producer, True)
            self.stream.write(b"x" * (W + HIGH_WATER + 1))
            self.tunnel.sent()
            self.tunnel.receive(window(2, W))
            self.assert_other_stream_works()

    def test_owner_fails_to_make_a_protocol(self) -> None:
        tunnel = LoneSession(serve=fail)
        tunnel.receive(syn(1) + syn(3))
        self.assertEqual(tunnel.sent(), rst(1) + rst(3))
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)


class ReentrancyTests(StreamTestCase):
    def test_any_method_may_be_called_from_any_callback(self) -> None:
        methods: list[Callable[[], object]] = [
            lambda: self.stream.write(b"x"),
            lambda: self.stream.loseConnection(),
            lambda: self.stream.abortConnection(),
            lambda: self.stream.loseWriteConnection(),
            lambda: self.stream.pauseProducing(),
            lambda: other.stream.write(b"x"),
            lambda: other.stream.loseConnection(),
            lambda: other.stream.abortConnection(),
            lambda: other.stream.pauseProducing(),
            lambda: other.stream.resumeProducing(),
            lambda: self.tunnel.open(),
            lambda: self.tunnel.session.go_away(),
            lambda: self.tunnel.session.close(),
            lambda: self.tunnel.session.abort(),
            lambda: self.tunnel.transport.abortConnection(),
        ]
        before = data(2, b"a") + data(4, b"b") + data(2, b"c") + fin(2) + data(4, b"d")
        after = fin(4) + syn(1)
        for number, method in enumerate(methods):
            for kind, callback in (
                (Acting, "data"),
                (Acting, "lost"),
                (ActingHalfCloser, "data"),
                (ActingHalfCloser, "read lost"),
                (ActingHalfCloser, "write lost"),
                (ActingHalfCloser, "lost"),
            ):
                self.connect(kind(callback, method))
                other = self.tunnel.accepted()
                if callback == "write lost":
                    self.stream.loseWriteConnection()
                    self.tunnel.turn()
                self.tunnel.receive(before + (b"" if callback == "write lost" else rst(2)) + after)
                for protocol in (self.protocol, other):
                    if protocol.lost is None:
                        # A stream that both sides have ended waits for its protocol, not for the tunnel.
                        protocol.stream.resumeProducing()
                self.tunnel.end()
                for protocol in (self.protocol, other):
                    self.assertEqual(protocol.log.count("lost"), 1, (number, callback, protocol.log))
                self.assertEqual(len(self.tunnel.closed), 1)

    def test_no_method_calls_the_protocol_or_producer_before_it_returns(self) -> None:
        methods: list[Callable[[TunnelStream], object]] = [
            lambda stream: stream.write(b"x" * 300_000),
            TunnelStream.loseConnection,
            TunnelStream.abortConnection,
            TunnelStream.loseWriteConnection,
            TunnelStream.pauseProducing,
            TunnelStream.resumeProducing,
            TunnelStream.stopProducing,
            TunnelStream.unregisterProducer,
        ]
        for first in methods:
            for received in (b"", data(2, b"x"), fin(2), data(2, b"x") + fin(2)):
                for second in methods:
                    self.connect()
                    producer = RecordingProducer()
                    self.stream.registerProducer(producer, True)
                    first(self.stream)
                    self.tunnel.receive(received)
                    before = [*self.protocol.log], [*producer.calls]
                    second(self.stream)
                    self.assertEqual((self.protocol.log, producer.calls), before)
                    self.tunnel.turn()
                    self.stream.resumeProducing()
                    self.tunnel.end()
                    self.assertEqual(self.protocol.log.count("lost"), 1)
