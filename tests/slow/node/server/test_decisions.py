"""Who may connect: every entry point, with every protection and credential, before and after something changes.

Each test starts the nodes a and b, connects the agent of the tenant acme to a, and sends every client to both nodes.
A new entry point is a line in :data:`ENTRY_POINTS` and a row in each table. A new credential is a column.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from itertools import count, product
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace
from twisted.internet.protocol import DatagramProtocol

from pico.config.access import AccessRule, EndpointRules
from pico.config.auth import ClientAuth, KeySet
from pico.config.proxy import ClientPort, ProtectedEndpoint, Proxy, TLSPassthrough
from pico.config.ssh import SSH as SSHServer  # noqa: N811
from pico.config.tenants import Tenant
from tests.slow.node.server.decision_tables import PROTECTED, TABLES
from tests.unit.node.login.memory_provider import Provider
from tests.unit.node.server.credentials import basic
from tests.unit.node.server.login_browser import LOGIN, Browser
from tests.unit.node.server.network import DOWNLOAD, OK, Client, Service, open_stream
from tests.unit.node.server.private_case import DNS, LISTENERS, PASSTHROUGH, SSH, SWITCHING, PrivateTestCase, get
from tests.unit.node.server.udp_echo import UPGRADE
from tests.unit.node.ssh import clients as ssh
from tests.unit.node.staff.desk import Desk, login_with, rule
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, jwk_of, sign
from tests.unit.wire.client_hellos import openssl_hello

HOST, RESOURCE, ISSUER = "web.acme.example.com", "https://web.acme.example.com", "https://issuer.example.net"
SSH_SERVER = 22
EVENTS = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n"

#: What the service sends for each path. It leaves other requests waiting.
RESPONSES = {b"/events": EVENTS, b"/download": DOWNLOAD, b"/socket": SWITCHING}


class Slow(Service):
    """Begins responses, and never ends them."""

    def buildProtocol(self, addr):
        class Connection(Client):
            def dataReceived(self, data):
                super().dataReceived(data)
                if data.startswith(b"GET "):
                    self.transport.write(RESPONSES.get(data.split(b" ")[1], b""))

        self.connections.append(Connection())
        return self.connections[-1]


class Opened(NamedTuple):
    """A client. Its outcome is ``ok`` if it has reached the service, and otherwise a status, or ``-`` for none."""

    outcome: str
    is_open: Callable[[], bool]


def request(host, path, *more, upload=False):
    def connect(test, node, lines):
        data = get(host, *more, *lines, path=path)
        if upload:
            data = data.replace(b"GET", b"PUT", 1)[:-2] + b"Content-Length: 9\r\n\r\nearly"
        return test.watch(lambda: test.net.request(data, node=node))

    return connect


def shared(path, *more):
    """The shared connection has a token for everything, which must not help the request inside."""

    def connect(test, node, lines):
        token = test.lines("all", "gateway")[0].rpartition(" ")[2]
        client = open_stream(test.net, node, token)
        return test.watch(lambda: test.net.send(client, get("node", *more, *lines, path=path)) or client)

    return connect


def long_poll(test, node, lines):
    """The service has the whole request, and responds only after the change."""
    before = [len(each.received) for each in test.service.connections]
    client = test.net.client(node=node)
    opened = test.watch(lambda: test.net.send(client, get(HOST, *lines, path="/poll")) or client)

    def gets_response():
        sizes = zip(test.service.connections, [*before, 0], strict=False)
        test.net.send(next(each for each, size in sizes if each.received[size:].startswith(b"GET /poll")), OK)
        return client.status == 200

    return opened._replace(is_open=gets_response)


def raw(port, data):
    def connect(test, node, lines):
        def send():
            client = test.net.connect(port, node=node) or Client()
            if client.transport is not None and not client.lost:
                test.net.send(client, data)
            return client

        return test.watch(send)

    return connect


def datagram(test, node, lines):
    class Sender(DatagramProtocol):
        noisy, replies = False, 0

        def datagramReceived(self, datagram, addr):
            self.replies += 1

    sender = Sender()
    port = test.net.host("client").listenUDP(0, sender)

    def is_answered():
        before = sender.replies
        port.write(b"x", (test.net.host(node).address, DNS))
        test.net.advance(0.01)
        return sender.replies > before

    return Opened("ok" if is_answered() else "-", is_answered)


def ssh_channel(test, node, lines):
    """The token is the password, and the tenant is in the hostname. Failed logins are limited for each address."""
    headers = {line.lower().partition(":")[0]: line.rpartition(" ")[2] for line in lines}
    token = headers.get("authorization", "none")
    client = ssh.Client(passwords=[token.encode()])
    ssh.log_in(test.net, client, node, SSH_SERVER, f"desk-{next(test.desks)}")
    if not client.logged_in:
        return Opened("401", bool)
    channel = ssh.open_direct(test.net, client, ".".join(filter(None, ("ssh", headers.get("x-pico-tenant-id")))))
    statuses = {"no available upstreams": "502", "the rules of this node": "403", "": "401"}
    status = next(status for text, status in statuses.items() if text in channel.refusal)
    return Opened("ok" if channel.is_open else status, lambda: channel.is_open)


ENTRY_POINTS = {
    "events": request(HOST, "/events"),
    "download": request(HOST, "/download"),
    "upload": request(HOST, "/upload", upload=True),
    "long-poll": long_poll,
    "websocket": request(HOST, "/socket", *UPGRADE),
    "by-header": request("node", "/events", "x-pico-endpoint: web"),
    "tcp-agent": request("ssh.acme.example.com", "/events"),
    "forward-tcp": request("node", "/_pico/v1/tcp/ssh", *UPGRADE),
    "forward-host": request("x.acme.example.com", "/_pico/v1/tcp/ssh", *UPGRADE),
    "forward-udp": request("x.acme.example.com", "/_pico/v1/udp/dns", *UPGRADE),
    "shared-http": shared("/events", "x-pico-endpoint: web"),
    "shared-tcp": shared("/_pico/v1/tcp/ssh", *UPGRADE, "x-pico-capabilities: raw"),
    "ssh": ssh_channel,
    "tcp-port": raw(SSH, b"x"),
    "udp-port": datagram,
    "passthrough": raw(PASSTHROUGH, openssl_hello(b"vault.acme.example.com", [b"h2"])),
}

CREDENTIALS = TABLES["public"].split()[1:16]
SEVERAL_TENANTS = CREDENTIALS[-4:]

#: The ways in which a token is withdrawn, each with the credential that the token then equals.
WITHDRAWALS = {"revoke": "revoked", "reload": "revoked", "expiry": "expired"}

#: The entry points whose host belongs to no tenant.
WITHOUT_TENANT = ("by-header", "forward-tcp", "shared-http", "shared-tcp", "ssh")

#: Why the audit log says that a private endpoint has refused a credential.
REASONS = {
    "none": "token required",
    "expired": "expired token",
    "revoked": "invalid token",
    "endpoint": "endpoint not permitted",
    "right": "not permitted",
    "forged": "invalid token",
}


def parse(table, *columns):
    """Return the cells in some columns of a table, by their row and column."""
    (_, *names), *rows = map(str.split, table.strip().splitlines())
    return {(entry, column): cells[names.index(column)] for entry, *cells in rows for column in columns}


class DecisionTestCase(PrivateTestCase):
    listeners = LISTENERS

    def settings(self, protection):
        """Return the settings of the nodes for a protection, or for several that are joined by plus signs."""
        kinds = protection.split("+")
        allow = ("192.0.2.0/24",) if "list" in kinds else ("all",)
        keys = Path(self.keys).as_uri()
        oauth = [
            ProtectedEndpoint(
                endpoint_id=name, tenant_id="acme", resource=RESOURCE, issuer=ISSUER, jwks=KeySet(endpoint=keys)
            )
            for name in ("web", "ssh", "dns", "vault")
        ]
        proxy = Proxy(
            wait_for_upstream=0,
            timeout=600,
            public_url="https://*.example.com",
            domains=("*.example.com",),
            tcp_ports=(ClientPort(port=str(SSH), endpoint_id="ssh", tenant_id="acme", allow=allow),),
            udp_ports=(ClientPort(port=str(DNS), endpoint_id="dns", tenant_id="acme", allow=allow),),
            tls_passthrough=TLSPassthrough(bind_addr=f":{PASSTHROUGH}", allow=allow),
            auth=ClientAuth(hmac_secret_key=SECRET) if "required" in kinds else ClientAuth(),
            oauth=tuple(oauth) if "oauth" in kinds else (),
        )
        rules = {
            "deny": AccessRule(allow=("192.0.2.0/24",)),
            "token": AccessRule(token=True),
            "password": AccessRule(password="otter"),
            "login": AccessRule(login=("*@example.com",)),
        }
        access = tuple(EndpointRules(endpoint_id="*", rules=(rules[kind],)) for kind in kinds if kind in rules)
        return {"proxy": proxy, "access": access}

    def start(self, protection):
        self.keys = Path(self.mktemp()).absolute()
        self.keys.write_text(json.dumps({"keys": [jwk_of("ES256")]}))
        tenants = (Tenant(id="acme", domains=("*.acme.example.com",)),)
        settings = {**self.settings(protection), "login": LOGIN, "revoked_tokens": ("revoked",)}
        settings["ssh"], self.desks = SSHServer(bind_addr=f":{SSH_SERVER}"), count()
        self.net, self.service = self.make_fleet("ab", tenants=tenants, **settings), Slow()
        self.provider = Provider(self.net)
        self.start_agent("hq", self.service, self.listeners, private="private" in protection)
        self.session = self.log_in() if "login" in protection else "unknown"

    def log_in(self):
        browser = Browser(self.net)
        browser.log_in(self.provider, f"https://{HOST}/events")
        return browser.cookies[HOST]["__Host-pico"]

    def reload(self, **settings):
        for machine in self.net.machines.values():
            machine.reload(**settings)
        self.net.advance(3)

    def lines(self, credential, subject="ada", lifetime=3600):
        """Return the header lines that carry a credential."""
        now = NOW + self.net.clock.seconds()
        claims = {"sub": subject, "iat": int(now) - 1, "exp": now + lifetime}

        def bearer(key=SECRET, tenant="acme", endpoint="*", right="connect", **more):
            grant = {"tenant": tenant, "endpoints": [endpoint], "rights": [right]}
            return ["Authorization: Bearer " + sign({**claims, "pico": grant, **more}, key=key).decode()]

        of_issuer = {**claims, "aud": RESOURCE, "iss": ISSUER}
        return {
            "none": list,
            "valid": bearer,
            "expired": lambda: bearer(exp=1),
            "revoked": lambda: bearer(sub="revoked"),
            "endpoint": lambda: bearer(endpoint="other"),
            "tenant": lambda: bearer(tenant="globex"),
            "right": lambda: bearer(right="serve"),
            "forged": lambda: bearer(key=SECRET[::-1]),
            "listed": lambda: [*bearer(tenant=["globex", "acme"]), "x-pico-tenant-id: acme"],
            "all": lambda: [*bearer(tenant={"all": True}), "x-pico-tenant-id: acme"],
            "unlisted": lambda: [*bearer(tenant=["globex", "initech"]), "x-pico-tenant-id: acme"],
            "unnamed": lambda: bearer(tenant={"all": True}),
            "oauth": lambda: ["Authorization: Bearer " + sign(of_issuer, "ES256", "ES256").decode()],
            "password": lambda: [basic("otter")],
            "login": lambda: [f"Cookie: __Host-pico={self.session}"],
        }[credential]()

    def watch(self, connect):
        before = len(self.service.received)
        client = connect()
        is_switched = client.received.startswith(b"HTTP/1.1 101")
        if is_switched or len(self.service.received) > before:
            return Opened("ok", lambda: not client.lost)
        return Opened(str(client.status) if client.received.startswith(b"HTTP/") else "-", lambda: False)

    def connect(self, columns):
        """Send a client with the header lines of each column through each entry point of both nodes."""
        return {
            (entry, column): [connect(self, node, lines) for node in "ab"]
            for (entry, connect), (column, lines) in product(ENTRY_POINTS.items(), columns.items())
        }

    def outcomes(self, columns):
        return {cell: "/".join(sorted({each.outcome for each in both})) for cell, both in self.connect(columns).items()}

    def fates(self, clients):
        """Return ``stays`` or ``ends`` for each client, or ``.`` if it was refused from the start."""

        def fate(client):
            return "." if client.outcome != "ok" else "stays" if client.is_open() else "ends"

        return {cell: "/".join(sorted(set(map(fate, both)))) for cell, both in clients.items()}

    def assert_cells(self, found, expected):
        self.assertEqual(found.keys(), expected.keys())
        self.assertEqual({cell: (found[cell], expected[cell]) for cell in found if found[cell] != expected[cell]}, {})

    def check_new_connections(self, protection):
        found = self.outcomes({each: self.lines(each) for each in CREDENTIALS})
        self.assert_cells(found, parse(TABLES[protection], *CREDENTIALS))

    def check_withdrawal(self, protection):
        """Revoke one token with the command, list another in revoked_tokens, and let a third expire."""
        self.start(protection)
        self.check_new_connections(protection)
        table, kind = TABLES[protection], "oauth" if "oauth" in protection else "valid"
        columns = {name: self.lines(kind, name, 20 if name == "expiry" else 3600) for name in WITHDRAWALS}
        clients, others = self.connect(columns), self.connect({"kept": self.lines(kind)})
        self.assertEqual(self.net.api("POST", "/tokens/revoke?subject=revoke&tenant=acme").status, 200)
        self.reload(revoked_tokens=("revoked", "reload"))
        self.net.advance(25)
        self.assert_cells(self.fates(clients), parse(table, *WITHDRAWALS))
        self.assertLessEqual(set(self.fates(others).values()), {"stays", "."})
        if kind == "valid":
            like = parse(table, *WITHDRAWALS.values())
            self.assert_cells(self.outcomes(columns), {cell: like[cell[0], WITHDRAWALS[cell[1]]] for cell in clients})

    def check_reload(self, protection):
        """Protect an endpoint that has been public."""
        self.start("public")
        clients = {each: self.connect({protection: self.lines(each)}) for each in PROTECTED}
        self.reload(**self.settings(protection))
        if "private" in protection:
            self.change(private=True)
        self.net.advance(6)
        for credential, table in PROTECTED.items():
            self.assert_cells(self.fates(clients[credential]), parse(table, protection))
        self.session = self.log_in() if "login" in protection else "unknown"
        self.check_new_connections(protection)

    def reasons(self, action):
        """Return the reasons of the refusals that an action writes to the audit log."""
        self.log.events.clear()
        action()
        return [each["reason"] for each in self.log.events if each.get("event") == "refused"]


class DecisionTests(DecisionTestCase):
    """All services of the agent share one connection."""

    def test_each_refusal_of_a_private_endpoint_is_in_the_audit_log_once(self):
        for protection in (each for each in TABLES if "private" in each):
            self.start(protection)
            for (entry, credential), outcome in parse(TABLES[protection], *CREDENTIALS).items():
                if entry in WITHOUT_TENANT and outcome == "403" and credential not in ("valid", "listed", "all"):
                    continue  # The rules for all names refuse it before a token has selected the tenant.
                # Without a tenant, some of these clients would ask for another endpoint.
                needs_name = entry in WITHOUT_TENANT and credential not in SEVERAL_TENANTS
                lines = [*self.lines(credential), *(["x-pico-tenant-id: acme"] if needs_name else [])]
                reasons = self.reasons(partial(ENTRY_POINTS[entry], self, "b", lines))
                reasons = [each for each in reasons if each != "no endpoint for TLS"]
                reasons = reasons[:1] if "login refused" in reasons else reasons  # The SSH client tries again.
                self.assertEqual(len(reasons), outcome != "ok", (protection, entry, credential, reasons))

    def test_audit_log_has_the_true_reason_whatever_the_client_is_told(self):
        self.start("private")
        for entry, (credential, reason) in product(("events", "by-header", "forward-tcp"), REASONS.items()):
            lines = [*self.lines(credential), *(["x-pico-tenant-id: acme"] if credential == "none" else [])]
            self.assertEqual(
                self.reasons(partial(ENTRY_POINTS[entry], self, "a", lines)), [reason], (entry, credential)
            )

    def test_closing_a_connection_to_a_private_endpoint_is_in_the_audit_log(self):
        self.start("private")
        for entry, subject in product(("events", "websocket", "forward-tcp"), ("reload", "expiry")):
            ENTRY_POINTS[entry](self, "a", self.lines("valid", subject, 20))
        self.assertEqual(self.reasons(partial(self.reload, revoked_tokens=("reload",))), ["invalid token"] * 3)
        self.assertEqual(self.reasons(partial(self.net.advance, 20)), ["expired token"] * 3)

    def test_staff_are_like_tokens_for_several_tenants_until_their_access_ends(self):
        subjects = ("revoke", "narrow", "unlisted", "logout", "kept")
        rules = [rule(f"{each}@example.com", ("globex",) if each == "unlisted" else "all") for each in subjects]
        for protection in ("private", "required"):
            self.start(protection)
            self.reload(login=login_with(*rules))
            desks = {each: Desk(self.net, self.provider, f"{each}@example.com").sign_in() for each in subjects}
            unnamed = {name: [f"Authorization: Bearer {desk.token}"] for name, desk in desks.items()}
            lines = {name: [*each, "x-pico-tenant-id: acme"] for name, each in unnamed.items()}
            columns = {"all": lines["kept"], "unlisted": lines["unlisted"], "unnamed": unnamed["kept"]}
            self.assert_cells(self.outcomes(columns), parse(TABLES[protection], *columns))
            kept = self.connect({"kept": lines["kept"]})
            for subject, withdraw in (
                ("revoke", lambda: self.net.api("POST", "/tokens/revoke?subject=revoke@example.com")),
                ("logout", desks["logout"].log_out),
                ("narrow", lambda: self.reload(login=login_with(rule("narrow@example.com", "all", "x"), rules[-1]))),
            ):
                clients = self.connect({"revoke": lines[subject]})
                withdraw()
                self.net.advance(2)
                self.assert_cells(self.fates(clients), parse(TABLES[protection], "revoke"))
            self.assertLessEqual(set(self.fates(kept).values()), {"stays", "."})

    def test_reload_that_withdraws_a_password_or_a_login_ends_all_its_connections(self):
        another_password = (EndpointRules(endpoint_id="*", rules=(AccessRule(password="heron"),)),)
        for kind, change in (("password", {"access": another_password}), ("login", {"revoked_tokens": ("1",)})):
            self.start(kind)
            clients = self.connect({kind: self.lines(kind)})
            self.reload(**change)
            self.assertEqual(set(self.fates(clients).values()), {"ends", "."})
            self.assert_cells(self.outcomes({"none": self.lines(kind)}), parse(TABLES[kind], "none"))


class MixedDecisionTests(DecisionTestCase):
    """The services for HTTP and UDP ask for more connections than the agent has, and so get their own."""

    listeners = tuple(replace(each, connections=2) if each.protocol in ("http", "udp") else each for each in LISTENERS)


def add_test(name, check, protection):
    for kind in (DecisionTests, MixedDecisionTests):
        setattr(kind, name.format(protection.replace("+", "_and_")), lambda self: check(self, protection))


for each in TABLES:
    add_test("test_{}_before_and_after_tokens_are_withdrawn", DecisionTests.check_withdrawal, each)
    if each != "public" and "+" not in each:
        add_test("test_{}_is_added_to_a_public_endpoint", DecisionTests.check_reload, each)
