"""Tests for :mod:`pico.node.acme.peers`. Questions between nodes are tested in
:mod:`tests.slow.node.server.test_certificates`.
"""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import NodeId
from pico.net.connecting import make_client_endpoint
from pico.node.acme.messages import Challenge
from pico.node.acme.peers import ChallengeAnswer, Challenges, Peers, make_peer_site, ranked, seal, unseal
from pico.node.cluster.handshake import Credentials
from pico.testing import MemoryNetwork
from pico.wire.link_handshake import NodeInstance

OLD, NEW = b"the old secret, long and random", b"the new secret, long and random"


class PeerTests(SynchronousTestCase):
    def test_only_nodes_with_the_secret_can_read_an_answer_and_only_to_its_question(self) -> None:
        sealed = seal([NEW, OLD], b"a private key", b"question")
        self.assertNotIn(b"private", sealed)
        self.assertEqual(unseal([OLD, NEW], sealed, b"question"), b"a private key")
        for secrets, data, about in (
            ([OLD], sealed, b"question"),
            ([NEW], sealed, b"another"),
            ([NEW], sealed[:-1], b"question"),
            ([NEW], b"", b"question"),
        ):
            self.assertIsNone(unseal(secrets, data, about))

    def test_the_others_keep_their_rank_if_a_node_leaves(self) -> None:
        nodes = [NodeId(f"node-{number}") for number in range(20)]
        order = ranked(nodes, "example.com")
        self.assertEqual(ranked([node for node in nodes if node != order[3]], "example.com"), [*order[:3], *order[4:]])
        self.assertGreater(len({ranked(nodes, f"{number}.org")[0] for number in range(100)}), 10)


class ChallengeTests(SynchronousTestCase):
    def setUp(self) -> None:
        host = MemoryNetwork().host("a")
        #: The nodes that were asked. None of them can be reached.
        self.asked: list[NodeId] = []
        credentials = Credentials(NodeInstance(NodeId("a"), 1), (b"secret",))
        peers = Peers(credentials, host, host, self.asked.append)
        self.others = [NodeId("b")]
        self.challenges = Challenges(NodeId("a"), lambda: self.others, peers, "served.example.com".__eq__)

    def find(self, name: str) -> object:
        return self.successResultOf(Deferred.fromCoroutine(self.challenges.find("http-01", name)))

    def test_strangers_who_ask_for_any_name_cause_no_questions_to_other_nodes(self) -> None:
        for name in ("other.example.com", "example.com", "", "served.example.com.evil.org"):
            self.assertEqual(self.find(name), [])
        self.assertEqual(self.asked, [])
        self.find("served.example.com")
        self.assertEqual(self.asked, ["b"])

    def test_nodes_that_cannot_answer_are_passed_over(self) -> None:
        self.others = [NodeId(name) for name in "bcdef"]
        self.find("served.example.com")
        self.assertEqual(sorted(self.asked), [*"bcdef"])

    def test_own_challenges_are_answered_even_if_the_endpoint_has_gone(self) -> None:
        challenge = Challenge("http-01", "gone.example.com", "token", "token.key")
        self.successResultOf(Deferred.fromCoroutine(self.challenges.publish(challenge)))
        self.assertEqual(self.find("gone.example.com"), [("token", "token.key")])
        self.challenges.withdraw(challenge)
        self.assertEqual(self.find("gone.example.com"), [])


class ProcessChangeTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork()

    def start(self, name, *, nodes=(), processes=()):
        host = self.network.host(name)
        credentials = Credentials(NodeInstance(NodeId(name), 1), (b"secret",))
        peers = Peers(credentials, host, host, lambda other: make_client_endpoint(host, other, 80))
        challenges = Challenges(NodeId(name), lambda: nodes, peers, bool, lambda: processes)

        async def answer(question):
            return ChallengeAnswer(tuple(await challenges.of_this_node(question)))

        host.listenTCP(80, make_peer_site(credentials, host, answer))
        return challenges

    def test_challenge_of_a_replaced_process_is_answered_by_its_successor_and_by_other_nodes(self):
        replaced = self.start("old", processes=["new"])
        Deferred.fromCoroutine(replaced.publish(Challenge("http-01", "example.com", "token", "token.key")))
        for challenges in (self.start("new", processes=["gone", "old"]), self.start("other", nodes=["new"])):
            found = Deferred.fromCoroutine(challenges.find("http-01", "example.com"))
            self.network.pump()
            self.assertEqual(list(self.successResultOf(found)), [("token", "token.key")])
