"""Tests for ``pico server``."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.config.auth import TunnelAuth
from pico.config.proxy import Proxy
from pico.config.sections import TLS
from pico.config.server import ServerConfig, Upstream
from pico.config.ssh import SSH
from pico.runtime.node import next_step


class NextStepTests(SynchronousTestCase):
    def test_command_connects_an_agent_on_this_machine(self) -> None:
        for upstream, command in (
            (Upstream(), "pico agent http 3000"),
            (Upstream(bind_addr=":8001"), "pico agent http 3000"),
            (Upstream(bind_addr="127.0.0.1:9001"), "pico agent http 3000 --connect.url http://localhost:9001"),
        ):
            self.assertIn(f"\n\n  {command}\n", next_step(replace(ServerConfig(), upstream=upstream), ""))

    def test_there_is_none_if_it_needs_more_than_the_node_can_know(self) -> None:
        for upstream in (
            Upstream(auth=TunnelAuth(hmac_secret_key="x" * 32)),
            Upstream(tls=TLS(cert=("cert.pem",), key=("key.pem",))),
            Upstream(bind_addr="192.0.2.1:8001"),
            Upstream(bind_addr="127.0.0.1:0"),
        ):
            self.assertEqual(next_step(replace(ServerConfig(), upstream=upstream), ""), "")

    def test_command_with_a_new_token_comes_from_its_file(self) -> None:
        path = self.mktemp()
        with open(path, "w", encoding="ascii") as file:
            file.write("pico agent http myapp 3000 --connect.token t\n")
        self.assertEqual(
            next_step(ServerConfig(), path),
            "Connect an agent, on any machine:\n\n  pico agent http myapp 3000 --connect.token t\n",
        )
        config = ServerConfig(domain="example.com", proxy=Proxy(bind_addr=":443"), ssh=SSH(active=True))
        self.assertIn("\n\n  ssh -p 443 -R myapp:80:localhost:3000 example.com\n", next_step(config, path))
