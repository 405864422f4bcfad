from __future__ import annotations

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.config.auth import AdminAuth, ClientAuth, KeySet, TunnelAuth
from pico.config.cluster import Cluster, Gossip
from pico.config.exposure import explain_closed_ports, open_client_ports, open_ports, with_addresses
from pico.config.proxy import ClientPort, Proxy, TLSPassthrough
from pico.config.sections import TLS
from pico.config.server import Admin, ServerConfig, Upstream
from pico.config.ssh import SSH
from pico.config.tenants import Tenant
from pico.errors import ConfigError

_KEY = "0123456789abcdef0123456789abcdef"
_CLIENT_CAS = TLS(cert=("c",), key=("k",), client_cas="ca")

#: A configuration; then for proxy, upstream, admin and gossip, the host that is listened on by default, and the
#: possible senders if that is every interface.
_CASES = [
    (ServerConfig(), ["127.0.0.1"] * 4, ["anyone"] * 4),
    (
        ServerConfig(
            proxy=Proxy(auth=ClientAuth(jwks=KeySet(endpoint="https://issuer"))),
            upstream=Upstream(auth=TunnelAuth(hmac_secret_key=_KEY), tls=_CLIENT_CAS),
            admin=Admin(tls=_CLIENT_CAS),
            cluster=Cluster(secret_keys=(_KEY,)),
        ),
        ["", "", "", ""],
        [
            "clients with a token",
            "agents with a token and a client certificate",
            "operators with a client certificate",
            "nodes with the cluster's secret",
        ],
    ),
    (
        ServerConfig(tenants=(Tenant(id="t", auth=TunnelAuth(hmac_secret_key=_KEY)),)),
        ["127.0.0.1", "", "127.0.0.1", "127.0.0.1"],
        ["anyone", "agents with a token", "anyone", "anyone"],
    ),
    (
        ServerConfig(proxy=Proxy(tls=TLS(cert=("c",), key=("k",))), cluster=Cluster(join=("other",))),
        ["127.0.0.1", "127.0.0.1", "127.0.0.1", ""],
        ["anyone"] * 4,
    ),
]


class ExposureTests(SynchronousTestCase):
    def test_only_protected_ports_are_open_to_other_machines_by_default(self) -> None:
        for config, hosts, senders in _CASES:
            found = [(port.port, port.address.rpartition(":")[0]) for port in open_ports(config)]
            self.assertEqual(found, list(zip(("proxy", "upstream", "admin", "gossip"), hosts, strict=True)))
            exposed = open_ports(replace(config, protected_mode=False))
            self.assertEqual([port.address for port in exposed], [":8000", ":8001", ":8002", ":8003"])
            self.assertEqual([port.open_to for port in exposed], senders)

    def test_ports_that_are_closed_to_other_machines_are_named_with_two_ways_to_open_them(self) -> None:
        text = explain_closed_ports(ServerConfig(proxy=Proxy(bind_addr="127.0.0.1:1"), cluster=Cluster(join=("b",))))
        self.assertEqual(
            text,
            "other machines cannot connect to upstream, admin, which require no credentials; add them "
            "(upstream.auth, admin.auth), or set protected_mode to false to let anyone connect",
        )
        self.assertEqual(explain_closed_ports(with_addresses(ServerConfig())), explain_closed_ports(ServerConfig()))
        inherited = dict.fromkeys(("proxy", "upstream", "admin", "gossip"), "0.0.0.0:1")
        self.assertEqual(explain_closed_ports(ServerConfig(), inherited), "")
        for config in (ServerConfig(protected_mode=False), ServerConfig(domain="example.com")):
            self.assertEqual(explain_closed_ports(config), "")

    def test_addresses_that_are_set_are_honoured(self) -> None:
        config = ServerConfig(
            proxy=Proxy(bind_addr=":1"),
            upstream=Upstream(bind_addr="10.0.0.1:2"),
            admin=Admin(bind_addr="[::ffff:127.0.0.1]:3"),
            cluster=Cluster(gossip=Gossip(bind_addr="localhost:4")),
        )
        self.assertEqual(with_addresses(config), config)
        local = "this machine only"
        self.assertEqual([port.open_to for port in open_ports(config)], ["anyone", "anyone", local, local])

    def test_ports_that_anyone_can_use_are_a_risk_except_for_the_proxy(self) -> None:
        exposed = open_ports(ServerConfig(protected_mode=False))
        self.assertEqual([bool(port.risk) for port in exposed], [False, True, True, True])
        self.assertEqual([port.risk for port in open_ports(_CASES[1][0])], [""] * 4)

    def test_public_metrics_are_a_risk_if_others_can_reach_them(self) -> None:
        auth = AdminAuth(hmac_secret_key=_KEY, public_metrics=True)
        for admin, risk in [
            (Admin(auth=auth), "read the metrics, which name all endpoints"),
            (Admin(auth=auth, tls=_CLIENT_CAS), ""),
            (Admin(auth=auth, bind_addr="127.0.0.1:1"), ""),
        ]:
            self.assertEqual(open_ports(ServerConfig(admin=admin))[2].risk, risk)


class DomainTests(SynchronousTestCase):
    def test_public_node_needs_a_port_that_its_clients_know(self) -> None:
        config = ServerConfig(domain="example.com", proxy=Proxy(bind_addr=":0"))
        self.assertIn("a port that stays", str(self.assertRaises(ConfigError, with_addresses, config)))

    def test_domain_implies_a_public_node(self) -> None:
        config = with_addresses(ServerConfig(domain="example.com"))
        self.assertEqual(config.proxy.bind_addr, ":443")
        self.assertEqual(config.proxy.domains, ("*.example.com",))
        self.assertEqual(config.proxy.public_url, "https://*.example.com")
        self.assertTrue(config.proxy.tls.auto)
        self.assertEqual(config.upstream.bind_addr, "127.0.0.1:8001")
        self.assertEqual(with_addresses(config), config)

    def test_explicit_settings_win(self) -> None:
        for proxy, expected in [
            (Proxy(bind_addr=":8443"), (":8443", ("*.example.com",), "https://*.example.com:8443")),
            (Proxy(public_url="https://*.x.com"), (":443", ("*.example.com",), "https://*.x.com")),
            (Proxy(domains=("*.x.com",)), (":443", ("*.x.com",), "https://*.example.com")),
            (Proxy(domains=("x.com=x",)), (":443", ("*.example.com", "x.com=x"), "https://*.example.com")),
        ]:
            found = with_addresses(ServerConfig(domain="example.com", proxy=proxy)).proxy
            self.assertEqual((found.bind_addr, found.domains, found.public_url), expected)
        tenant = Tenant(id="t", domains=("*.example.com",), auth=TunnelAuth(hmac_secret_key=_KEY))
        self.assertEqual(with_addresses(ServerConfig(domain="example.com", tenants=(tenant,))).proxy.domains, ())

    def test_agents_need_a_token_at_the_shared_port(self) -> None:
        certificate = TLS(cert=("c",), key=("k",))
        ports = open_ports(ServerConfig(domain="example.com", proxy=Proxy(tls=certificate)), {"proxy": ":1443"})
        found = [(port.port, port.address, port.open_to, port.warnings) for port in ports[:3]]
        self.assertEqual(
            found,
            [
                ("proxy", ":1443", "anyone", []),
                ("upstream", "127.0.0.1:8001", "this machine only", []),
                ("tunnels", ":1443", "agents with a token", []),
            ],
        )

    def test_ports_for_other_protocols_say_who_may_connect(self) -> None:
        shared = TLSPassthrough(bind_addr=":8443")
        tokens = ClientAuth(hmac_secret_key="secret")
        for proxy, expected in (
            (Proxy(tcp_ports=(ClientPort(port="5432", endpoint_id="db"),)), ("TCP 5432 (db)", "private networks")),
            (
                Proxy(udp_ports=(ClientPort(port="53-54", allow=("all", "10.0.0.1")),)),
                ("UDP 53-54", "anyone, 10.0.0.1"),
            ),
            (Proxy(tls_passthrough=shared), ("passthrough :8443", "anyone")),
            (Proxy(tls_passthrough=shared, auth=tokens), ("passthrough :8443", "no one")),
            (
                Proxy(tls_passthrough=TLSPassthrough(bind_addr="127.0.0.1:8443")),
                ("passthrough 127.0.0.1:8443", "this machine only"),
            ),
        ):
            self.assertEqual(open_client_ports(ServerConfig(proxy=proxy)), [expected])

    def test_ssh_asks_for_what_other_agents_need(self) -> None:
        """SSH clients have no client certificate, and seem to connect from the node itself."""
        tokens = TunnelAuth(hmac_secret_key="secret")
        for settings, expected in (
            ({}, "this machine only"),
            ({"upstream": Upstream(bind_addr=":8001")}, "this machine only"),
            ({"protected_mode": False}, "anyone"),
            ({"upstream": Upstream(auth=tokens)}, "agents with a token"),
            ({"domain": "example.com"}, "agents with a token"),
            ({"tenants": (Tenant(id="acme", auth=tokens),)}, "agents with a token"),
            ({"upstream": Upstream(auth=tokens, tls=_CLIENT_CAS)}, "authorized keys"),
            ({"protected_mode": False, "upstream": Upstream(tls=_CLIENT_CAS)}, "authorized keys"),
            ({"domain": "example.com", "proxy": Proxy(tls=_CLIENT_CAS)}, "authorized keys"),
        ):
            config = ServerConfig(ssh=SSH(bind_addr=":2222"), **settings)
            self.assertEqual(open_client_ports(config), [("ssh :2222", expected)])
