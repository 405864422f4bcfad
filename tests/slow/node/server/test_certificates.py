"""Nodes with automatic certificates, in clusters that find each other by gossip."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import cast

import trustme
from cryptography.x509 import Certificate, load_pem_x509_certificate
from msgspec.structs import replace
from OpenSSL.SSL import Connection
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IProtocol, IReactorTime
from twisted.internet.protocol import Factory, ServerFactory
from twisted.internet.task import deferLater
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.server import Site

from pico.agent.events import AgentConnected
from pico.base.names import NodeId
from pico.base.state_files import Saver
from pico.config.listener import ListenerConfig
from pico.config.login import Login
from pico.config.proxy import Proxy
from pico.config.sections import TLS, ClientTLS
from pico.config.server import ACME
from pico.errors import PicoError
from pico.net.connecting import make_client_endpoint
from pico.net.tls_endpoint import TLSEndpoint, TLSFailed, make_trust
from pico.node.acme.authority import STAGING
from pico.node.acme.copies import INTERVAL, PAUSE
from pico.node.acme.messages import CertificateFiles, Challenge, IResponder
from pico.node.acme.peers import MAX_LISTED, CertificateAnswer, Peers, make_peer_site, ranked
from pico.node.acme.retirement import RetiredCertificates
from pico.node.acme.service import UNUSED_AFTER
from pico.node.acme.store import CertificateStore, Issued
from pico.node.cluster.handshake import Credentials
from pico.node.server.key_history import change_history
from pico.wire.link_handshake import NodeInstance
from tests.log_events import keep_log_events
from tests.unit.node.acme.memory_authority import BEGIN, MemoryAuthority
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import ADMIN, GET, PROXY, Client, Service, request_bytes

#: When the clock was 0, in seconds since the epoch. Clients look at the real time, so certificates are valid for long.
START = 1_600_000_000.0
LIFETIME = 1e9

#: Seconds after which the authority wants to have a certificate renewed.
RENEWAL = 100.0

DAY = 86_400


class Authorities:
    """A certificate authority that asks a node for its challenge before it issues anything.

    :ivar asks: the node that its server connects to.
    :ivar orders: the names of each order.
    :ivar down: whether orders fail.
    """

    def __init__(self, net: GossipCluster, asks: str) -> None:
        self._net = net
        self.issuer = trustme.CA()
        self.certificate = self.issuer.cert_pem.bytes()
        self.asks = asks
        self.orders: list[tuple[str, ...]] = []
        self.down = False
        self.lifetime = LIFETIME
        self.renewal = RENEWAL
        self.revoked = []

    async def order(self, names: Sequence[str], responder: IResponder, replaces: bytes = b"") -> CertificateFiles:
        self.orders.append(tuple(names))
        clock = cast(IReactorTime, self._net.host(self.asks))
        await deferLater(clock, 1)
        if self.down:
            raise PicoError("the authority is down")
        for name in names:
            challenge = Challenge("http-01", name, "token", f"token.{name}")
            await responder.publish(challenge)
            await self._check(challenge)
            responder.withdraw(challenge)
        begins = datetime.fromtimestamp(START + clock.seconds(), UTC)
        expires = datetime.fromtimestamp(START + clock.seconds() + self.lifetime, UTC)
        issued = self.issuer.issue_cert(*names, not_before=begins, not_after=expires)
        return CertificateFiles(issued.cert_chain_pems[0].bytes(), issued.private_key_pem.bytes())

    async def renew_at(self, chain: bytes) -> float:
        return load_pem_x509_certificate(chain).not_valid_before_utc.timestamp() + self.renewal

    async def revoke(self, files):
        if self.down:
            raise PicoError("the authority is down")
        self.revoked.append(files.chain)

    async def has_lost_key(self):
        return False

    async def end_retired_keys(self):
        """This authority has no accounts."""

    async def _check(self, challenge: Challenge) -> None:
        endpoint = make_client_endpoint(self._net.host("authority"), self.asks, 80)
        client = cast(Client, await endpoint.connect(Factory.forProtocol(Client)))
        client.transport.write(
            f"GET /.well-known/acme-challenge/{challenge.token} HTTP/1.1\r\nHost: {challenge.name}\r\n\r\n".encode()
        )
        await deferLater(cast(IReactorTime, self._net.host(self.asks)), 1)
        if client.body != challenge.authorization.encode():
            raise PicoError(f"{self.asks} answers {client.received!r}")


class CertificateTestCase(SynchronousTestCase):
    """:ivar authorities: replace those in the configuration.
    :ivar trust: decides which servers clients accept.
    :ivar epoch: when the clock was 0.
    """

    authorities: Authorities | None = None
    trust = ClientTLS(insecure_skip_verify=True)
    epoch = START

    def setUp(self) -> None:
        self.net = GossipCluster(gossip_interval=0.5)
        self.folder = Path(self.mktemp())

    def tearDown(self) -> None:
        for _ in range(2):
            for service in [*self.net.agents, *(node.service for node in self.net.nodes.values())]:
                service.stopService()
            self.net.pump()
        self.net.advance(20)
        self.assertEqual([str(call) for call in self.net.clock.getDelayedCalls()], [])

    def start(
        self,
        *names: str,
        domains: Sequence[str] = ("*.example.com", "app.customer.org=shop"),
        acme: ACME | None = None,
        login: Login | None = None,
        seed: str = "",
    ) -> None:
        seed = seed or names[0]
        for name in names:
            self.net.start(
                name,
                *([seed] if name != seed else []),
                proxy=Proxy(domains=tuple(domains), tls=TLS(auto=True), hsts_max_age=86_400, wait_for_upstream=0),
                state_dir=str(self.folder / name),
                acme=acme,
                login=login,
                authorities=self.authorities,
                epoch=self.epoch,
            )
        self.net.advance(3)

    def stop(self, name: str) -> None:
        before = self.net.nodes[name].service
        for _ in range(2):
            before.stopService()
            self.net.pump()
        self.net.advance(5)

    def stored(self, node):
        return sorted(path.name for path in (self.folder / node).glob("certificates/*.pem"))

    def dial(self, host: str, node: str) -> Deferred[IProtocol]:
        trust = make_trust(self.trust, "tls")
        below = make_client_endpoint(self.net.host("client"), node, PROXY)
        dialled = TLSEndpoint(below, host, self.net.host("client"), 30.0, trust).connect(Factory.forProtocol(Client))
        self.net.pump()
        return dialled

    def get(self, host: str, node: str) -> str:
        """Send a request, and return the status and the body."""
        dialled = self.dial(host, node)
        ended: list[object] = []

        def end(result: IProtocol | Failure) -> IProtocol | Failure:
            ended.append(result)
            return result

        dialled.addBoth(end)
        while not ended:
            self.net.advance(0.5)
        client = cast(Client, self.successResultOf(dialled))
        client.transport.write(request_bytes("GET", "/").replace(b"Host: h", b"Host: " + host.encode()))
        self.net.advance(1)
        self.assertEqual(client.head.count(b"Strict-Transport-Security: max-age=86400"), 1)
        client.transport.loseConnection()
        self.net.pump()
        return f"{client.status} {client.body.decode()}"

    def certificate(self, client: Client) -> Certificate:
        """The certificate that a client got."""
        handle = cast(Connection, cast(TLSMemoryBIOProtocol, client.transport).getHandle())
        certificate = handle.get_peer_certificate(as_cryptography=True)
        assert certificate is not None
        return certificate


class CertificateTests(CertificateTestCase):
    authorities: Authorities

    def setUp(self) -> None:
        super().setUp()
        self.authorities = Authorities(self.net, asks="a")
        self.folder.mkdir()
        (self.folder / "ca.pem").write_bytes(self.authorities.certificate)
        self.trust = ClientTLS(root_cas=str(self.folder / "ca.pem"))

    def test_each_certificate_is_ordered_once_and_served_by_all_nodes(self) -> None:
        self.start("a", "b", "c")
        for endpoint in ("web", "api", "shop"):
            self.net.agent(Service(endpoint.encode()), endpoint, node="b")
        self.net.advance(2)
        for host, body in (("web.example.com", "web"), ("api.example.com", "api"), ("app.customer.org", "shop")):
            for node in "abc":
                self.assertEqual(self.get(host, node), f"200 {body}")
        self.assertEqual(
            sorted(self.authorities.orders), [("api.example.com",), ("app.customer.org",), ("web.example.com",)]
        )

    def test_device_addresses_need_a_certificate_for_the_whole_domain(self) -> None:
        self.start("a")
        self.start("b", acme=ACME(challenge="dns-persist-01"))
        for node in "ab":
            self.net.agent(Service(), "web", node=node)
            self.net.advance(2)
        found = [event.proxy.private for event in self.net.events if isinstance(event, AgentConnected)]
        self.assertEqual(found, ["certificate", "yes"])
        log, host = keep_log_events(self), "web--k7m2q9xw4tn3hc5vd8.example.com"
        dialled = self.dial(host, "a")
        self.net.advance(20)
        self.failureResultOf(dialled)
        self.assertEqual(self.authorities.orders, [])
        (refusal,) = log.messages("audit")
        self.assertIn("no certificate: web--********.example.com", refusal)

    def test_a_certificate_is_renewed_once_and_old_connections_stay(self) -> None:
        self.start("a", "b", "c")
        self.net.agent(Service(), "web", node="c")
        self.net.advance(2)
        clients = {}
        for node in "abc":
            self.get("web.example.com", node)
            clients[node] = cast(Client, self.successResultOf(self.dial("web.example.com", node)))
            clients[node].transport.write(GET.replace(b": e", b": web"))
        before = {node: self.certificate(client).serial_number for node, client in clients.items()}
        self.net.advance(RENEWAL + 60)
        self.assertEqual(self.authorities.orders, [("web.example.com",)] * 2)
        dialled = [cast(Client, self.successResultOf(self.dial("web.example.com", node))) for node in "abc"]
        renewed = {self.certificate(client).serial_number for client in dialled}
        self.assertEqual(len({*before.values(), *renewed}), 2)
        for client in clients.values():
            client.take()
            client.transport.write(GET.replace(b": e", b": web"))
        self.net.pump()
        self.assertEqual([client.status for client in clients.values()], [200] * 3)

    def test_browsers_learn_to_use_only_https_from_errors_too(self) -> None:
        self.start("a")
        agent = self.net.agent(Service(), "web", node="a")
        self.get("web.example.com", "a")
        agent.stopService()
        self.net.advance(1)
        # It also checks the header.
        self.assertEqual(self.get("web.example.com", "a")[:3], "502")

    def test_new_nodes_serve_all_names_after_the_first_node_has_died(self):
        self.start("a")
        self.net.agent(Service(), "web", node="a")
        self.get("web.example.com", "a")
        self.start("b", "c", seed="a")
        self.net.advance(2 * PAUSE)
        self.net.kill("a")
        self.net.agent(Service(), "web", node="b")
        self.net.advance(20)
        self.assertEqual([self.get("web.example.com", node) for node in "bc"], ["200 hello"] * 2)
        self.assertEqual(len(self.authorities.orders), 1)

    def test_certificate_that_only_one_node_has_used_is_copied_and_stored(self):
        self.start("a", "b", "c")
        self.net.agent(Service(), "web", node="a")
        self.net.advance(10)
        self.get("web.example.com", ranked([NodeId(name) for name in "abc"], "example.com")[0])
        self.net.advance(INTERVAL + PAUSE)
        self.assertEqual([self.stored(node) for node in "abc"], [["web.example.com.pem"]] * 3)

    def test_long_list_is_copied_without_expired_certificates_and_invalid_names(self):
        names = ["*.example.org", *(f"n{number}.example.com" for number in range(MAX_LISTED))]
        store, issuer = CertificateStore(self.folder / "a/certificates", Saver(self.net.clock)), trustme.CA()
        for group, seconds in (([*names, "no host"], LIFETIME), (["expired.example.com"], 2)):
            dates = [datetime.fromtimestamp(START + each, UTC) for each in (0, seconds)]
            issued = issuer.issue_cert("example.com", not_before=dates[0], not_after=dates[1])
            for name in group:
                store.save(Issued(name, issued.cert_chain_pems[0].bytes(), issued.private_key_pem.bytes(), *dates))
        self.start("a")
        self.start("b", seed="a")
        self.assertEqual(self.stored("b"), sorted(f"{name.replace('*', '_wildcard')}.pem" for name in names))

    def test_certificates_for_tests_reach_only_nodes_that_order_such_certificates(self):
        first, second, third = ranked([NodeId(name) for name in "abc"], "example.com")
        self.authorities.asks, self.trust = first, ClientTLS(insecure_skip_verify=True)
        self.start(first, acme=ACME(staging=True))
        real, test = self.authorities.issuer, trustme.CA(organization_name="(STAGING) Let's Encrypt")
        for endpoint, self.authorities.issuer in (("api", test), ("web", real)):
            self.net.agent(Service(), endpoint, node=first)
            self.get(f"{endpoint}.example.com", first)
        self.start(second, seed=first)
        self.start(third, seed=first, acme=ACME(directory=(STAGING,)))
        self.net.advance(INTERVAL)
        self.assertEqual(self.stored(second), ["web.example.com.pem"])
        self.assertEqual(self.stored(third), ["api.example.com.pem", "web.example.com.pem"])
        self.get("api.example.com", second)
        self.assertEqual(len(self.authorities.orders), 3)

    def test_certificate_with_a_damaged_key_is_replaced_by_the_copy_of_another_node(self):
        self.start("a")
        self.net.agent(Service(), "web", node="a")
        self.get("web.example.com", "a")
        self.start("b", seed="a")
        self.stop("b")
        file = self.folder / "b/certificates/web.example.com.pem"
        whole = file.read_bytes()
        file.write_bytes(whole[whole.index(b"-----BEGIN CERTIFICATE") :])
        self.start("b", seed="a")
        self.assertEqual((file.read_bytes(), len(self.authorities.orders)), (whole, 1))

    def test_the_next_node_orders_if_the_first_one_dies(self) -> None:
        self.start("a", "b", "c")
        first, second, _ = ranked([NodeId(name) for name in "abc"], "example.com")
        self.authorities.asks = second
        self.net.agent(Service(), "web", node=second)
        self.net.advance(2)
        waiting = self.dial("web.example.com", second)
        self.net.advance(0.5)
        self.assertEqual(len(self.authorities.orders), 1)
        self.net.kill(first)
        self.net.advance(3)
        self.successResultOf(waiting)
        self.assertEqual(len(self.authorities.orders), 2)

    def test_no_certificate_is_ordered_for_services_that_use_tls_themselves(self) -> None:
        self.start("a", "b")
        service = Service(b"")
        listener = ListenerConfig(endpoint_id="web", addr="4000", protocol="tls")
        agent = self.net.agent(service, node="a", listener=listener)
        self.net.advance(2)
        dialled = [self.dial("web.example.com", node) for node in "ab"]
        self.assertEqual([connection.received[:1] for connection in service.connections], [b"\x16"] * 2)
        agent.stopService()
        self.net.advance(60)
        for each in (*dialled, self.dial("web.example.com", "b")):
            self.failureResultOf(each)
        self.assertEqual(self.authorities.orders, [])

    def test_host_of_the_logins_gets_one(self) -> None:
        login = Login(issuer="https://id.example.com", client_id="pico", url="https://login.example.com")
        self.start("a", login=login)
        self.assertEqual(self.get("login.example.com", "a")[:3], "404")
        self.assertEqual(self.authorities.orders, [("login.example.com",)])

    def test_only_hosts_of_served_endpoints_get_certificates(self) -> None:
        self.start("a")
        self.net.agent(Service(), "web", node="a")
        self.net.agent(Service(), "*.preview", node="a")
        for host in ("api.example.com", "example.com", "web.other.org", "app.customer.org", "web_.example.com"):
            failure = self.failureResultOf(self.dial(host, "a"), TLSFailed)
            self.assertIn("unrecognized name", failure.getErrorMessage(), host)
        self.assertEqual(self.authorities.orders, [])
        self.get("1.preview.example.com", "a")

    def test_traffic_continues_while_the_authority_is_down(self) -> None:
        events = keep_log_events(self)
        self.start("a")
        self.net.agent(Service(), "web", node="a")
        self.net.agent(Service(), "new", node="a")
        self.get("web.example.com", "a")
        self.authorities.down = True
        self.net.advance(2 * RENEWAL)
        self.assertEqual(self.get("web.example.com", "a"), "200 hello")
        failed = self.dial("new.example.com", "a")
        self.net.advance(5)
        self.failureResultOf(failed, TLSFailed)
        self.assertIn(
            "warn: the authority is down; trying again in 120s",
            events.messages("acme"),
        )
        new, web = cast("list[dict[str, str]]", self.net.status("/status/proxy/certificates", node="a"))
        self.assertEqual((new["name"], new["problem"]), ("new.example.com", "the authority is down"))
        self.assertEqual((web["name"], web["expires"][:4]), ("web.example.com", "2052"))
        self.assertEqual(self.net.metric("pico_certificates_failing", node="a"), 2)
        self.authorities.down = False
        self.net.advance(150)
        self.assertEqual(self.get("new.example.com", "a"), "200 hello")

    def test_failed_renewal_causes_one_event(self) -> None:
        self.start("a")
        self.net.agent(Service(), "web", node="a")
        self.get("web.example.com", "a")
        self.assertEqual(self.net.status("/fleet/events", node="a")["events"], [])
        self.authorities.down = True
        self.net.advance(5 * RENEWAL)
        self.assertGreater(len(self.authorities.orders), 2)
        (event,) = self.net.status("/fleet/events", node="a")["events"]
        found = (event["type"], event["data"]["certificate"], event["data"]["problem"])
        self.assertEqual(found, ("certificate.failed", "web.example.com", "the authority is down"))

    def test_certificates_survive_a_restart(self) -> None:
        self.start("a")
        self.net.agent(Service(), "web", node="a")
        self.get("web.example.com", "a")
        self.stop("a")
        self.start("a")
        self.net.advance(30)
        self.assertEqual(self.get("web.example.com", "a"), "200 hello")
        self.assertEqual(len(self.authorities.orders), 1)

    def test_limits_and_failures_of_orders_survive_a_restart(self) -> None:
        self.authorities.down = True
        for _ in range(5):
            self.start("a", acme=ACME(max_orders=1))
            for endpoint in ("web", "api"):
                self.net.agent(Service(), endpoint, node="a")
                failed = self.dial(f"{endpoint}.example.com", "a")
                self.net.advance(2)
                self.failureResultOf(failed, TLSFailed)
            self.stop("a")
        self.assertEqual(self.authorities.orders, [("web.example.com",)])

    def test_reload_lets_names_that_have_failed_be_tried_again(self) -> None:
        self.authorities.down = True
        self.start("a")
        self.net.agent(Service(), "web", node="a")
        for _ in range(2):
            failed = self.dial("web.example.com", "a")
            self.net.advance(10)
            self.failureResultOf(failed, TLSFailed)
            self.authorities.down = False
        reloader = self.net.nodes["a"].service.reloader
        reloader.apply(reloader.config)
        self.assertEqual(self.get("web.example.com", "a"), "200 hello")

    def test_login_host_that_a_reload_sets_gets_a_certificate(self) -> None:
        self.start("a")
        reloader = self.net.nodes["a"].service.reloader
        login = Login(issuer="https://id.example.net", client_id="pico", url="https://sign-in.example.com")
        reloader.apply(replace(reloader.config, login=login))
        self.assertTrue(self.get("sign-in.example.com", "a").startswith("404"))
        self.assertEqual(self.authorities.orders, [("sign-in.example.com",)])

    def test_certificates_for_tests_are_not_used_after_the_tests(self) -> None:
        self.start("a", acme=ACME(staging=True))
        self.net.agent(Service(), "web", node="a")
        self.get("web.example.com", "a")
        self.stop("a")
        self.start("a")
        self.net.advance(30)
        self.get("web.example.com", "a")
        self.assertEqual(len(self.authorities.orders), 2)


class OutageTests(CertificateTestCase):
    """Nodes with their own client of authorities, which use the one in memory."""

    epoch = BEGIN.timestamp()

    def setUp(self) -> None:
        super().setUp()
        self.authority, host = MemoryAuthority("authority"), self.net.host("authority")
        self.site = cast(ServerFactory, Site(self.authority, reactor=host))
        self.port = host.listenTCP(80, self.site)
        self.acme = ACME(directory=("http://authority/directory",))

    def tearDown(self) -> None:
        self.port.stopListening()
        super().tearDown()

    def problem(self) -> str:
        """Ask for a host that can get no certificate, and return the reason that operators see."""
        self.failureResultOf(self.dial("web.example.com", "a"), TLSFailed)
        (listed,) = cast("list[dict[str, str]]", self.net.status("/status/proxy/certificates", node="a"))
        return listed["problem"]

    def pass_time(self, hours: int) -> None:
        """Let time pass in jumps of ten minutes, with a request on a new connection every hour."""
        for hour in range(hours):
            for _ in range(6):
                self.net.clock.advance(599)
                self.net.advance(1)
            self.assertEqual(self.get("web.example.com", "abc"[hour % 3]), "200 hello")

    def state(self) -> list[tuple[str, float]]:
        """For each node, the end of the certificate that it uses, and its metric of failures."""
        served = [cast(Client, self.successResultOf(self.dial("web.example.com", node))) for node in "abc"]
        ends = [self.certificate(client).not_valid_after_utc for client in served]
        return [
            (f"{end:%Y-%m-%d}", self.net.metric("pico_certificates_failing", node=node))
            for node, end in zip("abc", ends, strict=True)
        ]

    def test_busy_authority_is_not_asked_for_other_names_after_a_restart(self) -> None:
        self.authority.refuse("new-order", "rateLimited", "Service busy", 503, retry_after="3600")
        self.start("a", acme=self.acme)
        self.net.agent(Service(), "api", node="a")
        self.net.advance(2)
        self.failureResultOf(self.dial("api.example.com", "a"), TLSFailed)
        self.stop("a")
        self.start("a", acme=self.acme)
        self.net.agent(Service(), "web", node="a")
        self.net.advance(2)
        self.assertIn("it responded with status 503: Service busy", self.problem())
        self.assertEqual(self.authority.count("new-order"), 1)
        self.net.advance(3600)
        self.assertEqual(self.get("web.example.com", "a"), "200 hello")

    def test_operators_see_why_a_name_fails_also_if_there_are_too_many_failures(self) -> None:
        log = keep_log_events(self)
        self.authority.proof = "invalid"
        self.authority.details = {"error": {"type": "urn:ietf:params:acme:error:dns", "detail": "no address"}}
        self.start("a", acme=self.acme)
        self.net.agent(Service(), "web", node="a")
        self.net.advance(2)
        self.assertIn("no address", self.problem())
        self.net.advance(120)
        self.authority.refuse("new-order", "rateLimited", "too many failures", 429)
        for reason in (self.problem(), log.messages("acme")[-1]):
            self.assertRegex(reason, "no address; create A or AAAA records .*Since then: .*too many failures")

    def test_traffic_continues_while_the_authority_is_down_for_days(self) -> None:
        self.start("a", "b", "c", acme=self.acme)
        self.net.agent(Service(), "web", node="b")
        self.net.advance(2)
        for node in "abc":
            self.get("web.example.com", node)
        self.port.stopListening()
        log = keep_log_events(self)

        # The certificate is valid for 100 days, and due for renewal after 70.
        self.net.clock.advance(70 * DAY)
        self.net.advance(10)
        self.pass_time(hours=36)
        self.assertEqual(self.state(), [("2026-04-11", 1)] * 3)
        waits = [int(message.split()[-1].rstrip("s")) for message in log.messages("acme")]
        self.assertEqual(waits, [15, 30, 60, 120, 240, 480, 960, 1920, *[3600] * (len(waits) - 8)])
        self.assertIn(len(waits), range(40, 46))

        self.authority.begin = BEGIN + timedelta(days=72)
        self.port = self.net.host("authority").listenTCP(80, self.site)
        self.pass_time(hours=2)
        self.assertEqual(self.state(), [("2026-06-22", 0)] * 3)
        self.assertEqual(self.authority.count("finalize"), 2)


class RetiredCertificateTests(CertificateTestCase):
    def setUp(self):
        super().setUp()
        self.authorities = Authorities(self.net, asks="a")
        self.authorities.renewal = LIFETIME / 2

    def serve(self, *names):
        self.start(*names)
        self.agent = self.net.agent(Service(), "web", node="a")
        self.net.advance(2)
        for name in names:
            self.get("web.example.com", name)
        (self.old,) = self.held("a")

    def held(self, node):
        return list(CertificateStore(self.folder / node / "certificates", Saver(self.net.clock)).load())

    def retire_at_a(self, seed=""):
        self.stop("a")
        change_history(self.folder / "a", lambda history: history.with_certificates([self.old.fingerprint]))
        self.start("a", seed=seed)

    def pending(self):
        metrics = self.net.request(request_bytes("GET", "/metrics"), ADMIN, node="a").body.decode()
        return re.findall(r'pico_retired_keys_pending{step="(\w+)"} [1-9]', metrics)

    def test_shorter_certificate_replaces_it_on_all_nodes_even_on_one_that_was_stopped(self):
        self.serve("a", "b", "c")
        self.stop("c")
        self.net.start("plain", "b")
        self.authorities.lifetime = LIFETIME * 0.9
        self.retire_at_a(seed="b")
        self.net.advance(60)
        self.assertEqual(set(self.authorities.revoked), {self.old.chain})
        self.start("c", seed="a")
        self.net.advance(70)
        (new,) = {each for node in "abc" for each in self.held(node)}
        self.assertLess(new.expires, self.old.expires)
        self.assertEqual(len(self.authorities.orders), 2)
        self.assertEqual(self.pending(), [])

    def test_it_is_not_revoked_while_an_unreachable_node_may_serve_it(self):
        self.serve("a", "b")
        self.agent.stopService()
        self.retire_at_a(seed="b")
        self.net.cut(self.net.host("a"), self.net.host("b"))
        self.net.agent(Service(), "web", node="a")
        self.net.advance(45)
        self.assertEqual(self.pending(), ["revocation"])
        self.assertEqual(self.authorities.revoked, [])
        self.net.heal(self.net.host("a"), self.net.host("b"))
        self.net.advance(120)
        self.assertEqual(self.held("b"), self.held("a"))
        self.assertEqual(self.pending(), [])

    def test_restored_node_keeps_its_certificate_if_its_account_still_works(self):
        self.serve("a")
        self.stop("a")
        (self.folder / "a/restored").touch()
        self.start("a")
        self.net.advance(30)
        self.assertEqual(self.held("a"), [self.old])

    def test_it_is_not_revoked_while_a_node_that_knows_no_retirement_serves_it(self):
        self.serve("a")
        host = self.net.host("former")
        credentials = Credentials(NodeInstance("former", 1), (b"secret",))
        answer = CertificateAnswer(self.old.chain, self.old.key)
        host.listenTCP(80, make_peer_site(credentials, host, lambda question: succeed(answer)))
        retired = RetiredCertificates(
            fingerprints={self.old.fingerprint: None},
            is_settled=bool,
            remember=list,
            nodes=lambda: ["former"],
            is_restored=False,
            authorities=self.authorities,
            store=CertificateStore(self.folder / "other", Saver(host)),
            peers=Peers(credentials, host, host, lambda node: make_client_endpoint(host, node, 80)),
            clock=host,
            time_of_day=lambda: START,
        )
        retired.keep_replaced(self.old)
        Deferred.fromCoroutine(retired.revoke_all())
        self.net.advance(10)
        self.assertEqual(self.authorities.revoked, [])
        answer = CertificateAnswer()
        self.net.advance(100)
        self.assertEqual(self.authorities.revoked, [self.old.chain])

    def test_it_serves_until_the_authority_is_back(self):
        self.serve("a")
        self.authorities.down = True
        self.retire_at_a()
        self.net.advance(UNUSED_AFTER)
        self.agent.stopService()
        self.net.advance(90)
        self.net.agent(Service(), "web", node="a")
        self.assertEqual(self.pending(), ["replacement"])
        self.assertEqual(self.held("a"), [self.old])
        self.authorities.down = False
        self.net.advance(1200)
        self.assertEqual(self.authorities.revoked, [self.old.chain])

    def test_unused_certificate_is_only_revoked_even_across_a_restart(self):
        self.serve("a")
        self.agent.stopService()
        self.authorities.down = True
        self.retire_at_a()
        self.assertEqual(self.held("a"), [self.old])
        self.net.advance(UNUSED_AFTER + 20)
        self.assertEqual(self.held("a"), [])
        self.authorities.down = False
        self.retire_at_a()
        self.net.advance(10)
        self.assertEqual(self.authorities.revoked, [self.old.chain])
        self.assertEqual(list(self.folder.rglob("*.pem")), [])
