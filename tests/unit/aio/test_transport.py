from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, cast

from pico.aio.dialer import DialSettings, NodeClient
from pico.aio.transport import HIGH_WATER, StreamTransport
from pico.aio.tunnel import AsyncioTunnel
from pico.config.addresses import parse_node_url
from pico.dialing.core import NoticeFilter
from pico.testing import RecordingProducer
from pico.tunnel.handshake import OFFERED
from pico.tunnel.session import TunnelSession
from tests.unit.aio.event_loop import AsyncTestCase, Client, open_stream, turns


class Recorder(asyncio.Protocol):
    """Records what its transport reports.

    :ivar events: the names of calls, without those for data.
    """

    transport: asyncio.Transport

    def __init__(self, *, stays_open: bool = False) -> None:
        self._stays_open = stays_open
        self.events: list[str] = []
        self.received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self.received += data

    def eof_received(self) -> bool:
        self.events.append("eof")
        return self._stays_open

    def pause_writing(self) -> None:
        self.events.append("pause")

    def resume_writing(self) -> None:
        self.events.append("resume")

    def connection_lost(self, exc: Exception | None) -> None:
        self.events.append(f"lost {type(exc).__name__}" if exc is not None else "lost")


class StreamTransportTests(AsyncTestCase):
    def check(
        self,
        test: Callable[[Client, Recorder], Coroutine[Any, Any, None]],
        *,
        stays_open: bool = False,
    ) -> None:
        """Run a test with a connection: the node's end, and the program's."""

        async def run() -> None:
            node = self.node()
            streams: list[StreamTransport] = []
            dialer = NodeClient(DialSettings([parse_node_url("localhost")]))
            tunnel = await dialer.request(
                "/",
                OFFERED,
                lambda accepted, url: AsyncioTunnel(accepted, url, streams.append, (5.0, 5.0), NoticeFilter()),
            )
            client = open_stream(node)
            await turns()
            recorder = Recorder(stays_open=stays_open)
            streams[0].accept(recorder)
            await test(client, recorder)
            tunnel.abort()
            node.stop_listening()
            await turns()

        self.run_async(run())

    def test_data_and_ends_pass_in_both_directions(self) -> None:
        async def test(client: Client, program: Recorder) -> None:
            client.transport.write(b"question")
            client.transport.loseWriteConnection()
            await turns()
            self.assertEqual((program.received, program.events), (b"question", ["eof"]))
            program.transport.write(b"answer")
            program.transport.write_eof()
            await turns()
            self.assertEqual((client.received, client.read_ends), (b"answer", 1))
            self.assertEqual(program.events, ["eof", "lost"])

        self.check(test, stays_open=True)

    def test_connection_closes_after_the_end_unless_the_protocol_keeps_it(self) -> None:
        async def test(client: Client, program: Recorder) -> None:
            client.transport.loseWriteConnection()
            await turns()
            self.assertEqual((program.events, client.read_ends), (["eof", "lost"], 1))

        self.check(test)

    def test_data_before_a_protocol_or_during_a_pause_is_held_in_order(self) -> None:
        async def test(client: Client, program: Recorder) -> None:
            program.transport.pause_reading()
            client.transport.write(b"1")
            await turns()
            client.transport.write(b"2")
            client.transport.loseWriteConnection()
            await turns()
            self.assertEqual((program.received, program.events), (b"", []))
            program.transport.resume_reading()
            await turns()
            self.assertEqual((program.received, program.events), (b"12", ["eof", "lost"]))

        self.check(test)

    def test_client_that_is_not_read_can_send_one_window(self) -> None:
        async def test(client: Client, program: Recorder) -> None:
            producer = RecordingProducer()
            client.transport.registerProducer(producer, True)
            program.transport.pause_reading()
            client.transport.write(bytes(262_144 + 1_000_000))
            await turns()
            self.assertEqual((producer.calls, program.received), (["pause"], b""))
            program.transport.resume_reading()
            await turns(200)
            self.assertEqual((producer.calls, len(program.received)), (["pause", "resume"], 262_144 + 1_000_000))

        self.check(test)

    def test_writer_is_paused_while_the_client_does_not_read(self) -> None:
        async def test(client: Client, program: Recorder) -> None:
            client.transport.pauseProducing()
            program.transport.write(bytes(262_144 + HIGH_WATER + 1))
            self.assertEqual(program.events, ["pause"])
            await turns()
            self.assertEqual((program.events, program.transport.get_write_buffer_size()), (["pause"], HIGH_WATER + 1))
            client.transport.resumeProducing()
            await turns()
            self.assertEqual((program.events, len(client.received)), (["pause", "resume"], 262_144 + HIGH_WATER + 1))

        self.check(test)

    def test_close_sends_what_was_written(self) -> None:
        async def test(client: Client, program: Recorder) -> None:
            client.transport.pauseProducing()
            program.transport.write(bytes(300_000))
            program.transport.close()
            program.transport.write(b"too late")
            await turns()
            self.assertNotIn("lost", program.events)
            client.transport.resumeProducing()
            await turns()
            self.assertEqual((len(client.received), client.read_ends, program.events[-1]), (300_000, 1, "lost"))

        self.check(test)

    def test_closed_connection_lasts_as_long_as_the_client_reads(self) -> None:
        async def test(client: Client, program: Recorder) -> None:
            client.transport.pauseProducing()
            program.transport.write(bytes(900_000))
            program.transport.close()
            for _ in range(2):
                await asyncio.sleep(200)
                client.transport.resumeProducing()
                await turns(1)
                client.transport.pauseProducing()
            self.assertEqual((client.lost, program.events[-1]), (None, "pause"))
            await asyncio.sleep(301)
            self.assertEqual(program.events[-1], "lost")
            client.transport.resumeProducing()
            await turns()
            self.assertIsNotNone(client.lost)
            self.assertTrue(0 < len(client.received) < 900_000)

        self.check(test)

    def test_abort_and_reset_are_told_once(self) -> None:
        async def aborts(client: Client, program: Recorder) -> None:
            program.transport.abort()
            program.transport.abort()
            await turns()
            self.assertEqual((client.lost is not None, program.events), (True, ["lost"]))

        async def is_reset(client: Client, program: Recorder) -> None:
            client.transport.abortConnection()
            await turns()
            program.transport.close()
            await turns()
            self.assertEqual(program.events, ["lost ConnectionResetError"])

        self.check(aborts)
        self.check(is_reset)

    def test_lost_tunnel_resets_its_connections(self) -> None:
        async def test(client: Client, program: Recorder) -> None:
            cast(TunnelSession, client.transport.session).abort()
            await turns()
            self.assertEqual(program.events, ["lost ConnectionResetError"])

        self.check(test)
