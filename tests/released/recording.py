"""Creates the samples of this version, by using real nodes, agents and commands. ``samples.py`` has their layout."""

from __future__ import annotations

import asyncio
import json
import secrets
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode, urlsplit

import msgspec
import yaml

from pico.access.page import MARK
from pico.base.names import LOGOUT_PATH
from tests.released.recording_fleet import record_fleet, record_managed_agent
from tests.released.recording_installation import record_installation
from tests.released.samples import AUTHORITY_PORT, DOMAIN, Observed, Probe
from tests.soak.connections import Reply, Request
from tests.soak.login import log_in
from tests.system.case import Testbed, pico, run
from tests.system.http_client import Client, Response, fetch, request_bytes
from tests.system.pebble import Pebble, Resolver
from tests.system.processes import PICO, Program, clean_environment, eventually
from tests.system.services import HTTPService
from tests.unit.node.server.network import ADMIN, GOSSIP, PROXY, UPGRADE, UPSTREAM

_SERVICE_PORT, _PROVIDER_PORT, _SSH_PORT = 4000, 9400, 2222
_PASSWORD = "correct horse battery"
_USER = "ada@example.com"
_FORM = ("Content-Type", "application/x-www-form-urlencoded")


def record_samples(folder: Path) -> None:
    for name in ("single", "cluster"):
        with _testbed() as testbed:
            Recording(testbed, folder / name, clustered=name == "cluster").run()
    with _testbed() as testbed:
        _record_public_node(testbed, folder / "public")
    with _testbed() as testbed:
        record_fleet(testbed, folder / "fleet", _SERVICE_PORT)
    with _testbed() as testbed:
        record_managed_agent(testbed, folder / "managed", _SERVICE_PORT)
    with _testbed() as testbed:
        record_installation(testbed, folder / "installation")


@contextmanager
def _testbed() -> Iterator[Testbed]:
    testbed = Testbed()
    try:
        testbed.run(HTTPService("service", _SERVICE_PORT))
        yield testbed
        testbed.check()
    except BaseException:
        testbed.show()
        raise
    finally:
        testbed.close()


class Recording:
    """One node with its agents, and visitors who obtain every kind of credential and lose some of them again."""

    def __init__(self, testbed: Testbed, folder: Path, *, clustered: bool) -> None:
        self._testbed = testbed
        self._folder = folder
        self._clustered = clustered
        self._environment = {
            "HOME": str(folder / "home"),
            "XDG_STATE_HOME": str(folder / "home" / "state"),
            "XDG_CONFIG_HOME": str(folder / "home" / "config"),
        }
        self._programs: list[Program] = []
        self._probes: dict[str, Probe] = {}
        self._cluster_secret = secrets.token_hex(32)
        folder.mkdir()

    def run(self) -> None:
        self._start_node()
        password = self._start_agents()
        self._use_tokens()
        self._use_passwords()
        self._use_links()
        self._use_logins()
        if self._clustered:
            self._use_cluster()
        for name, probe in self._probes.items():
            if (status := _send(probe.port, probe.request).status) != probe.status:
                raise AssertionError(f"{name}: expected status {probe.status}, but got {status}")
        scanned = _output_of(run(["ssh-keyscan", "-T", "30", "-t", "ed25519", "-p", str(_SSH_PORT), "127.0.0.1"]))
        host_key = " ".join(scanned.split()[-2:])
        observed = Observed(time.time(), self._probes, password, host_key)
        _stop(*reversed(self._programs))
        (self._folder / "observed.json").write_bytes(msgspec.json.format(msgspec.json.encode(observed)) + b"\n")

    def _start_node(self) -> None:
        claims = json.dumps({"sub": "ada", "email": _USER, "email_verified": True})
        provider = [sys.executable, "-m", "oidc_provider_mock", "-p", str(_PROVIDER_PORT), "--user-claims", claims]
        self._testbed.start("provider", provider).wait_for_log("running on")
        self._pico("token", "keys", f"{self._folder}/token")
        auth = {"auth": {"ecdsa_public_key": (self._folder / "token.pub").read_text()}}
        login = {"issuer": f"http://127.0.0.1:{_PROVIDER_PORT}", "client_id": "pico", "client_secret": "secret"}
        config = {
            "upstream": auth,
            "access": {"office": [{"password": self._pico("access", "hash", text=_PASSWORD)}]},
            "login": {**login, "url": f"http://login.localhost:{PROXY}"},
            "ssh": {"enabled": True, "bind_addr": f"127.0.0.1:{_SSH_PORT}"},
        }
        if self._clustered:
            config |= {"admin": auth, "cluster": {"secret_keys": [self._cluster_secret]}}
        (self._folder / "node.yaml").write_text(yaml.safe_dump(config))
        self._start(
            "server", f"--config.path={self._folder}/node.yaml", f"--state-dir={self._folder}/node"
        ).wait_for_log("ready: ")

    def _start_agents(self) -> str:
        """Return the password that an agent has generated."""
        self._pico("login", f"127.0.0.1:{UPSTREAM}", text=self._issue("agent", "--endpoint=*"))
        rules = {"shop": [{"password": _PASSWORD}], "wiki": [{"login": _USER}], "office": []}
        listeners = [
            {"endpoint_id": name, "addr": str(_SERVICE_PORT), **({"access": access} if access else {})}
            for name, access in rules.items()
        ]
        (self._folder / "agent.yaml").write_text(yaml.safe_dump({"listeners": listeners}))
        agent = self._start("agent", "start", f"--config.path={self._folder}/agent.yaml")
        for name in rules:
            agent.wait_for_log(f"{name}: connected to")
        notes = self._start("agent", "http", "notes", str(_SERVICE_PORT), "--password")
        notes.wait_for_log("notes: connected to")
        return notes.wait_for_log(r"password:? +(\S+-\S+)")[1]

    def _use_tokens(self) -> None:
        for subject, status in (("ada", 101), ("bob", 401)):
            header = f"\r\nAuthorization: Bearer {self._issue(subject, '--endpoint=*')}\r\n\r\n"
            request = (UPGRADE % subject.encode()).decode().replace("\r\n\r\n", header)
            self._probes["token" if status == 101 else "revoked token"] = Probe(UPSTREAM, request, status)
        operator = self._issue("operator", "--right=operate")
        self._pico("token", "revoke", "bob", *([f"--server.token={operator}"] if self._clustered else []))

    def _use_passwords(self) -> None:
        for endpoint, owner in (("shop", "agent"), ("office", "node")):
            kept, ended = (self._enter_password(endpoint) for _ in range(2))
            _send(PROXY, _get(_url(endpoint, LOGOUT_PATH), Cookie=ended))
            self._add(f"password session of the {owner}", 200, _url(endpoint), Cookie=kept)
            self._add(f"password session of the {owner} after a logout", 401, _url(endpoint), Cookie=ended)
        self._add("password with a stored hash", 200, _url("office"), Authorization=f"Bearer {_PASSWORD}")

    def _enter_password(self, endpoint: str) -> str:
        form, host = urlencode({MARK: "1", "password": _PASSWORD}).encode(), urlsplit(_url(endpoint)).netloc
        return _cookie_of(fetch(PROXY, "/", "POST", endpoint=None, host=host, headers=[_FORM], body=form))

    def _use_links(self) -> None:
        self._add("revoked link", 403, self._pico("link", "shop"))
        self._pico("link", "end", "shop")
        link = self._pico("link", "shop")
        self._add("link", 303, link)
        self._add("session of a link", 200, _url("shop"), Cookie=_cookie_of(_send(PROXY, _get(link))))
        self._add("revoked device address", 403, self._pico("link", "shop", "--device=lost phone"))
        self._pico("link", "end", "shop", "--device=lost phone")
        self._add("device address", 200, self._pico("link", "shop", "--device=phone"))

    def _use_logins(self) -> None:
        kept, ended = (asyncio.run(log_in(_Browser(), _url("wiki"))) for _ in range(2))
        _send(PROXY, _get(_url("wiki", LOGOUT_PATH), Cookie=ended))
        self._add("login session", 200, _url("wiki"), Cookie=kept)
        self._add("login session after a logout", 401, _url("wiki"), Cookie=ended)

    def _use_cluster(self) -> None:
        # Sessions for http://localhost end with the node's process, so the browser uses another origin.
        headers = [_FORM, ("Origin", "https://localhost")]
        form = f"token={self._issue('viewer', '--right=status')}".encode()
        signed_in = fetch(ADMIN, "/dashboard", "POST", endpoint=None, headers=headers, body=form)
        request = _get("http://localhost/dashboard", Cookie=_cookie_of(signed_in))
        self._probes["dashboard session"] = Probe(ADMIN, request, 200)
        self._testbed.node({"cluster.join": f"127.0.0.1:{GOSSIP}", "cluster.secret_keys": self._cluster_secret})
        eventually((self._folder / "node" / "neighbours.json").exists, "the node to store its neighbour")

    def _add(self, name: str, status: int, url: str, **headers: str) -> None:
        self._probes[name] = Probe(PROXY, _get(url, **headers), status)

    def _issue(self, subject: str, *flags: str) -> str:
        return self._pico(
            "token", "issue", f"--key={self._folder}/token.key", f"--subject={subject}", "--expires=0", *flags
        )

    def _start(self, *arguments: str) -> Program:
        program = self._testbed.start(arguments[0], [*PICO, *arguments], environment=self._environment)
        self._programs.append(program)
        return program

    def _pico(self, *arguments: str, text: str = "") -> str:
        """Run a command, with ``text`` as its standard input, and return its output."""
        if not text:
            return _output_of(pico(*arguments, environment=self._environment))
        environment = clean_environment(self._environment)
        return _output_of(
            subprocess.run([*PICO, *arguments], input=text, env=environment, capture_output=True, text=True)
        )


class _Browser:
    """Sends the requests of :func:`tests.soak.login.log_in` to the node."""

    async def send(self, request: Request) -> Reply:
        response = _send(PROXY, _get(f"http://{request.host}{request.target}", **request.headers))
        return Reply(response.status, response.headers, response.body)


def _url(endpoint: str, path: str = "/") -> str:
    return f"http://{endpoint}.localhost:{PROXY}{path}"


def _get(url: str, **headers: str) -> str:
    parts = urlsplit(url)
    target = f"{parts.path or '/'}?{parts.query}".rstrip("?")
    return request_bytes("GET", target, endpoint=None, host=parts.netloc, headers=list(headers.items())).decode()


def _send(port: int, request: str) -> Response:
    with Client(port) as client:
        client.send(request.encode())
        return client.response()


def _cookie_of(response: Response) -> str:
    if not response.header("set-cookie"):
        raise AssertionError(f"expected a cookie, but got {response}")
    return response.header("set-cookie").partition(";")[0]


def _output_of(done: subprocess.CompletedProcess[str]) -> str:
    if done.returncode:
        raise AssertionError(f"{shlex.join(done.args)} failed with status {done.returncode}: {done.stderr}")
    return done.stdout.strip()


def _stop(*programs: Program) -> None:
    for program in programs:
        program.terminate()
        if status := program.wait():
            raise AssertionError(f"the {program.name} exited with status {status}")


def _record_public_node(testbed: Testbed, state: Path) -> None:
    pebble = Pebble(testbed, testbed.run(Resolver()), port=AUTHORITY_PORT)
    acme = [f"--acme.directory={pebble.directory}", f"--acme.ca-file={pebble.ca_file}"]
    node = testbed.start("node", [*PICO, "server", f"--domain={DOMAIN}", f"--state-dir={state}", *acme])
    node.wait_for_log("with the command in")
    token = (state / "agent-command").read_text().split()[-1]
    connect = [f"--connect.url=127.0.0.1:{UPSTREAM}", f"--connect.token={token}"]
    agents = [
        testbed.start("agent", [*PICO, "agent", protocol, f"my-{protocol}", str(_SERVICE_PORT), *connect])
        for protocol in ("http", "tls")
    ]
    for host in (DOMAIN, f"my-http.{DOMAIN}"):
        # The node orders a certificate when the first client asks for it.
        curl = ["curl", "-sS", "--cacert", str(pebble.roots), "--resolve", f"{host}:443:127.0.0.1", f"https://{host}/"]
        eventually(lambda curl=curl: run(curl).returncode == 0, f"a certificate for {host}")
    eventually((state / "tls-endpoints.json").exists, "the node to store the endpoint with TLS passthrough")
    _stop(*agents, node)
