"""A pool of streams without a peer."""

from __future__ import annotations

from twisted.internet.task import Clock

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.errors import TunnelError
from pico.net.deadlines import Deadlines
from pico.net.http.client import FailureKind
from pico.tunnel.stream import TunnelStream
from pico.tunnel.stream_pool import StreamPool, StreamPoolSettings
from pico.wire.http1.headers import HeaderCache
from tests.unit.tunnel.sessions import LoneSession


class FakePool(StreamPool):
    """Opens streams of a session whose other end does nothing.

    :ivar error: raised instead.
    """

    def __init__(self, clock: Clock) -> None:
        super().__init__(
            EndpointKey(DEFAULT_TENANT, "e"),
            "192.0.2.1:1",
            cache=HeaderCache(),
            deadlines=Deadlines(clock),
            settings=StreamPoolSettings(idle_streams=3, idle_timeout=10, max_waiting=2),
        )
        self.alone = LoneSession()
        self.error: TunnelError | None = None

    def open_stream(self) -> TunnelStream:
        if self.error is not None:
            raise self.error
        return self.alone.session.open_stream()

    def refusal(self) -> FailureKind:
        return FailureKind.CONNECT_TIMEOUT
