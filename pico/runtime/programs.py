"""Programs that an agent starts and uses as the service of its only endpoint: MCP servers and web applications."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Protocol, cast

from pico.errors import PicoError

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorFromThreads, IReactorSocket, IReactorTCP

    from pico.agent.apps.worker import Worker
    from pico.agent.local.application import LocalApplication
    from pico.agent.mcp.bridge import Bridge


class Program(Protocol):
    """A program that the agent runs as the service of its only endpoint.

    :ivar name: the name of the program as shown to the user.
    """

    name: str

    def start(self, grace: float) -> None:
        """Start the program without waiting for it, so that it loads while the agent does.

        :param grace: the seconds that open requests get to finish when the program stops.
        """

    def connect(self, reactor: IReactorTCP, end: Callable[[PicoError], object]) -> Bridge | LocalApplication:
        """Wait until the program is ready, and return the object through which the agent connects to it.

        :param end: called with an error to stop the agent.
        """


class MCPServer:
    """An MCP server that communicates over standard input and output. It is started on demand when clients arrive."""

    def __init__(self, command: Sequence[str]) -> None:
        self._command = command
        # Its arguments may be secret.
        self.name = os.path.basename(command[0])

    def start(self, grace: float) -> None:
        pass

    def connect(self, reactor: IReactorTCP, end: Callable[[PicoError], object]) -> Bridge:
        from twisted.internet.interfaces import IReactorTime

        from pico.agent.mcp.bridge import Bridge
        from pico.net.deadlines import Deadlines

        deadlines = Deadlines(IReactorTime(reactor))
        return Bridge(self._command, reactor=cast("IReactorSocket", reactor), deadlines=deadlines)


class ApplicationProcess:
    """An ASGI or WSGI application. Unless ``reload`` is set, the agent stops when the application exits."""

    def __init__(self, target: str, *, factory: bool, reload: bool) -> None:
        self.name = target
        self._factory = factory
        self._grace = 0.0
        self._reload = reload
        self._reloading: threading.Thread | None = None
        self._stopped = threading.Event()
        self._workers: Iterator[Worker] = iter(())

    def start(self, grace: float) -> None:
        self._grace = grace
        worker = self._start()
        if self._reload:
            from pico.agent.apps.reload import workers

            self._workers = workers(worker, self._start, os.getcwd(), self._stopped, self._say)
        else:
            self._workers = (each for each in [worker] if each.wait_until_ready())

    def _start(self) -> Worker:
        if sys.platform == "win32":  # has no way to give connections to another process
            from pico.agent.apps.asgi import WorkerThread, load_app

            return WorkerThread(load_app(self.name, os.getcwd(), factory=self._factory), grace=self._grace)
        from pico.agent.apps.worker import WorkerProcess

        return WorkerProcess(self.name, factory=self._factory, grace=self._grace)

    def _say(self, text: str) -> None:
        print(f"pico: {text}", file=sys.stderr, flush=True)

    def connect(self, reactor: IReactorTCP, end: Callable[[PicoError], object]) -> LocalApplication:
        """Wait for the application. Exit if it fails to start; the application has already printed the reason."""
        from pico.agent.local.application import LocalApplication

        worker = next(self._workers, None)
        if worker is None:
            sys.exit(1)

        def ended(status: int) -> None:
            if self._reload:
                self._say("the application has ended; waiting for a change")
            else:
                end(PicoError(f"{self.name} has ended with status {status}"))

        application = LocalApplication(self.name, worker, reactor=cast("IReactorSocket", reactor), on_end=ended)

        def replace() -> None:
            for worker in self._workers:
                cast("IReactorFromThreads", reactor).callFromThread(application.replace, worker)

        self._reloading = threading.Thread(target=replace, name="pico reloads", daemon=True)
        self._reloading.start()
        return application

    def close(self) -> None:
        """Stop watching the source files for changes."""
        self._stopped.set()
        if self._reloading is not None:
            self._reloading.join(1.0)
