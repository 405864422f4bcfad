"""Compresses a service's responses with gzip before they enter the tunnel.

:mod:`pico.agent.http.codings` has the rules of HTTP. This module does the work, within these bounds:

- Bodies are compressed in steps of :data:`STEP` bytes, and each turn of the reactor runs only a few steps.
- While more than one step of a body is waiting, the service's connection is not read.
- At most :data:`MAX_RESPONSES` responses of a service are compressed at a time. Others are sent as they are.
- Whatever the service has sent is forwarded without waiting for more, so streamed responses are not delayed.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable
from functools import lru_cache
from typing import Final, Protocol

from pico.agent.http import codings
from pico.config.addresses import is_local
from pico.net.deadlines import Deadlines
from pico.net.http.exchange import Exchange
from pico.wire.http1.events import ResponseHead

#: The bytes that are compressed in one step, which takes about a millisecond.
STEP: Final = 32_768

#: The maximum number of responses that are compressed at a time. zlib needs 256 KiB for each.
MAX_RESPONSES: Final = 256

#: Higher levels take much longer, and save little more.
_LEVEL: Final = 4

#: Selects the gzip format with the largest window.
_GZIP: Final = 16 + zlib.MAX_WBITS


class _Compressor(Protocol):
    """The result of :func:`zlib.compressobj`, whose class has no public name."""

    def compress(self, data: bytearray, /) -> bytes: ...

    def flush(self, mode: int, /) -> bytes: ...


class Compression:
    """Compresses the responses of one service.

    :ivar encoders: the encoders of the responses that are being compressed.
    """

    def __init__(self, deadlines: Deadlines, *, everything: bool, protected: bool) -> None:
        """:param everything: whether to compress all text, and also for nodes on this machine.
        :param protected: whether access rules mark the responses as private, which says nothing about their content.
        """
        self._protected = protected
        self._deadlines = deadlines
        self._everything = everything
        self.encoders: set[GzipEncoder] = set()

    def applies_to(self, node: str) -> bool:
        """Return whether responses are compressed for the node at the address ``host:port``."""
        return self._everything or _is_remote(node)

    def request_lines(self, exchange: Exchange, lines: list[bytes]) -> list[bytes]:
        """Return the header lines of a request for the service."""
        return codings.with_original_tags(exchange.head, lines)

    def response_lines(self, exchange: Exchange, head: ResponseHead, lines: list[bytes]) -> list[bytes]:
        """Return the header lines of a response for the client, and give the exchange an encoder if it needs one."""
        request = exchange.head
        if head.status == 304:
            return self._not_modified(exchange, lines)
        if (
            head.status not in (200, 206)
            or (head.status == 200 and 0 <= head.fields.content_length < codings.MIN_SIZE)
            or not codings.has_compressible_type(head.fields.value(b"content-type"), request.path, self._everything)
        ):
            return lines
        values = codings.values_of(lines)
        origin = codings.values_of([header.line for header in head.headers]) if self._protected else values
        if codings.is_private(origin) or not codings.may_be_transformed(values):
            return lines
        lines = codings.with_vary(lines, values)
        if head.status == 206 or len(self.encoders) >= MAX_RESPONSES or not codings.accepts_gzip(request):
            return lines
        exchange.encoder = GzipEncoder(exchange, self._deadlines, self.encoders)
        return [*codings.as_compressed(lines, values), b"Content-Encoding: gzip"]

    def _not_modified(self, exchange: Exchange, lines: list[bytes]) -> list[bytes]:
        """Return the header lines of a 304 response, with which a cache replaces the headers of its copy."""
        values = codings.values_of(lines)
        if not codings.confirms_compressed_copy(exchange.head, values):
            return codings.with_vary(lines, values) if b"vary" in values else lines
        # There is no body, but with an encoder the length of the original is left out.
        exchange.encoder = GzipEncoder(exchange, self._deadlines, self.encoders)
        return codings.as_compressed(codings.with_vary(lines, values), values)


class GzipEncoder:
    """Compresses the body of one response; see :class:`pico.net.http.encoder.BodyEncoder`."""

    def __init__(self, exchange: Exchange, deadlines: Deadlines, running: set[GzipEncoder]) -> None:
        """:param running: contains this encoder until it is closed."""
        self._exchange = exchange
        self._deadlines = deadlines
        self._running = running
        self._backlog = bytearray()
        self._compressor: _Compressor | None = None
        self._done: Callable[[], None] | None = None
        self._scheduled = False
        self.full = False
        running.add(self)

    def write(self, data: bytes) -> None:
        self._backlog += data
        if len(self._backlog) > STEP:
            self.full = True
            self._exchange.pause_response()
        self._schedule()

    def end(self, done: Callable[[], None]) -> None:
        if self._exchange.server.body_allowed:
            self._done = done
            self._schedule()
        else:
            done()

    def close(self) -> None:
        self._running.discard(self)
        self._backlog.clear()
        self._compressor = self._done = None

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._deadlines.call_soon(self._step)

    def _step(self) -> None:
        self._scheduled = False
        if self not in self._running:
            return
        exchange = self._exchange
        backlog = self._backlog
        done = self._done
        if self._compressor is None:
            self._compressor = zlib.compressobj(_LEVEL, zlib.DEFLATED, _GZIP)
        data = self._compressor.compress(backlog[:STEP])
        del backlog[:STEP]
        if backlog:
            self._schedule()
        else:
            data += self._compressor.flush(zlib.Z_SYNC_FLUSH if done is None else zlib.Z_FINISH)
        if data:
            exchange.bytes_out += len(data)
            exchange.server.send_data(data)
        if done is not None and not backlog:
            done()
        exchange.flush_response()
        if self.full and len(backlog) <= STEP:
            self.full = False
            if not exchange.server.full:
                exchange.resume_response()


@lru_cache(maxsize=256)
def _is_remote(address: str) -> bool:
    return not is_local(address.rpartition(":")[0].strip("[]"))
