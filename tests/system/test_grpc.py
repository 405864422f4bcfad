"""gRPC's own library as client and service: through TLS at one node, another node, and an agent with ``--http2``."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Sequence

import grpc

from tests.system.case import Node, SharedTestbedTestCase, SystemTestCase, Testbed
from tests.system.grpc_service import LONG, GRPCClient, GRPCService
from tests.system.processes import eventually, free_port
from tests.unit.net.tls import Authority


class Path:
    """Nodes with TLS for clients, and an agent of the endpoint ``e``.

    :ivar client: uses the first node.
    """

    def __init__(self, testbed: Testbed, *, nodes: int, connections: int = 1, connection_age: float = 0.0) -> None:
        """:param connections: of the agent. The first leads to the last node.
        :param connection_age: see :class:`GRPCService`, which uses TLS.
        """
        authority = Authority()
        self._authority = testbed.directory / "ca.pem"
        self._authority.write_bytes(authority.certificate)
        certificate, key = authority.write_files(testbed.directory, "e.example.com", "localhost")
        gossip = [free_port() for _ in range(nodes)]
        self.nodes: list[Node] = [
            testbed.node(
                {
                    "cluster.gossip.bind-addr": f"127.0.0.1:{port}",
                    "cluster.join": ",".join(f"127.0.0.1:{each}" for each in gossip),
                    "cluster.join-timeout": "1s",
                    "cluster.abort-if-join-fails": "false",
                    "proxy.tls.cert": certificate,
                    "proxy.tls.key": key,
                }
            )
            for port in gossip
        ]
        self.service = testbed.run(GRPCService(certificate=(certificate, key), connection_age=connection_age))
        settings = {
            "http2": None,
            "tls.root-cas": self._authority,
            "connect.url": ",".join(
                f"http://127.0.0.1:{node.upstream}" for node in reversed(self.nodes[-connections:])
            ),
            "connections": connections,
        }
        testbed.agent(self.nodes[-1], "e", f"https://localhost:{self.service.port}", settings)
        self.client = self.connect(self.nodes[:1])
        eventually(self._served, "the endpoint to be served")

    def connect(self, nodes: Sequence[Node]) -> GRPCClient:
        """Make a client that uses any of these nodes."""
        return GRPCClient(self._authority, *(node.proxy for node in nodes))

    def _served(self) -> bool:
        try:
            return bool(self.client.unary("Greet")(b"", timeout=LONG))
        except grpc.RpcError:
            return False


def converse(client: GRPCClient, messages: int) -> bool:
    """Send each message once the last one has come back; return whether all did."""
    sent: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    answers = client.echo(iter(sent.get, b""))
    try:
        for number in range(messages):
            sent.put(b"%d" % number)
            if next(answers) != b"%d" % number:
                return False
    finally:
        sent.put(b"")
    return not list(answers)


class CallTests(SharedTestbedTestCase):
    path: Path

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.path = Path(testbed, nodes=2)

    def setUp(self) -> None:
        super().setUp()
        self.client = self.path.client

    def test_unary_call_carries_metadata_both_ways(self) -> None:
        sent = (("test-name", "a"), ("test-name", "b"), ("test-data-bin", b"\0\xff"))
        response, call = self.client.unary("Greet").with_call(b"you", metadata=sent, timeout=LONG)
        self.assertEqual(response, b"hello you")
        self.assertEqual([tuple(each) for each in call.initial_metadata() if each[0].startswith("test-")], [*sent])
        self.assertEqual(
            [tuple(each) for each in call.trailing_metadata()], [*sent, ("x-request-id", "from the service")]
        )

    def test_client_and_server_may_stream(self) -> None:
        words = [b"%d" % number for number in range(1000)]
        self.assertEqual(self.client.join(words), b" ".join(words))
        self.assertEqual(self.client.count(1000), words)

    def test_large_messages_arrive_whole(self) -> None:
        large = b"x" * 3_000_000
        self.assertEqual(self.client.unary("Greet")(large, timeout=LONG), b"hello " + large)

    def test_each_message_of_a_conversation_is_answered_before_the_next(self) -> None:
        self.assertTrue(converse(self.client, 20))

    def test_error_status_and_message_reach_the_client(self) -> None:
        with self.assertRaises(grpc.RpcError) as caught:
            self.client.unary("Fail")("100 % für dich\n".encode(), timeout=LONG)
        error = caught.exception
        self.assertEqual((error.code(), error.details()), (grpc.StatusCode.FAILED_PRECONDITION, "100 % für dich\n"))

    def test_service_may_refuse_a_call_while_the_client_is_sending(self) -> None:
        for _ in range(20):
            with self.assertRaises(grpc.RpcError) as caught:
                self.client.stream("Refuse")((bytes(2000) for _ in range(2000)), timeout=LONG)
            error = caught.exception
            self.assertEqual((error.code(), error.details()), (grpc.StatusCode.RESOURCE_EXHAUSTED, "too much"))

    def test_service_learns_of_deadlines_and_cancelled_calls(self) -> None:
        for code in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED):
            self.path.service.over.clear()
            cancelled = code is grpc.StatusCode.CANCELLED
            call = self.client.unary("Wait").future(b"", timeout=LONG if cancelled else 0.5)
            if cancelled:
                self.assertFalse(self.path.service.over.wait(0.5))
                call.cancel()
            self.assertTrue(self.path.service.over.wait(LONG), code)
            self.assertEqual(call.code(), code)

    def test_error_of_a_node_says_what_is_wrong(self) -> None:
        with self.assertRaises(grpc.RpcError) as caught:
            self.client.unary("Greet")(b"", metadata=(("x-pico-endpoint", "unknown"),), timeout=LONG)
        self.assertEqual(caught.exception.code(), grpc.StatusCode.UNAVAILABLE)
        self.assertIn("no agent serves this endpoint now", caught.exception.details())


class Load:
    """Makes calls of all kinds, one after the other in each of its threads, until it is stopped.

    :ivar failed: the errors. No call is repeated.
    """

    def __init__(self, client: GRPCClient) -> None:
        greet = client.unary("Greet")
        kinds: Sequence[Callable[[], bool]] = (
            lambda: greet(b"you", timeout=LONG, wait_for_ready=True) == b"hello you",
            lambda: client.join([b"a", b"b"]) == b"a b",
            lambda: client.count(10) == [b"%d" % number for number in range(10)],
            lambda: converse(client, 5),
        )
        self.failed: list[str] = []
        self.served = 0
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(call,)) for call in kinds]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def wait_for(self, calls: int) -> None:
        """Wait for a number of further calls."""
        target = self.served + calls
        eventually(lambda: self.served >= target, f"{calls} further calls")

    def _run(self, call: Callable[[], bool]) -> None:
        while not self._stopped.is_set():
            try:
                if call():
                    self.served += 1
                else:
                    self.failed.append("a wrong response")
            except grpc.RpcError as error:
                self.failed.append(f"{error.code()}: {error.details()}")


class RestartTests(SystemTestCase):
    def test_no_call_fails_while_three_nodes_restart_and_the_service_renews_its_connections(self) -> None:
        path = Path(self.testbed, nodes=3, connections=2, connection_age=0.5)
        client = path.connect(path.nodes)
        self.addCleanup(client.close)
        load = Load(client)
        try:
            for node in path.nodes:
                load.wait_for(100)
                node.program.terminate()
                self.assertEqual(node.program.wait(), 0)
                node.restart()
            load.wait_for(100)
        finally:
            load.stop()
        print(f"\n{load.served} calls, {len(load.failed)} failed")
        self.assertEqual(load.failed, [])
