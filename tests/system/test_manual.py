"""Follows the README, the tutorial and the how-to guides."""

from __future__ import annotations

import re
import shutil
import socket
import ssl
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path

from websockets.sync.client import connect

from tests.executables import tool
from tests.manual.page import DOCS, FOLLOWED, Command, CtrlC, parse_page
from tests.system.case import SystemTestCase
from tests.system.http_client import Client, Response, request_bytes
from tests.system.manual_shell import Reader
from tests.system.nginx import nginx
from tests.system.processes import DEADLINE, ROOT, eventually
from tests.system.raw_services import ZONE
from tests.system.services import HTTPService, WebSocketEcho

#: Like the system's nginx.conf, but without root.
_NGINX = """
pid {root}/nginx.pid;
error_log stderr;
events {{ }}
http {{
    access_log off;
    client_body_temp_path {root}/body;
    proxy_temp_path {root}/proxy;
    fastcgi_temp_path {root}/fastcgi;
    uwsgi_temp_path {root}/uwsgi;
    scgi_temp_path {root}/scgi;
    include {root}/etc/nginx/conf.d/*.conf;
}}
"""


def _node(reader: Reader) -> None:
    """Start a node."""
    reader.start("node", "pico server", "ready: proxy")


def _node_with_tokens(reader: Reader) -> None:
    """Start a node that requires tokens from agents, with a key that ``pico token issue`` finds, as with a domain."""
    reader.follow(Command("node-with-tokens", "pico token keys"))
    flags = "--upstream.auth.ecdsa-public-key-file token.pub --fleet.url http://localhost:8001"
    reader.start("node", f"pico server {flags}", "ready: proxy")


def _node_with_secret(reader: Reader) -> None:
    """Start a node with the cluster secret that the page has generated."""
    reader.start("node", "pico server --cluster.secret-keys-file /etc/pico/secret", "ready: proxy")


def _offline_agent(reader: Reader) -> None:
    """Start a node that reads pico.yaml, and let an agent join, serve one request and stop."""
    reader.follow(Command("offline-agent", "pico token keys && echo {} > pico.yaml"))
    flags = "--upstream.auth.ecdsa-public-key-file token.pub --fleet.url http://localhost:8001 --fleet.offline-after 5s"
    reader.start("node", f"pico server --config.path pico.yaml {flags}", "ready: proxy")
    reader.follow(Command("offline-agent", "pico fleet invite plant-2 --endpoint erp | pico join"))
    reader.start("agent", "pico agent http erp 4000", "erp: connected to")
    reader.follow(Command("offline-agent", "curl http://erp.localhost:8000/hello.txt"))
    reader.follow(Command("offline-agent", "pico fleet list", ("...", "plant-2  online for ..."), retry=True))
    reader.follow(CtrlC("offline-agent", "agent"))


def _service(reader: Reader) -> None:
    """Start a service on port 4000."""
    shared = reader.directory / "shared"
    (shared / "pages").mkdir(parents=True)
    (shared / "hello.txt").write_text("hello from behind the tunnel\n")
    (shared / "pages" / "page.txt").write_text("a page\n")
    reader.start("service", f"python3 -m http.server 4000 --directory {shared}", "Serving HTTP")


def _python(reader: Reader) -> None:
    """Let programs connect to the node of the page."""
    reader.export("PICO_CONNECT__URL", "http://localhost:8001")


def _inspector(reader: Reader) -> None:
    """Let agents keep their requests as in a terminal, although their output goes to a file."""
    reader.export("PICO_INSPECT__BIND_ADDR", "localhost:4040")


def _page(reader: Reader) -> None:
    """Start a service on port 3000."""
    reader.start("page", "python3 -m http.server 3000", "Serving HTTP")


def _source(reader: Reader) -> None:
    """Copy Pico's source to the directory ``pico``."""
    for name in ("pico", "twisted", "etc"):
        shutil.copytree(ROOT / name, reader.home / "pico" / name, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
    for name in ("setup.py", "setup.cfg", "pyproject.toml", "MANIFEST.in", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, reader.home / "pico" / name)


def _nginx(reader: Reader) -> None:
    """Start nginx with an empty conf.d."""
    root = Path(reader.replacements.root)
    config = root / "etc" / "nginx" / "nginx.conf"
    (config.parent / "conf.d").mkdir(parents=True)
    config.write_text(_NGINX.format(root=root))
    reader.add_program("nginx", f'exec {nginx()} -e stderr -p {root} -c {config} "$@"')
    reader.start("nginx", "nginx -g 'daemon off;'")
    eventually((root / "nginx.pid").exists, "nginx to run")


def _redis(reader: Reader) -> None:
    """Start Redis on port 6379."""
    reader.start("redis", f"{tool('redis-server')} --port 6379 --save ''", "Ready to accept connections")


def _dns(reader: Reader) -> None:
    """Start a DNS server for example.test on port 5300."""
    tool("dig", "bind9-dnsutils")
    zone = reader.directory / "example.test"
    zone.write_text(ZONE)
    reader.start("dns", f"python3 -m twisted dns --port=5300 --bindzone={zone}", "DNSDatagramProtocol starting on")


def _sshd(reader: Reader) -> None:
    """Start an SSH server on port 22, and make ``ssh`` use the reader's home with a key that it accepts."""
    server = tool("sshd", "openssh-server")
    keys = reader.directory / "ssh"
    (reader.home / ".ssh").mkdir(mode=0o700)
    keys.mkdir(mode=0o700)
    Path("/run/sshd").mkdir(exist_ok=True)
    for name in ("host", "user"):
        subprocess.run([tool("ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", keys / name], check=True)
    (keys / "config").write_text(
        f"HostKey {keys}/host\nAuthorizedKeysFile {keys}/user.pub\nListenAddress 127.0.0.1:22\nPermitRootLogin yes\n"
        "StrictModes no\nSubsystem sftp internal-sftp\n"
    )
    reader.start("sshd", f"{server} -D -e -f {keys}/config", "Server listening")
    # Both programs take the home from the system's list of users.
    ours = f"-F {reader.home}/.ssh/config -i {keys}/user -o UserKnownHostsFile={keys}/known -o StrictHostKeyChecking=no"
    for name in ("ssh", "scp"):
        reader.add_program(name, f'exec {tool(name, "openssh-client")} -q {ours} "$@"')


def _ssh(reader: Reader) -> None:
    """Make ``ssh`` accept the host key of a new server, which it would ask about on a terminal."""
    options = f"-F none -o UserKnownHostsFile={reader.home}/known -o StrictHostKeyChecking=accept-new"
    reader.add_program("ssh", f'exec {tool("ssh", "openssh-client")} {options} "$@"')


#: Preconditions that pages can request.
GIVENS: Mapping[str, Callable[[Reader], None]] = {
    "node": _node,
    "node-with-tokens": _node_with_tokens,
    "node-with-secret": _node_with_secret,
    "offline-agent": _offline_agent,
    "service": _service,
    "inspector": _inspector,
    "page": _page,
    "python": _python,
    "source": _source,
    "nginx": _nginx,
    "ssh": _ssh,
    "sshd": _sshd,
    "redis": _redis,
    "dns": _dns,
}


class ManualTests(SystemTestCase):
    def follow(self, name: str) -> Reader:
        """Follow a page to its end, and return the shell with everything still running."""
        reader = Reader(self.testbed.directory, GIVENS)
        self.addCleanup(reader.close)
        try:
            for step in parse_page(name, (DOCS / name).read_text(encoding="utf-8")):
                reader.follow(step)
            reader.check()
        except BaseException:
            reader.show()
            raise
        return reader

    def test_howto_nginx(self) -> None:
        reader = self.follow("howto/nginx.md")
        service, echo = self.testbed.run(HTTPService("s")), self.testbed.run(WebSocketEcho())
        url = f"http://localhost:{reader.replacements.ports[8001]}"
        reader.start(
            "agents", f"pico agent --endpoints s/{service.port},echo/{echo.port} --connect.url {url}", "echo: connected"
        )
        context = ssl.create_default_context(cafile=str(Path(reader.replacements.root) / "etc/ssl/pico/cert.pem"))
        with Client(reader.replacements.ports[443]) as client:
            client.socket = context.wrap_socket(client.socket, server_hostname="s.example.com")
            pretended = [
                (name, "9.9.9.9")
                for name in ("X-Forwarded-For", "X-Real-IP", "Forwarded", "X-Forwarded-Port", "X-Forwarded-Prefix")
            ]

            def describe() -> Response | None:
                response = client.get("/describe", endpoint=None, host="s.example.com", headers=pretended)
                return response if response.status == 200 else None

            response = eventually(describe, "the service to be reached")
            described = response.json() if response is not None else None
            assert isinstance(described, dict)
            headers = dict(described["headers"])
            self.assertEqual(headers["x-forwarded-for"], "127.0.0.1, 127.0.0.1")
            self.assertEqual(headers["x-forwarded-proto"], "https")
            self.assertEqual(headers["x-forwarded-host"], "s.example.com")
            self.assertNotIn("9.9.9.9", str(headers))
            # Each event must arrive before the next one is sent, and each part of an upload must be answered before the
            # next one.
            client.send(request_bytes("GET", "/sse/n", endpoint=None, host="s.example.com"))
            self._see(client, b"HTTP/1.1 200 OK")
            for number in range(3):
                service.push("n", f"event {number}")
                self._see(client, f"data: event {number}\n".encode())
        with Client(reader.replacements.ports[443]) as client:
            client.socket = context.wrap_socket(client.socket, server_hostname="s.example.com")
            client.send(b"POST /early HTTP/1.1\r\nHost: s.example.com\r\nContent-Length: 2000000\r\n\r\n")
            client.send(b"x" * 1000)
            self._see(client, b"1000\n")
        with connect(
            "wss://echo.example.com/",
            sock=socket.create_connection(("127.0.0.1", reader.replacements.ports[443])),
            ssl=context,
            proxy=None,
        ) as connection:
            connection.send("hello")
            self.assertEqual(connection.recv(timeout=DEADLINE), "hello")

    def _see(self, client: Client, wanted: bytes) -> None:
        seen = b""
        while wanted not in seen:
            data = client.receive()
            self.assertTrue(data, f"{wanted!r} did not come: {seen!r}")
            seen += data


def _following(name: str) -> Callable[[ManualTests], None]:
    def test(self: ManualTests) -> None:
        self.follow(name)

    return test


# Every page gets a test, such as test_howto_passwords, unless the class has one that checks more.
for _name in FOLLOWED:
    _test = "test_" + re.sub(r"\W", "_", _name.removeprefix("../").removesuffix(".md").lower())
    if not hasattr(ManualTests, _test):
        setattr(ManualTests, _test, _following(_name))
