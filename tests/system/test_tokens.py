"""A node that requires tokens, with agents and clients as processes."""

from __future__ import annotations

import asyncio
import signal

from tests.system.case import Node, SystemTestCase, pico
from tests.system.crowd import RESPONSES, Crowd, under_load
from tests.system.services import HTTPService


class TokensTests(SystemTestCase):
    def issue(self, *flags: str) -> str:
        result = pico("token", "issue", f"--key={self.testbed.directory}/token.key", *flags)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout.strip()

    def start_node(self) -> Node:
        """Start a node that requires tokens from agents."""
        pico("token", "keys", f"{self.testbed.directory}/token")
        return self.testbed.node({"upstream.auth.ecdsa_public_key_file": f"{self.testbed.directory}/token.pub"})

    def test_token_is_replaced_before_it_expires_without_a_failed_request(self) -> None:
        node = self.start_node()
        token = self.testbed.directory / "e.token"
        tokens = [self.issue("--endpoint=e", f"--expires={seconds}s") for seconds in (15, 30, 3600)]
        token.write_text(tokens[0])
        settings = {"connect.token_command": f"cat {token}"}
        agent = self.testbed.agent(node, "e", self.testbed.run(HTTPService("s")).port, settings)
        load = Crowd.of_requests(node.proxy, 4)

        async def plan() -> None:
            for number, text in enumerate(tokens[1:], 1):
                token.write_text(text)
                renewed = rf"(?s)(there is a new token.*e: connected.*){{{number}}}"
                await asyncio.to_thread(agent.wait_for_log, renewed, 60)
                await load.until(RESPONSES)

        under_load(plan, load)
        print(f"\n{load.served} requests served, {len(load.wrong)} failed")
        self.assertEqual(load.wrong, [])
        self.assertNotIn("token has expired", node.program.log)

    def test_agent_reads_its_token_again_after_it_has_expired(self) -> None:
        node = self.start_node()
        token = self.testbed.directory / "e.token"
        token.write_text(self.issue("--endpoint=e", "--expires=5s"))
        agent = self.testbed.agent(node, "e", self.testbed.run(HTTPService("s")).port, {"connect.token_file": token})
        agent.wait_for_log("e: its token has expired; reconnecting")
        agent.wait_for_log(f"401: expired token: .*; retrying at growing intervals, and when {token} changes")
        node.program.wait_for_log(r"tunnel closed: e from \S+: its token has expired\n")
        node.program.wait_for_log(r"refused: expired token: .*\(endpoint e, token \w+\)\n")
        self.assertEqual(node.status("/status/upstream/endpoints"), {})
        token.write_text(self.issue("--endpoint=e"))
        node.wait_for_tunnels("e", 1)

    def test_operators_use_a_token(self) -> None:
        pico("token", "keys", f"{self.testbed.directory}/token")
        node = self.testbed.node({"admin.auth.ecdsa_public_key_file": f"{self.testbed.directory}/token.pub"})
        token = self.testbed.directory / "operator.token"
        token.write_text(self.issue("--right=status", "--right=operate"))
        url = f"--server.url=http://127.0.0.1:{node.admin}"
        refused = pico("status", "cluster", "nodes", url)
        self.assertEqual(refused.returncode, 1)
        self.assertIn("missing authorization: use --server.token-file", refused.stderr)
        for command in (("status", "cluster", "nodes"), ("drain",)):
            result = pico(*command, url, f"--server.token-file={token}")
            self.assertEqual(result.returncode, 0, result.stderr)

    def test_revoked_token_loses_its_tunnel_when_the_node_reloads(self) -> None:
        pico("token", "keys", f"{self.testbed.directory}/token")
        file = self.testbed.directory / "pico.yaml"
        auth = f"ecdsa_public_key_file: {self.testbed.directory}/token.pub"
        file.write_text(f"upstream: {{auth: {{{auth}}}}}\n")
        node = self.testbed.node({"config.path": file})
        service = self.testbed.run(HTTPService("s"))
        tokens = {name: self.issue("--endpoint=*", f"--subject={name}") for name in ("one", "two")}
        agents = [self.testbed.agent(node, name, service.port, {"connect.token": tokens[name]}) for name in tokens]
        file.write_text(f"upstream: {{auth: {{{auth}}}}}\nrevoked_tokens: [one]\n")
        node.program.signal(signal.SIGHUP)
        agents[0].wait_for_log("one: its token is no longer accepted; reconnecting")
        agents[0].wait_for_log("401: .*jti or sub is revoked")
        self.assertEqual(node.status("/status/upstream/endpoints"), {"two": 1})
        self.assertEqual(node.fetch(endpoint="two").status, 200)

    def test_token_decides_who_may_serve_and_use_an_endpoint(self) -> None:
        made = pico("token", "keys", f"{self.testbed.directory}/token")
        self.assertEqual(made.returncode, 0, made.stderr)
        key = f"{self.testbed.directory}/token.pub"
        node = self.testbed.node({f"{port}.auth.ecdsa_public_key_file": key for port in ("proxy", "upstream")})
        service = self.testbed.run(HTTPService("s"))
        token = self.issue("--endpoint=customer1-*")

        self.testbed.agent(node, "customer1-api", service.port, {"connect.token": token})
        for settings, reason in (({}, "missing authorization"), ({"connect.token": token}, "endpoint not permitted")):
            refused = self.testbed.agent(node, "customer2-api", service.port, settings, connected=None)
            refused.wait_for_log(f"401: {reason}")
        self.assertEqual(node.status("/status/upstream/endpoints"), {"customer1-api": 1})

        for credentials, status in (
            ({}, 401),
            ({"Authorization": f"Bearer {token}"}, 200),
            ({"x-pico-authorization": f"Bearer {token}", "Authorization": "Basic eA=="}, 200),
            ({"Authorization": f"Bearer {self.issue('--endpoint=customer2-*')}"}, 401),
            ({"Authorization": f"Bearer {self.issue('--endpoint=customer1-api', '--right=serve')}"}, 401),
        ):
            response = node.fetch(endpoint="customer1-api", headers=list(credentials.items()))
            self.assertEqual(response.status, status, credentials)
