"""A node with a domain: clients and agents share its port."""

from __future__ import annotations

import stat
from pathlib import Path

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.events import AgentConnected, AgentRefused
from pico.agent.options import Observers, Runtime
from pico.config.agent import AgentConfig
from pico.config.auth import ClientAuth, TunnelAuth
from pico.config.cluster import Cluster
from pico.config.connect import Connect
from pico.config.fleet import DatabaseSettings
from pico.config.listener import ListenerConfig
from pico.config.proxy import Pages, Proxy
from pico.config.sections import TLS
from pico.config.server import ServerConfig, Upstream
from pico.errors import ConfigError
from pico.node.server.node import make_server
from pico.node.server.own_keys import with_own_keys
from pico.wire.fleet import CHALLENGE_PATH
from tests.log_events import keep_log_events
from tests.unit.cli.invoking import Outcome, invoke
from tests.unit.net.tls import Authority
from tests.unit.node.server.network import UPGRADE, Client, Network, Service
from tests.unit.node.tokens.signed_tokens import NOW, SECRET

_BROWSER = "Accept: text/html,*/*;q=0.8"


class PublicNodeTestCase(SynchronousTestCase):
    def start(self, config: ServerConfig | None = None) -> None:
        """Start a node on port 443 of the host "node"."""
        self.net = Network()
        host = self.net.host("node")
        self.state = Path(self.mktemp())
        config = config or ServerConfig()
        self.config = replace(
            config,
            domain="example.com",
            state_dir=str(self.state),
            # As behind a load balancer that adds TLS.
            proxy=replace(config.proxy, public_url="https://*.example.com"),
            upstream=replace(config.upstream, bind_addr=":8001"),
            protected_mode=False,
        )
        self.node = make_server(self.config, host, clock=host, wall_time=lambda: NOW + host.seconds())
        self.node.privilegedStartService()
        self.node.startService()
        self.net.pump()

    @property
    def command(self) -> list[str]:
        """The command for the first agent."""
        return Path(self.node.agent_command).read_text(encoding="ascii").split()

    def serve(self, endpoint: str, *, token: str | None = None, port: int = 443) -> Service:
        """Start an agent with the token of the first start."""
        service = Service(endpoint.encode())
        host = self.net.host(f"agent-{endpoint}")
        host.listenTCP(4000, service)
        connect = Connect(url=(f"http://node:{port}",), token=self.command[-1] if token is None else token)
        config = AgentConfig(connect=connect, listeners=(ListenerConfig(endpoint_id=endpoint, addr="4000"),))
        agent = make_agent(config, Runtime(host, host), Observers(self.net.events.append))
        agent.startService()
        self.net.pump()
        return service

    def get(self, host: str, path: str = "/", *lines: str) -> Client:
        request = "\r\n".join([f"GET {path} HTTP/1.1", f"Host: {host}", *lines, "", ""])
        return self.net.request(request.encode(), 443)


def upgrade(host: str, endpoint: str = "app") -> bytes:
    return (UPGRADE % endpoint.encode()).replace(b"Host: node", f"Host: {host}".encode())


class SharedPortTests(PublicNodeTestCase):
    def setUp(self) -> None:
        self.start()

    def test_clients_reach_an_endpoint_whose_agent_connected_to_the_same_port(self) -> None:
        # The name by which this network finds the node is not its domain.
        self.start()
        tunnel = self.net.client(443)
        token = f"Authorization: Bearer {self.command[-1]}\r\n\r\n".encode()
        self.net.send(tunnel, upgrade("Example.com:443").removesuffix(b"\r\n") + token)
        self.assertEqual(tunnel.status, 101)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"app": 1})
        tunnel.transport.abortConnection()
        self.net.pump()
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {})
        self.assertEqual(self.net.metric("pico_proxy_connections"), 0)

    def test_agents_need_a_token_at_either_port(self) -> None:
        for port in (443, 8001):
            refused = self.net.request(upgrade("example.com"), port)
            self.assertEqual((refused.status, refused.error), (401, "missing authorization"), port)

    def test_other_hosts_have_the_paths_of_tunnels_for_themselves(self) -> None:
        service = self.serve("app", port=8001)
        for path in ("/pico/v1/upstream/app", "/piko/v1/upstream/app"):
            self.assertEqual(self.get("app.example.com", path).body, b"app")
            self.assertIn(path.encode(), service.received)
        self.assertEqual(self.get("app.example.com", "/_pico/x").status, 404)

    def test_tunnel_can_only_begin_with_the_first_request_of_a_connection(self) -> None:
        client = self.get("example.com")
        client.take()
        self.net.send(client, upgrade("example.com"))
        self.assertEqual(client.status, 400)
        self.assertIn("set connect.url to the upstream port", client.error)

    def test_load_balancer_cannot_use_the_connection_of_an_agents_request_for_a_client(self) -> None:
        self.start(ServerConfig(database=DatabaseSettings(url=f"sqlite://{Path(self.mktemp()).absolute()}")))
        self.net.advance(2)
        request = b"POST %b HTTP/1.1\r\nHost: example.com\r\n%%bContent-Length: 0\r\n\r\n" % CHALLENGE_PATH.encode()
        for line, is_closed in ((b"X-Forwarded-For: 192.0.2.1\r\n", True), (b"", False)):
            client = self.net.request(request % line, 443)
            self.assertEqual((client.status, b"Connection: close" in client.head), (200, is_closed))

    def test_domain_itself_explains_what_it_is(self) -> None:
        events = keep_log_events(self)
        page = self.get("example.com")
        self.assertEqual(page.status, 200)
        self.assertRegex(events.messages("proxy.access")[-1], r"GET / 200 - \S+ 0\.0ms \d+B id=\S+$")
        self.assertIn(b"https://NAME.example.com", page.body)
        self.assertEqual(self.get("example.com", "/other").status, 404)
        self.assertEqual(self.get("example.org").error, "missing endpoint id")

    def test_limit_of_the_upstream_port_applies(self) -> None:
        self.start(ServerConfig(upstream=Upstream(max_tunnels=1, max_handshakes=1)))
        waiting = [self.net.client(8001) for _ in range(2)]
        refused = self.net.request(upgrade("example.com"), 443)
        self.assertEqual((refused.status, refused.error), (503, "too many connections"))
        waiting[0].transport.abortConnection()
        self.net.pump()
        self.assertEqual(self.net.request(upgrade("example.com"), 443).status, 401)


class StartTests(PublicNodeTestCase):
    def test_clients_that_come_before_the_agents_wait_for_them(self) -> None:
        self.start()
        early = [self.get(f"{name}.example.com") for name in ("app", "missing")]
        self.assertEqual([client.received for client in early], [b"", b""])
        self.serve("app", port=8001)
        self.assertEqual(early[0].body, b"app")
        self.net.advance(1.1)
        self.assertEqual(early[1].status, 502)
        self.assertEqual(self.get("missing.example.com").status, 502)


class AddressTests(PublicNodeTestCase):
    def test_agent_learns_the_public_address(self) -> None:
        self.start()
        self.serve("app", port=8001)
        connected = self.net.events[-1]
        assert isinstance(connected, AgentConnected)
        self.assertEqual(
            (connected.proxy.secure, connected.proxy.host, connected.proxy.port), (True, "app.example.com", 443)
        )

    def test_endpoint_that_no_host_can_name_is_refused_with_a_proposal(self) -> None:
        self.start(ServerConfig(proxy=Proxy(domains=("app.customer.com=Shop",))))
        for endpoint, proposal in [("MyApp", "myapp"), ("my app", "my-app"), ("my_app", "my-app"), ("日本", "app")]:
            self.serve(endpoint, port=8001)
            refused = self.net.events[-1]
            assert isinstance(refused, AgentRefused)
            self.assertIn(f"clients cannot reach {endpoint!r}", refused.reason)
            self.assertIn(f"call it {proposal!r}", refused.reason)
        for endpoint in ("a.b", "*.previews", "Shop"):
            self.serve(endpoint, port=8001)
            self.assertIsInstance(self.net.events[-1], AgentConnected, endpoint)


class RedirectTests(SynchronousTestCase):
    def test_port_80_redirects_to_hosts_of_the_node(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        cert, key = Authority().write_files(folder, "example.com", "*.example.com")
        tls = TLS(cert=(cert,), key=(key,))
        for domain, domains, own, others in (
            ("example.com", (), ("example.com", "app.example.com"), ("example.org", "a.b.example.org", "10.0.0.1")),
            ("", ("*.example.org", "shop.com=shop"), ("app.example.org", "shop.com"), ("app.example.com", "other.com")),
            # Without domains, the first label of any host names an endpoint, but clients also need a certificate.
            ("", (), ("example.com", "app.example.com"), ("example.org", "10.0.0.1")),
        ):
            net = Network()
            net.start_node(
                ServerConfig(
                    domain=domain,
                    state_dir=str(folder),
                    proxy=Proxy(tls=tls, domains=domains, bind_addr=":443"),
                )
            )
            for host in (*own, *others):
                answered = net.request(f"GET /x HTTP/1.1\r\nHost: {host}\r\n\r\n".encode(), 80)
                self.assertEqual(answered.status, 301 if host in own else 400, (domains, host))


class KeyTests(PublicNodeTestCase):
    def test_first_start_makes_a_key_and_a_command_that_only_the_nodes_user_can_read(self) -> None:
        self.start()
        url = "https://example.com"
        self.assertEqual(self.command[:-1], f"pico agent http myapp 3000 --connect.url {url} --connect.token".split())
        for path in self.state.iterdir():
            self.assertEqual(stat.S_IMODE(path.stat().st_mode), 0o600, path)
        token = self.command[-1]
        again = make_server(self.config, self.net.host("again"), clock=self.net.host("again"))
        self.assertEqual(again.agent_command, "")
        self.serve("app", token=token, port=8001)
        self.assertIsInstance(self.net.events[-1], AgentConnected)

    def test_key_stays_the_same_when_the_configuration_is_reloaded(self) -> None:
        self.start()
        self.node.reloader.apply(replace(self.config, grace_period=1.0))
        self.serve("app", port=8001)
        self.assertIsInstance(self.net.events[-1], AgentConnected)

    def test_node_that_cannot_read_its_key_again_keeps_it(self) -> None:
        self.start()
        token = self.command[-1]
        self.state.rename(self.mktemp())
        self.state.write_text("")
        self.node.reloader.apply(replace(self.config, grace_period=1.0))
        self.serve("app", token=token, port=8001)
        self.assertIsInstance(self.net.events[-1], AgentConnected)

    def test_emptied_key_is_written_again_by_a_running_node_and_never_replaced_by_another_one(self) -> None:
        self.start()
        key = self.state / "token.key"
        saved = key.read_bytes()
        key.write_bytes(b"")
        self.node.reloader.apply(self.config)
        self.assertEqual(key.read_bytes(), saved)
        key.write_bytes(b"\n")
        host = self.net.host("again")
        error = self.assertRaises(ConfigError, make_server, self.config, host, clock=host)
        self.assertIn(f"{key} is empty", str(error))
        self.assertEqual(key.read_bytes(), b"\n")

    def test_key_that_an_editor_has_saved_again_is_the_same(self) -> None:
        self.start()
        token, key = self.command[-1], self.state / "token.key"
        key.write_bytes(b"\xef\xbb\xbf" + key.read_bytes().replace(b"\n", b" \r\n"))
        self.node.reloader.apply(self.config)
        self.serve("app", token=token, port=8001)
        self.assertIsInstance(self.net.events[-1], AgentConnected)

    def test_nodes_with_the_same_secret_accept_the_same_tokens_while_it_is_replaced(self) -> None:
        old, new = "old" * 11, "new" * 11
        self.start(ServerConfig(cluster=Cluster(secret_keys=(old,))))
        token = self.command[-1]
        for secrets, accepted in [((old,), True), ((new, old), True), ((new,), False)]:
            self.start(ServerConfig(cluster=Cluster(secret_keys=secrets)))
            self.serve("app", token=token, port=8001)
            self.assertIsInstance(self.net.events[-1], AgentConnected if accepted else AgentRefused)

    def test_node_that_joins_a_cluster_writes_a_new_command(self) -> None:
        self.start()
        host = self.net.host("again")
        config = replace(self.config, cluster=Cluster(secret_keys=("new" * 11,)))
        for expected in (True, False):
            again = make_server(config, host, clock=host, wall_time=lambda: NOW)
            self.assertEqual(bool(again.agent_command), expected)

    def test_tokens_stay_valid_and_required_until_a_restart(self) -> None:
        self.start()
        for changed in ({"domain": ""}, {"domain": "example.org"}, {"state_dir": self.mktemp()}):
            reloaded = self.node.reloader.apply(replace(self.config, **changed))
            self.assertEqual(reloaded.needs_restart, list(changed))
        self.serve("app", port=8001)
        self.serve("other", token="", port=8001)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"app": 1})

    def token(self, *arguments: str) -> Outcome:
        return invoke("token", *arguments, environment={"PICO_STATE_DIR": str(self.state)})

    def test_commands_know_for_which_rights_the_node_no_longer_accepts_its_own_key(self) -> None:
        self.start()
        issue = ("issue", "--endpoint=e", "--right=connect")
        token, both = self.token(*issue).stdout.strip(), self.token(*issue[:2]).stdout.strip()
        key = (self.state / "token.key").read_text()
        for secret, status in ((SECRET, 1), (key.strip(), 0), (SECRET, 1), ("", 0), (SECRET, 1)):
            auth = ClientAuth(hmac_secret_key=secret, required=False)
            self.node.reloader.apply(replace(self.config, proxy=replace(self.config.proxy, auth=auth)))
            issued, inspected = self.token(*issue), self.token("inspect", token)
            self.assertEqual((issued.status, bool(issued.stdout), inspected.status), (status, not status, status))
            self.assertEqual(("in proxy.auth;" in issued.stderr, "\nvalid " in inspected.stdout), (status, not status))
        for arguments in (issue[:2], (*issue, f"--key={self.state / 'token.key'}"), ("inspect", both)):
            result = self.token(*arguments)
            self.assertEqual((result.status, "for the rights connect," in result.stderr), (0, True))
        self.assertIn("; rights: serve;", result.stdout)
        self.assertEqual(self.token("inspect", both, "--right=connect").status, 1)
        self.assertEqual(self.token("issue", "--endpoint=e", "--right=serve").stderr, "")

    def test_private_key_in_the_place_of_the_nodes_secret_is_named_and_kept(self) -> None:
        self.state = Path(self.mktemp())
        self.state.mkdir()
        self.token("keys", str(self.state / "token"))
        private = (self.state / "token.key").read_text()
        for secrets in ((), (SECRET,)):
            config = ServerConfig(domain="example.com", state_dir=str(self.state), cluster=Cluster(secret_keys=secrets))
            self.assertIn("move it to another folder", str(self.assertRaises(ConfigError, with_own_keys, config)))
        self.assertEqual((self.state / "token.key").read_text(), private)

    def test_configured_key_is_used_instead(self) -> None:
        self.start(ServerConfig(upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET))))
        self.assertEqual(self.node.agent_command, "")
        self.assertFalse(self.state.exists())

    def test_directory_that_cannot_be_used_is_named(self) -> None:
        path = self.mktemp()
        Path(path).write_text("")
        host = Network().host("node")
        for directory, problem in ((path, "state_dir: cannot keep the key"), ("", "state_dir: missing")):
            config = ServerConfig(domain="example.com", state_dir=directory)
            error = self.assertRaises(ConfigError, make_server, config, host, clock=host)
            self.assertIn(problem, str(error))


class ErrorPageTests(PublicNodeTestCase):
    def test_page_names_the_endpoint_and_programs_get_json(self) -> None:
        self.start()
        self.net.advance(2)
        page = self.get("app.example.com", "/", _BROWSER)
        self.assertIn(b">app.example.com</header><main><h1>app is offline</h1><p>Try again later.", page.body)
        self.assertIn(b"<summary>For the owner</summary><p>No agent serves this endpoint now;", page.body)
        self.assertEqual(self.get("app.example.com").error, "no available upstreams")

    def test_operators_can_replace_the_pages_and_no_value_can_contain_markup(self) -> None:
        path = Path(self.mktemp())
        path.write_text("<b title='{{endpoint}}'>{{ status }} {{unknown}}</b>", encoding="utf-8")
        self.start(ServerConfig(proxy=Proxy(pages=Pages(offline=str(path)))))
        self.net.advance(2)
        page = self.get("h.example.com", "/", _BROWSER, "x-pico-endpoint: '><i>{{status}}")
        self.assertEqual(page.body, b"<b title='&#x27;&gt;&lt;i&gt;{{status}}'>502 {{unknown}}</b>")
        path.write_text("new", encoding="utf-8")
        self.node.reloader.apply(self.config)
        self.assertEqual(self.get("app.example.com", "/", _BROWSER).body, b"new")

    def test_page_that_cannot_be_used_is_named(self) -> None:
        path = Path(self.mktemp())
        for content, problem in ((b"x" * 70_000, "too large"), (b"\xff", "not UTF-8"), (None, "cannot read")):
            path.unlink() if content is None else path.write_bytes(content)
            pages = Pages(maintenance=str(path))
            error = self.assertRaises(ConfigError, self.start, ServerConfig(proxy=Proxy(pages=pages)))
            self.assertIn("proxy.pages.maintenance: ", str(error))
            self.assertIn(problem, str(error))
