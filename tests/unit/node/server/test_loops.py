"""Agents whose service is the node, or another way back to their own endpoint."""

from __future__ import annotations

from pico.base.names import MAX_PASSED
from pico.config.listener import ListenerConfig
from pico.config.proxy import ClientPort, Proxy
from pico.config.server import ServerConfig
from tests.log_events import keep_log_events
from tests.unit.node.server.network import NodeTestCase, Service


class LoopTests(NodeTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.log = keep_log_events(self)
        self.net.start_node()

    def test_request_that_comes_back_again_and_again_is_refused(self) -> None:
        self.net.agent(None, listener=ListenerConfig(endpoint_id="h", addr="node:8000"))
        page = self.net.request(b"GET / HTTP/1.1\r\nHost: h.test\r\nAccept: text/html\r\n\r\n")
        self.assertEqual(page.status, 508)
        errors = [line for line in self.log.messages("proxy.http") if "http://node:8000 is a node" in line]
        self.assertEqual(len(errors), 1)
        upgrade = b"Connection: Upgrade\r\nUpgrade: websocket\r\n"
        for lines in (b"", upgrade):
            client = self.net.request(b"GET / HTTP/1.1\r\nHost: h.test\r\n%b\r\n" % lines)
            self.assertEqual((client.status, client.error), (508, "loop detected"))
        self.assertEqual(self.net.metric('pico_proxy_requests_total{method="GET",status="508"}'), 3 * (MAX_PASSED + 1))

    def test_services_may_use_further_services_through_the_same_node(self) -> None:
        self.net.agent(Service(), "last")
        for number in range(MAX_PASSED - 1):
            host = f"{number + 1}.test" if number < MAX_PASSED - 2 else "last.test"
            listener = ListenerConfig(endpoint_id=str(number), addr="node:8000", host_header=host)
            self.net.agent(None, listener=listener)
        client = self.net.request(b"GET / HTTP/1.1\r\nHost: 0.test\r\n\r\n")
        self.assertEqual((client.status, client.body), (200, b"hello"))


class TCPLoopTests(NodeTestCase):
    def test_connection_that_comes_back_is_refused(self) -> None:
        log = keep_log_events(self)
        self.net.start_node(ServerConfig(proxy=Proxy(tcp_ports=(ClientPort(port="5000", endpoint_id="e"),))))
        self.net.agent(None, listener=ListenerConfig(endpoint_id="e", addr="node:5000", protocol="tcp"))
        client = self.net.client(5000)
        self.assertIsNotNone(client.lost)
        said = [line for line in log.messages("proxy") if "leads back to this endpoint" in line]
        self.assertEqual(len(said), 1)
        self.assertEqual(self.net.metric("pico_proxy_streams_open"), 0)
