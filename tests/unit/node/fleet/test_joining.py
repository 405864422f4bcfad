"""Invitations, joining and renewal, as an agent sees them."""

from __future__ import annotations

import re

from twisted.logger import formatEvent

from pico.config.auth import ClientAuth
from pico.config.proxy import Proxy
from pico.node.fleet.membership.joining import MAX_GUESSES, MAX_REQUESTS
from pico.node.fleet.membership.tokens import CHALLENGE_LIFETIME
from pico.wire.fleet import CHALLENGE_PATH, JOIN_PATH, MAX_SIZE, TOKEN_PATH, encode
from tests.unit.node.fleet.databases import on_both_databases
from tests.unit.node.fleet.memory_fleet import DAY, Device, FleetTestCase, json_of
from tests.unit.node.server.network import UPSTREAM, Service, request_bytes
from tests.unit.node.tokens.signed_tokens import SECRET, sign


@on_both_databases
class InvitationTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet()

    def test_invitation_admits_one_agent_whose_token_has_its_terms(self):
        invitation = self.fleet.invite("hq", tenant="acme", endpoints=["api"])
        grant = json_of(self.fleet.join(Device(invitation)))
        self.assertEqual((grant["tenant"], grant["name"], grant["endpoints"]), ("acme", "hq", ["api"]))
        self.assertEqual([self.fleet.tunnel(grant["token"], name).status for name in ("api", "db")], [101, 401])
        self.assertIn(b"acme/api", self.fleet.api("GET", "/status/upstream/endpoints").body)
        self.assert_refused(self.fleet.join(Device(invitation)), 403, "invitation used")

    def test_repeated_join_returns_the_same_agent_even_after_the_invitation_has_expired(self):
        device = Device(self.fleet.invite())
        first = json_of(self.fleet.join(device))
        self.fleet.skip(8 * DAY)
        self.assertEqual(json_of(self.fleet.join(device))["id"], first["id"])
        self.assertEqual(self.fleet.names(), ["hq"])

    def test_expired_and_withdrawn_invitations_admit_nobody(self):
        expired, withdrawn = Device(self.fleet.invite(expires_in=60)), Device(self.fleet.invite("other"))
        listed = json_of(self.fleet.api("GET", "/fleet/invitations"))["invitations"]
        (other,) = [each["id"] for each in listed if each["name"] == "other"]
        self.assertEqual(json_of(self.fleet.api("DELETE", f"/fleet/invitations/{other}"))["state"], "withdrawn")
        self.fleet.skip(60)
        self.assert_refused(self.fleet.join(expired), 403, "invitation expired")
        self.assert_refused(self.fleet.join(withdrawn), 403, "invitation withdrawn")

    def test_each_device_gets_a_label_of_its_own_whatever_its_host_is_called(self):
        hosts = ["www", "www", "*", "", "a.b.c", "A_b", "x" * 200, "\x1b[2J", "Küche", "-"]
        invitation = self.fleet.invite(None, uses=len(hosts), endpoints=["{name}"])
        grants = [json_of(self.fleet.join(Device(invitation, host))) for host in hosts]
        for grant in grants:
            self.assertRegex(grant["name"], r"^[a-z0-9][a-z0-9-]{0,39}-[a-z0-9]{6}$")
            self.assertEqual(grant["endpoints"], [grant["name"]])
        self.assertEqual(len({grant["name"] for grant in grants}), len(hosts))
        self.assertEqual(self.fleet.tunnel(grants[0]["token"], grants[1]["name"]).status, 401)
        self.assert_refused(self.fleet.join(Device(invitation)), 403, "invitation used")

    def test_patterns_that_could_give_two_agents_one_endpoint_are_refused(self):
        for pattern, status in {"{name}-*": 409, "*{name}": 409, "{name}{name}": 409, "*.{name}": 201}.items():
            response = self.fleet.api("POST", "/fleet/invitations", {"uses": 2, "endpoints": [pattern]})
            self.assertEqual(response.status, status, pattern)

    def test_invitation_takes_over_an_agent_only_if_it_is_meant_to_replace_it(self):
        earlier = Device(self.fleet.invite())
        old, token = self.fleet.member(labels={"plan": "gold"})
        tunnel = self.fleet.tunnel(token)
        self.assert_refused(self.fleet.join(earlier), 409, "name taken")
        again = self.fleet.api("POST", "/fleet/invitations", {"name": "hq", "endpoints": ["*"]})
        self.assert_refused(again, 409, "name taken")
        replacement, spare = (Device(self.fleet.invite(replace=True)) for _ in range(2))
        self.assertFalse(tunnel.lost)
        new_token = json_of(self.fleet.join(replacement))["token"]
        self.fleet.advance(2)
        self.assertTrue(tunnel.lost)
        self.assertEqual([self.fleet.tunnel(each).status for each in (token, new_token)], [401, 101])
        self.assert_refused(self.fleet.renew(old), 410, "agent removed")
        self.assert_refused(self.fleet.join(spare), 403, "invitation withdrawn")
        self.assertEqual(json_of(self.fleet.api("GET", "/fleet/agents/hq"))["labels"], {"plan": "gold"})

    def test_ephemeral_agent_is_forgotten_a_day_after_its_last_renewal(self):
        gone, _ = self.fleet.member("gone", ephemeral=True)
        running, _ = self.fleet.member("running", ephemeral=True)
        self.fleet.member("lasting")
        for _ in range(5):
            self.fleet.skip(DAY / 4)
            self.assertEqual(self.fleet.renew(running).status, 200)
        self.assertEqual(self.fleet.names(), ["lasting", "running"])
        self.assertEqual(json_of(self.fleet.api("GET", "/fleet/summary"))["agents"], 2)
        self.assert_refused(self.fleet.renew(gone), 410, "unknown agent")

    def test_secrets_are_neither_logged_nor_listed_nor_stored(self):
        text = self.fleet.invite()
        device = Device(text)
        token = json_of(self.fleet.join(device))["token"]
        self.fleet.join(Device(text))
        self.fleet.tunnel(token[:-2])
        logged = "".join(formatEvent(event) + repr(event) for event in self.log.events)
        self.assertIn("hq", logged)
        stored = b"".join(path.read_bytes() for path in self.fleet.directory.rglob("*") if path.is_file())
        seen = logged.encode() + stored + self.fleet.api("GET", "/fleet/invitations").body
        for secret in (text[6:], device.invitation.secret, token[-40:-2]):
            self.assertNotIn(secret.encode(), seen)


@on_both_databases
class GuardTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet()
        self.device = Device(self.fleet.invite())

    def test_invalid_proofs_are_refused_and_do_not_use_the_invitation(self):
        other = Device(self.device.invitation.format())
        for changes, status in [
            ({"signature": encode(bytes(64))}, 401),
            ({"signature": "\N{SNOWMAN}"}, 400),
            ({"key": encode(other.key.public_key().public_bytes_raw())}, 401),
            ({"key": ""}, 400),
            ({"key": None}, 400),
            ({"secret": ""}, 400),
            ({"secret": "wrong"}, 403),
            ({"secret": "\0"}, 403),
            ({"database": "other"}, 503),
            ({"host": "x" * 256}, 400),
        ]:
            self.assertEqual(self.fleet.join(self.device, **changes).status, status, changes)
        for body, status in [(b"", 400), (b"[]", 400), (b"\xff", 400), (b"[" * 9000, 400), (b" " * MAX_SIZE * 2, 413)]:
            self.assertEqual(self.fleet.post(JOIN_PATH, body).status, status, body[:10])
        self.assertEqual(self.fleet.request(request_bytes("GET", JOIN_PATH), UPSTREAM, node="a").status, 405)
        self.assertEqual(self.fleet.post(JOIN_PATH + "/x").status, 404)
        self.assertEqual(self.fleet.join(self.device).status, 200)

    def test_challenge_must_be_recent_and_from_a_node(self):
        challenge = self.fleet.challenge()
        _, token = self.fleet.member("other")
        for forged in ("", "challenge.1.", re.sub(r"\.\d", ".2", challenge, count=1)):
            self.assert_refused(
                self.fleet.post(JOIN_PATH, self.device.proof(forged, joins=True)), 401, "invalid challenge"
            )
        self.assertEqual(self.fleet.tunnel(f"{token.partition('.')[0]}.{challenge}").status, 401)
        self.fleet.skip(CHALLENGE_LIFETIME)
        self.assert_refused(
            self.fleet.post(JOIN_PATH, self.device.proof(challenge, joins=True)), 401, "invalid challenge"
        )

    def test_address_that_guesses_is_told_to_wait_but_its_neighbours_join_and_renew(self):
        member, _ = self.fleet.member("other")
        text = self.device.invitation.format()
        statuses = [self.fleet.join(Device(text), secret=str(guess)).status for guess in range(2 * MAX_GUESSES)]
        self.assertEqual((statuses[0], statuses[-1]), (403, 429))
        self.assertLessEqual(statuses.count(403), MAX_GUESSES + 2)
        self.assertEqual(self.fleet.renew(member).status, 200)
        self.assertEqual(self.fleet.join(self.device).status, 200)

    def test_one_key_cannot_ask_without_end(self):
        member, _ = self.fleet.member("other")
        proof = member.proof(self.fleet.challenge(), joins=False)
        statuses = [self.fleet.post(TOKEN_PATH, proof).status for _ in range(2 * MAX_REQUESTS)]
        self.assertEqual((statuses[0], statuses[-1]), (200, 429))
        self.assertEqual(self.fleet.join(self.device).status, 200)

    def test_stranger_gets_no_token_and_learns_nothing_about_the_database(self):
        self.assert_refused(self.fleet.renew(self.device), 410, "unknown agent")
        self.assertNotIn(self.device.invitation.database.encode(), self.fleet.post(CHALLENGE_PATH).body)
        self.fleet.set_database(works=False)
        refusal = self.fleet.renew(self.device)
        self.assert_refused(refusal, 503, "database unavailable")
        self.assertNotIn(b"fleet.db", refusal.body)


class TokenTests(FleetTestCase):
    def test_token_opens_only_tunnels_and_ordinary_tokens_keep_working(self):
        fleet = self.make_fleet(proxy=Proxy(auth=ClientAuth(hmac_secret_key=SECRET)))
        _, token = fleet.member()
        fleet.agent(Service(), token=token, node="a")
        self.assertEqual(fleet.get("/", f"Authorization: Bearer {sign().decode()}", node="a").status, 200)
        self.assertEqual(fleet.get("/", f"Authorization: Bearer {token}", node="a").status, 401)
        self.assertEqual(fleet.api("GET", "/fleet/agents", token=token).status, 401)
        self.assertEqual(fleet.tunnel(sign().decode()).status, 101)

    def test_token_lasts_a_week_through_a_restart_and_without_the_database(self):
        fleet = self.make_fleet()
        device, token = fleet.member()
        fleet.set_database(works=False)
        fleet.restart()
        fleet.skip(7 * DAY - 100)
        self.assertEqual(fleet.tunnel(token).status, 101)
        fleet.skip(100)
        self.assert_refused(fleet.tunnel(token), 401, "expired token")
        fleet.set_database(works=True)
        self.assertEqual(fleet.tunnel(json_of(fleet.renew(device))["token"]).status, 101)

    def test_revoked_subject_cannot_renew(self):
        fleet = self.make_fleet()
        device, token = fleet.member()
        subject = json_of(fleet.renew(device))["id"]
        self.assertEqual(fleet.api("POST", f"/tokens/revoke?subject={subject}").status, 200)
        fleet.skip(DAY)
        self.assertEqual((fleet.tunnel(token).status, fleet.renew(device).status), (401, 403))

    def test_renewals_keep_a_download_open_for_a_month(self):
        fleet, service = self.make_fleet(proxy=Proxy(timeout=0)), Service(b"")
        fleet.power_on("e", fleet.invite(), service=service)
        client = fleet.get(node="a")
        service.connections[0].transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n")
        for _ in range(60):
            service.connections[0].transport.write(b"x")
            fleet.pump()
            fleet.skip(DAY / 2)
        self.assertEqual((client.body, bool(client.lost)), (b"x" * 60, False))


class InterleavedInvitationTests(InvitationTests):
    interleaves = True
