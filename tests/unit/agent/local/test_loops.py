from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentConnected
from pico.agent.local.loop_check import LoopCheck
from pico.config.agent import AgentConfig
from pico.config.listener import ListenerConfig
from pico.tunnel.handshake import ProxyAddress
from tests.unit.node.server.network import Network, Service


class LoopCheckTests(SynchronousTestCase):
    def test_only_a_service_that_answers_as_the_node_is_refused(self) -> None:
        for status, host_header, asked, refused in (
            (b"508 Loop Detected", "", True, True),
            (b"200 OK", "", True, False),
            (b"508 Loop Detected", "other.localhost", False, False),
        ):
            net = Network()
            host = net.host("node")
            service = Service()
            service.response = b"HTTP/1.1 %b\r\nContent-Length: 0\r\n\r\n" % status
            host.listenTCP(8000, service)
            listener = ListenerConfig(endpoint_id="e", addr="8000", host_header=host_header)
            check = LoopCheck(AgentConfig(listeners=(listener,)), host)
            for _ in range(2):
                check.event(AgentConnected("e", "http://localhost:8001", "n", ProxyAddress(8000)))
            net.pump()
            self.assertEqual(service.requests, int(asked), status)
            if refused:
                self.assertIn("port 8000 is that of the node", str(self.successResultOf(check.found)))
            else:
                self.assertNoResult(check.found)
