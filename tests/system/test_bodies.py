"""Large bodies and slow readers: memory stays bounded, and other clients are not affected."""

from __future__ import annotations

import hashlib
import socket
import threading
import time

from tests.system.case import Node, OneOfEachTestCase, SystemTestCase, Testbed
from tests.system.http_client import Client, fetch, request_bytes
from tests.system.pattern import PERIOD, PatternCheck, pattern
from tests.system.processes import MIB, MemorySampler, eventually
from tests.system.services import HTTPService

GIB = 1024 * MIB
RATE = 64 * MIB
STOP = 5.0

#: How much memory a body may add to the node, and to the agent.
GROWTH = 32 * MIB


class SlowReader:
    """Verifies a download, and pauses in the middle."""

    def __init__(self, stop_at: int) -> None:
        self.check = PatternCheck()
        self.stopped = 0.0
        self._stop_at = stop_at

    def __call__(self, data: bytes) -> None:
        self.check(data)
        if not self.stopped and self.check.size >= self._stop_at:
            began = time.monotonic()
            time.sleep(STOP)
            self.stopped = time.monotonic() - began


class LargeBodyTests(OneOfEachTestCase):
    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        """Send a first request, so that node and agent load everything they need."""
        super().set_scene(testbed)
        for _ in range(3):
            fetch(cls.node.proxy, "/bytes?n=1000000")
            fetch(cls.node.proxy, "/echo", "POST", body=pattern(0, 1_000_000))

    def test_download_arrives_intact_with_bounded_memory(self) -> None:
        reader = SlowReader(GIB // 2)
        with self.node.client() as client, MemorySampler(self.node.program, self.agent) as memory:
            client.send(request_bytes("GET", f"/bytes?n={GIB}"))
            response = client.response(sink=reader, bytes_per_second=RATE)
        self.assertEqual((response.status, reader.check.size), (200, GIB))
        self.assertGreaterEqual(reader.stopped, STOP)
        self._check_memory(memory)

    def test_upload_arrives_intact_with_bounded_memory(self) -> None:
        target = f"/sink?id=upload&rate={RATE}&stop={STOP}&stop_at={GIB // 2}"
        digest = hashlib.sha256()
        with self.node.client() as client, MemorySampler(self.node.program, self.agent) as memory:
            client.send(request_bytes("PUT", target, headers=[("Content-Length", str(GIB))]))
            for offset in range(0, GIB, PERIOD):
                piece = pattern(offset, min(PERIOD, GIB - offset))
                digest.update(piece)
                client.send(piece)
            response = client.response("PUT")
        self.assertEqual(response.json(), {"size": GIB, "digest": digest.hexdigest()})
        self._check_memory(memory)

    def _check_memory(self, memory: MemorySampler) -> None:
        grown = ", ".join(
            f"{each.name} {memory.growth(each) / MIB:.1f} MiB" for each in (self.node.program, self.agent)
        )
        print(f"\n1 GiB: {grown}, of {memory.samples} samples")
        self.assertGreater(memory.samples, 50)
        for program in (self.node.program, self.agent):
            self.assertLess(memory.growth(program), GROWTH, program.name)


class StoppedReaderTests(SystemTestCase):
    def test_thousand_stalled_readers_cost_one_window_each(self) -> None:
        count = 1000
        size = 16 * MIB
        # Small buffers at both ends. With the defaults, a thousand connections would exhaust the TCP memory of a small
        # machine.
        service = self.testbed.run(HTTPService("s", send_buffer=65_536))
        node = self.testbed.node()
        agent = self.testbed.agent(node, "e", service.port)
        self.assertEqual(node.fetch("/warm").status, 200)
        stopped: list[Client] = []

        def close_all() -> None:
            for client in stopped:
                client.close()

        self.addCleanup(close_all)
        with MemorySampler(node.program, agent) as memory:
            for _ in range(count):
                client = Client(node.proxy, receive_buffer=8192)
                stopped.append(client)
                client.send(request_bytes("GET", f"/bytes?n={size}"))
            # The kernel's buffers keep filling for minutes, so do not wait until nothing moves.
            eventually(lambda: service.counts["/bytes"] >= count, "all readers at the service")
            self._wait_for_bytes(node, count * 300_000)
            for _ in range(20):
                with node.client() as client:
                    for number in range(10):
                        self.assertEqual(client.get(f"/{number}").body, f"s: GET /{number}\n".encode())
                    client.send(request_bytes("POST", "/echo", body=pattern(0, 500_000)))
                    self.assertEqual(client.response("POST").body, pattern(0, 500_000))
            for client in stopped[:: count // 5]:
                check = PatternCheck()
                client.response(sink=check)
                self.assertEqual(check.size, size)
        grown = ", ".join(f"{program.name} {memory.growth(program) / MIB:.0f} MiB" for program in (node.program, agent))
        print(f"\n{count} readers that pause: {grown}")
        # Per stream: a window of 256 KiB, a read of the same size, and the transport's buffer.
        for program in (node.program, agent):
            self.assertLess(memory.growth(program), count * 768 * 1024, program.name)
        for client in stopped:
            client.reset()
        eventually(lambda: service.open < 20, "the service to be left alone")
        self.assertEqual(node.fetch("/after").status, 200)

    def test_kernel_buffers_of_a_stalled_reader_are_bounded(self) -> None:
        count = 20
        size = 16 * MIB
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node({"proxy.http.max_unsent_bytes": "256KiB"})
        self.testbed.agent(node, "e", service.port)
        clients = [node.client() for _ in range(count)]
        for client in clients:
            client.send(request_bytes("GET", f"/bytes?n={size}"))
        self._wait_until_still(node)
        # An enlarged window, the transport's and the kernel's buffers, and the client's own.
        self.assertLess(node.metrics()["pico_upstreams_bytes_received_total"], count * 2 * MIB)
        for client in clients:
            check = PatternCheck()
            client.response(sink=check)
            self.assertEqual(check.size, size)
            client.close()

    def test_stalled_service_pauses_only_its_own_uploads(self) -> None:
        stuck = self._deaf_service()
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        agent = self.testbed.agent(node, "stuck", stuck)
        other = self.testbed.agent(node, "e", service.port)
        self.assertEqual(node.fetch("/warm").status, 200)
        clients = [node.client() for _ in range(50)]
        sent = [0] * len(clients)
        done = threading.Event()

        def push() -> None:
            piece = pattern(0, 65_536)
            for client in clients:
                client.socket.setblocking(False)
                client.socket.send(
                    request_bytes("POST", "/x", endpoint="stuck", headers=[("Content-Length", str(GIB))])
                )
            while not done.wait(0.01):
                for number, client in enumerate(clients):
                    try:
                        sent[number] += client.socket.send(piece)
                    except BlockingIOError:
                        pass

        with MemorySampler(node.program, agent, other) as memory:
            pusher = threading.Thread(target=push, daemon=True)
            pusher.start()
            try:
                self._wait_until_still(node)
                for number in range(100):
                    self.assertEqual(node.fetch(f"/{number}").body, f"s: GET /{number}\n".encode())
            finally:
                done.set()
                pusher.join()
        self.assertLess(memory.growth(node.program), 160 * MIB)
        # On a busy machine, every window may reach its full size of 4 MiB before the first upload stalls. The agent
        # then holds one window of each upload, and needs a little more to manage them.
        self.assertLess(memory.growth(agent), (len(clients) * 4 + 24) * MIB)
        for client in clients:
            client.reset()

    def _deaf_service(self) -> int:
        """Start a service that accepts connections but never reads."""
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        listener.bind(("127.0.0.1", 0))
        listener.listen(512)
        self.addCleanup(listener.close)
        return int(listener.getsockname()[1])

    def _wait_for_bytes(self, node: Node, size: int) -> None:
        """Wait until the node's tunnels have received more than a window for each reader."""
        eventually(
            lambda: node.metrics()["pico_upstreams_bytes_received_total"] > size,
            f"{size} bytes to be transferred",
            interval=0.1,
        )

    def _wait_until_still(self, node: Node) -> None:
        """Wait until the node's tunnels transfer nothing but pings, because all readers are blocked."""
        last = [-1e9, 0.0]

        def still() -> bool:
            metrics = node.metrics()
            moved = metrics["pico_upstreams_bytes_received_total"] + metrics["pico_upstreams_bytes_sent_total"]
            if moved > last[0] + 10_000:
                last[:] = [moved, time.monotonic()]
            return time.monotonic() - last[1] > 1.0

        eventually(still, "all readers to be blocked", interval=0.1)
