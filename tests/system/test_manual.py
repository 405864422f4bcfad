"""Follows the README, the tutorial and the how-to guides."""

from __future__ import annotations

import shutil
import socket
import ssl
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path

from websockets.sync.client import connect

from tests.executables import tool
from tests.manual.page import Command, parse_page
from tests.system.case import SystemTestCase
from tests.system.http_client import Client, Response, request_bytes
from tests.system.manual_shell import Reader
from tests.system.nginx import nginx
from tests.system.processes import DEADLINE, ROOT, eventually
from tests.system.services import HTTPService, WebSocketEcho
from tests.system.test_udp import ZONE

DOCS = ROOT / "docs"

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

    def test_readme(self) -> None:
        self.follow("../README.md")

    def test_tutorial(self) -> None:
        self.follow("tutorial/getting-started.md")

    def test_how_to_install(self) -> None:
        self.follow("howto/install.md")

    def test_python_fastapi(self) -> None:
        self.follow("python/fastapi.md")

    def test_python_flask(self) -> None:
        self.follow("python/flask.md")

    def test_python_django(self) -> None:
        self.follow("python/django.md")

    def test_python_aiohttp(self) -> None:
        self.follow("python/aiohttp.md")

    def test_python_twisted(self) -> None:
        self.follow("python/twisted.md")

    def test_python_webhooks(self) -> None:
        self.follow("python/webhooks.md")

    def test_how_to_expose_a_service(self) -> None:
        self.follow("howto/expose-a-service.md")

    def test_see_and_replay_requests(self) -> None:
        self.follow("howto/see-and-replay-requests.md")

    def test_how_to_protect_an_endpoint(self) -> None:
        self.follow("howto/protect-an-endpoint.md")

    def test_passwords(self) -> None:
        self.follow("howto/passwords.md")

    def test_logins(self) -> None:
        self.follow("howto/logins.md")

    def test_share_access(self) -> None:
        self.follow("howto/share-access.md")

    def test_access_rules(self) -> None:
        self.follow("howto/access-rules.md")

    def test_receive_webhooks(self) -> None:
        self.follow("howto/receive-webhooks.md")

    def test_forward_authentication(self) -> None:
        self.follow("howto/forward-authentication.md")

    def test_profiles(self) -> None:
        self.follow("howto/profiles.md")

    def test_reload(self) -> None:
        self.follow("howto/reload.md")

    def test_drain(self) -> None:
        self.follow("howto/drain.md")

    def test_applications(self) -> None:
        self.follow("howto/applications.md")

    def test_compression(self) -> None:
        self.follow("howto/compression.md")

    def test_share_a_server(self) -> None:
        self.follow("howto/share-a-server.md")

    def test_customers_networks(self) -> None:
        self.follow("howto/customers-networks.md")

    def test_replicas(self) -> None:
        self.follow("howto/replicas.md")

    def test_watch_a_fleet(self) -> None:
        self.follow("howto/watch-a-fleet.md")

    def test_move_a_fleet(self) -> None:
        self.follow("howto/move-a-fleet.md")

    def test_home_server(self) -> None:
        self.follow("howto/home-server.md")

    def test_first_cluster(self) -> None:
        self.follow("tutorial/first-cluster.md")

    def test_how_to_change_requests(self) -> None:
        self.follow("howto/change-requests.md")

    def test_route_by_path(self) -> None:
        self.follow("howto/route-by-path.md")

    def test_serve_a_folder(self) -> None:
        self.follow("howto/serve-a-folder.md")

    def test_how_to_expose_a_tcp_or_udp_service(self) -> None:
        tool("dig", "bind9-dnsutils")
        self.follow("howto/expose-a-database.md")

    def test_how_to_use_ssh_instead_of_an_agent(self) -> None:
        self.follow("howto/ssh-instead-of-an-agent.md")

    def test_how_to_expose_a_grpc_service(self) -> None:
        self.follow("howto/grpc.md")

    def test_how_to_expose_an_mcp_server(self) -> None:
        self.follow("howto/mcp.md")

    def test_how_to_reach_a_device_by_ssh(self) -> None:
        self.follow("howto/expose-an-ssh-server.md")

    def test_how_to_secure_a_server(self) -> None:
        self.follow("howto/set-up-a-public-server.md")

    def test_how_to_use_certificates(self) -> None:
        self.follow("howto/use-your-own-certificates.md")

    def test_how_to_keep_tls_end_to_end(self) -> None:
        self.follow("howto/tls-end-to-end.md")

    def test_how_to_get_certificates_automatically(self) -> None:
        self.follow("howto/automatic-certificates.md")

    def test_how_to_give_each_customer_a_token(self) -> None:
        self.follow("howto/tokens.md")

    def test_how_to_separate_customers_as_tenants(self) -> None:
        self.follow("howto/tenants.md")

    def test_how_to_use_nginx(self) -> None:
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

    def test_how_to_monitor_with_prometheus(self) -> None:
        self.follow("howto/prometheus.md")

    def test_how_to_set_up_alerts(self) -> None:
        self.follow("howto/alerts.md")

    def test_how_to_run_a_cluster(self) -> None:
        self.follow("howto/run-a-cluster.md")

    def test_how_to_upgrade(self) -> None:
        self.follow("howto/upgrade.md")

    def test_how_to_come_from_piko(self) -> None:
        self.follow("howto/coming-from-piko.md")

    def test_how_to_come_from_ngrok(self) -> None:
        self.follow("howto/coming-from-ngrok.md")

    def test_how_to_come_from_frp(self) -> None:
        self.follow("howto/coming-from-frp.md")

    def test_how_to_come_from_cloudflared(self) -> None:
        self.follow("howto/coming-from-cloudflared.md")

    def test_how_to_start_at_boot(self) -> None:
        self.follow("howto/start-at-boot.md")

    def test_how_to_debug_a_502(self) -> None:
        self.follow("howto/debug-a-502.md")

    def test_how_to_run_under_systemd(self) -> None:
        self.follow("howto/systemd.md")

    def test_how_to_run_in_kubernetes(self) -> None:
        self.follow("howto/kubernetes.md")

    def test_how_to_run_in_containers(self) -> None:
        self.follow("howto/containers.md")

    def test_how_to_run_a_public_node_in_docker(self) -> None:
        self.follow("howto/public-node-in-docker.md")

    def test_how_to_expose_containers_by_label(self) -> None:
        self.follow("howto/docker-labels.md")

    def test_how_to_rotate_logs(self) -> None:
        self.follow("logs.md")

    def test_how_to_embed_the_sdk(self) -> None:
        self.follow("sdk.md")
