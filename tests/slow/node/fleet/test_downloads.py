from __future__ import annotations

import random
import re
from pathlib import Path

from msgspec.structs import replace

from pico import __version__
from pico.agent.update.download import PIECE_BYTES, PIECE_TIMEOUT
from pico.config.fleet import FleetSettings
from pico.node.fleet.releases.downloads import MIN_SHARE, STALL_TIMEOUT
from pico.node.fleet.releases.store import CHUNK_BYTES
from pico.wire.releases import download_path
from tests.unit.node.fleet.memory_fleet import OPERATOR, Device, FleetTestCase, json_of
from tests.unit.node.fleet.releases import ARCHIVE, publish
from tests.unit.node.server.network import UPSTREAM, request_bytes

CONTENT = random.Random(0).randbytes(3 * CHUNK_BYTES + 5)


class DownloadTests(FleetTestCase):
    def setUp(self):
        releases = Path(self.mktemp()).absolute()
        self.folder = publish(releases, __version__, {ARCHIVE: CONTENT, "install.sh": b"script", "notes": b"private"})
        settings = FleetSettings(url=f"http://a:{UPSTREAM}", releases=str(releases), release_bandwidth=CHUNK_BYTES)
        self.fleet = self.make_fleet(fleet=settings)
        self.token = self.fleet.member()[1]

    def get(self, name, *lines, token=None, seconds=5, version=__version__):
        lines = (f"Authorization: Bearer {token or self.token}", *lines)
        client = self.fleet.request(request_bytes("GET", download_path(version, name), *lines), UPSTREAM, node="a")
        self.fleet.advance(seconds)
        return client

    def invite(self, **terms):
        return self.fleet.api("POST", "/fleet/invitations", {"endpoints": ["*"], **terms})

    def test_files_are_sent_at_the_bandwidth_and_can_be_resumed(self):
        client = self.get(ARCHIVE, seconds=1.5)
        self.assertEqual(len(client.body), 1.5 * CHUNK_BYTES + CHUNK_BYTES / 8)
        self.fleet.advance(2)
        self.assertTrue(client.body == CONTENT)
        rest = self.get(ARCHIVE, f"Range: bytes={len(CONTENT) - 7}-")
        self.assertEqual((rest.status, rest.body), (206, CONTENT[-7:]))
        self.assertEqual(self.get(ARCHIVE, f"Range: bytes={len(CONTENT)}-").status, 416)
        for name in ("release.json", "release.json.sig"):
            self.assertEqual(self.get(name).body, (self.folder / name).read_bytes())

    def test_only_members_get_only_the_files_that_the_manifest_names(self):
        for name in ("notes", "../key", ""):
            self.assert_refused(self.get(name), 404, "no such file")
        self.assert_refused(self.get("key", version="."), 409, "unusable release")
        for token in (OPERATOR, self.fleet.challenge(), f"abc.{'x' * 32}"):
            self.assertEqual(self.get("install.sh", token=token).status, 401)
        self.fleet.api("DELETE", "/fleet/agents/hq")
        self.assert_refused(self.get("install.sh"), 401, "agent removed")

    def test_file_that_has_become_shorter_does_not_look_complete(self):
        (self.folder / ARCHIVE).write_bytes(CONTENT[:-1])
        client = self.get(ARCHIVE)
        self.assertEqual((len(client.body), client.transport.connected), (len(CONTENT) - 1, False))

    def test_downloads_that_nobody_reads_wait_and_hold_their_places_until_they_time_out(self):
        for _ in range(2):
            self.get(ARCHIVE, seconds=0).transport.pauseProducing()
        self.fleet.advance(20)
        self.assert_refused(self.get("install.sh"), 429, "too many downloads")
        self.fleet.skip(STALL_TIMEOUT)
        self.assertEqual(self.get("install.sh").body, b"script")

    def download_slowly(self, count):
        """Start as many downloads of the archive as a low bandwidth permits."""
        machine = self.fleet.machines["a"]
        machine.reload(fleet=replace(machine.config.fleet, release_bandwidth=count * MIN_SHARE))
        tokens = [self.fleet.member(f"agent-{number}")[1] for number in range(count)]
        return [self.get(ARCHIVE, token=token, seconds=0) for token in tokens]

    def test_small_files_wait_neither_for_the_bandwidth_nor_for_the_places_of_archives(self):
        self.download_slowly(8)
        self.assert_refused(self.get(ARCHIVE), 429, "too many downloads")
        for name in ("release.json", "release.json.sig", "install.sh"):
            self.assertEqual(self.get(name, seconds=0).body, (self.folder / name).read_bytes())

    def test_each_archive_begins_and_continues_before_its_agent_gives_up(self):
        clients = self.download_slowly(40)
        self.fleet.advance(10)
        self.assertEqual({each.status for each in clients}, {200})
        self.fleet.advance(PIECE_TIMEOUT - 10)
        self.assertGreater(min(len(each.body) for each in clients), PIECE_BYTES)
        self.assertLessEqual(sum(len(each.body) for each in clients), 40 * MIN_SHARE * (PIECE_TIMEOUT + 1))

    def test_archive_gives_up_its_place_when_its_client_is_lost(self):
        (client,) = self.download_slowly(1)
        client.transport.abortConnection()
        self.assertEqual(self.get(ARCHIVE, seconds=1).status, 200)

    def test_ticket_works_while_its_invitation_is_open_or_its_agent_is_a_member(self):
        made, withdrawn = json_of(self.invite(name="plant")), json_of(self.invite())
        ticket, other = (re.search(r"Bearer ([^']+)", each["install"]["linux"])[1] for each in (made, withdrawn))
        self.assertEqual(self.get("install.sh", token=ticket).status, 200)
        self.assertEqual(self.fleet.join(Device(made["invitation"])).status, 200)
        self.assertEqual(self.get("install.sh", token=ticket).status, 200)
        self.fleet.api("DELETE", "/fleet/agents/plant")
        self.fleet.api("DELETE", f"/fleet/invitations/{withdrawn['id']}")
        for token in (ticket, other):
            self.assert_refused(self.get("install.sh", token=token), 403, "invitation not valid")

    def test_withdrawing_a_used_invitation_ends_its_ticket(self):
        made = json_of(self.invite(name="plant"))
        self.fleet.join(Device(made["invitation"]))
        self.assertEqual(json_of(self.fleet.api("DELETE", f"/fleet/invitations/{made['id']}"))["state"], "used")
        ticket = re.search(r"Bearer ([^']+)", made["install"]["linux"])[1]
        self.assert_refused(self.get("install.sh", token=ticket), 403, "invitation not valid")

    def test_replacement_gets_the_permanent_targets_of_the_old_machine_unless_others_are_named(self):
        device, _ = self.fleet.member("plant")
        timed = [{"id": "a", "target": "router:22", "end": 1_900_000_000}]
        report = {"revision": 0, "targets": ["10.0.5.0/24", "db:5432", "router:22"], "timed_targets": timed}
        self.assertEqual(self.fleet.renew(device, report=report).status, 200)
        for install, expected in (({}, ["10.0.5.0/24", "db:5432"]), ({"targets": ["erp"]}, ["erp"])):
            made = json_of(self.invite(name="plant", replace=True, install=install))
            self.assertEqual(re.findall(r"--target '?([^ ')]+)", made["install"]["linux"]), expected)
        made = json_of(self.invite(name="plant", uses=5))
        self.assertEqual(re.findall(r"--target '?([^ ')]+)", made["install"]["linux"]), ["localhost"])
        self.assertEqual(json_of(self.invite(name="unknown", replace=True))["error"], "no such agent")

    def test_line_that_cannot_be_written_is_an_error_only_if_it_was_requested(self):
        self.assertIsNone(json_of(self.invite())["install"]["windows"])
        for targets in (["a; b"], [""], ["db", ""], ["db:5432", "22"]):
            self.assert_refused(self.invite(install={"targets": targets}), 409, "invalid target or key")
        self.assert_refused(self.invite(install={"update_keys": ["ssh-rsa AAAA"]}), 409, "invalid target or key")
        self.assert_refused(self.invite(install={"release": "9.0.0"}), 404, "no such release")
        (self.folder / "release.json").unlink()
        self.assertIn("There is no install command", json_of(self.invite())["explanation"])
