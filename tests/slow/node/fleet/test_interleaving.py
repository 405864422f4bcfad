"""Joins, changes, removals, restores and interruptions in a random order, while transactions take time and overlap."""

from __future__ import annotations

import json
import random
from collections import defaultdict
from functools import partial

from pico.node.fleet.database.backup import copy_database
from pico.node.fleet.membership.ledger import CHECK_INTERVAL
from pico.wire.fleet import JOIN_PATH, TOKEN_PATH
from tests.seeds import seeded
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.memory_fleet import OPERATOR, Device, FleetTestCase, json_of
from tests.unit.node.server.network import ADMIN, UPSTREAM, request_bytes

NODES = "ab"
NAMES = ("north", "south", "east")
ENDPOINTS = ("web", "api", "billing")
ROUNDS, STEPS = 4, 25

#: With 12 and 68, a second restore has an agent that the first restore has lost. With 18, a restore is accepted
#: while removals are on their way.
SEEDS = (0, 12, 18, 68)


class Story:
    """Sends requests without waiting for each other, and remembers what the nodes have confirmed.

    :ivar admitted: the IDs of the agents that each invitation has admitted.
    :ivar tokens: all tokens, by the agent's ID.
    :ivar gone: the IDs of the agents whose removal or replacement was confirmed.
    :ivar taken: the endpoints that were confirmed as taken away, by the agent's ID. None is ever given back.
    """

    def __init__(self, fleet, rng):
        self.fleet, self._rng = fleet, rng
        self.admitted, self.tokens, self.taken, self.gone = defaultdict(set), defaultdict(list), defaultdict(set), set()
        self.devices, self.restores = {}, 0
        self._invitations, self._backups, self._pending = [], [], []
        self._holders = defaultdict(set)
        self._copying = [None]

    def prepare(self):
        """Give each name an agent and leave an invitation unused, so that the next backup has something to revive."""
        for name in NAMES:
            for action in (self.invite, self.join):
                action(name)
                self.wait(2)
        self.invite(self._rng.choice(NAMES))
        self.wait(2)
        self.back_up("")

    def step(self):
        actions = [self.invite, self.join, self.join, self.renew, self.remove, self.narrow, self.narrow]
        actions += [self.back_up, self.restore, self.accept, self.disconnect, self.crash]
        self._rng.choice(actions)(self._rng.choice(NAMES))
        self.wait(self._rng.choice([0, 0.01, 0.05, 0.3, 1]))

    def wait(self, seconds):
        self.fleet.advance(seconds)
        for client, succeeded in [each for each in self._pending if each[0].received or each[0].lost]:
            self._pending.remove((client, succeeded))
            if client.status in (200, 201):
                succeeded(json_of(client))

    def _send(self, method, path, body, succeeded, port=ADMIN):
        lines = ["Connection: close", *[f"Authorization: Bearer {OPERATOR}"] * (port == ADMIN)]
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        client = self.fleet.request(request_bytes(method, path, *lines, body=data), port, node=self._rng.choice(NODES))
        self._pending.append((client, succeeded))

    def invite(self, name):
        terms = {"name": name, "endpoints": ENDPOINTS, "replace": self._rng.random() < 0.3}
        self._send("POST", "/fleet/invitations", terms, lambda made: self._invitations.append(made["invitation"]))

    def join(self, name):
        def joined(grant):
            self.admitted[invitation].add(grant["id"])
            self.devices[grant["id"]] = device
            self.tokens[grant["id"]].append(grant["token"])
            self.gone |= holders[grant["name"]]
            self._holders[grant["name"]] = self._holders[grant["name"]] | {grant["id"]}

        if self._invitations:
            invitation, holders = self._rng.choice(self._invitations[-2:]), self._holders.copy()
            device = Device(invitation)
            self._send("POST", JOIN_PATH, device.proof(self.fleet.challenge(), joins=True), joined, UPSTREAM)

    def renew(self, name):
        if self.devices:
            proof = self._rng.choice(list(self.devices.values())).proof(self.fleet.challenge(), joins=False)
            self._send("POST", TOKEN_PATH, proof, lambda got: self.tokens[got["id"]].append(got["token"]), UPSTREAM)

    def remove(self, name):
        self._send("DELETE", f"/fleet/agents/{name}", b"", lambda removal: self.gone.add(removal["id"]))

    def narrow(self, name):
        def changed(agent):
            self.taken[agent["id"]].add("billing")

        self._send("PATCH", f"/fleet/agents/{name}", {"endpoints": ENDPOINTS[:2]}, changed)

    def back_up(self, name):
        self._backups.append(self.fleet.back_up(f"backup-{len(self._backups)}"))

    def restore(self, name):
        if self._backups and self._copying:
            self.restores += 1
            restore = partial(copy_database, self._rng.choice(self._backups[-3:]), self.fleet.database, replace=True)
            self._copying = self.fleet.interleaving.start(restore)

    def accept(self, name):
        self._send("POST", "/fleet/database/accept", b"", lambda accepted: None)

    def disconnect(self, name):
        """Press Ctrl-C in the newest command."""
        if self._pending:
            self._pending.pop()[0].transport.abortConnection()

    def crash(self, name):
        if self._rng.random() < 0.3:
            self.fleet.restart(self._rng.choice(NODES))


@on_both_databases
class StoryTests(FleetTestCase):
    interleaves = True

    @seeded(*SEEDS)
    def test_no_access_returns_and_every_valid_token_belongs_to_a_listed_agent(self, seed):
        fleet = self.make_fleet(NODES, seed=seed)
        fleet.interleaving.max_seconds = 0.02
        story = Story(fleet, random.Random(seed))
        for _ in range(ROUNDS):
            story.prepare()
            for _ in range(STEPS):
                story.step()
            self.check(story)
        if seed in SEEDS:
            for happened in ("admitted", "gone", "taken", "restores"):
                self.assertTrue(getattr(story, happened), happened)

    def check(self, story):
        fleet = story.fleet
        story.wait(3 * CHECK_INTERVAL)
        fleet.api("POST", "/fleet/database/accept")
        story.wait(3 * CHECK_INTERVAL)
        self.assertEqual([ids for ids in story.admitted.values() if len(ids) > 1], [])
        listed = {each["id"] for each in json_of(fleet.api("GET", "/fleet/agents"))["agents"]}
        for agent, device in story.devices.items():
            renewal = fleet.renew(device)
            if agent in listed:
                self.assertEqual(renewal.status, 200)
            else:
                self.assertIn(json_of(renewal)["error"], ("agent removed", "unknown agent", "agent not adopted"))
            tokens = story.tokens[agent] + ([json_of(renewal)["token"]] if agent in listed else [])
            serves = {
                endpoint
                for endpoint in ENDPOINTS
                for token in tokens
                for node in NODES
                if fleet.tunnel(token, endpoint, node=node).status == 101
            }
            allowed = set(ENDPOINTS) - story.taken[agent] if agent in listed - story.gone else set()
            self.assertEqual(serves - allowed, set())
