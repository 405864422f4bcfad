"""Connections and requests of HTTP/2 must not need the garbage collector, which runs rarely in a node or agent."""

from __future__ import annotations

import gc

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.net.http.intermediary import Peer
from tests.unit.net.http2.clients import HEAD, HTTP2Intermediary, Request, frame

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4)

#: A POST of /, with indexed headers.
_POST = b"\x83" + HEAD[1:]

_OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n"


class GarbageTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.intermediary = HTTP2Intermediary()
        # Only what is made from now on counts. To search all objects of the other tests would take seconds.
        gc.freeze()
        self.addCleanup(gc.unfreeze)
        gc.disable()
        self.addCleanup(gc.enable)

    def assert_no_garbage(self, case: str) -> None:
        """Close all connections, and count what only the garbage collector finds."""
        self.intermediary.pump()
        for peer in self.intermediary.services[0].peers:
            peer.transport.loseConnection()
        self.intermediary.pump()
        for pipe in self.intermediary.pipes:
            # Unlike real transports, these keep their protocol.
            self.assertTrue(pipe.closed, case)
            pipe.left.protocol = pipe.right.protocol = Peer()
        self.intermediary.services[0].peers.clear()
        self.intermediary.finished_exchanges.clear()
        self.assertEqual(gc.collect(), 0, case)

    def test_server_connections_leave_no_garbage(self) -> None:
        get = frame(1, 5, 1, HEAD)
        table = [
            ("completed", get + frame(1, 4, 3, _POST) + frame(0, 1, 3, b"body"), _OK + b"ok", b""),
            ("answered early", frame(1, 4, 1, _POST), _OK + b"ok", frame(0, 0, 1, b"late")),
            ("in progress", get, _OK, b""),
            ("reset", get, b"", frame(3, 0, 1, bytes(4))),
            ("malformed", frame(1, 5, 1, HEAD + b"\x40\x02te\x01a"), b"", b""),
            ("refused", b"".join(frame(1, 5, number, HEAD) for number in range(1, 300, 2)), b"", b""),
            ("closed by an error", get + frame(0, 0, 5, b"a"), b"", b""),
        ]
        for case, request, response, more in table:
            client = Peer()
            self.intermediary.connect(client, self.intermediary.http2_server())
            self.intermediary.say(client, _PREFACE + request)
            for peer in self.intermediary.services[0].peers:
                peer.transport.write(response)
            self.intermediary.pump()
            self.intermediary.say(client, more)
            client.transport.loseConnection()
            self.assert_no_garbage(case)

    def test_client_connections_leave_no_garbage(self) -> None:
        for response in (_OK + b"ok", _OK):
            client = self.intermediary.requester()
            self.intermediary.connect(client, self.intermediary.http2_server())
            self.intermediary.pump()
            Request().connected(client.open(self.intermediary.services[0]))
            self.intermediary.pump()
            self.intermediary.say(self.intermediary.services[0].peers[0], response)
            client.abort()
            del client
            self.assert_no_garbage(repr(response))
