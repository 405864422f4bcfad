"""The pacer, between two sessions on a simulated line with an unlimited queue."""

from __future__ import annotations

from collections import Counter, deque
from math import inf

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.events import Failed
from pico.wire.yamux.session import Role, YamuxSession
from pico.wire.yamux.stream import DataReceived, ResetCause, StreamOpened, YamuxStreamReset

STEP = 0.001
MBIT = 125_000


class SimulatedLine:
    """A sender with a pacer, and a receiver that reads everything at once. Only the sender's direction has a limit.

    :ivar rate: bytes per second.
    :ivar delay: the round-trip time without a queue.
    :ivar read_interval: the sender reads its pongs in one piece, at most once in this many seconds.
    :ivar interrupted: whether the line holds all data back, as TCP does after a lost packet.
    """

    def __init__(self, rate, delay, *, pacing=True):
        self.rate, self.delay, self.interrupted = rate, delay, False
        self.now = self._read_at = 1000.0
        self.read_interval = 0.0
        self.sender = YamuxSession(Role.CLIENT, pacing=pacing)
        self.receiver = YamuxSession(Role.SERVER)
        self.downloads = []
        self.received = Counter()
        self.events = []
        self.queue = bytearray()
        self._forward, self._backward = deque(), deque()
        self.run(delay + 0.01)  # the first ping

    def start_downloads(self, count):
        self.downloads += [self.sender.open() for _ in range(count)]

    def run(self, seconds):
        for _ in range(round(seconds / STEP)):
            self._step()

    def measure(self, seconds):
        """Return the share of the line's rate that reaches the receiver, and the longest queue in seconds."""
        before, longest = self.received.total(), 0
        for _ in range(round(seconds / STEP)):
            self._step()
            longest = max(longest, len(self.queue))
        return (self.received.total() - before) / seconds / self.rate, longest / self.rate

    def small_response_seconds(self):
        """Return how much longer than on an idle line a small response takes; ``inf`` after five seconds."""
        stream, began = self.sender.open(), self.now
        self.sender.send(stream, b"x" * 200)
        while not self.received[stream.id]:
            self._step()
            if self.now > began + 5:
                return inf
        return self.now - began - self.delay / 2

    def _step(self):
        self.now += STEP
        for stream in self.downloads:
            if stream.queued < 131_072:
                self.sender.send(stream, bytes(131_072))
        while pieces := self.sender.pieces_to_send(65_536, self.now):
            self.queue += b"".join(pieces)
        if size := min(len(self.queue), int(self.rate * STEP)):
            self._forward.append((self.now + self.delay / 2, bytes(self.queue[:size])))
            del self.queue[:size]
        while self._forward and self._forward[0][0] <= self.now and not self.interrupted:
            self._receive(self._forward.popleft()[1])
        if reply := self.receiver.data_to_send():
            self._backward.append((self.now + self.delay / 2, reply))
        if self.now < self._read_at + self.read_interval:
            return
        self._read_at = self.now
        while self._backward and self._backward[0][0] <= self.now:
            self.events += self.sender.receive_data(self._backward.popleft()[1], self.now)

    def _receive(self, data):
        for event in self.receiver.receive_data(data, self.now):
            if isinstance(event, StreamOpened):
                self.receiver.accept(event.stream)
            elif isinstance(event, DataReceived):
                self.received[event.stream.id] += len(event.data)
                self.receiver.consumed(event.stream, len(event.data), self.now)
            else:
                self.events.append(event)


def busy_line(rate=10 * MBIT, delay=0.04, *, pacing=True):
    line = SimulatedLine(rate, delay, pacing=pacing)
    line.start_downloads(4)
    line.run(4)
    return line


class SteadyLineTests(SynchronousTestCase):
    def test_line_is_full_and_its_queue_is_short(self):
        for rate, delay in ((2 * MBIT, 0.08), (10 * MBIT, 0.04), (100 * MBIT, 0.15), (100 * MBIT, 0.01)):
            with self.subTest(rate=rate, delay=delay):
                line = busy_line(rate, delay)
                line.run(2)
                share, queue = line.measure(3)
                self.assertGreater(share, 0.95)
                self.assertLess(queue, 0.09)

    def test_small_response_overtakes_downloads(self):
        self.assertLess(busy_line().small_response_seconds(), 0.07)
        self.assertGreater(busy_line(pacing=False).small_response_seconds(), 0.4)

    def test_downloads_get_equal_shares(self):
        line = busy_line()
        line.received.clear()
        line.run(2)
        self.assertEqual(len(line.received), 4)
        self.assertLess(max(line.received.values()) / min(line.received.values()), 1.1)

    def test_small_responses_do_not_starve_downloads(self):
        line = busy_line()
        line.received.clear()
        chatty = [line.sender.open() for _ in range(8)]
        for _ in range(1000):
            for stream in chatty:
                if not stream.queued:
                    line.sender.send(stream, bytes(4000))
            line.run(0.002)
        self.assertGreater(sum(line.received[stream.id] for stream in line.downloads), line.received.total() / 8)

    def test_short_path_needs_no_pacer(self):
        session = YamuxSession(Role.CLIENT, pacing=True)
        peer = YamuxSession(Role.SERVER)
        peer.receive_data(b"".join(session.pieces_to_send(now=1.0)), 1.0)
        session.receive_data(peer.data_to_send(), 1.0005)
        self.assertIsNone(session.pacer)
        self.assertAlmostEqual(session.rtt, 0.0005)


class NewTunnelTests(SynchronousTestCase):
    def test_first_downloads_do_not_flood_a_very_slow_line(self):
        line = SimulatedLine(MBIT / 2, 0.08)
        line.start_downloads(2)
        share, queue = line.measure(8)
        self.assertGreater(share, 0.9)
        self.assertLess(queue, 1.2)
        self.assertLess(line.measure(2)[1], 0.3)

    def test_window_grows_even_if_all_pongs_of_a_window_are_read_together(self):
        line = SimulatedLine(500 * MBIT, 0.02)
        line.read_interval = 0.0115
        line.start_downloads(8)
        line.run(0.5)
        self.assertGreater(line.measure(0.3)[0], 0.8)

    def test_idle_tunnel_measures_its_round_trip_again(self):
        line = busy_line()
        line.downloads = []
        line.run(2)
        self.assertGreater(line.sender.rtt, 0.06)
        line.now += 60
        line.run(0.1)
        self.assertLess(line.sender.rtt, 0.045)


class ChangingLineTests(SynchronousTestCase):
    def test_queue_shrinks_after_the_rate_has_dropped(self):
        line = busy_line()
        line.rate /= 10
        line.run(4)
        share, queue = line.measure(3)
        self.assertGreater(share, 0.9)
        self.assertLess(queue, 0.15)

    def test_queue_does_not_grow_after_the_line_has_become_much_slower_and_longer(self):
        """On a real line, the retransmissions after such a drop delay the next probe."""
        line = busy_line()
        line.rate, line.delay = MBIT / 4, 0.4
        self.assertLess(line.measure(10)[1], 4.5)
        share, queue = line.measure(10)
        self.assertGreater(share, 0.85)
        self.assertLess(queue, 2)

    def test_idle_tunnel_does_not_flood_a_line_that_has_become_slower_and_longer(self):
        line = busy_line()
        downloads, line.downloads = line.downloads, []
        line.run(2)
        line.rate, line.delay = MBIT, 2
        line.now += 60
        line.run(2.1)
        line.downloads = downloads
        self.assertLess(line.measure(8)[1], 2)

    def test_window_grows_after_the_rate_has_risen(self):
        line = busy_line()
        line.rate *= 10
        line.run(3)
        self.assertGreater(line.measure(1)[0], 0.9)

    def test_rate_recovers_after_the_delay_has_risen(self):
        """To the sender, a queue that other traffic causes looks like this."""
        line = busy_line()
        line.delay = 0.4
        line.run(9)
        self.assertGreater(line.measure(3)[0], 0.85)

    def test_queue_shrinks_after_the_delay_has_fallen(self):
        line = busy_line(delay=0.3)
        line.delay = 0.04
        line.run(13)
        self.assertLess(line.measure(2)[1], 0.09)

    def test_little_traffic_does_not_lower_the_rate(self):
        line = busy_line()
        first, *_ = downloads = line.downloads
        line.downloads = []
        line.run(1)
        for _ in range(100):
            line.sender.send(first, bytes(5000))
            line.run(0.03)
        line.downloads = downloads
        line.run(0.1)
        self.assertGreater(line.measure(0.3)[0], 0.9)

    def test_interruptions_do_not_exceed_the_peers_limit_on_pings(self):
        line = SimulatedLine(10 * MBIT, 0.003)
        line.start_downloads(4)
        for factor in (1, 5, 0.1, 10):
            line.rate *= factor
            line.run(1.1)
            line.interrupted = True
            line.run(0.9)
            line.interrupted = False
        line.run(1)
        self.assertEqual([event for event in line.events if isinstance(event, Failed)], [])
        self.assertFalse(line.receiver.closed)


class HeldBackTests(SynchronousTestCase):
    def test_nothing_is_held_back_from_a_peer_that_answers_no_pings(self):
        session = YamuxSession(Role.CLIENT, pacing=True)
        streams = [session.open() for _ in range(4)]
        for stream in streams:
            session.send(stream, bytes(200_000))
        session.pieces_to_send(1_000_000, 1.0)
        self.assertEqual([stream.queued for stream in streams], [0] * 4)

    def test_everything_is_sent_without_the_time(self):
        line = busy_line()
        line.sender.pieces_to_send(10_000_000)
        self.assertFalse(any(stream.queued and stream.send_window for stream in line.downloads))

    def test_reset_of_a_stream_whose_response_waits_is_no_refusal(self):
        """After a refusal, the peer would send the request again."""
        session, peer = YamuxSession(Role.CLIENT, pacing=True), YamuxSession(Role.SERVER)
        theirs = peer.open()
        (opened,) = session.receive_data(peer.data_to_send(), 1.0)
        session.accept(opened.stream)
        session.send(opened.stream, bytes(100_000))
        session.reset(opened.stream)
        events = peer.receive_data(b"".join(session.pieces_to_send(now=1.0)), 1.0)
        self.assertEqual(events, [YamuxStreamReset(theirs, ResetCause.PEER)])
