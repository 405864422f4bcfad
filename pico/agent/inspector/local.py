"""Finds this user's running agents and calls their inspector API. Commands use this, so it does not import Twisted."""

from __future__ import annotations

import json
import socket
import sys
from collections.abc import Iterator, Mapping
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final
from urllib.parse import urlencode, urlsplit

from pico.errors import PicoError

#: The subdirectory of the state directory that holds the agents' sockets.
AGENTS: Final = "agents"

#: Seconds to wait for an answer. A replay may take a minute.
_TIMEOUT: Final = 70.0


if sys.platform == "win32":

    def _connect(path: Path) -> tuple[HTTPConnection, str]:
        """Return an HTTP connection to an agent's request inspector, and the prefix of its API paths. Both come from
        the URL that is stored in the file ``path``.
        """
        page = urlsplit(path.read_text(encoding="ascii"))
        return HTTPConnection(page.hostname or "", page.port, timeout=_TIMEOUT), page.path.rstrip("/")

else:

    class _Connection(HTTPConnection):
        """A connection to a Unix socket."""

        def __init__(self, path: Path) -> None:
            super().__init__("localhost", timeout=_TIMEOUT)
            self._path = path

        def connect(self) -> None:
            self.sock = socket.socket(socket.AF_UNIX)
            self.sock.settimeout(self.timeout)
            self.sock.connect(str(self._path))

    def _connect(path: Path) -> tuple[HTTPConnection, str]:
        """Return a connection to an agent's Unix socket, and the prefix of its API paths, which is empty."""
        return _Connection(path), ""


class LocalAgent:
    """An agent that runs on this machine.

    :ivar state: the agent's response to ``/state``, which lists its endpoints and the link to its page.
    """

    def __init__(self, path: Path) -> None:
        """:raises OSError: the agent is no longer running."""
        self._path = path
        self.state = json.loads(self.ask("/state"))

    @property
    def endpoints(self) -> list[str]:
        return [each["name"] for each in self.state["endpoints"]]

    def ask(self, path: str, arguments: Mapping[str, object] | None = None, body: object = None) -> bytes:
        """Send a request, and return the body of the response.

        :param body: a value to send as JSON in a POST request; ``None`` for a GET request.
        :raises PicoError: the agent responds with an error.
        """
        connection, base = _connect(self._path)
        target = base + (f"{path}?{urlencode(arguments)}" if arguments else path)
        try:
            if body is None:
                connection.request("GET", target)
            else:
                connection.request("POST", target, json.dumps(body))
            response = connection.getresponse()
            data = response.read()
        except HTTPException as error:
            raise OSError(0, f"no answer: {error}") from None
        finally:
            connection.close()
        if response.status >= 400:
            answer = json.loads(data)
            raise PicoError(": ".join(filter(None, (answer["error"], answer.get("detail")))))
        return data


def find_agents(state_dir: str, pid: int | None = None) -> Iterator[LocalAgent]:
    """Yield the running agents that respond, the most recently started first.

    :param pid: yield only the agents of this process.
    """
    pattern = "*.sock" if pid is None else f"{pid}-*.sock"
    paths = [(path.lstat().st_mtime, path) for path in (Path(state_dir) / AGENTS).glob(pattern)]
    for _, path in sorted(paths, reverse=True):
        try:
            yield LocalAgent(path)
        except ConnectionRefusedError:
            path.unlink(missing_ok=True)  # of an agent that was killed
        except OSError:
            continue
