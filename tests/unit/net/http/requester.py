"""A requester for tests of backends."""

from __future__ import annotations

from collections.abc import Sequence

from pico.net.http.client import FailureKind, HTTPClientProtocol, Requester
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import Header
from tests.heads import request_head

PLAIN = request_head(b"GET / HTTP/1.1\r\nHost: e\r\n\r\n")


class QuietRequester(Requester):
    """Keeps its connection and ignores everything else."""

    def __init__(self, head: RequestHead = PLAIN, *, peer_host: str = "192.0.2.9", request_id: bytes = b"") -> None:
        self.client: HTTPClientProtocol | None = None
        self.head = head
        self.peer_host = peer_host
        self.request_id = request_id
        self.attempts = 1

    def connected(self, client: HTTPClientProtocol) -> None:
        self.client = client

    def unreachable(self, kind: FailureKind) -> None:
        pass

    def response_head(self, head: ResponseHead) -> None:
        pass

    def response_data(self, data: bytes) -> None:
        pass

    def response_end(self, trailers: Sequence[Header]) -> None:
        pass

    def response_failed(self, kind: FailureKind, unprocessed: bool) -> None:
        pass

    def flush_response(self) -> None:
        pass

    def pause_request(self) -> None:
        pass

    def resume_request(self) -> None:
        pass
