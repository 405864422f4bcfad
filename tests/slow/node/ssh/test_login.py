"""Logins, and what a client may do before it has logged in."""

from __future__ import annotations

import struct

from cryptography.hazmat.primitives.asymmetric import ec, rsa
from twisted.conch.ssh.common import NS
from twisted.conch.ssh.keys import Key
from twisted.internet.protocol import ClientFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.node.ssh.client import HOLD
from pico.node.ssh.interfaces import SSHLimits, SSHUser
from pico.testing import RecordingProtocol
from tests.unit.node.ssh.clients import OK, SSH_PORT, Client, Login, SSHNetwork, allow_all, make_key


def _network(**limits: object) -> SSHNetwork:
    """Make a network whose node requires a login."""
    return SSHNetwork(login=Login(open_to_all=False), limits=SSHLimits(**limits))


class LoginTests(SynchronousTestCase):
    def test_token_is_typed_at_a_prompt(self) -> None:
        client = _network().connect(Client(answers=["secret\n"]))
        self.assertTrue(client.logged_in)
        self.assertEqual(client.prompts, [(b"Pico token: ", False)])

    def test_token_can_be_the_password(self) -> None:
        client = _network().connect(Client(answers=["wrong"], passwords=[b"secret"]))
        self.assertTrue(client.logged_in)

    def test_reason_of_a_refusal_is_shown_before_the_next_prompt(self) -> None:
        client = _network().connect(Client(answers=["wrong", "secret"]))
        self.assertTrue(client.logged_in)
        self.assertEqual(client.banners, ["this token is wrong\\x1b[2J\r\n"])

    def test_client_can_try_only_some_tokens(self) -> None:
        network = _network(max_attempts=3)
        client = network.connect(Client(answers=["wrong"] * 3 + ["secret"]))
        self.assertEqual((client.logged_in, client.lost), (False, True))
        self.assertEqual(client.reason, "too many attempts to log in")

    def test_keys_log_in(self) -> None:
        for key in (make_key(), Key(ec.generate_private_key(ec.SECP256R1()))):
            network = _network()
            network.login.keys = [key]
            client = network.connect(Client(keys=[make_key(), key]))
            self.assertTrue(client.logged_in, key.sshType())

    def test_signature_with_sha1_does_not_log_in(self) -> None:
        """conch's client uses no other one for RSA."""
        key = Key(rsa.generate_private_key(65537, 2048))
        network = _network()
        network.login.keys = [key]
        self.assertFalse(network.connect(Client(keys=[key])).logged_in)

    def test_public_key_alone_does_not_log_in(self) -> None:
        """Anyone may know it."""

        class Thief(Client):
            def connectionSecure(self) -> None:
                self.sendPacket(5, NS(b"ssh-userauth"))

            def ssh_SERVICE_ACCEPT(self, packet: bytes) -> None:
                request = NS(b"ada") + NS(b"ssh-connection") + NS(b"publickey") + b"\1"
                signature = NS(NS(b"ssh-ed25519") + NS(other.sign(b"something else")))
                self.sendPacket(50, request + NS(b"ssh-ed25519") + NS(key.public().blob()) + signature)

            def dispatchMessage(self, number: int, payload: bytes) -> None:
                answers.append(number)
                super().dispatchMessage(number, payload)

        key, other, answers = make_key(), make_key(), []
        network = _network()
        network.login.keys = [key]
        network.connect(Thief())
        self.assertEqual(answers[-1], 51)
        self.assertNotIn(52, answers)

    def test_nothing_else_is_possible_before_the_login(self) -> None:
        class Impatient(Client):
            def connectionSecure(self) -> None:
                self.sendPacket(message, b"\0" * 50)

        for message in (50, 80, 90, 94, 98, 61):
            client = _network().connect(Impatient())
            self.assertTrue(client.lost, message)


class LimitTests(SynchronousTestCase):
    def test_login_has_a_time_limit(self) -> None:
        class Slow(Client):
            def connectionSecure(self) -> None:
                """The client does not go on."""

        network = _network(handshake_timeout=30, login_timeout=120)
        silent, slow = network.connect(Slow()), network.connect(Client())
        network.advance(31)
        self.assertTrue(silent.lost)
        self.assertFalse(slow.logged_in)
        network.advance(100)
        self.assertTrue(slow.lost)

    def test_client_that_sends_nothing_is_disconnected(self) -> None:
        network = _network()
        peer = _connect_raw(network)
        network.advance(40)
        self.assertIsNotNone(peer.lost)

    def test_address_with_most_logins_loses_one_if_there_are_too_many(self) -> None:
        network = _network(max_logins=3)
        many = [_connect_raw(network, "many") for _ in range(3)]
        one = _connect_raw(network, "one")
        self.assertIsNotNone(many[0].lost)
        self.assertEqual([each.lost for each in (*many[1:], one)], [None] * 3)

    def test_clients_beyond_the_limit_are_told_to_come_back(self) -> None:
        network = SSHNetwork(limits=SSHLimits(max_connections=2))
        clients = [network.forward(), network.forward(), network.forward()]
        self.assertEqual([client.lost for client in clients], [False, False, True])
        self.assertIn("too many clients", clients[2].reason)
        clients[0].transport.loseConnection()
        network.pump()
        self.assertFalse(network.forward().lost)

    def test_user_with_the_most_clients_makes_room_for_others(self) -> None:
        network = SSHNetwork(limits=SSHLimits(max_connections=3))
        clients = []
        for name in ("many", "many", "many", "one"):
            network.login.user = SSHUser(name, allows=allow_all)
            clients.append(network.forward())
        self.assertEqual([client.lost for client in clients], [True, False, False, False])
        self.assertIn("others need room", clients[0].reason)

    def test_client_cannot_start_agents_without_end(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        for _ in range(1000):
            client.forward("other", 80)
            client.connection.sendGlobalRequest(b"cancel-tcpip-forward", NS(b"other") + struct.pack(">L", 80))
        network.pump()
        client.forward("other", 80)
        network.pump()
        self.assertEqual(client.forwarded[-1], "refused")

    def test_messages_before_the_login_are_limited(self) -> None:
        class Chatty(Client):
            def connectionMade(self) -> None:
                super().connectionMade()
                for _ in range(10_000):
                    self.sendPacket(2, NS(b""))

        self.assertTrue(_network().connect(Chatty()).lost)

    def test_server_makes_one_key_for_each_exchange(self) -> None:
        class Repeating(Client):
            def sendPacket(self, message: int, payload: bytes) -> None:
                super().sendPacket(message, payload)
                if message == 30:
                    super().sendPacket(message, payload)

        class Late(Client):
            def connectionSecure(self) -> None:
                self.sendPacket(30, NS(bytes(32)))

        for client in (Repeating(), Late()):
            network, signed = _network(), []
            (key,) = network.port.privateKeys.values()
            sign = key.sign
            self.patch(key, "sign", lambda data, signatureType, *, to=signed, by=sign: to.append(1) or by(data))
            network.connect(client)
            self.assertEqual((len(signed), client.lost), (1, True))

    def test_client_may_exchange_keys_again(self) -> None:
        class Lasting(Client):
            def connectionSecure(self) -> None:
                if not self.logged_in:
                    super().connectionSecure()

        network = SSHNetwork()
        client = network.connect(Lasting([("myapp", 80)]))
        client.sendKexInit()
        network.pump()
        network.advance(HOLD + 0.2)
        visitor = network.request()
        client.connection.services[0].write(OK)
        network.pump()
        self.assertIn(b"200 OK", visitor.received)

    def test_answers_that_are_not_read_are_limited(self) -> None:
        for message, payload in ((80, NS(b"keepalive@openssh.com") + b"\1"), (192, b"")):
            network = SSHNetwork()
            client = network.forward()
            client.transport.pauseProducing()
            for _ in range(30):
                for _ in range(500):
                    client.sendPacket(message, payload)
                network.pump()
            network.advance(5)
            self.assertEqual(network.node.live, [], message)

    def test_malformed_input_ends_the_connection(self) -> None:
        for data in (
            b"GET / HTTP/1.1\r\n" * 1000,
            b"SSH-1.0-old\r\n",
            b"SSH-2.0-x\r\n" + b"\xff" * 100,
            b"SSH-2.0-x\r\n" + struct.pack(">LB", 12, 4) + b"\x14" + b"\0" * 10,  # KEXINIT
            b"SSH-2.0-x\r\n" + struct.pack(">LB", 12, 10) + b"\x15" + b"\0" * 10,  # NEWKEYS
            b"SSH-2.0-x\r\n" + struct.pack(">LB", 12, 4) + b"\x1e" + b"\0" * 10,  # the exchange itself
            b"SSH-2.0-x\r\n" + struct.pack(">LB", 1_000_004, 4) + b"\0" * 200_000,
        ):
            network = _network()
            peer = _connect_raw(network)
            peer.transport.write(data)
            network.advance(1)
            self.assertIsNotNone(peer.lost, data[:40])

    def test_message_that_was_changed_on_its_way_ends_the_connection(self) -> None:
        for size in (1, 16, 64, 1000):
            network = SSHNetwork()
            client = network.forward()
            client.transport.write(b"\0" * size)
            client.sendPacket(2, NS(bytes(100_000)))
            network.advance(1)
            self.assertTrue(client.lost, size)

    def test_pieces_may_be_cut_anywhere(self) -> None:
        network = SSHNetwork()
        client = Client([("myapp", 80)])
        factory = ClientFactory.forProtocol(lambda: client)
        network.host("laptop").connectTCP("node", SSH_PORT, factory)
        network.clock.advance(0)
        for pipe in network.pipes:
            pipe.read_size = 1
        network.advance(1)
        self.assertEqual(client.forwarded, [b""])


def _connect_raw(network: SSHNetwork, host: str = "laptop") -> RecordingProtocol:
    """Connect without a client."""
    peer = RecordingProtocol()
    network.host(host).connectTCP("node", SSH_PORT, ClientFactory.forProtocol(lambda: peer))
    network.pump()
    return peer
