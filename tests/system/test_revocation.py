"""``pico token revoke`` and ``pico token list``, with nodes, agents and clients as processes."""

from __future__ import annotations

import json
import os
import select
import subprocess
import time

from websockets.exceptions import ConnectionClosed

from tests.system.case import pico
from tests.system.processes import DEADLINE, PICO, clean_environment, eventually, free_port
from tests.system.revocation_case import RevocationCase
from tests.system.services import HTTPService, WebSocketEcho
from tests.system.ssh_clients import SSHFiles


class ClusterTests(RevocationCase):
    def test_revocation_reaches_all_nodes_and_survives_restarts(self) -> None:
        a, b, c = (self.testbed.node({**self.settings(name), "ssh.enabled": "true"}) for name in "abc")
        bob, ada, service = self.issue("bob"), self.issue("ada"), self.testbed.run(WebSocketEcho()).port
        self.testbed.agent(a, "echo", service, {"connect.token": ada})
        agent = self.testbed.agent(b, "bob", service, {"connect.token": bob})
        ssh = SSHFiles(self.folder / "ssh").openssh(b.proxy, f"bob-ssh:80:127.0.0.1:{service}", token=bob)
        client = self.testbed.start("ssh", ssh.words, environment=ssh.environment)
        b.wait_for_tunnels("bob-ssh")
        of_bob, of_ada = self.websocket(b, bob), self.websocket(b, ada)
        listed = json.loads(self.command(c, "list", "-o", "json").stdout)["tokens"]
        self.assertEqual(
            [(each["subject"], each["status"], each["tunnels"], each["connections"]) for each in listed],
            [("ada", "in use", 1, 1), ("bob", "in use", 2, 1)],
        )
        self.assertIn("bob", pico("status", "upstream", "tunnels", f"--server.url=127.0.0.1:{b.admin}").stdout)
        self.assertEqual({each["subject"] for each in b.status("/status/upstream/tunnels")["tunnels"]}, {"bob"})
        self.stop(c)

        result = self.command(a, "revoke", "bob")
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertIn("confirmed by a, b\n", result.stdout)
        self.assertIn("node c did not confirm", result.stderr)
        self.assertNotIn("no node has seen", result.stderr)
        self.assertEqual(b.status("/status/upstream/endpoints"), {})
        new = self.issue("bob")
        self.assertRaises(ConnectionClosed, of_bob.recv, DEADLINE)
        agent.wait_for_log("an operator has revoked it; get a new token")
        self.assertEqual(client.wait(), 255)
        of_ada.send("still open")
        self.assertEqual(of_ada.recv(DEADLINE), "still open")
        self.testbed.agent(b, "bob", service, {"connect.token": new})
        self.assertRegex(self.command(a, "list").stdout, r"(?s)bob .* revoked .*bob .* in use .*revoked: the tokens")

        c.restart()
        self.assertTrue(self.is_refused(c, bob))
        self.stop(a, b, c)
        a.restart()
        self.assertEqual([self.is_refused(a, token) for token in (bob, new, ada)], [True, False, False])
        self.stop(a)
        alone = self.testbed.node({**self.settings("a"), "state_dir": self.folder / "c"})
        self.assertTrue(self.is_refused(alone, bob))


class NodeTests(RevocationCase):
    def test_revocation_covers_one_tenant_and_needs_the_right_to_operate(self) -> None:
        node = self.testbed.node(self.settings("a", ("upstream", "proxy", "admin")))
        tokens = [self.issue("bob"), self.issue("bob", "--tenant=acme")]
        self.assertEqual([self.is_refused(node, token) for token in tokens], [False, False])
        for flags, status in (
            (["--right=status"], 1),
            (["--right=operate", "--tenant=acme"], 1),
            (["--right=operate"], 0),
        ):
            result = self.command(node, "revoke", "bob", "--tenant=acme", f"--server.token={self.issue('op', *flags)}")
            self.assertEqual(result.returncode, status, result.stderr)
        self.assertIn("to revoke those, run: pico token revoke bob\n", result.stderr)
        self.assertEqual([self.is_refused(node, token) for token in tokens], [False, True])

    def test_websocket_behind_a_token_rule_closes_before_the_next_regular_check(self) -> None:
        file = self.folder / "pico.yaml"
        file.write_text("access: [{endpoint_id: echo, rules: [{token: true}]}]\n")
        node = self.testbed.node({**self.settings("a", ("upstream",)), "config.path": file})
        self.testbed.agent(node, "echo", self.testbed.run(WebSocketEcho()).port, {"connect.token": self.issue("ada")})
        connection = self.websocket(node, self.issue("bob"))
        self.assertIn("matched 1 token, closed 1 connection;", self.command(node, "revoke", "bob").stdout)
        self.assertIn("its permission has ended", node.program.log)
        self.assertRaises(ConnectionClosed, connection.recv, DEADLINE)

    def test_command_fails_and_names_the_probable_command_if_only_a_similar_subject_is_in_use(self) -> None:
        node, bob = self.testbed.node(self.settings("a")), self.issue("bob", "--tenant=acme")
        self.assertFalse(self.is_refused(node, bob))
        result = self.command(node, "revoke", "bob", "-o", "json")
        self.assertEqual((result.returncode, json.loads(result.stdout)["matched_tokens"]), (1, 0))
        self.assertIn("pico token revoke bob --tenant acme", result.stderr)

    def test_ssh_client_without_a_forward_is_disconnected(self) -> None:
        node = self.testbed.node({**self.settings("a"), "ssh.enabled": "true"})
        ssh = SSHFiles(self.folder / "ssh").openssh(node.proxy, "", token=self.issue("bob"))
        client = self.testbed.start(
            "ssh", [word for word in ssh.words if word not in ("-R", "")], environment=ssh.environment
        )
        eventually(lambda: node.status("/status/tokens")["tokens"], "the login")
        self.command(node, "revoke", "bob")
        self.assertEqual(client.wait(), 255)
        self.assertIn("an operator has revoked it", client.log)

    def test_command_fails_until_a_node_can_store_the_revocation(self) -> None:
        (self.folder / "a").write_text("a file is in the way")
        node, bob = self.testbed.node(self.settings("a")), self.issue("bob")
        result = self.command(node, "revoke", "bob")
        self.assertEqual(result.returncode, 1)
        self.assertIn("revocation not stored", result.stderr)
        self.assertTrue(self.is_refused(node, bob))
        (self.folder / "a").unlink()
        self.assertEqual(self.command(node, "revoke", "bob").returncode, 0)
        self.assertIn("no node has seen a token of bobb", self.command(node, "revoke", "bobb").stderr)

    def test_full_table_refuses_new_subjects_and_keeps_all_revocations(self) -> None:
        (self.folder / "a").mkdir()
        oldest, now = self.issue("0"), int(time.time()) + 1
        (self.folder / "a" / "revocations.json").write_text(json.dumps([["", str(n), now] for n in range(2000)]))
        node = self.testbed.node(self.settings("a"))
        self.assertIn("too many revocations", self.command(node, "revoke", "bob").stderr)
        self.assertEqual(self.command(node, "revoke", "bob", "--tenant=acme").returncode, 0)
        self.assertTrue(self.is_refused(node, oldest))
        self.assertTrue(self.is_refused(self.testbed.node(self.settings("b")), oldest))

    def test_node_with_a_damaged_file_does_not_start(self) -> None:
        for content in ("", "{}", '[["", "bob"', '[["", "", 1]]'):
            (self.folder / "revocations.json").write_text(content)
            result = pico("server", f"--state-dir={self.folder}")
            self.assertEqual(result.returncode, 1, content)
            self.assertIn("cannot read the revoked tokens in", result.stderr)


class IssueTests(RevocationCase):
    def test_terminal_shows_the_expiry_and_the_next_commands(self) -> None:
        (self.folder / "agent-command").write_text("pico agent --connect.url https://example.com --connect.token x\n")
        command = [*PICO, "token", "issue", f"--key={self.folder}/token.key", "--endpoint=bob-*", "--subject=bob"]
        reader, terminal = os.openpty()
        self.addCleanup(os.close, reader)
        self.addCleanup(os.close, terminal)
        environment = clean_environment({"TERM": "xterm", "PICO_REVOKED_TOKENS": "bob"})
        token = subprocess.run(command, stdout=subprocess.PIPE, stderr=terminal, env=environment, check=True).stdout
        self.assertRegex(token, rb"^[\w.-]+\n$")
        shown = b""
        while b"pico token revoke bob" not in shown and select.select([reader], [], [], DEADLINE)[0]:
            shown += os.read(reader, 4096)
        self.assertRegex(shown, rb"(?s)revoked_tokens lists 'bob'.*valid until 2.*pico login example.com.*revoke bob")

    def test_login_suggests_an_endpoint_that_the_token_permits(self) -> None:
        node = self.testbed.node(self.settings("a"))
        token = pico("token", "issue", f"--key={self.folder}/token.key", "--endpoint=bob-*").stdout
        command = [*PICO, "login", f"http://127.0.0.1:{node.upstream}"]
        environment = clean_environment({"XDG_CONFIG_HOME": str(self.folder)})
        done = subprocess.run(command, input=token, env=environment, capture_output=True, text=True, check=True)
        self.assertIn("now run: pico agent http bob-app 3000\n", done.stdout)


class PasswordAndOtherMethodTests(RevocationCase):
    def test_rule_accepts_both_as_bearer_and_counts_no_token_as_a_guess(self) -> None:
        file = self.folder / "pico.yaml"
        file.write_text("access: [{endpoint_id: e, rules: [{password: open-sesame, token: true}]}]\n")
        node, bob = self.testbed.node({**self.settings("a", ("upstream",)), "config.path": file}), self.issue("bob")
        self.testbed.agent(node, "e", self.testbed.run(WebSocketEcho()).port, {"connect.token": self.issue("ada")})

        def status(value: str) -> int:
            headers = [("Authorization", f"Bearer {value}")]
            return node.fetch(host="e.localhost", endpoint=None, headers=headers).status

        self.assertEqual([status(each) for each in (bob, "open-sesame", "wrong")], [200, 200, 401])
        self.command(node, "revoke", "bob")
        self.assertEqual({status(bob) for _ in range(20)}, {401})
        self.assertEqual(status("open-sesame"), 200)

    def test_bearer_value_is_no_guess_if_a_check_admits_it_and_a_password_if_the_check_fails(self) -> None:
        file, port = self.folder / "pico.yaml", self.testbed.run(HTTPService("s")).port
        checks = {"/allows": f"http://127.0.0.1:{port}/", "/fails": f"http://127.0.0.1:{free_port()}/"}
        rules = [{"path": path, "password": "open-sesame", "check": url} for path, url in checks.items()]
        file.write_text(json.dumps({"access": [{"endpoint_id": "e", "rules": rules}]}))
        node = self.testbed.node({"config.path": file})
        self.testbed.agent(node, "e", port)

        def status(path: str, value: str) -> int:
            headers = [("Authorization", f"Bearer {value}")]
            return node.fetch(path, host="e.localhost", endpoint=None, headers=headers).status

        self.assertEqual({status("/allows", f"own-{number}") for number in range(20)}, {200})
        self.assertEqual([status("/fails", value) for value in ("open-sesame", "wrong")], [200, 503])
