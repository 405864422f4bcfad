"""The sample web service that the demo exposes: ``python -m pico.demo.service PORT``.

``/`` shows the request as the service received it; ``/events`` sends a server-sent event every second. The service
listens on the loopback interface only and knows nothing of Pico.
"""

from __future__ import annotations

import sys
import time
from html import escape
from importlib.resources import files
from string import Template

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.internet.task import LoopingCall, react
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from pico.net.listening import listen_tcp

#: The request headers that the page shows, because they reveal how the request was routed.
_SHOWN = ("Host", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "User-Agent")


class SampleService(Resource):
    """The demo's web application: ``/`` is an HTML page that shows the request's method, URL and some headers, and
    ``/events`` sends the time as a server-sent event every second.
    """

    isLeaf = True

    def __init__(self, clock: IReactorTime) -> None:
        super().__init__()  # type: ignore[no-untyped-call]  # Twisted's, which has no types
        self._clock = clock

    def render_GET(self, request: Request) -> bytes | int:
        request.setHeader("Cache-Control", "no-store")
        if request.path == b"/":
            return self._page(request)
        if request.path == b"/events":
            return self._events(request)
        request.setResponseCode(404)
        return b"not found; try / or /events\n"

    def _page(self, request: Request) -> bytes:
        request.setHeader("Content-Type", "text/html; charset=utf-8")
        facts = {"Request": f"{request.method.decode()} {request.uri.decode('latin-1')}"}
        facts |= {name: value for name in _SHOWN if (value := request.getHeader(name))}
        rows = "\n".join(f"<tr><th>{name}</th><td>{escape(value)}</td></tr>" for name, value in facts.items())
        return Template(files("pico.demo").joinpath("page.html").read_text("utf-8")).substitute(rows=rows).encode()

    def _events(self, request: Request) -> bytes | int:
        request.setHeader("Content-Type", "text/event-stream")
        if request.method == b"HEAD":
            return b""
        sending = LoopingCall(lambda: request.write(f"data: {time.strftime('%H:%M:%S')}\n\n".encode()))
        sending.clock = self._clock
        sending.start(1.0)
        request.notifyFinish().addErrback(lambda reason: sending.stop())
        return NOT_DONE_YET


def main(reactor: IReactorTCP, port: str) -> Deferred[None]:
    """Run the demo's web application on a port of 127.0.0.1 until the process is stopped."""
    site = Site(SampleService(IReactorTime(reactor)), reactor=reactor)
    listen_tcp(reactor, "127.0.0.1", int(port), site, setting="sample service")
    return Deferred()


if __name__ == "__main__":
    react(main, sys.argv[1:])
