"""The load balancer in front of the demo's nodes: ``python -m pico.demo.balancer PORT=HOST:PORT,HOST:PORT ...``.

Each argument names a port on the loopback interface and its backends. Connections are distributed round-robin, and a
backend that refuses a connection is skipped. In production, nginx, HAProxy or a cloud load balancer does this.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from itertools import cycle

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import connectProtocol
from twisted.internet.error import ConnectError
from twisted.internet.interfaces import IAddress, IReactorTCP
from twisted.internet.protocol import Factory
from twisted.internet.task import react

from pico.net.connecting import make_client_endpoint
from pico.net.listening import listen_tcp
from pico.net.splice import Splice, SpliceEnd

#: Seconds until a backend that does not answer is skipped.
_CONNECT_TIMEOUT = 1.0


class Balancer(Factory):
    """Connects each client to the next backend that accepts a connection."""

    noisy = False

    def __init__(self, reactor: IReactorTCP, backends: Sequence[str]) -> None:
        """:param backends: the addresses of the backends, each as ``host:port``."""
        self._reactor = reactor
        self._attempts = len(backends)
        self._backends = cycle(backends)

    def buildProtocol(  # type: ignore[override]  # Twisted's own type asks for more than IProtocol
        self, addr: IAddress | None
    ) -> SpliceEnd:
        splice = Splice(lambda sent, received: None)
        Deferred.fromCoroutine(self._connect(splice))
        return splice.left

    async def _connect(self, splice: Splice) -> None:
        for _ in range(self._attempts):
            host, _, port = next(self._backends).partition(":")
            endpoint = make_client_endpoint(self._reactor, host, int(port), _CONNECT_TIMEOUT)
            try:
                await connectProtocol(endpoint, splice.right)
            except ConnectError:
                continue
            return
        splice.abort()


def main(reactor: IReactorTCP, *routes: str) -> Deferred[None]:
    """Balance connections until the process is stopped."""
    for route in routes:
        port, _, backends = route.partition("=")
        listen_tcp(reactor, "127.0.0.1", int(port), Balancer(reactor, backends.split(",")), setting="load balancer")
    return Deferred()


if __name__ == "__main__":
    react(main, sys.argv[1:])
