"""Which nodes accept SSH, and with which keys."""

from __future__ import annotations

import stat
from pathlib import Path

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.config.cluster import Cluster
from pico.config.proxy import Proxy
from pico.config.server import ServerConfig
from pico.config.ssh import SSH
from pico.errors import ConfigError
from pico.node.server.node import make_server
from pico.wire.proxy_protocol import ProxyHeader, encode_header
from tests.log_events import keep_log_events
from tests.unit.node.server.network import Network
from tests.unit.node.ssh.keys import ED25519
from tests.unit.node.tokens.signed_tokens import NOW

_CLUSTER = Cluster(secret_keys=("0123456789abcdef",))


class SSHPortTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = Network()
        self.state = Path(self.mktemp())
        self.events = keep_log_events(self)

    def start(self, ssh: SSH = SSH(), cluster: Cluster = Cluster(), name: str = "node") -> None:  # noqa: B008
        """Start a public node, as behind a load balancer that adds TLS, on a host of this name."""
        host = self.net.host(name)
        config = ServerConfig(
            domain="example.com",
            state_dir=str(self.state / name),
            proxy=Proxy(public_url="https://*.example.com"),
            cluster=cluster,
            ssh=ssh,
            protected_mode=False,
        )
        self.node = make_server(config, host, clock=host, wall_time=lambda: NOW + host.seconds())
        self.node.privilegedStartService()
        self.node.startService()
        self.net.pump()

    def restart(self, ssh: SSH = SSH(), cluster: Cluster = Cluster()) -> None:  # noqa: B008
        self.node.stopService()
        self.net.advance(30)
        self.start(ssh, cluster)

    def accepts_ssh(self, port: int = 443) -> bool:
        return self.net.request(b"SSH-2.0-test\r\n", port).received.startswith(b"SSH-2.0-Pico\r\n")

    @property
    def host_keys(self) -> list[str]:
        """The fingerprints that were logged."""
        return [message.rpartition(" ")[2] for message in self.events.messages("ssh") if "with the host key" in message]

    def test_new_node_with_a_domain_accepts_ssh_and_keeps_its_key(self) -> None:
        self.start()
        self.assertTrue(self.accepts_ssh())
        self.assertEqual(stat.S_IMODE((self.state / "node" / "ssh-host-key").stat().st_mode), 0o600)
        self.restart()
        self.assertTrue(self.accepts_ssh())
        self.assertEqual(len(set(self.host_keys)), 1)
        self.assertEqual(len(self.host_keys), 2)
        self.restart(SSH(enabled=False))
        self.assertFalse(self.accepts_ssh())

    def test_upgrade_opens_nothing(self) -> None:
        """A node of an earlier version has a key for tokens, but no host key."""
        self.start()
        (self.state / "node" / "ssh-host-key").unlink()
        self.restart()
        self.assertFalse(self.accepts_ssh())
        self.restart(SSH(enabled=True))
        self.assertTrue(self.accepts_ssh())

    def test_nodes_of_a_cluster_accept_ssh_if_they_are_told_to_and_have_the_same_key(self) -> None:
        self.start(cluster=_CLUSTER)
        self.assertFalse(self.accepts_ssh())
        for name in ("one", "two"):
            self.start(SSH(enabled=True), _CLUSTER, name)
        self.start(SSH(enabled=True), replace(_CLUSTER, secret_keys=("another secret!!",)), "three")
        one, two, three = self.host_keys
        self.assertEqual(one, two)
        self.assertNotEqual(one, three)

    def test_port_of_its_own_replaces_the_one_for_clients(self) -> None:
        self.start(SSH(bind_addr=":2222"))
        self.assertEqual([self.accepts_ssh(port) for port in (443, 2222)], [False, True])
        with self.assertRaisesRegex(ConfigError, "port 8002 is also that of admin.bind_addr"):
            self.start(SSH(bind_addr=":8002"), name="other")

    def test_client_behind_a_load_balancer_has_its_own_address(self) -> None:
        host = self.net.host("node")
        balancers = (self.net.host("client").address,)
        config = ServerConfig(ssh=SSH(enabled=True), proxy=Proxy(bind_addr=":443"), proxy_protocol_from=balancers)
        node = make_server(config, host, clock=host)
        node.privilegedStartService()
        node.startService()
        self.net.pump()
        header = encode_header(2, ProxyHeader(("203.0.113.7", 5000), ("198.51.100.1", 443)))
        client = self.net.request(header + b"SSH-2.0-test\r\n", 443)
        self.assertTrue(client.received.startswith(b"SSH-2.0-Pico\r\n"))
        self.net.advance(60)
        self.assertIn("203.0.113.7 is disconnected: the login took too long", self.events.messages("ssh")[-1])

    def test_unusable_files_are_named(self) -> None:
        keys = self.state / "keys"
        with self.assertRaisesRegex(ConfigError, "ssh.authorized_keys: cannot read .*keys: no such file"):
            self.start(SSH(enabled=True, authorized_keys=str(keys)))
        self.state.mkdir(exist_ok=True)
        keys.write_text(f'# keys\ncommand="uptime" {ED25519}\n{ED25519}\n')
        self.start(SSH(enabled=True, authorized_keys=str(keys)))
        [warning] = [message for message in self.events.messages("ssh") if message.startswith("warn")]
        self.assertIn("keys, line 2: command: this server runs no commands such as 'uptime'", warning)
        keys.chmod(0o666)
        with self.assertRaisesRegex(ConfigError, "every user of this machine can write to .*keys"):
            self.restart(SSH(enabled=True, authorized_keys=str(keys)))
        (self.state / "node" / "ssh-host-key").write_text("broken")
        with self.assertRaisesRegex(ConfigError, "state_dir: cannot use the host key in .*ssh-host-key"):
            self.restart()
