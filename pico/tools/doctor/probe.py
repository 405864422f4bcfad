"""Requests a tunnel with the agent's own code, whose packets are larger than those of Python's TLS library.

The request names a WebSocket version that does not exist, so no endpoint is registered.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Final, cast

import attrs
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.internet.selectreactor import SelectReactor
from twisted.python.failure import Failure

from pico import __version__
from pico.dialing.node_client import DialSettings, NodeClient
from pico.net.attempts import AddressOrder
from pico.net.http.headers import header_value
from pico.tools.doctor.finding import Finding, fail, ok, warn
from pico.tunnel.handshake import STALLED, DialError, Stalled, Upgrade, head_lines
from pico.wire.fleet import CHALLENGE_PATH
from pico.wire.http1.headers import HeaderCache
from pico.wire.websocket.handshake import KEY_SIZE, make_key

#: A WebSocket version that does not exist (RFC 6455 section 11.6).
_NO_VERSION: Final = b"Sec-WebSocket-Version: 255"

#: Fills a whole packet, as the responses of a service do, even without TLS.
_PADDING: Final = b"x-pico-padding: " + b"x" * 1500

#: The segment sizes to try, which fit into the smallest packets that IPv6 and IPv4 must carry.
_SMALL_SEGMENTS: Final = (1200, 536)


@attrs.frozen
class Reply:
    """A node's answer to the request for a tunnel.

    :ivar version: the supported WebSocket versions; empty if the answer does not name them.
    """

    status: int
    error: str = ""
    version: str = ""
    date: str = ""


def probe(settings: DialSettings, path: str, limit: float) -> Reply:
    """Send the request, and block for at most ``limit`` seconds.

    :raises DialError: there is no HTTP response.
    """
    [result] = _probe_all([settings], path, limit)
    if isinstance(result, DialError):
        raise result
    return result


def check_stall(settings: DialSettings, limit: float) -> Sequence[Finding]:
    """Find out why a handshake gets no response although the connection is accepted.

    :return: nothing if the handshake does not stall, or if neither another address nor smaller segments help.
    """
    # Any response will do, and nodes do not count or log requests to this path as refused tunnels.
    settings = attrs.evolve(settings, token="")
    path = CHALLENGE_PATH
    [first] = _probe_all([settings], path, limit)
    if not (isinstance(first, Stalled) or str(first).endswith(STALLED.reason)):
        return ()
    url = settings.url.text
    address = settings.order.failed[-1]
    sizes = [size for size in _SMALL_SEGMENTS if sys.platform == "linux" and size < (settings.segment_size or 9000)]
    smaller = [attrs.evolve(settings, segment_size=size, order=AddressOrder()) for size in sizes]
    again, *others = _probe_all([settings, *smaller], path, limit)
    if isinstance(again, Reply):
        text = f"a handshake with {url} got no response at {address} within {limit:.1f}s, but the next one did"
        advice = "the agent then tries the other addresses too; on a slow line, allow more time with --timeout"
        return [ok("node", f"{url} accepts connections"), warn("node", text, advice)]
    for size, result in zip(sizes, others, strict=True):
        if isinstance(result, Reply):
            text = f"the handshake with {url} works only with small packets, so the network drops large ones (MTU)"
            return [fail("node", text, f"set connect.max_segment_size to {size}")]
    if not isinstance(again, Stalled):
        return ()
    text = f"{url} accepts connections, but does not speak TLS, or the network or a proxy drops the handshake"
    advice = "check the port and the packet filters; if the network drops large packets, lower this machine's MTU"
    return [fail("node", text, advice)]


def _probe_all(variants: Sequence[DialSettings], path: str, limit: float) -> Sequence[Reply | DialError]:
    """Send the request with several settings at once. Checks run in threads, so each call has its own reactor."""
    reactor = SelectReactor()
    results: list[Reply | DialError | Failure] = []

    def start() -> None:
        tcp = cast(IReactorTCP, reactor)
        clock = cast(IReactorTime, reactor)
        clients = [NodeClient(attrs.evolve(each, timeout=limit), reactor=tcp, clock=clock) for each in variants]
        requests = DeferredList([Deferred.fromCoroutine(_ask(each, path)) for each in clients], consumeErrors=True)
        requests.addCallback(lambda found: results.extend(result for _, result in found))
        requests.addBoth(lambda _: reactor.stop())

    reactor.callWhenRunning(start)
    reactor.run(installSignalHandlers=False)
    for each in results:
        if isinstance(each, Failure):
            each.raiseException()
    return cast("Sequence[Reply | DialError]", results)


async def _ask(client: NodeClient, path: str) -> Reply | DialError:
    settings = client.settings
    token = settings.token if isinstance(settings.token, str) else ""
    lines = head_lines(
        settings.url, settings.offered, token=token, tenant=settings.tenant_id, version=__version__, machine=""
    )
    key = make_key(os.urandom(KEY_SIZE))
    upgrade = Upgrade(settings.url.target(path), [*lines, _PADDING], key, HeaderCache(), with_detail=True)
    upgrade.request = upgrade.request.replace(b"Sec-WebSocket-Version: 13", _NO_VERSION)
    reason = ""
    try:
        (await client.exchange(upgrade))[1].abortConnection()
    except DialError as error:
        if upgrade.head is None:
            return error
        reason = str(error).partition(": ")[2]
    assert upgrade.head is not None
    version, date = (header_value(upgrade.head.headers, name) for name in (b"sec-websocket-version", b"date"))
    return Reply(upgrade.head.status, reason, version.decode("latin-1"), date.decode("latin-1"))
