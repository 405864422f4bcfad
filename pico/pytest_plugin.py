"""Fixtures for pytest that run nodes, clusters and tunnels inside the test process.

pytest discovers the fixtures automatically once Pico is installed.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, TypeVar

import pytest

if TYPE_CHECKING:
    from pico.testing.nodes import RunningNode

_Result = TypeVar("_Result")


def _run(make: Callable[[Any], Coroutine[Any, Any, _Result]]) -> _Result:
    """Run a coroutine on Twisted's reactor and return its result. The first call starts the reactor in its own
    thread.
    """
    from twisted.internet import reactor, threads
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorFromThreads

    if not reactor.running:
        started = threading.Event()
        reactor.callWhenRunning(started.set)
        threading.Thread(target=reactor.run, args=(False,), name="pico nodes", daemon=True).start()
        started.wait()

    def start() -> Deferred[_Result]:
        return Deferred.fromCoroutine(make(reactor))

    result: _Result = threads.blockingCallFromThread(IReactorFromThreads(reactor), start)  # type: ignore[arg-type]
    return result


@pytest.fixture
def pico_cluster() -> Iterator[Callable[..., Sequence[RunningNode]]]:
    """Provide a function that starts a cluster: ``first, *others = pico_cluster(nodes=3)``."""
    from pico.testing.nodes import start_cluster, stop_nodes

    started: list[RunningNode] = []

    def start(nodes: int = 3) -> Sequence[RunningNode]:
        cluster = _run(lambda reactor: start_cluster(reactor, nodes))
        started.extend(cluster)
        return cluster

    yield start
    _run(lambda _: stop_nodes(started))


@pytest.fixture
def pico_node(pico_cluster: Callable[..., Sequence[RunningNode]]) -> RunningNode:
    """Provide a single running node. Programs connect to ``pico_node.server``."""
    return pico_cluster(nodes=1)[0]


def _resolve_localhost(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let Python's HTTP clients find names below ``localhost``, as browsers do (RFC 6761, section 6.3). Many systems
    and most containers do not resolve them."""
    getaddrinfo = socket.getaddrinfo

    def resolve(host: Any, *args: Any, **options: Any) -> Any:
        if isinstance(host, bytes):
            name = host.decode("ascii", "replace")
        else:
            name = host or ""
        return getaddrinfo("127.0.0.1" if name.endswith(".localhost") else host, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


@pytest.fixture
def pico_tunnel(pico_node: RunningNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., str]]:
    """Expose an application or a port until the test ends: ``url = pico_tunnel(app)``."""
    from pico.client.embedded import expose

    _resolve_localhost(monkeypatch)
    with ExitStack() as open_tunnels:

        def start(target: int | str | Callable[..., Any], name: str = "app") -> str:
            return open_tunnels.enter_context(expose(target, name, server=pico_node.server, grace=0.0))

        yield start
