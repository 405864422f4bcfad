"""Tests for TLS between nodes."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import cast

from msgspec.structs import replace
from twisted.internet.protocol import ServerFactory

from pico.config.cluster import NodeTLS
from pico.errors import ConfigError
from pico.net.tls_server import TLSPortFactory
from pico.node.server.cluster import load_node_tls
from tests.log_events import keep_log_events
from tests.unit.net.tls import Authority
from tests.unit.node.cluster.links import PORT, LinkFixtureTestCase


class NodeTLSTests(LinkFixtureTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.folder = Path(self.mktemp())
        self.folder.mkdir()

    def files(self, authority: Authority, name: str) -> NodeTLS:
        """Issue a certificate for a name that is not that of the node."""
        ca = self.folder / f"{name}-ca.pem"
        ca.write_bytes(authority.certificate)
        cert, key = authority.write_files(self.folder, name)
        return NodeTLS(cert=cert, key=key, root_cas=str(ca))

    def test_nodes_connect_if_both_have_a_certificate_of_the_authority(self) -> None:
        authority = Authority()
        files = self.files(authority, "one"), self.files(Authority(), "other")
        server = load_node_tls(files[0], self.fixture.host)
        assert server is not None
        ports = [
            TLSPortFactory(server[0], self.fixture.port, self.fixture.host, accepts_plain=each)
            for each in (False, True)
        ]
        for number, factory in enumerate(ports, PORT + 1):
            self.fixture.host.listenTCP(number, cast(ServerFactory, factory))
        same = load_node_tls(self.files(authority, "two"), self.fixture.host)
        other = load_node_tls(files[1], self.fixture.host)
        assert same is not None
        assert other is not None
        for what, port, trust, fallback, secured in (
            ("both use TLS", PORT + 1, same[1], False, True),
            ("another authority", PORT + 1, other[1], False, None),
            ("another authority, with TLS optional here", PORT + 1, other[1], True, None),
            ("no TLS here", PORT + 1, None, False, None),
            ("no TLS here, but optional there", PORT + 2, None, False, False),
            ("no TLS there", PORT, same[1], False, None),
            ("no TLS there, but optional here", PORT, same[1], True, False),
            ("optional on both sides", PORT + 2, same[1], True, True),
        ):
            for factory in ports:
                factory.handshakes.clear()
            dialler = self.fixture.dial(port=port, trust=trust, tls_optional=fallback)
            self.assertEqual(dialler.error is None, secured is not None, f"{what}: {dialler.error}")
            if dialler.error is None:
                self.assertEqual(any(factory.handshakes for factory in ports), secured, what)
                dialler.session.close()
                self.fixture.network.pump()
        self.assertEqual(self.fixture.port.links, 0)

    def test_connecting_without_tls_is_logged_with_the_reason(self) -> None:
        trust = load_node_tls(self.files(Authority(), "one"), self.fixture.host)
        assert trust is not None
        events = keep_log_events(self)
        self.assertIsNone(self.fixture.dial(trust=trust[1], tls_optional=True).error)
        (message,) = (each for each in events.messages("cluster") if "without TLS" in each)
        self.assertRegex(
            message, r"^warn: connecting to \S+ without TLS: .+; do not turn off cluster\.tls\.optional yet$"
        )

    def test_both_nodes_know_why_a_certificate_is_refused(self) -> None:
        authority = Authority()
        server = load_node_tls(self.files(authority, "one"), self.fixture.host)
        assert server is not None
        refused: list[str] = []
        factory = TLSPortFactory(
            server[0],
            self.fixture.port,
            self.fixture.host,
            on_refused=lambda client, reason, detail: refused.append(f"{client}: {detail}"),
        )
        self.fixture.host.listenTCP(PORT + 1, cast(ServerFactory, factory))
        expired, foreign = self.files(authority, "expired"), self.files(Authority(), "foreign")
        authority.write_files(self.folder, "expired", expires=datetime(2025, 1, 1, tzinfo=UTC))
        for files, reason, code in (
            (expired, "it has expired", "certificate expired"),
            (replace(foreign, root_cas=expired.root_cas), "does not have the certificate of its issuer", "unknown ca"),
        ):
            refused.clear()
            client = load_node_tls(files, self.fixture.host)
            assert client is not None
            error = self.fixture.dial(port=PORT + 1, trust=client[1]).error
            self.assertRegex(str(error), f"refuses the certificate of this node .*{code}")
            self.assertEqual(len(refused), 1)
            self.assertRegex(
                refused[0], rf"^10\.0\.0\.\d+: TLS: certificate verify failed: certificate of .+: .*{reason}"
            )

    def test_renewed_certificate_is_used_for_the_next_connection(self) -> None:
        authority = Authority()
        server = load_node_tls(self.files(authority, "one"), self.fixture.host)
        files = self.files(Authority(), "two")
        client = load_node_tls(files, self.fixture.host)
        assert server is not None
        assert client is not None
        factory = TLSPortFactory(server[0], self.fixture.port, self.fixture.host)
        self.fixture.host.listenTCP(PORT + 1, cast(ServerFactory, factory))
        self.assertIsNotNone(self.fixture.dial(port=PORT + 1, trust=client[1]).error)
        self.assertEqual(self.files(authority, "two"), files)
        self.assertIsNone(self.fixture.dial(port=PORT + 1, trust=client[1]).error)

    def test_silent_client_is_dropped_after_the_timeout(self) -> None:
        server = load_node_tls(self.files(Authority(), "one"), self.fixture.host)
        assert server is not None
        factory = TLSPortFactory(server[0], self.fixture.port, self.fixture.host)
        self.fixture.host.ports.pop(PORT)
        self.fixture.host.listenTCP(PORT, cast(ServerFactory, factory))
        raw = self.fixture.connect()
        self.fixture.network.advance(3)
        self.assertIsNotNone(raw.lost)

    def test_missing_file_is_named(self) -> None:
        complete = self.files(Authority(), "one")
        for name in ("cert", "key", "root_cas"):
            error = self.assertRaises(ConfigError, load_node_tls, replace(complete, **{name: ""}), self.fixture.host)
            self.assertIn(f"cluster.tls.{name}: missing", str(error))
