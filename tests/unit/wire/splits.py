from __future__ import annotations

from collections.abc import Iterator


def every_split(data: bytes) -> Iterator[list[bytes]]:
    """Yield the bytes whole, one by one, and in two at every position."""
    yield [data]
    yield [data[n : n + 1] for n in range(len(data))]
    for position in range(1, len(data)):
        yield [data[:position], data[position:]]
