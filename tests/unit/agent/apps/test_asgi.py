from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.apps.asgi import AppServer, is_wsgi, load_app
from pico.errors import ConfigError

Receive = Callable[[], Awaitable[dict[str, str]]]


async def asgi(scope: object, receive: object, send: object) -> None:
    """An ASGI application."""


def wsgi(environ: object, start_response: object) -> list[bytes]:
    """A WSGI application."""
    return []


class ASGIObject:
    async def __call__(self, scope: object, receive: object, send: object) -> None: ...


class WSGIObject:
    def __call__(self, environ: object, start_response: object) -> None: ...


class LoadTests(SynchronousTestCase):
    def test_kind_of_an_application_is_recognized(self) -> None:
        for app, expected in ((asgi, False), (ASGIObject(), False), (wsgi, True), (WSGIObject(), True)):
            self.assertIs(is_wsgi(app), expected, app)

    def test_errors_of_the_code_say_where(self) -> None:
        folder = Path(self.mktemp()).absolute()
        folder.mkdir()
        for number, (code, expected) in enumerate(
            (
                ("def app(:\n", ["SyntaxError: invalid syntax", "broken0.py:1: def app(:"]),
                ("def f():\n    1 / 0\nf()\n", ["ZeroDivisionError", "broken1.py:3: f()", "broken1.py:2: 1 / 0"]),
                ("other = 1\n", ['Attribute "app" not found', "; write MODULE:APPLICATION, such as main:app"]),
                ("app = 1\n", ["is not an application"]),
            )
        ):
            (folder / f"broken{number}.py").write_text(code, encoding="utf-8")
            with self.assertRaises(ConfigError) as caught:
                load_app(f"broken{number}:app", str(folder))
            for text in expected:
                self.assertIn(text, str(caught.exception))


class AppServerTests(SynchronousTestCase):
    def test_requests_end_before_the_application_stops(self) -> None:
        events: list[str] = []
        gate = asyncio.Event()

        async def app(scope: dict[str, Any], receive: Receive, send: Callable[..., Awaitable[None]]) -> None:
            if scope["type"] == "lifespan":
                while not events or events[-1] != "lifespan.shutdown":
                    events.append((await receive())["type"])
                    await send({"type": f"{events[-1]}.complete"})
                return
            events.append(f"{scope['method']} from {scope['client'][0]}")
            await gate.wait()
            await send({"type": "http.response.start", "status": 204, "headers": []})
            await send({"type": "http.response.body"})

        async def run() -> None:
            ready = asyncio.Event()
            server = AppServer(app, ready.set, grace=60.0)
            serving = asyncio.ensure_future(server.serve())
            await ready.wait()
            ours, theirs = socket.socketpair()
            server.take(theirs)
            reader, writer = await asyncio.open_connection(sock=ours)
            writer.write(b"GET / HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 198.51.100.7\r\n\r\n")
            server.finish()
            while len(events) < 2:
                await asyncio.sleep(0)
            gate.set()
            events.append((await reader.readline()).decode().strip())
            self.assertFalse(serving.done())
            writer.close()
            await serving

        asyncio.run(run())
        expected = ["lifespan.startup", "GET from 198.51.100.7", "HTTP/1.1 204 No Content", "lifespan.shutdown"]
        self.assertEqual(events, expected)
