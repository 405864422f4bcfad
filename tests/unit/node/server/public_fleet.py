"""A fleet in memory that is set up like a public server."""

from __future__ import annotations

from msgspec.structs import replace

from pico.config.cluster import NodeTLS
from pico.config.fleet import FleetSettings
from pico.config.proxy import Proxy
from pico.config.server import Upstream
from pico.config.ssh import SSH
from tests.unit.node.fleet.memory_fleet import Fleet
from tests.unit.node.server.network import PROXY, UPGRADE, request_bytes
from tests.unit.node.tokens.signed_tokens import sign

FIRST, SECOND = "1" * 64, "2" * 64


class PublicFleet(Fleet):
    """Nodes with a domain and keys of their own, behind something that adds TLS."""

    def configure(self, name, names, **settings):
        public = {
            "domain": "example.com",
            "proxy": Proxy(bind_addr=f":{PROXY}", public_url="https://*.example.com", wait_for_upstream=0),
            "upstream": Upstream(bind_addr=":8001", keepalive_interval=0),
            "fleet": FleetSettings(public_api=True),
            "ssh": SSH(enabled=False),
        }
        config = super().configure(name, names, **{**public, **settings})
        return replace(config, cluster=replace(config.cluster, tls=NodeTLS(derived=len(names) > 1)))

    def restart_with(self, **changes):
        self.machines["a"].config = replace(self.machines["a"].config, **changes)
        self.restart()

    def use_secrets(self, *secrets):
        self.restart_with(cluster=replace(self.machines["a"].config.cluster, secret_keys=secrets))

    def own_token(self, *rights, **grant):
        key = (self.directory / "a" / "token.key").read_text().strip()
        return sign({"sub": "backend", "pico": {"endpoints": ["*"], "rights": rights, **grant}}, key=key).decode()

    def public(self, token, method="GET", path="/agents", *lines, host="example.com", body=b""):
        request = request_bytes(method, f"/_pico/fleet{path}", f"Authorization: Bearer {token}", *lines, body=body)
        return self.answered(self.request(request.replace(b"Host: h", f"Host: {host}".encode()), node="a"))

    def dial(self, token, host):
        head = (UPGRADE % b"e").split(b"\r\n")
        lines = [f"Host: {host}".encode() if line.startswith(b"Host:") else line for line in head[:-2]]
        return self.request(b"\r\n".join([*lines, f"Authorization: Bearer {token}".encode(), b"", b""]), node="a")

    @property
    def reloader(self):
        return self.machines["a"].processes[-1].service.reloader
