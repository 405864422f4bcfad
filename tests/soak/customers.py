"""Two customers of the soak test, and the gateway and the SSH client through which one token reaches both."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.system.case import Testbed
from tests.system.http_client import fetch
from tests.system.processes import eventually, free_port
from tests.system.ssh_clients import SSHFiles
from tests.system.ssh_connect import ssh

#: The name with which each customer's service answers, so that a client notices a wrong customer.
SERVICES = {"acme": "main", "globex": "api"}


class Customers:
    """Each customer serves its own HTTP service twice: as the HTTP endpoint ``web``, and as the TCP endpoint ``raw``.

    :ivar gateway: the gateway's process.
    :ivar gateway_port: the gateway's port for web pages.
    :ivar addresses: the gateway's address of each customer's ``raw``.
    :ivar ssh_ports: the local port of ``ssh -L`` for each customer's ``raw``.
    """

    def __init__(
        self, testbed: Testbed, pico: Sequence[str], issue: Callable[..., str], write: Callable[[str, str], Path]
    ) -> None:
        """:param issue: returns a token with these flags.
        :param write: replaces a private file.
        """
        self._testbed, self._pico, self._issue, self._write = testbed, pico, issue, write
        self.gateway_port = free_port()
        self.ssh_ports = {name: free_port() for name in SERVICES}
        self.renew_token()

    def renew_token(self) -> None:
        self._token = self._issue("--all-tenants", "--endpoint=web", "--endpoint=raw")
        self._token_file = self._write("gateway.token", self._token)

    def start_agents(self, connect: dict[str, object], ports: Sequence[int]) -> None:
        """:param ports: the ports of the services, in the order of :data:`SERVICES`."""
        for name, port in zip(SERVICES, ports, strict=True):
            token = self._issue(f"--tenant={name}", "--endpoint=*", "--right=serve")
            listeners = [
                {"endpoint_id": endpoint, "addr": f"{scheme}://127.0.0.1:{port}"}
                for endpoint, scheme in (("web", "http"), ("raw", "tcp"))
            ]
            config = {"connect": {**connect, "token": token}, "listeners": listeners}
            path = self._write(f"{name}.yaml", json.dumps(config))
            agent = self._testbed.start(name, [*self._pico, "agent", "start", "-c", str(path)], forked=False)
            for endpoint in ("web", "raw"):
                agent.wait_for_log(f"{endpoint}: connected to")

    def start_gateway(self, flags: Sequence[str]) -> None:
        """:param flags: tell the gateway how to reach the nodes."""
        own = [f"--gateway.port={self.gateway_port}", f"--connect.token-file={self._token_file}"]
        self.gateway = self._testbed.start(
            "gateway",
            [*self._pico, "forward", "gateway", *own, *flags],
            environment={"STATE_DIRECTORY": str(self._testbed.directory / "gateway")},
            forked=False,
        )
        self.gateway.wait_for_log(f"http://localhost:{self.gateway_port}")
        self.addresses = {
            name: fetch(self.gateway_port, f"/addresses/{name}/raw", "PUT", endpoint=None).json() for name in SERVICES
        }

    def start_ssh(self, files: SSHFiles, port: int) -> None:
        forwards = [f"-L127.0.0.1:{local}:raw.{name}:1" for name, local in self.ssh_ports.items()]
        command = ssh(files, port, "-N", *forwards, password=self._token)
        self._testbed.start("ssh-local", command.words, environment=command.environment)
        for local in self.ssh_ports.values():
            eventually(lambda local=local: socket.create_connection(("127.0.0.1", local)), "the SSH client").close()
