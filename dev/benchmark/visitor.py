"""The visitor of a service behind an emulated line. It runs in the cloud's namespace, and prints its figures as JSON.

Usage: ``visitor.py HOST PORT PID SECONDS SCENARIO...``, where PID is the process that carries the line's packets, and
SECONDS is how long each part of a scenario is measured.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from statistics import median
from threading import Event

SCRIPTS = 200
BROWSER_CONNECTIONS = 6
TRANSFERS = 4

_HEADERS = {"Host": "app.example.com", "Accept-Encoding": "gzip"}
_BLOCK = os.urandom(65_536)

#: Seconds for which transfers run before the measurement begins, and for which the line drains after them.
_SETTLE = 2.5


class Visitor:
    """Each public method is a scenario, and returns its figures by name."""

    def __init__(self, host: str, port: int, carrier: int, seconds: float) -> None:
        self._address = host, port
        self._carrier = carrier
        self._seconds = seconds
        self._downloaded = [0] * TRANSFERS
        self._small = self._connect_when_ready()

    def downloads(self) -> dict[str, float]:
        began = time.monotonic()
        with ThreadPoolExecutor(BROWSER_CONNECTIONS) as pool:
            list(pool.map(self._load_scripts, range(BROWSER_CONNECTIONS)))
        page = time.monotonic() - began
        with self._transfers(self._download, 1):
            time.sleep(self._seconds)
            rate = sum(self._downloaded) * 8e-6 / self._seconds
        time.sleep(_SETTLE)
        with self._transfers(self._download, TRANSFERS):
            time.sleep(_SETTLE)
            small = self._small_requests()
        return {"small request beside downloads, ms": small, "page, s": page, "one download, Mbit/s": rate}

    def neighbours(self) -> dict[str, float]:
        figures = {}
        for name, host in (("its own service's", "app.example.com"), ("another service's", "other.example.com")):
            with self._transfers(partial(self._download, host=host), TRANSFERS):
                time.sleep(_SETTLE)
                figures[f"small request beside {name} downloads, ms"] = self._small_requests()
            time.sleep(_SETTLE)
        return figures

    def uploads(self) -> dict[str, float]:
        time.sleep(_SETTLE)
        blocks = int(self._seconds * 64)
        headers = {**_HEADERS, "Content-Length": str(blocks * len(_BLOCK))}
        with closing(self._connect()) as connection:
            began = time.monotonic()
            connection.request("PUT", "/upload", (_BLOCK for _ in range(blocks)), headers)
            _read_response(connection)
            rate = blocks * len(_BLOCK) * 8e-6 / (time.monotonic() - began)
        with self._transfers(self._upload, TRANSFERS):
            time.sleep(_SETTLE)
            small = self._small_requests()
        return {"small request beside uploads, ms": small, "one upload, Mbit/s": rate}

    def slowdown(self) -> dict[str, float]:
        with self._transfers(self._download, TRANSFERS):
            time.sleep(_SETTLE)
            os.kill(self._carrier, signal.SIGUSR1)
            first = self._get(self._small, "/small") * 1000
            time.sleep(_SETTLE)
            before = sum(self._downloaded)
            began = time.monotonic()
            small = self._small_requests()
            rate = (sum(self._downloaded) - before) * 8e-6 / (time.monotonic() - began)
        return {
            "first small request, ms": first,
            "small request beside downloads, ms": small,
            "four downloads, Mbit/s": rate,
        }

    def _connect(self) -> HTTPConnection:
        return HTTPConnection(*self._address, timeout=60)

    def _connect_when_ready(self) -> HTTPConnection:
        deadline = time.monotonic() + 60
        while True:
            connection = self._connect()
            try:
                self._get(connection, "/small")
            except (OSError, HTTPException):
                connection.close()
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)
            else:
                return connection

    def _get(self, connection: HTTPConnection, path: str) -> float:
        """Fetch a path, and return the seconds that it took."""
        began = time.monotonic()
        connection.request("GET", path, headers=_HEADERS)
        _read_response(connection)
        return time.monotonic() - began

    def _load_scripts(self, first: int) -> None:
        with closing(self._connect()) as connection:
            for number in range(first, SCRIPTS, BROWSER_CONNECTIONS):
                self._get(connection, f"/{number}.js")

    def _small_requests(self) -> float:
        """Return the median duration of small requests, in milliseconds."""
        end = time.monotonic() + self._seconds
        durations = []
        while time.monotonic() < end:
            durations.append(self._get(self._small, "/small"))
            time.sleep(0.05)
        return median(durations) * 1000

    @contextmanager
    def _transfers(self, transfer: Callable[[HTTPConnection, int, Event], None], count: int) -> Iterator[None]:
        """Run endless transfers in threads, and cut them off at the end."""
        stop = Event()
        connections = [self._connect() for _ in range(count)]
        self._downloaded = [0] * TRANSFERS
        with ThreadPoolExecutor(count) as pool:
            running = [pool.submit(transfer, each, number, stop) for number, each in enumerate(connections)]
            try:
                yield
                for each in running:
                    if each.done():
                        raise ConnectionError("a transfer has ended early") from each.exception()
            finally:
                stop.set()
                for connection in connections:
                    with suppress(OSError, AttributeError):
                        connection.sock.shutdown(socket.SHUT_RDWR)
        for connection in connections:
            connection.close()

    def _download(self, connection: HTTPConnection, number: int, stop: Event, host: str = _HEADERS["Host"]) -> None:
        connection.request("GET", "/large", headers={**_HEADERS, "Host": host})
        with connection.getresponse() as response:
            while not stop.is_set() and (data := response.read1(1 << 20)):
                self._downloaded[number] += len(data)

    def _upload(self, connection: HTTPConnection, number: int, stop: Event) -> None:
        connection.request("PUT", f"/upload-{number}", headers={**_HEADERS, "Content-Length": str(1 << 30)})
        while not stop.is_set():
            connection.send(_BLOCK)


def _read_response(connection: HTTPConnection) -> None:
    response = connection.getresponse()
    response.read()
    if response.status >= 300:
        raise HTTPException(f"status {response.status}")


if __name__ == "__main__":
    host, port, carrier, seconds, *scenarios = sys.argv[1:]
    visitor = Visitor(host, int(port), int(carrier), float(seconds))
    print(json.dumps({name: value for each in scenarios for name, value in getattr(visitor, each)().items()}))
