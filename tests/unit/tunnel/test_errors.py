"""Tests for :mod:`pico.tunnel.errors`."""

from __future__ import annotations

import errno
import os

from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost, TCPTimedOutError
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import RemoteProtocolError
from pico.tunnel.errors import TunnelTimedOut, describe_disconnect


class DescribeDisconnectTests(SynchronousTestCase):
    def test_reasons_are_described_briefly(self) -> None:
        reset = ConnectionLost("x")
        reset.osError = errno.ECONNRESET  # as Twisted's transports set it
        for error, said in (
            (ConnectionDone(), "they closed it"),
            (ConnectionLost(), "the connection was lost"),
            (ConnectionLost("x"), "the connection was lost"),
            (TunnelTimedOut(), "the other end of the tunnel did not respond"),
            (reset, os.strerror(errno.ECONNRESET).lower()[:1] + os.strerror(errno.ECONNRESET)[1:]),
            (ConnectionAborted(), "the connection was aborted here"),
            (TCPTimedOutError(errno.ETIMEDOUT), "connection timed out"),
            (RemoteProtocolError(1, "unknown frame"), "unknown frame"),
        ):
            self.assertEqual(describe_disconnect(Failure(error), "they closed it"), said)
