from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.net.http.client import FailureKind
from pico.tunnel.opening import FAILURES
from pico.tunnel.stream import TunnelStream
from pico.wire.link_streams import Answer, Kind, Preamble, Verdict, encode_answer, encode_preamble
from tests.unit.tunnel.fake_pool import FakePool
from tests.unit.tunnel.sessions import HalfCloser, SessionPair

PREAMBLE = Preamble(EndpointKey(DEFAULT_TENANT, "e"), Kind.TCP, "192.0.2.1:5")


class Pool(FakePool):
    """Opens streams with a preamble."""

    def __init__(self, pair: SessionPair) -> None:
        super().__init__(Clock())
        self.pair = pair

    def open_stream(self) -> TunnelStream:
        return self.pair.node.session.open_stream()

    def has_preamble(self, kind: Kind) -> bool:
        return True


class OpeningTests(SynchronousTestCase):
    preamble = PREAMBLE

    def setUp(self) -> None:
        self.pair = SessionPair()
        self.answers: list[FailureKind | None] = []
        self.client = HalfCloser()
        self.stream_pool = Pool(self.pair)
        self.stream_pool.open(self)
        self.pair.settle()
        self.service = self.pair.agent.served[-1]

    # StreamClient

    def stream_opened(self, stream: TunnelStream) -> None:
        self.answers.append(None)
        stream.attach(self.client)

    def early_data(self):
        return None

    def stream_refused(self, kind: FailureKind) -> None:
        self.answers.append(kind)

    def upstream_leaves(self) -> None:
        raise AssertionError("the session is open")

    def upstream_stalled(self) -> None:
        raise AssertionError("the session responds")

    def test_preamble_is_sent_first_and_the_answer_may_be_cut_anywhere(self) -> None:
        data = encode_answer(Answer(Verdict.ACCEPTED)) + b"220 mail"
        for cut in range(len(data) + 1):
            self.setUp()
            self.assertEqual(self.service.received, encode_preamble(PREAMBLE))
            for piece in (data[:cut], data[cut:]):
                self.service.stream.write(piece)
                self.pair.settle()
            self.assertEqual((self.answers, self.client.received), ([None], b"220 mail"), cut)
            self.client.stream.write(b"EHLO")
            self.pair.settle()
            self.assertEqual(self.service.received, encode_preamble(PREAMBLE) + b"EHLO")

    def test_refusal_is_reported_once(self) -> None:
        for verdict in set(Verdict) - {Verdict.ACCEPTED}:
            self.setUp()
            self.service.stream.write(encode_answer(Answer(verdict)) + b"more")
            self.service.stream.loseConnection()
            self.pair.settle()
            self.assertEqual((self.answers, self.client.log), ([FAILURES[verdict]], []))
            self.assertEqual(self.stream_pool.in_flight, 0)

    def test_end_without_an_answer_is_a_failure(self) -> None:
        for end in ("loseWriteConnection", "loseConnection", "abortConnection"):
            self.setUp()
            self.service.stream.write(encode_answer(Answer(Verdict.ACCEPTED))[:-1])
            getattr(self.service.stream, end)()
            self.pair.settle()
            self.assertEqual(self.answers, [FailureKind.UNREACHABLE], end)
        self.setUp()
        self.pair.agent.session.abort()
        self.pair.settle()
        self.assertEqual(self.answers, [FailureKind.UNREACHABLE])

    def test_stream_that_is_not_wanted_any_more_is_reset(self) -> None:
        self.stream_pool.release_stream(self)
        self.service.stream.write(encode_answer(Answer(Verdict.ACCEPTED)))
        self.pair.settle()
        self.assertEqual((self.answers, self.service.log[-1]), ([], "lost"))
        self.assertEqual(self.stream_pool.in_flight, 0)
