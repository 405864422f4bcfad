"""Entries as they are after requests."""

from __future__ import annotations

from pico.agent.inspector.store import Entry, Store
from tests.heads import request_head, response_head

#: When they arrive, in seconds since the epoch.
NOW = 1_798_120_931.5


def add_entry(
    store: Store,
    request: bytes = b"GET /",
    *lines: bytes,
    body: bytes = b"",
    status: bytes = b"200 OK",
    answer: bytes = b"",
    answer_lines: tuple[bytes, ...] = (),
    endpoint: str = "shop",
) -> Entry:
    """Add a request that the service has answered."""
    lines = (*lines, b"Host: shop.test", *((b"Content-Length: %d" % len(body),) if body else ()))
    entry = store.begin(endpoint, request_head(b"\r\n".join([request + b" HTTP/1.1", *lines, b"", b""])), NOW)
    store.set_sent(entry, entry.path, [line for line in lines if not line.startswith(b"Content-Length")])
    if body:
        store.add_data(entry, True, body)
    answer_lines = (*answer_lines, b"Content-Length: %d" % len(answer))
    head = response_head(b"\r\n".join([b"HTTP/1.1 " + status, *answer_lines, b"", b""]))
    store.set_response(entry, head)
    store.add_data(entry, False, answer)
    store.end(entry, 0.031)
    return entry


def make_store(max_memory: int = 1_000_000, max_body: int = 100_000) -> Store:
    return Store(max_memory, max_body)
