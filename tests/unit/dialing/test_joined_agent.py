"""Which key an agent joins with, also on copies of its disk, and which address it stores."""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from pico.config.connect import Connect
from pico.dialing.identity import Identity
from pico.dialing.joined_agent import JoinedAgent
from pico.tunnel.handshake import DialError
from pico.wire.fleet import CHALLENGE_PATH, InvitationText, JoinResponse, Proof

INVITATION = InvitationText("https://fleet.example.com", "database", "secret").format()


class Fleet:
    """Answers like a node with one invitation.

    :ivar fault: ``offline``, ``busy``, or ``lost`` to lose the response to a join.
    """

    def __init__(self, uses):
        self.fault, self.keys, self._uses = "", [], uses

    async def send(self, connect, path, body):
        if self.fault == "offline":
            raise DialError("no route to host")
        if path == CHALLENGE_PATH:
            return b'{"challenge": "c"}'
        if self.fault == "busy":
            raise DialError("503: database unavailable", 503)
        key = msgspec.json.decode(body, type=Proof).key
        if key not in self.keys:
            if len(self.keys) == self._uses:
                raise DialError("403: invitation used", 403)
            self.keys.append(key)
        if self.fault == "lost":
            raise DialError("it did not respond in time")
        return msgspec.json.encode(JoinResponse(id=key, tenant="", name="n", endpoints=[], token="t", renew_after=60))


class JoiningTests(SynchronousTestCase):
    def setUp(self):
        self.disk = Path(self.mktemp()).absolute()
        self.disk.mkdir()

    def join(self, fleet, disk, fault=""):
        fleet.fault = fault
        connect = Connect(invitation=INVITATION, identity=str(disk / "identity.json"), follows_fleet=True)
        member = JoinedAgent(connect, fleet.send, lambda: 0.0)
        self.successResultOf(Deferred.fromCoroutine(member.refresh()))
        return member.identity.id

    def reboot(self):
        file = self.disk / "identity.json"
        stored = msgspec.json.decode(file.read_bytes(), type=Identity)
        file.write_bytes(msgspec.json.encode(msgspec.structs.replace(stored, next_boot="earlier")))

    def join_copies(self, fleet):
        return {self.join(fleet, shutil.copytree(self.disk, Path(f"{self.disk}-{number}"))) for number in range(3)}

    def test_containers_of_an_image_that_ran_without_a_network_are_different_agents(self):
        fleet = Fleet(uses=3)
        self.assertEqual(self.join(fleet, self.disk, "offline"), "")
        self.assertEqual(len(self.join_copies(fleet) - {""}), 3)

    def test_machines_with_an_image_whose_join_had_begun_are_different_agents(self):
        fleet = Fleet(uses=3)
        self.assertEqual(self.join(fleet, self.disk, "busy"), "")
        self.reboot()
        self.assertEqual(len(self.join_copies(fleet) - {""}), 3)

    def test_lost_response_costs_no_second_use(self):
        fleet = Fleet(uses=3)
        self.join(fleet, self.disk, "lost")
        self.assertEqual([self.join(fleet, self.disk)], fleet.keys)

    def test_invitation_with_one_use_survives_a_lost_response_and_reboots(self):
        fleet = Fleet(uses=1)
        for fault in ("lost", "busy", "busy"):
            self.join(fleet, self.disk, fault)
            self.reboot()
        self.assertEqual([self.join(fleet, self.disk)], fleet.keys)


class MovingTests(SynchronousTestCase):
    """Several processes of one machine share the file, and each of them learns of the fleet's new address."""

    def setUp(self):
        self.file = Path(self.mktemp()).absolute() / "identity.json"
        self.file.parent.mkdir()
        self.url = ""
        #: If this is a list, each response waits for a Deferred that is appended to it.
        self.delayed = None
        self.renew(self.start())

    def start(self):
        connect = Connect(invitation=INVITATION, identity=str(self.file), follows_fleet=True)
        return JoinedAgent(connect, self.send, lambda: 0.0)

    async def send(self, connect, path, body):
        if path == CHALLENGE_PATH:
            return b'{"challenge": "c"}'
        grant = JoinResponse(id="i", tenant="", name="n", endpoints=[], token="t", renew_after=60, url=self.url)
        if self.delayed is not None:
            self.delayed.append(Deferred())
            await self.delayed[-1]
        return msgspec.json.encode(grant)

    def renew(self, agent):
        self.successResultOf(Deferred.fromCoroutine(agent.renew()))

    def test_late_renewal_of_another_process_does_not_bring_the_old_address_back(self):
        quick = self.start()
        slow = self.start()
        self.delayed = []
        renewing = Deferred.fromCoroutine(slow.renew())
        [response] = self.delayed
        self.delayed = None
        self.url = "https://new.example.com"
        self.renew(quick)

        response.callback(None)
        self.successResultOf(renewing)
        self.assertFalse(quick.must_renew(""))
        for agent in (quick, slow, self.start()):
            self.assertEqual(agent.identity.url, "https://new.example.com")

    def test_process_that_could_not_write_a_token_does_not_bring_the_old_address_back(self):
        quick = self.start()
        slow = self.start()
        content = self.file.read_bytes()
        self.file.unlink()
        self.file.mkdir()
        self.renew(slow)
        self.assertIn("cannot write", slow.unsaved)
        self.file.rmdir()
        self.file.write_bytes(content)

        self.delayed = []
        renewing = Deferred.fromCoroutine(slow.renew())
        [response] = self.delayed
        self.delayed = None
        self.url = "https://new.example.com"
        self.renew(quick)
        response.callback(None)
        self.successResultOf(renewing)
        self.assertEqual(self.start().identity.url, "https://new.example.com")

    def test_new_address_that_could_not_be_written_is_written_with_the_next_token(self):
        agent = self.start()
        content = self.file.read_bytes()
        self.file.unlink()
        self.file.mkdir()
        self.url = "https://new.example.com"
        self.renew(agent)
        self.assertIn("cannot write", agent.unsaved)

        self.file.rmdir()
        self.file.write_bytes(content)
        self.renew(agent)
        self.assertEqual(self.start().identity.url, "https://new.example.com")
