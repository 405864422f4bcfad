from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from twisted.trial.unittest import SynchronousTestCase
from werkzeug.wrappers import Request

from pico.agent.apps.asgi import WSGIAdapter

Environ = dict[str, Any]
StartResponse = Callable[[str, list[tuple[str, str]]], object]
Message = dict[str, Any]


class Client:
    """A client, as an ASGI server presents it.

    :ivar sent: by the application.
    """

    def __init__(self, *parts: bytes, leaves_after: int | None = None) -> None:
        """:param parts: of the request's body.
        :param leaves_after: the number of messages of the response.
        """
        self._left = asyncio.Event()
        self._leaves_after = leaves_after
        self._parts = [*parts]
        self.sent: list[Message] = []

    async def receive(self) -> Message:
        if self._parts:
            return {"type": "http.request", "body": self._parts.pop(0), "more_body": bool(self._parts)}
        await self._left.wait()
        return {"type": "http.disconnect"}

    async def send(self, message: Message) -> None:
        self.sent.append(message)
        if len(self.sent) == self._leaves_after:
            self.leave()

    def leave(self) -> None:
        self._parts.clear()
        self._left.set()


class WSGIAdapterTests(SynchronousTestCase):
    def serve(self, app: Callable[..., Iterable[bytes]], make_client: Callable[[], Client]) -> Client:
        """Let an application answer a request whose length is unknown."""
        scope = {
            "type": "http",
            "http_version": "1.1",
            "method": "POST",
            "path": "/",
            "query_string": b"",
            "headers": [(b"transfer-encoding", b"chunked")],
        }

        async def run() -> Client:
            client = make_client()
            await WSGIAdapter(app)(scope, client.receive, client.send)
            return client

        return asyncio.run(run())

    def test_application_gets_a_body_of_unknown_length(self) -> None:
        def app(environ: Environ, start_response: StartResponse) -> list[bytes]:
            start_response("200 OK", [])
            return [Request(environ).get_data()]

        client = self.serve(app, lambda: Client(b"one ", b"two ", b"three"))
        self.assertEqual([client.sent[0]["status"], client.sent[1]["body"]], [200, b"one two three"])

    def test_endless_response_is_closed_when_the_client_has_left(self) -> None:
        events = []

        def app(environ: Environ, start_response: StartResponse) -> Iterator[bytes]:
            start_response("200 OK", [])
            try:
                while True:
                    yield b"event"
            finally:
                events.append("closed")

        self.serve(app, lambda: Client(b"", leaves_after=3))
        self.assertEqual(events, ["closed"])

    def test_incomplete_body_is_an_error(self) -> None:
        errors = []

        def app(environ: Environ, start_response: StartResponse) -> list[bytes]:
            start_response("200 OK", [])
            for _ in range(2):
                try:
                    environ["wsgi.input"].read()
                except ConnectionError as error:
                    errors.append(str(error))
            return []

        self.serve(app, lambda: Client(b"one ", b"two ", leaves_after=1))
        self.assertEqual(errors, ["the client has disconnected before the end of its request"] * 2)
