"""The base class for tests that revoke tokens in a cluster."""

from __future__ import annotations

import subprocess

from websockets.sync.client import ClientConnection, connect

from tests.system.case import Node, Settings, SystemTestCase, pico
from tests.system.processes import eventually, free_port


class RevocationCase(SystemTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.folder = self.testbed.directory
        pico("token", "keys", f"{self.folder}/token")
        self.gossip = {name: f"127.0.0.1:{free_port()}" for name in "abc"}

    def settings(self, name: str, ports: tuple[str, ...] = ("upstream", "proxy")) -> Settings:
        return {
            **{f"{port}.auth.ecdsa_public_key_file": self.folder / "token.pub" for port in ports},
            "state_dir": self.folder / name,
            "cluster.node_id": name,
            "cluster.secret_keys": "0123456789abcdef" * 4,
            "cluster.gossip.bind_addr": self.gossip[name],
            **({"cluster.join": self.gossip["a"]} if name != "a" else {}),
        }

    def issue(self, subject: str, *flags: str) -> str:
        result = pico("token", "issue", f"--key={self.folder}/token.key", "--endpoint=*", "--subject", subject, *flags)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout.strip()

    def command(self, node: Node, *arguments: str) -> subprocess.CompletedProcess[str]:
        return pico("token", *arguments, f"--server.url=http://127.0.0.1:{node.admin}")

    def is_refused(self, node: Node, token: str) -> bool:
        response = node.fetch(endpoint="echo", headers=[("Authorization", f"Bearer {token}")])
        return response.status == 401 and b"an operator has revoked it" in response.body

    def websocket(self, node: Node, token: str) -> ClientConnection:
        headers = {"x-pico-endpoint": "echo", "Authorization": f"Bearer {token}"}
        eventually(lambda: node.fetch(endpoint="echo", headers=[*headers.items()][1:]).status == 200, "the endpoint")
        connection = connect(f"ws://127.0.0.1:{node.proxy}/", additional_headers=headers, proxy=None)
        self.addCleanup(connection.close)
        return connection

    def stop(self, *nodes: Node) -> None:
        for node in nodes:
            node.program.kill()
            node.program.wait()
