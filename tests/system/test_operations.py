"""An operator runs the real commands in a random order, repeats them, and restores any earlier backup.

After each step:

- No agent is cut off unless the command has named it.
- A command that exits with 0 has done its job, in the running node and on the disk.
- PostgreSQL loses no agent's record without ``--replace``.
- No restriction is lost that the node has known, or that an agent's token has.

The agents speak the protocol without any timers, and at worst: each asks for a new token before it shows its old one.
"""

from __future__ import annotations

import contextlib
import json
import random
import sqlite3
import tarfile
from pathlib import Path
from subprocess import CalledProcessError

import attrs
import jwt

from pico.node.server.own_keys import cluster_keys, fingerprint_of
from pico.wire.fleet import CHALLENGE_PATH, JOIN_PATH, TOKEN_PATH
from tests.seeds import seeded
from tests.system.http_client import Client, fetch
from tests.system.postgres import PostgreSQL
from tests.system.processes import eventually
from tests.system.servers import Server, ServerTestCase
from tests.unit.node.fleet.memory_fleet import Device
from tests.unit.node.server.network import UPGRADE

STEPS = 25


@attrs.define(eq=False)
class Customer:
    """A joined machine.

    :ivar secret: the secret that has signed its token.
    """

    name: str
    device: Device
    token: str
    secret: str
    is_on: bool = True
    serves: bool = True

    @property
    def claims(self):
        return jwt.decode(self.token, options={"verify_signature": False})

    @property
    def id(self):
        return self.claims["sub"]

    @property
    def rights(self):
        return {*self.claims["endpoints"], *([] if self.claims.get("private") else ["public"])}


@attrs.frozen
class Backup:
    """An archive, with the rights that its node had taken away, and the database that it names."""

    path: Path
    denied: frozenset
    url: str


class OperationTests(ServerTestCase):
    @seeded(6, 2138583069)
    def test_commands_in_any_order_keep_their_promises(self, seed):
        self.random = random.Random(seed)
        self.postgres = self.testbed.run(PostgreSQL())
        self.server = self.first_server()
        self.customers = []
        self.backups = []
        #: Pairs of an agent's ID and a right that the node has taken from it. A removed agent has lost "api".
        self.denied = set()
        #: The URL with which the node uses PostgreSQL; empty while it uses SQLite.
        self.url = ""
        self.steps = []
        self.perform(self.join)
        self.perform(self.back_up)
        changes = [self.join, self.restrict, self.restrict, self.remove, self.replace_machine, self.switch]
        chores = [self.back_up, self.drill, self.rebuild, self.rebuild, self.grow, self.change_password]
        keys = [self.rotate, self.retire]
        recovery = [self.accept] * 6 + [self.adopt, self.adopt, self.repeat_removal, self.repeat_removal]
        step = self.join
        for _ in range(STEPS):
            if self.random.random() < 0.85:
                step = self.random.choice([*changes, *chores, *keys, *(recovery if self.is_restored() else changes)])
            self.perform(step)
        self.perform(self.accept)

    def perform(self, step):
        self.steps.append(step.__name__)
        self.said = ""
        self.may_overwrite = False
        stored = self.in_postgres()
        step()
        self.expect(self.may_overwrite or stored <= self.in_postgres(), "PostgreSQL has lost records")
        for customer in self.customers:
            if customer.is_on:
                self.connect(customer)

    def expect(self, condition, fault):
        self.assertTrue(condition, f"{fault}, after: {' '.join(self.steps)}\n{self.said}")

    def succeeds(self, *words):
        done = self.server.attempt(*words)
        self.said += done.stdout + done.stderr
        self.expect("Traceback" not in done.stderr, "a command has crashed")
        return done.returncode == 0

    def succeeds_unless_restored(self, *words):
        worked = self.succeeds(*words)
        self.expect(worked or self.is_restored(), "a command has failed")
        return worked

    # What is true

    def ask(self, path):
        return fetch(self.server.port_of("admin"), path, endpoint=None).json()

    def is_restored(self):
        state = eventually(lambda: self.ask("/fleet/database")["state"].replace("unused", ""), "the first check")
        return state == "restored"

    def on_record(self):
        listed = self.ask("/fleet/agents")
        self.expect("agents" in listed, "the node cannot use its database")
        return {each["id"] for each in listed["agents"] if each["joined"]}

    def in_postgres(self):
        with contextlib.suppress(CalledProcessError):  # It has no tables yet.
            return set(self.postgres.query("SELECT id FROM agents"))
        return set()

    def secrets(self):
        return self.server.file.with_name("secret").read_text().split()

    def members(self):
        recorded = self.on_record()
        return [each for each in self.customers if each.id in recorded and (each.id, "api") not in self.denied]

    def some(self, items):
        return self.random.sample(items, min(len(items), 1))

    # The agents

    def get_token(self, device, *, joins=False):
        port = self.server.port_of("upstream")
        challenge = fetch(port, CHALLENGE_PATH, "POST", endpoint=None, body=b"").json().get("challenge", "")
        proof = device.proof(challenge, joins=joins)
        return fetch(port, JOIN_PATH if joins else TOKEN_PATH, "POST", endpoint=None, body=proof).json().get("token")

    def renew(self, customer):
        former = customer.rights
        can_be_verified = customer.secret in self.secrets()
        if token := self.get_token(customer.device):
            customer.token = token
            customer.secret = self.secrets()[0]
            self.expect(customer.rights <= former or not can_be_verified, "a restriction in a token is lost")
            self.expect(self.denied.isdisjoint((customer.id, each) for each in customer.rights), "a right is back")

    def opens_tunnel(self, customer):
        with Client(self.server.port_of("upstream")) as client:
            client.send((UPGRADE % b"api")[:-2] + f"Authorization: Bearer {customer.token}\r\n\r\n".encode())
            return client.receive_exactly(12).endswith(b"101")

    def connect(self, customer):
        self.renew(customer)
        serves = self.opens_tunnel(customer)
        if not serves:
            self.renew(customer)
            serves = self.opens_tunnel(customer)
        # The token of a successor proves a removal that the node had lost. An agent whose token is from a lost secret
        # has to wait longer than a step lasts.
        is_replaced = any(
            each.name == customer.name and each is not customer for each in self.customers_after(customer)
        )
        if (customer.id, "api") in self.denied:
            self.expect(not serves, "a removed agent serves")
        elif not serves and not is_replaced:
            self.expect(not customer.serves or customer.name in self.said, "an agent is cut off without notice")
            is_member = customer.id in self.on_record() and customer.secret in self.secrets()
            self.expect(not is_member or self.is_restored(), "an agent on record is stranded")
        customer.serves = serves

    def customers_after(self, customer):
        """Return the machines that have joined later, or with a higher generation before some restore."""
        later = self.customers[self.customers.index(customer) :]
        return [*later, *(each for each in self.customers if each.claims["generation"] > customer.claims["generation"])]

    # The steps

    def join(self, name="", *flags):
        name = name or f"customer-{len(self.steps)}/hq"
        if not self.succeeds_unless_restored(
            "fleet", "invite", name, "--endpoint=api", "--endpoint=db", "-ojson", *flags
        ):
            return False
        device = Device(json.JSONDecoder().raw_decode(self.said)[0]["invitation"])
        self.customers.append(Customer(name, device, self.get_token(device, joins=True), self.secrets()[0]))
        return True

    def replace_machine(self):
        for customer in self.some(self.members()):
            if self.join(customer.name, "--replace"):
                self.denied.add((customer.id, "api"))

    def switch(self):
        customer = self.random.choice(self.customers)
        customer.is_on = not customer.is_on
        customer.serves = False

    def restrict(self):
        flag, right = self.random.choice([("--private", "public"), ("--endpoint=api", "db")])
        for customer in self.some(self.members()):
            if self.succeeds_unless_restored("fleet", "change", customer.name, flag):
                self.denied.add((customer.id, right))

    def remove(self):
        for customer in self.some(self.members()):
            self.expect(self.succeeds("fleet", "remove", customer.name), "a removal has failed")
            self.denied |= {(each.id, "api") for each in self.customers if each.name == customer.name}

    def repeat_removal(self):
        for customer in self.some(self.members()):
            self.expect(self.succeeds("fleet", "remove", "--from-backup", customer.name), "a removal has failed")
            self.denied.add((customer.id, "api"))
            self.said = ""  # The name does not announce the end of a later machine.

    def adopt(self):
        for agent in self.some(self.ask("/fleet/unknown")["agents"]):
            self.expect(self.succeeds("fleet", "adopt", f"{agent['tenant']}/hq"), "an adoption has failed")
            self.said = ""

    def accept(self):
        was_restored = self.is_restored()
        adopted = {each["id"] for each in self.ask("/fleet/unknown")["agents"] if each["state"] == "waiting"}
        self.expect(self.succeeds("database", "accept") == was_restored, "accept has the wrong status")
        self.expect(not self.is_restored() and adopted <= self.on_record(), "accept has not done its job")

    def back_up(self):
        path = self.testbed.directory / f"{len(self.steps)}.backup"
        self.expect(self.succeeds("backup", path), "a backup has failed")
        copy = path.with_suffix(".db")
        with tarfile.open(path) as tar:
            copy.write_bytes(tar.extractfile("database").read())
        with contextlib.closing(sqlite3.connect(copy)) as database:
            saved = {row[0] for row in database.execute("SELECT id FROM agents")}
        self.expect(self.on_record() <= saved, "a backup lacks agents")
        self.backups.append(Backup(path, frozenset(self.denied), self.url))

    def drill(self):
        """Try a backup on a spare machine, and go on there as if it were the real server."""
        backup = self.random.choice(self.backups)
        spare = Server(self, f"spare-{len(self.steps)}")
        if self.in_postgres() and spare.restore(backup.path).returncode == 0:
            spare.set(self.own_ports())
            spare.attempt("cluster", "init", *self.postgres.flags)
            self.expect("url_file" not in spare.file.read_text(), "a drill has taken the real database")

    def rebuild(self):
        backup = self.random.choice(self.backups)
        self.server.lose()
        self.server = Server(self, f"server-{len(self.steps)}")
        restore = ["restore", backup.path, f"--config-dir={self.server.file.parent}"]
        named = self.postgres.flags
        attempts = [[], ["--keep-database"], ["--replace"], named, [*named, "--keep-database"], [*named, "--replace"]]
        attempts = [
            *self.random.sample(attempts, 2),
            self.random.choice([["--database=sqlite"], [*named, "--replace"]]),
        ]
        flags = next((each for each in attempts if self.succeeds(*restore, *each)), None)
        self.expect(flags is not None, "a backup cannot be restored")
        self.steps[-1] += f"({backup.path.name} {' '.join(each.partition('=p')[0][:17] for each in flags)})"
        self.may_overwrite = "--replace" in flags
        uses_postgres = named[0] in flags or (backup.url and "--database=sqlite" not in flags)
        self.expect(uses_postgres or "--keep-database" not in flags, "--keep-database is ignored")
        if "--keep-database" not in flags:
            self.denied = set(backup.denied)
        else:
            removed = self.postgres.query("SELECT id FROM agents WHERE removed IS NOT NULL")
            self.denied = {(each, "api") for each in removed}
        self.url = self.postgres.url if uses_postgres else ""
        self.server.start()
        self.check_database()
        for customer in self.customers:
            customer.serves = False

    def grow(self):
        self.may_overwrite = self.random.random() < 0.3
        can_work = self.url or self.may_overwrite or not self.in_postgres()
        flags = [*self.postgres.flags, "--address=127.0.0.1", *["--replace"] * self.may_overwrite]
        worked = self.succeeds("cluster", "init", *flags)
        self.expect(worked or not can_work, "cluster init has failed")
        self.expect(can_work or not worked, "cluster init has overwritten a fleet")
        if worked:
            self.url = self.postgres.url
        self.check_database()

    def change_password(self):
        self.postgres.change_password(f"p@ss/{len(self.steps)}")
        if self.url:
            self.grow()

    def check_database(self):
        self.expect(bool(self.url) != (self.server.state / "fleet/fleet.db").exists(), "the wrong database is in use")
        if self.url:
            self.expect(self.server.file.with_name("database").read_text().strip() == self.url, "a password is ignored")
            self.expect(self.on_record() <= self.in_postgres(), "PostgreSQL lacks records")

    def rotate(self):
        file = self.testbed.directory / f"{self.random.choice([0, len(self.steps)])}.secret"
        is_new = not file.exists()
        before = self.secrets()
        if self.succeeds("keys", "rotate", file):
            first = self.secrets()[0]
            self.expect(first not in before or "no secret is generated" in self.said, "an old secret is called new")
            self.expect(set(before) <= set(self.secrets()), "a rotation has ended a secret")
        else:
            self.expect(not is_new and self.secrets() == before, "a rotation has failed")
        self.check_secrets()

    def retire(self):
        before = self.secrets()
        if self.succeeds("keys", "retire", "--yes"):
            self.expect(self.secrets() == before[:1], "a retired secret is left")
        else:
            self.expect(len(before) == 1 or self.is_restored(), "a retirement has failed")
        self.check_secrets()

    def check_secrets(self):
        expected = list(map(fingerprint_of, cluster_keys(self.secrets(), "")))
        self.expect(self.ask("/fleet/keys")["nodes"][0]["secrets"] == expected, "the node has other secrets")
