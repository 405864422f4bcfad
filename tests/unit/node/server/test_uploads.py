"""Services that read their requests slowly, or not at all, behind a whole node and an agent in memory."""

from __future__ import annotations

from pico.config.listener import ListenerConfig
from pico.testing import MemoryTransport
from tests.unit.agent.http.http2_service import HTTP2Service
from tests.unit.node.server.network import OK, Client, NodeTestCase, Service, request_bytes

BODY = bytes(700_000)


class SlowClient(Client):
    """A service's end of a connection. It reads one piece at a time."""

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        self.transport.pauseProducing()


class SlowUploadTests(NodeTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.begin(Service(b"", SlowClient))
        self.client = self.net.request(request_bytes("POST", "/", "x-pico-endpoint: e", body=BODY))
        self.served = self.service.connections[0]

    def read_on(self) -> None:
        """Let the service read one more piece, and its kernel tell the agent's."""
        self.served.transport.resumeProducing()
        self.net.pump()
        agents_end: MemoryTransport = self.served.transport.peer
        agents_end.accepted = len(self.served.received)  # as a socket knows it

    def test_service_may_take_any_time_to_read(self) -> None:
        while len(self.served.body) < len(BODY):
            self.net.advance(20)
            self.read_on()
        self.assertEqual(self.client.received, b"")
        self.net.advance(20)
        self.net.send(self.served, OK)
        self.assertEqual(self.client.received, OK)

    def test_service_that_stops_reading_has_the_time_limit(self) -> None:
        for _ in range(3):
            self.net.advance(20)
            self.read_on()
        self.net.advance(29)
        self.assertEqual(self.client.status, 0)
        self.net.advance(6)
        self.assertEqual(self.client.status, 504)


class SlowHTTP2UploadTests(NodeTestCase):
    def test_service_may_take_any_time_to_read(self) -> None:
        service = HTTP2Service()
        self.net.start_node()
        self.agent = self.net.agent(service, listener=ListenerConfig(endpoint_id="e", addr="4000", http2=True))
        self.net.get()  # connects the agent to the service
        [connection] = service.connections
        connection.reading = False
        client = self.net.request(request_bytes("POST", "/", "x-pico-endpoint: e", body=BODY))
        call = service.calls[-1]
        read = 0
        while not call.ended:
            self.net.advance(20)
            self.assertEqual(client.received, b"")
            connection.h2.acknowledge_received_data(len(call.body) - read, call.number)
            read = len(call.body)
            connection.flush()
            self.net.pump()
        self.net.advance(20)
        call.begin(end=True)
        self.net.pump()
        self.assertEqual(client.status, 200)
