"""The web interface of a device, for tests with a browser."""

from __future__ import annotations

import socket
from base64 import b64encode
from hashlib import sha256

from aiohttp import web

from tests.system.services import LoopThread

_PAGE = """<!doctype html><title>Device</title><h1>{name}</h1>
<form method="post" action="/upload" enctype="multipart/form-data"><input type="file" name="file"><button>Send</button>
</form>"""

#: A service worker that redirects without sending a request.
_WORKER = """oninstall = () => skipWaiting()
onactivate = event => event.waitUntil(clients.claim())
onfetch = event => {
  const target = new URL(event.request.url).searchParams.get("worker")
  if (target) event.respondWith(Response.redirect(target, 307))
}"""

#: An expression whose promise resolves when that service worker controls the page.
INSTALL_WORKER = """new Promise(done => {
  navigator.serviceWorker.oncontrollerchange = () => done()
  navigator.serviceWorker.register("/worker.js")
})"""

QUESTION = "Open this page?"


class Device(LoopThread):
    """A device's web server, which uses its ``Host`` in redirects and cookies.

    :ivar requests: the path and the headers of each request.
    """

    def __init__(self, name: str, start_page: str = "/") -> None:
        """:param start_page: the path to which ``/`` redirects."""
        super().__init__()
        self.name = name
        self._start_page = start_page
        self.requests: list[tuple[str, str]] = []

    def attempts(self) -> set[str]:
        """Return the names of the attempts that have arrived."""
        return {path.removeprefix("/attempt/") for path, _ in self.requests if path.startswith("/attempt/")}

    async def listen(self, sock: socket.socket) -> None:
        runner = web.ServerRunner(web.Server(self._respond))
        await runner.setup()
        await web.SockSite(runner, sock).start()

    async def _respond(self, request: web.BaseRequest) -> web.StreamResponse:
        self.requests.append((request.path, repr(request.raw_headers)))
        if "Upgrade" in request.headers:
            return await self._echo(request)
        if request.path == "/redirect":
            return web.Response(status=302, headers={"Location": request.query["to"]})
        if request.path == "/moved":
            return web.Response(status=301, headers={"Location": request.query["to"], "Cache-Control": "max-age=3600"})
        if request.path == "/" and self._start_page != "/":
            return web.Response(status=302, headers={"Location": self._start_page})
        if request.path == "/save":
            return web.Response(status=303, headers={"Location": "/saved"})
        if request.path == "/worker.js":
            return web.Response(text=_WORKER, content_type="text/javascript")
        if request.path == "/login":
            if request.headers.get("Authorization") != "Basic " + b64encode(b"ada:otter").decode():
                return web.Response(status=401, headers={"WWW-Authenticate": 'Basic realm="device"'})
            cookie = f"session={self.name}; Domain={request.url.host}; HttpOnly; SameSite=Strict"
            return web.Response(status=302, headers={"Location": f"http://{request.host}/home", "Set-Cookie": cookie})
        if request.path == "/home":
            return web.Response(text=f"session: {request.cookies.get('session')}")
        if request.path == "/upload":
            if request.headers["Origin"] != f"http://{request.host}":
                return web.Response(status=403, text="wrong origin")
            part = await (await request.multipart()).next()
            return web.Response(text=sha256(await part.read()).hexdigest())
        # Without a stored copy, going back sends a request.
        page = _PAGE.format(name=self.name)
        return web.Response(text=page, content_type="text/html", headers={"Cache-Control": "no-store"})

    async def _echo(self, request: web.BaseRequest) -> web.StreamResponse:
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        async for message in websocket:
            await websocket.send_str(f"{self.name}: {message.data}")
        return websocket
