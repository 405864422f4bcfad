"""Which changes of the configuration end the connections of a previous process."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.config.cluster import Cluster, NodeTLS
from pico.config.proxy import Proxy
from pico.config.sections import TLS
from pico.config.server import Admin, ServerConfig, Upstream
from pico.config.ssh import SSH
from pico.node.server.admission import AcceptedSettings
from pico.node.server.node import with_ssh
from tests.unit.net.tls import Authority


def narrowed(old: ServerConfig, new: ServerConfig) -> Sequence[str]:
    return AcceptedSettings(with_ssh(old)).narrowed_by(new)


def with_client_cas(path: str) -> ServerConfig:
    return ServerConfig(proxy=Proxy(bind_addr=":443", tls=TLS(cert=("cert",), key=("key",), client_cas=path)))


class AdmissionTests(SynchronousTestCase):
    def test_ordinary_changes_end_nothing(self) -> None:
        for new in (
            ServerConfig(),
            ServerConfig(cluster=Cluster(node_id_prefix="new-", node_expiry=5.0)),
            ServerConfig(ssh=SSH(enabled=True, bind_addr=":2222")),
            ServerConfig(protected_mode=False),
        ):
            self.assertEqual(narrowed(ServerConfig(), new), [])

    def test_settings_that_could_refuse_a_connection_are_named(self) -> None:
        tls = TLS(cert=("cert",), key=("key",))
        for name, new in {
            "domain": ServerConfig(domain="example.com"),
            "state_dir": ServerConfig(state_dir="other"),
            "cluster.name": ServerConfig(cluster=Cluster(name="other")),
            "cluster.tls": ServerConfig(cluster=Cluster(tls=NodeTLS(cert="cert"))),
            "cluster.secret_keys": ServerConfig(cluster=Cluster(secret_keys=("0123456789abcdef",))),
            "proxy.tls": ServerConfig(proxy=Proxy(tls=tls)),
            "upstream.tls": ServerConfig(upstream=Upstream(tls=tls)),
            "admin.tls": ServerConfig(admin=Admin(tls=tls)),
        }.items():
            self.assertIn(name, narrowed(ServerConfig(), new))

    def test_address_may_only_become_wider(self) -> None:
        for old, new, ends in (
            (":80", "127.0.0.1:80", True),
            (":80", "0.0.0.0:80", True),
            (":80", ":81", True),
            ("[::1]:80", "0.0.0.0:80", True),
            ("10.0.0.1:80", "10.0.0.2:80", True),
            ("10.0.0.1:80", "0.0.0.0:80", False),
            ("127.0.0.1:80", ":80", False),
        ):
            found = narrowed(ServerConfig(proxy=Proxy(bind_addr=old)), ServerConfig(proxy=Proxy(bind_addr=new)))
            self.assertEqual(found, ["proxy.bind_addr"] if ends else [], (old, new))

    def test_ssh_that_is_turned_off_or_moved_is_named(self) -> None:
        old = ServerConfig(ssh=SSH(enabled=True))
        self.assertEqual(narrowed(old, old), [])
        self.assertEqual(narrowed(old, ServerConfig(ssh=SSH(enabled=False))), ["ssh.enabled"])
        self.assertEqual(narrowed(old, ServerConfig()), ["ssh.enabled"])
        self.assertEqual(narrowed(old, ServerConfig(ssh=SSH(enabled=True, bind_addr=":22"))), ["ssh.bind_addr"])

    def test_client_authorities_may_only_be_added(self) -> None:
        path = Path(self.mktemp())
        first, second = Authority().certificate, Authority().certificate
        path.write_bytes(first)
        config = with_client_cas(str(path))
        self.assertEqual(narrowed(with_client_cas(""), config), ["proxy.tls.client_cas"])
        admission = AcceptedSettings(config)
        path.write_bytes(second + first)
        self.assertEqual(admission.narrowed_by(config), [])
        path.write_bytes(second)
        self.assertEqual(admission.narrowed_by(config), ["proxy.tls.client_cas"])
        path.unlink()
        self.assertEqual(admission.narrowed_by(config), ["proxy.tls.client_cas"])
