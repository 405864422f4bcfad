"""The base class for tests of an agent with its inspector."""

from __future__ import annotations

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import Inspect
from pico.config.listener import ListenerConfig
from pico.net.connecting import make_client_endpoint
from pico.net.waiters import SingleProtocolFactory
from pico.testing import RecordingProtocol
from tests.unit.agent.agent_network import LISTENER, AgentNetwork, Service, request


class InspectorCase(SynchronousTestCase):
    """An agent with its inspector, whose page is asked as a browser does."""

    def start(self, listener: ListenerConfig = LISTENER, answer: bytes = b"", **settings: int) -> None:
        self.net = AgentNetwork(listener, inspect=Inspect(**settings))
        self.service: Service = self.net.service(answer=answer)
        self.net.start()
        assert self.net.inspector is not None
        self.key = self.net.inspector.link.split("/")[3]

    def connect(self) -> RecordingProtocol:
        """Open a connection to the port of the page."""
        client = RecordingProtocol()
        make_client_endpoint(self.net.agent_host, "localhost", 4040).connect(SingleProtocolFactory(client))
        self.net.pump()
        return client

    def send(
        self, line: bytes, *lines: bytes, body: bytes = b"", host: bytes = b"localhost:4040"
    ) -> tuple[int, bytes, bytes]:
        """Send a request to the page's port; return status, head and body of the response."""
        client = self.connect()
        length = (b"Content-Length: %d" % len(body),) if body else ()
        client.transport.write(request(line, *lines, *length, body=body, host=host))
        self.net.pump()
        head, _, content = client.received.partition(b"\r\n\r\n")
        client.transport.loseConnection()
        self.net.pump()
        return int(head.split()[1]), head, content

    def ask(self, path: str, body: object = None) -> Any:
        """Ask the API, and return its answer."""
        if body is None:
            _, _, content = self.send(f"GET /{self.key}/{path}".encode())
        else:
            _, _, content = self.send(f"POST /{self.key}/{path}".encode(), body=json.dumps(body).encode())
        return json.loads(content)
