"""Tests for :mod:`pico.net.http2.client`. Those in :mod:`tests.agent.http.test_http2` run a whole agent."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.net.http.support import Peer
from tests.net.http2.support import HTTP2Gateway, Request, frame


class LossTests(SynchronousTestCase):
    def test_response_in_many_frames_is_whole_when_the_connection_is_reset(self) -> None:
        gateway = HTTP2Gateway()
        client, service, request = gateway.requester(), Peer(), Request()
        gateway.connect(client, service)
        gateway.say(service, frame(4))
        request.connected(client.open(gateway.services[0]))
        gateway.pump()
        service.transport.write(frame(1, 4, 1, b"\x88") + frame(0, 0, 1, b"a") * 999 + frame(0, 1, 1, b"a"))
        service.transport.abortConnection()
        gateway.pipes[0].pump_once()
        # Only a write shows the reset, because what was read is still being processed.
        client.transport.write(frame(6, payload=bytes(8)))
        gateway.pipes[0].pump_once()
        self.assertEqual((len(request.body), request.ended), (1000, True))
