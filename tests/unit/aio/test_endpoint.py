from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any

import attrs

from pico.aio.dialer import DialSettings
from pico.aio.endpoint import Listener
from pico.base.names import NO_REQUESTS
from pico.config.addresses import parse_node_url
from pico.dialing.core import SLOW_NODE_TIMEOUT
from pico.errors import ConfigError
from pico.tunnel.handshake import DialError
from tests.unit.aio.event_loop import AsyncTestCase, open_stream, turns
from tests.unit.dialing.memory_node import refusal
from tests.unit.dialing.unsigned_tokens import NOW, token

REFUSED = refusal(b"401 Unauthorized", b"invalid token")
DRAINING = refusal(b"503 Service Unavailable", b"draining", b"Retry-After: 3")


def settings(*hosts: str, token: str | Callable[[], str] = "") -> DialSettings:
    return DialSettings([parse_node_url(f"http://{host}:8001") for host in hosts or ("localhost",)], token, "acme")


class ListenerTests(AsyncTestCase):
    def test_connections_are_iterated_over_until_the_listener_closes(self) -> None:
        async def run() -> None:
            node = self.node(lines=[b"x-pico-proxy-port: 443", b"x-pico-proxy-scheme: https"])
            served = []
            async with Listener("e", settings(token="secret"), grace=1.0) as listener:
                self.assertEqual(listener.url, "https://e.localhost")

                async def serve() -> None:
                    async for reader, writer in listener:
                        served.append(await reader.read())
                        writer.write(b"answer")
                        writer.close()

                task = asyncio.create_task(serve())
                clients = [open_stream(node) for _ in range(3)]
                for number, client in enumerate(clients):
                    client.transport.write(b"%d" % number)
                    client.transport.loseWriteConnection()
                await turns()
            await task
            self.assertEqual(served, [b"0", b"1", b"2"])
            self.assertEqual({client.received for client in clients}, {b"answer"})
            self.assertEqual(node.live, [])
            (head,) = node.requests
            self.assertEqual(head.path, b"/piko/v1/upstream/e")
            self.assertEqual(head.fields.value(b"authorization"), b"Bearer secret")

        self.run_async(run())

    def test_start_fails_if_the_listener_is_closed_meanwhile(self) -> None:
        async def run() -> None:
            listener = Listener("e", settings())
            starting = asyncio.create_task(listener.start())
            await turns()
            await listener.close()
            with self.assertRaisesRegex(DialError, "closed before it was connected"):
                await asyncio.wait_for(starting, 5)

        self.run_async(run())

    def test_listener_never_connects_again_after_its_endpoint_was_protected(self) -> None:
        async def run() -> None:
            node = self.node()
            async with Listener("e", settings()):
                node.tunnels[0].carrier.notify(NO_REQUESTS.encode())
                await asyncio.sleep(600)
                self.assertEqual((node.live, len(node.requests)), ([], 1))

        self.run_async(run())

    def test_open_connections_have_the_grace_period_to_end(self) -> None:
        async def run() -> None:
            node = self.node()
            listener = Listener("e", settings(), grace=5.0)
            await listener.start()
            client, other = open_stream(node), open_stream(node)
            await turns()
            _, writer = await listener.accept()
            await listener.accept()
            closing = asyncio.create_task(listener.close())
            await asyncio.sleep(4.0)
            writer.write(b"late")
            writer.close()
            await turns()
            self.assertEqual((client.received, client.read_ends, other.lost), (b"late", 1, None))
            self.assertFalse(closing.done())
            await closing
            self.assertEqual((round(self.loop.time()), node.live), (5, []))

        self.run_async(run())

    def test_tunnel_is_replaced_before_a_node_that_leaves_is_given_up(self) -> None:
        async def run() -> None:
            node = self.node()
            async with Listener("e", settings(), grace=5.0) as listener:
                client = open_stream(node)
                await turns()
                _, writer = await listener.accept()
                node.tunnels[0].session.go_away()
                await asyncio.sleep(0.9)
                first, second = node.tunnels
                self.assertEqual((first.went_away, node.live), (False, [first, second]))
                # What was begun may take longer than the grace period.
                await asyncio.sleep(60)
                self.assertEqual((first.went_away, node.live), (True, [first, second]))
                writer.write(b"answer")
                writer.close()
                client.transport.loseWriteConnection()
                await asyncio.sleep(1.5)
                self.assertEqual((client.received, node.live), (b"answer", [second]))

        self.run_async(run())

    def test_loss_of_a_tunnel_that_is_being_replaced_ends_a_long_wait(self) -> None:
        async def run() -> None:
            node = self.node()
            async with Listener("e", settings()):
                node.answers = [REFUSED]
                node.tunnels[0].session.go_away()
                await asyncio.sleep(10)
                self.assertEqual((len(node.requests), len(node.live)), (2, 1))
                node.tunnels[0].session.abort()
                await asyncio.sleep(0.5)
                self.assertEqual(node.live, node.tunnels[1:])
                self.assertEqual(len(node.live), 1)

        self.run_async(run())

    def test_it_reconnects_to_the_next_node_after_a_loss(self) -> None:
        async def run() -> None:
            nodes = [self.node("a"), self.node("b")]
            async with Listener("e", settings("a", "b")):
                nodes[0].tunnels[0].session.abort()
                await asyncio.sleep(1.0)
                self.assertEqual([(len(node.tunnels), len(node.live)) for node in nodes], [(1, 0), (1, 1)])

        self.run_async(run())

    def test_next_node_is_asked_soon_if_one_does_not_respond(self) -> None:
        async def run() -> None:
            self.node("a").answers = [None]
            self.node("b")
            async with Listener("e", settings("a", "b")):
                self.assertEqual(round(self.loop.time()), SLOW_NODE_TIMEOUT)

        self.run_async(run())

    def test_log_names_each_problem_once_and_its_end(self) -> None:
        async def run() -> None:
            node = self.node()
            node.answers = [DRAINING, DRAINING]
            self.patch(logging.getLogger("pico"), "disabled", False)
            with self.assertLogs("pico", "WARNING") as logs:
                async with Listener("e", settings()):
                    node.tunnels[0].session.close()
                    await asyncio.sleep(1.0)
                    # The old tunnel serves meanwhile.
                    node.answers = [DRAINING]
                    node.tunnels[1].session.go_away()
                    await asyncio.sleep(5.0)
                    self.assertEqual(len(node.tunnels), 3)
            texts = [record.getMessage().partition("ing in ")[0] for record in logs.records]
            connected = "e: connected to http://localhost:8001"
            refused = ["e: 503: draining; reconnect", "e: still no connection; retry", connected]
            self.assertEqual(texts, [*refused, "e: the node closed the tunnel; reconnect", connected])

        self.run_async(run())

    def test_permanent_refusal_is_raised_and_others_are_retried(self) -> None:
        async def run() -> None:
            node = self.node()
            node.answers = [REFUSED]
            with self.assertRaises(DialError) as caught:
                await Listener("e", settings()).start()
            self.assertEqual(str(caught.exception), "401: invalid token")
            node.answers = [DRAINING]
            before = self.loop.time()
            async with Listener("e", settings()):
                self.assertGreaterEqual(self.loop.time() - before, 3.0)

        self.run_async(run())

    def test_settings_that_cannot_be_used_are_raised(self) -> None:
        def fail() -> str:
            raise LookupError("no token")

        self.node()
        with self.assertRaises(ConfigError):
            self.run_async(Listener("e", settings(token="a\r\nb: c")).start())
        with self.assertRaises(LookupError):
            self.run_async(Listener("e", settings(token=fail)).start())

    def test_error_of_the_function_for_tokens_is_retried_after_the_first_connection(self) -> None:
        tokens = ["a", "", "c"]

        def get() -> str:
            return tokens.pop(0) or str(1 / 0)

        async def run() -> None:
            node = self.node()
            async with Listener("e", settings(token=get)):
                node.tunnels[0].session.close()
                await asyncio.sleep(5.0)
                self.assertEqual(len(node.tunnels), 2)

        self.run_async(run())

    def test_new_token_replaces_the_tunnel(self) -> None:
        newest = "old"

        async def run() -> None:
            nonlocal newest
            node = self.node()
            async with Listener("e", attrs.evolve(settings(token=lambda: newest), token_interval=5.0)):
                await asyncio.sleep(60)
                newest = "new"
                await asyncio.sleep(10)
                sent = [request.fields.value(b"authorization") for request in node.requests]
                self.assertEqual((sent, len(node.live)), ([b"Bearer old", b"Bearer new"], 1))

        self.run_async(run())

    def test_token_that_expires_is_read_again_and_the_tunnel_stays_until_there_is_a_new_one(self) -> None:
        reads = []
        old = token("a", time.time() - NOW + 100)

        def get() -> str:
            reads.append(round(self.loop.time()))
            return old

        async def run() -> None:
            node = self.node()
            async with Listener("e", settings(token=get)):
                await asyncio.sleep(99)
                self.assertEqual((reads[:4], len(reads)), ([0, 80, 82, 84], 11))
                self.assertEqual((len(node.requests), len(node.live)), (1, 1))

        self.run_async(run())

    def test_error_of_a_protocol_ends_only_its_own_connection(self) -> None:
        class Broken(asyncio.Protocol):
            def data_received(self, data: bytes) -> None:
                raise ValueError(data)

        def fail() -> asyncio.Protocol:
            raise LookupError("no protocol")

        async def run() -> None:
            errors: list[dict[str, Any]] = []
            self.loop.set_exception_handler(lambda loop, context: errors.append(context))
            protocols: list[Callable[[], asyncio.Protocol]] = [asyncio.Protocol, Broken, fail]
            node = self.node()
            async with Listener("e", settings(), grace=0.0) as listener:
                listener.serve(lambda: protocols.pop(0)())
                clients = [open_stream(node) for _ in range(3)]
                await turns()
                for client in clients:
                    client.transport.write(b"x")
                await turns()
                self.assertEqual([client.lost is not None for client in clients], [False, True, True])
                self.assertEqual([type(each["exception"]) for each in errors], [ValueError])

        self.run_async(run())

    def test_node_that_does_not_respond_is_given_up(self) -> None:
        async def run() -> None:
            node, other = self.node("a"), self.node("b")
            async with Listener("e", settings("a", "b")):
                self.network.cut(self.network.host("program"), self.network.host("a"))
                await asyncio.sleep(12.0)
                self.assertEqual((len(node.tunnels), len(other.tunnels)), (1, 1))

        self.run_async(run())
