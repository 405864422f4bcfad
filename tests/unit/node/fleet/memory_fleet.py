"""A fleet on the in-memory network: complete nodes with an SQLite file, an operator, and devices that join."""

from __future__ import annotations

import json
import os
import random
from itertools import product
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.options import Observers, Runtime
from pico.agent.service import AgentService
from pico.config.agent import AgentConfig
from pico.config.auth import AdminAuth, TunnelAuth
from pico.config.cluster import Cluster, Gossip
from pico.config.connect import Connect
from pico.config.fleet import DatabaseAddress, DatabaseSettings, FleetSettings
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy
from pico.config.server import Admin, ServerConfig, Upstream
from pico.node.fleet.database.backup import copy_database
from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from pico.wire.fleet import CHALLENGE_PATH, JOIN_PATH, TOKEN_PATH, InvitationText, encode, signed_text
from tests.log_events import keep_log_events
from tests.unit.node.fleet.databases import Interleaving, SQLiteFile, close_connections_after
from tests.unit.node.server.clusters import KEY
from tests.unit.node.server.machines import Machine
from tests.unit.node.server.network import ADMIN, GOSSIP, UPGRADE, UPSTREAM, Client, Network, Service, request_bytes
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign

DAY = 86_400


def admin_token(*rights: str, endpoints: tuple[str, ...] = (), tenant: str = "") -> str:
    grant = {"rights": rights, "endpoints": endpoints, "tenant": tenant}
    return sign({"sub": "backend", "pico": {name: value for name, value in grant.items() if value}}).decode()


#: A token that may do everything.
OPERATOR = admin_token("fleet", "expose", "ports", "operate", "status", endpoints=("*",))


def json_of(response: Client) -> dict:
    return json.loads(response.body)


class Device:
    """The key of an agent, which signs requests without any of the agent's code."""

    def __init__(self, invitation: str, host: str = "device") -> None:
        self.invitation, self.host = InvitationText.parse(invitation), host
        self.key = Ed25519PrivateKey.generate()

    def proof(self, challenge: str, *, joins: bool, **changes: object) -> bytes:
        database = self.invitation.database
        fields = {
            "database": database,
            "key": encode(self.key.public_key().public_bytes_raw()),
            "challenge": challenge,
            "signature": encode(self.key.sign(signed_text(database, challenge))),
            "secret": self.invitation.secret if joins else "",
            "host": self.host,
        }
        return json.dumps({**fields, **changes}).encode()


class Fleet(Network):
    """Nodes that require tokens from agents and operators, and share a database.

    :ivar machines: by name. Requests go to the node "a" unless they name another node.
    :ivar store: the database, such as a :class:`.SQLiteFile`.
    """

    def __init__(self, directory: Path, names: str = "a", store=None, interleaving=None, **settings: object) -> None:
        """:param settings: replace sections of each node's configuration, or ``secret_keys`` of ``cluster``."""
        super().__init__()
        self.directory, self.interleaving = directory, interleaving
        self.store = store or SQLiteFile(directory)
        self.store.time_of_day = lambda: NOW + self.clock.seconds()
        self.database = self.store.address
        if interleaving is not None:
            interleaving.fleet = self
        self.machines = {name: Machine(self, name, self.configure(name, names, **settings)) for name in names}
        for machine in self.machines.values():
            machine.start()
        self.advance(2)

    def configure(self, name: str, names: str, **settings: object) -> ServerConfig:
        gossip = Gossip(bind_addr=f"{self.host(name).address}:{GOSSIP}", interval=1.0)
        join = ("a",) if name != "a" else ()
        keys = settings.pop("secret_keys", (KEY.decode(),) if len(names) > 1 else ())
        config = ServerConfig(
            cluster=Cluster(join=join, secret_keys=keys, gossip=gossip),
            upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET), keepalive_interval=0),
            admin=Admin(auth=AdminAuth(hmac_secret_key=SECRET), allow_control_from=("0.0.0.0/0",)),
            proxy=Proxy(wait_for_upstream=0),
            database=DatabaseSettings(url="" if "database" in settings else self.store.url_for(name)),
            fleet=FleetSettings(url=f"http://a:{UPSTREAM}"),
            state_dir=str(self.directory / name),
            grace_period=5,
            protected_mode=False,
        )
        return msgspec.structs.replace(config, **settings)

    # The operator

    def api(
        self, method: str, path: str, body: object = None, *lines: str, token: str = OPERATOR, node: str = "a"
    ) -> Client:
        return self.answered(self.begin_api(method, path, body, *lines, token=token, node=node))

    def begin_api(
        self, method: str, path: str, body: object = None, *lines: str, token: str = OPERATOR, node: str = "a"
    ) -> Client:
        """Like :meth:`api`, but do not wait for the response."""
        data = b"" if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        headers = [*lines, *([f"Authorization: Bearer {token}"] if token else []), "Connection: close"]
        return self.request(request_bytes(method, path, *headers, body=data), ADMIN, node=node)

    def invite(self, name: str | None = "hq", *, node: str = "a", **terms: object) -> str:
        response = self.api("POST", "/fleet/invitations", {"name": name, "endpoints": ["*"], **terms}, node=node)
        assert response.status == 201, response.body
        return json_of(response)["invitation"]

    def names(self) -> list[str]:
        """Return the names of the agents on record."""
        return [each["name"] for each in json_of(self.api("GET", "/fleet/agents"))["agents"] if each["id"]]

    # Devices

    def post(self, path: str, body: bytes = b"", *, node: str = "a") -> Client:
        request = request_bytes("POST", path, "Connection: close", body=body)
        return self.answered(self.request(request, UPSTREAM, node=node))

    def challenge(self, node: str = "a") -> str:
        return json_of(self.post(CHALLENGE_PATH, node=node)).get("challenge", "")

    def join(self, device: Device, *, node: str = "a", **changes: object) -> Client:
        return self.post(JOIN_PATH, device.proof(self.challenge(node), joins=True, **changes), node=node)

    def renew(self, device: Device, *, node: str = "a", **changes: object) -> Client:
        return self.post(TOKEN_PATH, device.proof(self.challenge(node), joins=False, **changes), node=node)

    def member(self, name: str = "hq", **terms: object) -> tuple[Device, str]:
        """Let a device join, and return it with its token."""
        device = Device(self.invite(name, **terms))
        return device, json_of(self.join(device))["token"]

    def tunnel(self, token: str, endpoint: str = "e", *, node: str = "a") -> Client:
        """Ask for a tunnel as Piko's agent does. The status is 101 if the node accepts the token."""
        request = (UPGRADE % endpoint.encode())[:-2] + f"Authorization: Bearer {token}\r\n\r\n".encode()
        return self.request(request, UPSTREAM, node=node)

    def power_on(
        self,
        name: str,
        invitation: str = "",
        *,
        service: Service | None = None,
        seconds: float = 2,
        targets: tuple[str, ...] = (),
        nodes: str = "",
        shares: bool = True,
    ) -> AgentService:
        """Start a complete agent for the endpoint ``name``, with the identity that this name had before.

        :param targets: make it a managed agent instead, which has no listener of its own.
        :param nodes: the nodes that it connects to; by default, all.
        """
        host = self.host(f"device-{name}")
        if 4000 not in host.ports:
            host.listenTCP(4000, service or Service(name.encode()))
        connect = Connect(
            url=tuple(f"http://{node}:{UPSTREAM}" for node in nodes or self.machines),
            identity=str(self.directory / f"{name}.json"),
            invitation=invitation,
            keepalive_interval=0,
            shared_tunnels=shares,
        )
        listeners = () if targets else (ListenerConfig(endpoint_id=name, addr="4000"),)
        config = AgentConfig(connect=connect, listeners=listeners, targets=targets)
        agent = make_agent(config, Runtime(host, host, rng=random.Random(name)), Observers(self.events.append))
        self.agents.append(agent)
        agent.startService()
        self.advance(seconds)
        return agent

    def answered(self, client: Client) -> Client:
        for _ in range(200):
            if not client.received:
                self.advance(0.05)
        return client

    # The database and time

    def set_database(self, *, works: bool) -> None:
        for node in self.machines:
            self.store.set_link(node, works=works)
        self.advance(CHECK_INTERVAL + 1)

    def back_up(self, name: str = "backup") -> DatabaseAddress:
        backup = DatabaseAddress(path=str(self.directory / f"{name}.db"))
        copy_database(self.database, backup, replace=True)
        return backup

    def restore(self, backup: DatabaseAddress) -> None:
        copy_database(backup, self.database, replace=True)

    def skip(self, seconds: float) -> None:
        """Let time pass in one step, in which each timer fires only once."""
        self.clock.advance(seconds)
        self.advance(1)

    def set_link(self, *, works: bool) -> None:
        """Separate the nodes a and b, or join them again."""
        for a, b in product(*([self.host(name), *self.machines[name].processes] for name in "ab")):
            (self.heal if works else self.cut)(a, b)

    def restart(self, name: str = "a") -> None:
        self.machines[name].crash()
        self.machines[name].start()
        self.advance(2)


class FleetTestCase(SynchronousTestCase):
    #: Whether transactions take time and overlap. Otherwise each runs at once.
    interleaves = False

    def make_store(self, directory, interleaving):
        return SQLiteFile(directory)

    def make_fleet(self, names: str = "a", kind: type[Fleet] = Fleet, seed: int = 0, **settings: object) -> Fleet:
        self.log = keep_log_events(self)
        self.patch(os, "fsync", lambda descriptor: None)  # No test cuts the power, and syncing is slow.
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        if self.interleaves:
            interleaving = Interleaving(self, seed)
        else:
            interleaving = None
            close_connections_after(self)
        fleet = kind(directory, names, self.make_store(directory, interleaving), interleaving, **settings)
        fleet.rng = random.Random(seed)
        return fleet

    def assert_refused(self, response: Client, status: int, error: str) -> None:
        self.assertEqual((response.status, json_of(response).get("error")), (status, error), response.body)
