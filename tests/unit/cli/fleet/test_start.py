"""What ``pico fleet list`` imports. Scripts run it often, so it has to start quickly."""

import json
import os
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.node.fleet.operator_key import OPERATOR_KEY
from pico.node.tokens.keys import secret_key
from pico.node.tokens.verify import TokenPolicy, verify_token

KEY = "ab" * 32

AGENT = {
    **dict.fromkeys(("id", "host", "system", "version", "address"), "x"),
    "tenant": "acme",
    "name": "hq",
    "endpoints": ["*"],
    "labels": {},
    "ports": False,
    "ephemeral": False,
    "joined": None,
    "state": "online",
    "since": None,
    "serves": [],
    "machines": 1,
}


class AdminPort(BaseHTTPRequestHandler):
    """Asks for a token that is signed with the operator's key, and then lists one agent."""

    def do_GET(self):
        if "Authorization" in self.headers:
            self.server.tokens.append(self.headers["Authorization"].removeprefix("Bearer "))
            self.respond(200, {"agents": [AGENT], "next": None})
        else:
            self.respond(401, {"error": "token required", "key_file": str(self.server.key_file)})

    def respond(self, status, content):
        body = json.dumps(content).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


class StartTests(SynchronousTestCase):
    def test_list_signs_a_token_and_prints_agents_without_twisted_s_reactor_or_cryptography(self):
        home = Path(self.mktemp()).absolute()
        server = HTTPServer(("127.0.0.1", 0), AdminPort)
        self.addCleanup(server.server_close)
        server.tokens = []
        server.key_file = home / OPERATOR_KEY
        server.key_file.parent.mkdir(parents=True)
        server.key_file.write_text(KEY)
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)

        done = subprocess.run(
            [
                sys.executable,
                "-v",
                "-m",
                "pico",
                "fleet",
                "list",
                f"--server.url=http://127.0.0.1:{server.server_port}",
            ],
            env={**os.environ, "HOME": str(home), "XDG_CONFIG_HOME": str(home)},
            capture_output=True,
            text=True,
            check=True,
        )

        self.assertIn("acme/hq", done.stdout)
        policy = TokenPolicy(audience=f"admin:{server.server_port}")
        (token,) = server.tokens
        self.assertTrue(verify_token(token.encode(), [secret_key(KEY)], policy, time.time()).subject)
        imported = {line.split("'")[1] for line in done.stderr.splitlines() if line.startswith("import '")}
        self.assertEqual(imported & {"cryptography", "twisted.internet"}, set())
        self.assertEqual(
            {name.removeprefix("pico.node.") for name in imported if name.startswith("pico.node.")},
            {"fleet", "fleet.model", "fleet.operator_key", "fleet.sentences"},
        )
