"""Tests for :mod:`pico.net.http2.client`. Those in :mod:`tests.unit.agent.http.test_http2` run a whole agent."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.net.http.intermediary import Peer
from tests.unit.net.http2.clients import HTTP2Intermediary, Request, frame


class LossTests(SynchronousTestCase):
    def test_response_in_many_frames_is_whole_when_the_connection_is_reset(self) -> None:
        intermediary = HTTP2Intermediary()
        client, service, request = intermediary.requester(), Peer(), Request()
        intermediary.connect(client, service)
        intermediary.say(service, frame(4))
        request.connected(client.open(intermediary.services[0]))
        intermediary.pump()
        service.transport.write(frame(1, 4, 1, b"\x88") + frame(0, 0, 1, b"a") * 999 + frame(0, 1, 1, b"a"))
        service.transport.abortConnection()
        intermediary.pipes[0].pump_once()
        # Only a write shows the reset, because what was read is still being processed.
        client.transport.write(frame(6, payload=bytes(8)))
        intermediary.pipes[0].pump_once()
        self.assertEqual((len(request.body), request.ended), (1000, True))
