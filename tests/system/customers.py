"""A node with the private endpoints of several customers, and the programs with which a company reaches them."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from pathlib import Path

import psycopg

from tests.manual.page import DOCS
from tests.system.case import Node, Settings, Testbed, flags, pico
from tests.system.http_client import Response, fetch
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.system.processes import PICO, Program, free_port
from tests.unit.node.tokens.signed_tokens import SECRET, sign

CUSTOMERS = ("acme", "globex")

#: The variables with which PostgreSQL's clients log in at each customer.
DATABASE_LOGIN = {"PGUSER": "pico", "PGPASSWORD": PASSWORD, "PGDATABASE": "postgres"}


def token(tenant: object = None, right: str = "connect", subject: str = "reports") -> str:
    """Return a token for all endpoints of a tenant or a list of tenants; by default, of all tenants."""
    grant: dict[str, object] = {"endpoints": ["*"], "rights": [right]}
    if tenant != "":
        grant["tenant"] = tenant or {"all": True}
    return sign({"sub": subject, "pico": grant}).decode()


def recipe(language: str, gateway: Gateway, customer: str) -> str:
    """Return the guide's recipe for PostgreSQL in a language, with another gateway port and customer."""
    guide = (DOCS / "howto/reach-all-customers.md").read_text(encoding="utf-8")
    (text,) = re.findall(rf"<!-- test: skip \S+ runs it -->\n```{language}\n(.*?)```", guide, re.S)
    text = text.replace("localhost:7000/addresses/acme/hq-", f"localhost:{gateway.port}/addresses/{customer}/")
    return re.sub(r"(?m)^\$ ", "", text)


class Gateway:
    """A ``pico forward gateway``.

    :ivar state: the directory of its files.
    """

    def __init__(self, testbed: Testbed, settings: Settings) -> None:
        self.port = free_port()
        self.state = testbed.directory / f"gateway-{self.port}"
        self._testbed = testbed
        self._command = [*PICO, "forward", "gateway", *flags({"gateway.port": self.port, **settings})]
        self.start()

    def start(self) -> None:
        self.state.mkdir(exist_ok=True)
        self.program = self._testbed.start("gateway", self._command, environment={"STATE_DIRECTORY": str(self.state)})
        self.program.wait_for_log(f"http://localhost:{self.port}")

    def url(self, host: str) -> str:
        return f"http://{host}.localhost:{self.port}"

    def get(self, host: str, target: str = "/", **request: object) -> Response:
        return fetch(self.port, target, endpoint=None, host=f"{host}.localhost:{self.port}", **request)

    def ask(self, method: str, name: str = "") -> Response:
        """Send a request for the address of an endpoint, or for all addresses."""
        return fetch(self.port, f"/addresses/{name}" if name else "/addresses", method, endpoint=None)

    def address(self, name: str) -> tuple[str, int]:
        response = self.ask("PUT", name)
        assert response.status == 200, response.body
        address = json.loads(response.body)
        return address["host"], address["port"]


class Company:
    """A node that accepts the tokens of :func:`token`, and SSH clients on its proxy port.

    :ivar token_file: holds a token for all customers.
    :ivar authorized_keys: the keys of SSH clients.
    """

    def __init__(self, testbed: Testbed, keys: str = "") -> None:
        """:param keys: the lines of ``ssh.authorized_keys``."""
        self.testbed = testbed
        self.token_file = self._write("reports.token", token())
        self.authorized_keys = self._write("authorized_keys", keys)
        self._gossip = f"127.0.0.1:{free_port()}"
        self.node = self._start_node({"cluster.gossip.bind_addr": self._gossip})

    def add_node(self, pico: Sequence[str] | None = None) -> Node:
        """Start another node of the cluster.

        :param pico: the command of another version.
        """
        return self._start_node({"cluster.join": self._gossip}, pico)

    def serve(
        self, name: str, protocol: str, port: int, node: Node | None = None, *, more: Sequence[str] = ()
    ) -> Program:
        """Start a customer's agent for the endpoint ``[TENANT/]ENDPOINT``.

        :param more: additional flags.
        """
        tenant, _, endpoint = name.rpartition("/")
        connect = {
            "connect.url": f"http://127.0.0.1:{(node or self.node).upstream}",
            "connect.token": token(tenant, "serve", "agent"),
        }
        agent = self.testbed.start("agent", [*PICO, "agent", protocol, endpoint, str(port), *flags(connect), *more])
        agent.wait_for_log("connected to")
        return agent

    def serve_databases(self) -> None:
        """Give each customer a PostgreSQL server as ``db``, whose table ``customer`` has the customer's name."""
        for customer in CUSTOMERS:
            server = self.testbed.run(PostgreSQL())
            with psycopg.connect(server.url) as connection:
                connection.execute(f"CREATE TABLE customer AS SELECT '{customer}' AS name")
            self.serve(f"{customer}/db", "tcp", server.port)

    def gateway(self, settings: Settings | None = None) -> Gateway:
        return Gateway(self.testbed, {**self._connect(), **(settings or {})})

    def forward(self, protocol: str, name: str) -> tuple[Program, int]:
        """Start ``pico forward``, and return it with its port."""
        program = self.testbed.start("forward", [*PICO, "forward", protocol, "0", name, *flags(self._connect())])
        return program, int(program.wait_for_log(rf"localhost:(\d+) \S+ {name}")[1])

    def revoke(self, subject: str) -> None:
        done = pico("token", "revoke", subject, f"--server.url=http://127.0.0.1:{self.node.admin}")
        assert done.returncode == 0, done.stderr

    def _connect(self) -> Settings:
        return {"connect.url": f"http://127.0.0.1:{self.node.proxy}", "connect.token_file": self.token_file}

    def _start_node(self, settings: Settings, pico: Sequence[str] | None = None) -> Node:
        shared = {
            "upstream.auth.hmac_secret_key": SECRET,
            "cluster.secret_keys": "fedcba9876543210" * 4,
            "state_dir": self.testbed.directory / f"node-{free_port()}",
            "ssh.enabled": "true",
            "ssh.authorized_keys": self.authorized_keys,
        }
        return Node(self.testbed, {**shared, **settings}, command=pico and [*pico, "server"])

    def _write(self, name: str, text: str) -> Path:
        path = self.testbed.directory / name
        path.touch(0o600)
        path.write_text(text)
        return path
