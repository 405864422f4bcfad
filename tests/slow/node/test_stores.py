"""Every store of nodes and agents, on a disk that fails at any step, and in a process that is killed at any step."""

from __future__ import annotations

import contextlib
import os
import random
from errno import EACCES, EIO, EMFILE, ENOSPC
from functools import cache
from itertools import count, product
from math import inf
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from msgspec.structs import replace
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.access.store import AccessStore
from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.base.state_files import RETRY_INTERVAL, Saver, write_private
from pico.config.cluster import Cluster
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.node.acme.account_files import AccountFiles
from pico.node.acme.store import CertificateStore
from pico.node.cluster.fact_files import make_fact_files
from pico.node.cluster.neighbours import Neighbours
from pico.node.facts import NEVER, FactKey, FactKind, Facts, Period
from pico.node.fleet.membership.tokens import TOKEN_KEY, key_file, read_or_create
from pico.node.server.key_history import SSH_HOST_KEY
from pico.node.server.own_keys import with_own_keys
from pico.node.server.ssh import load_host_key
from pico.node.upstream.known_endpoints import KnownEndpoints
from tests.log_events import keep_log_events
from tests.seeds import seeded
from tests.unit.base.faulty_disk import FaultyDisk, Killed
from tests.unit.node.acme.certificates import issue

NOW = 1_800_000_000
NAMES = "abcdef"

#: The errors of system calls; ``None`` kills the process.
ERRORS = (EMFILE, ENOSPC, EIO, EACCES, None)


class Process:
    """A running process with one store, which holds some of :data:`NAMES`."""

    def __init__(self, directory):
        self.directory, self.clock = directory, Clock()
        self.saver = Saver(self.clock)
        self.start()

    def wait(self):
        """Do what the process does from time to time."""
        self.clock.pump([RETRY_INTERVAL] * 2)


class Logouts(Process):
    kind, expires = FactKind.ENDED_SESSION, NOW + 100

    def start(self):
        self.facts = Facts(lambda: NOW)
        self.files = make_fact_files(self.directory, self.facts, lambda: NOW)
        for file in self.files:
            file.load()

    def add(self, name):
        self.facts.learn({FactKey(self.kind, "t", name): Period(NOW, self.expires)})
        self.wait()

    def wait(self):
        for file in self.files:
            file.save()

    def has(self, name):
        return self.facts.applies(self.kind, "t", name, NOW - 1)


class Holds(Logouts):
    kind = FactKind.PROTECTED_ENDPOINT


class Revocations(Logouts):
    kind, expires = FactKind.REVOKED_SUBJECT, NEVER


class RemovedAgents(Logouts):
    kind = FactKind.REMOVED_AGENT


class Devices(Process):
    """An agent that notes its URL at each connection, while ``pico link`` adds devices."""

    def start(self):
        self.store = AccessStore(self.directory)

    def add(self, name):
        def change(record):
            return replace(record, devices={**record.devices, name: "key"})

        AccessStore(self.directory).change("", "e", change)
        self.store.find("", "e")
        self.store.note("", "e", self.saver, url=name)

    def has(self, name):
        record = self.store.find("", "e")
        return record is not None and name in record.devices


class RevokedLinks(Devices):
    """An agent, while ``pico link end`` revokes the links up to the position of each name."""

    def add(self, name):
        AccessStore(self.directory).change("", "e", lambda record: replace(record, links_ended=NAMES.index(name) + 1))
        self.store.note("", "e", self.saver, url=name)

    def has(self, name):
        record = self.store.find("", "e")
        return record is not None and record.links_ended > NAMES.index(name)


class NeighbourAddresses(Process):
    def start(self):
        self.store = Neighbours(str(self.directory), Cluster(), self.saver)

    def add(self, name):
        self.store.store([*self.store.addresses, (name, 1)])

    def has(self, name):
        return (name, 1) in self.store.addresses


class PassthroughEndpoints(Process):
    def start(self):
        self.store = KnownEndpoints(self.directory / "known.json", self.clock)

    def add(self, name):
        self.store.add(EndpointKey(DEFAULT_TENANT, name))
        self.wait()

    def has(self, name):
        return EndpointKey(DEFAULT_TENANT, name) in self.store


class Certificates(Process):
    issue = staticmethod(cache(issue))

    def start(self):
        self.store = CertificateStore(self.directory, self.saver)
        self.names, self.orders = {each.name for each in self.store.load()}, self.store.load_orders()

    def add(self, name):
        self.names.add(name)
        self.orders.full_at[name] = NOW
        self.store.save(self.issue(name))
        self.store.save_orders(self.orders)

    def has(self, name):
        return name in self.names and name in self.orders.full_at


STORES = (
    Logouts,
    Holds,
    Revocations,
    RemovedAgents,
    Devices,
    RevokedLinks,
    NeighbourAddresses,
    PassthroughEndpoints,
    Certificates,
)


def cookie_key(directory):
    return AccessStore(directory).secret


def token_key(directory):
    return with_own_keys(ServerConfig(domain="example.com", state_dir=str(directory)))[0].upstream.auth.own_keys


def account_key(directory):
    files = AccountFiles(directory)
    account = files.load("https://ca.example.com")
    files.save("https://ca.example.com", account)
    return account.key


def fleet_key(directory):
    try:
        return read_or_create(key_file(directory / TOKEN_KEY))
    except OSError as error:
        raise PicoError(str(error)) from None


def host_key(directory):
    key, is_new = load_host_key(ServerConfig(state_dir=str(directory)))
    if is_new:
        write_private(directory / SSH_HOST_KEY, key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()))
    return key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)


class FaultTests(SynchronousTestCase):
    def setUp(self):
        keep_log_events(self)
        self.root = Path(self.mktemp()).absolute()
        self.root.mkdir()
        self.directories = (self.root / str(number) for number in count())
        self.patch(os, "fsync", lambda descriptor: None)  # No test cuts the power, and syncing is slow.
        self.disk = FaultyDisk(self, self.root)

    def every_step(self):
        """Yield the number of each step, until a round has had no failure because the step does not exist."""
        for step in count():
            failures = self.disk.failures
            yield step
            if self.disk.failures == failures:
                self.assertGreater(step, 0)
                return

    @seeded(0)
    def test_random_failures_lose_nothing_and_deny_nothing_else(self, seed):
        for store in STORES:
            for number in range(25):
                self.run_with_failures(store, 25 * seed + number)
        self.assertGreater(self.disk.failures, 1000)

    def run_with_failures(self, store, seed):
        rng, directory = random.Random(seed), next(self.directories)
        process, stored = store(directory), []
        for name in NAMES[:-1]:
            is_added = False
            with self.disk.failing(rng.choice(ERRORS), rng.randrange(25), rng.choice((1, 3, inf))):
                try:
                    if rng.random() < 0.4:
                        process = None
                        process = store(directory)
                    process.add(name)
                    is_added = True
                except PicoError:
                    pass  # The process has not started, or a command has reported that it failed.
                except Killed:
                    process, is_added = None, False
            process = process or store(directory)
            process.wait()
            stored += [name] * is_added
            for each in (process, store(directory)):
                self.assertEqual(list(filter(each.has, stored)), stored, (store.__name__, seed))
                self.assertFalse(each.has(NAMES[-1]), (store.__name__, seed))
        self.assertEqual(list(directory.rglob("*.unusable-*")), [])

    def test_failure_at_any_step_of_a_start_and_a_write_loses_nothing(self):
        for store, error in product(STORES, (EMFILE, None)):
            for step in self.every_step():
                directory = next(self.directories)
                store(directory).add("a")
                with self.disk.failing(error, step, 1), contextlib.suppress(PicoError, Killed):
                    store(directory).add("b")
                restarted = store(directory)
                self.assertEqual((restarted.has("a"), restarted.has("f")), (True, False), (store.__name__, error, step))

    def test_running_process_keeps_what_it_knows_while_nothing_can_be_read(self):
        for store, error in product(STORES, ERRORS[:-1]):
            process = store(next(self.directories))
            process.add("a")
            self.assertTrue(process.has("a"))
            with self.disk.failing(error, 0):
                process.wait()
                self.assertEqual((process.has("a"), process.has("f")), (True, False), store.__name__)

    def test_damaged_file_stays_closed_and_is_kept_whichever_step_of_its_repair_fails(self):
        for store, error in product((Logouts, Holds, RevokedLinks), (ENOSPC, None)):
            for step in self.every_step():
                directory = next(self.directories)
                store(directory).add("a")
                for path in directory.rglob("*.json"):
                    path.write_bytes(b"damaged")
                with self.disk.failing(error, step, 1), contextlib.suppress(PicoError, Killed):
                    store(directory).add("b")
                self.assertTrue(store(directory).has("a"), (store.__name__, error, step))
                self.assertIn(b"damaged", [path.read_bytes() for path in directory.rglob("*.json*")])

    def test_agent_restores_the_revocations_of_a_deleted_file(self):
        process = RevokedLinks(next(self.directories))
        process.add("a")
        self.assertTrue(process.has("a"))
        next(process.directory.glob("*.json")).unlink()
        self.assertEqual([process.has("a"), RevokedLinks(process.directory).has("a")], [True, True])

    def test_key_that_cannot_be_read_is_never_replaced(self):
        for key_in, error, calls in product(
            (cookie_key, token_key, account_key, fleet_key, host_key), ERRORS, (1, 2, 3, inf)
        ):
            directory = next(self.directories)
            key = key_in(directory)
            for step in self.every_step():
                with self.disk.failing(error, step, calls), contextlib.suppress(PicoError, Killed):
                    self.assertEqual(key_in(directory), key, (key_in.__name__, error, step))
                self.assertEqual(key_in(directory), key, (key_in.__name__, error, step))
