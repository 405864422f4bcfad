"""The updater of a real agent in memory. The test plays the node and the launcher."""

from __future__ import annotations

import functools
import json
import re
import shutil
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

from msgspec.structs import replace
from twisted.internet.defer import maybeDeferred
from twisted.internet.protocol import DatagramProtocol
from twisted.internet.task import deferLater

from pico.agent.update.contract import ATTEMPT_FILE, RETIRED, SERVING, TRIAL, TURNED_AWAY_FILE, LauncherBriefing
from pico.agent.update.download import Downloader
from pico.agent.update.updater import Tools, UpdateLimits, Updater
from pico.base.standalone import PACKAGES
from pico.dialing.machine import system_name
from pico.wire.check_in import UpdateRequest
from pico.wire.link_streams import Kind
from pico.wire.releases import MANIFEST, ReleaseKey, archive_name
from tests.signing import Signer
from tests.unit.agent.managed.played_node import ManagedTestCase, PlayedNode, service
from tests.unit.agent.update.archives import tar
from tests.unit.dialing.memory_node import refusal

INSTALLED, PREVIOUS, RUNNING, NEW = "1.0.0", "1.1.0", "1.2.0", "1.3.0"
ARCHIVE = archive_name(system_name())
PROGRAM = tar({"pico/python": b"program"})
NAMED = service("named", "tcp://db:5432")


@functools.cache
def signed(version=NEW, name=ARCHIVE, archive=PROGRAM):
    """Return a key, and the files of a release that it has signed."""
    with tempfile.TemporaryDirectory() as folder:
        signer = Signer(Path(folder, "key"))
        return ReleaseKey.parse(signer.public), signer.release(version, {name: archive})


class UpdaterTestCase(ManagedTestCase):
    """:ivar trials: the versions whose trials the updater has asked for.
    :ivar responses: by file name, responses that are sent once instead of the file.
    """

    def setUp(self):
        super().setUp()
        self.directory = self.file.parent / "updates"
        self.directory.mkdir()
        self.key, self.files = signed()
        self.trials = []
        self.downloads = []
        self.responses = {}
        self.hour = 12
        self.thread_seconds = 0
        self.agent = None
        self.node.download = self.download

    def download(self, request):
        name = request.split()[1].decode().rpartition("/")[2]
        self.downloads.append(name)
        found = re.search(rb"Range: bytes=(\d+)", request)
        content = self.files[name][int(found[1]) if found else 0 :]
        usual = b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (206 if found else 200, len(content), content)
        return self.responses.pop(name, usual)

    def in_thread(self, function):
        if self.thread_seconds:
            return deferLater(self.host, self.thread_seconds, function)
        return maybeDeferred(function)

    def launch(self, stored=None, window="", flags=(), version=RUNNING, **briefing):
        """Start an agent in place of the former one.

        :param stored: the content of the file with the latest attempt.
        """
        if self.agent is not None:
            self.stop(self.agent)
        if stored is not None:
            (self.directory / ATTEMPT_FILE).write_text(json.dumps({"attempt": "1", **stored}))
        usual = {"role": SERVING, "installed": INSTALLED, "previous": PREVIOUS, "floor": PREVIOUS}
        self.briefing = LauncherBriefing(directory=str(self.directory), **{**usual, **briefing})
        self.agent = self.start(**dict(flags))
        check_in = self.agent.check_in
        tools = Tools(
            clock=self.host,
            downloader=Downloader(check_in.token, self.host, self.host),
            in_thread=self.in_thread,
            ask_for_trial=self.trials.append,
            agent=self.agent,
            local_time=lambda: time.gmtime(self.hour * 3600),
        )
        limits = UpdateLimits(keys=[self.key], window=window)
        self.updater = Updater(version, limits, self.briefing, check_in, tools)
        check_in.add(self.updater)
        self.net.advance(4)

    def request(self, version=NEW, attempt="1", seconds=2):
        update = UpdateRequest(version=version, attempt=attempt) if version else None
        self.instruct(*self.node.instructions.services, update=update, seconds=seconds)

    def brief(self, **changes):
        self.updater.briefed(replace(self.briefing, **changes))
        self.net.advance(2)

    def assert_state(self, state, problem=""):
        self.assertEqual(self.report.update.state, state, self.report.update)
        self.assertIn(problem, self.report.update.problem)

    def stored(self, pattern="*"):
        return sorted(each.name for each in self.directory.glob(pattern))


class RequestTests(UpdaterTestCase):
    def test_version_is_downloaded_and_tried_and_a_failure_is_final_for_its_request(self):
        self.launch()
        self.request()
        self.assert_state("on trial")
        self.assertIn(f"info: update to '{NEW}': downloading", self.log.messages("update"))
        self.assertEqual((self.directory / NEW / "pico/python").read_bytes(), b"program")
        self.brief(ended=NEW, problem="exited")
        self.assert_state("failed", f"version {NEW} exited")
        self.assertEqual(self.stored(), [ATTEMPT_FILE])
        self.launch()
        self.assertEqual(self.trials, [NEW])
        self.request(attempt="2")
        self.assertEqual(self.trials, [NEW, NEW])

    def test_request_for_the_running_version_is_applied_and_logged_once(self):
        self.launch()
        self.request(RUNNING)
        self.brief()
        self.assert_state("applied")
        self.assertEqual(len(self.log.messages("update")), 1)

    def test_stored_request_waits_for_a_check_in(self):
        self.launch(role=TRIAL)
        self.request(PREVIOUS)
        self.node.is_database_up = False
        self.launch()
        self.assertEqual(self.log.messages("update"), [])

    def test_version_on_trial_follows_requests_only_once_it_serves(self):
        self.launch({"version": RUNNING, "state": "on trial"}, role=TRIAL)
        self.request(PREVIOUS, "2")
        self.assert_state("on trial")
        self.assertEqual(self.trials, [])
        self.node.held = []
        self.brief(role=SERVING)
        self.assertEqual(self.trials, [PREVIOUS])
        self.assertIn(f"info: update to '{RUNNING}': applied", self.log.messages("update"))

    def test_retired_version_changes_nothing_more(self):
        self.launch()
        self.request()
        self.brief(role=RETIRED)
        before = len(self.node.reports)
        self.net.advance(60)
        self.assertEqual(len(self.node.reports), before)
        self.assertIn(NEW, self.stored())

    def test_stopped_updater_abandons_its_wait_and_begins_nothing(self):
        self.launch(window="02:00-04:00")
        self.request()
        self.updater.stop()
        self.hour = 3
        self.net.advance(60)
        self.request(PREVIOUS, "2")
        self.assertEqual(self.trials, [])

    def test_agent_goes_back_only_to_its_previous_version(self):
        for version, briefing, problem in (
            ("0.9.0", {}, "below its installed version"),
            (INSTALLED, {}, "did not run 1.0.0 just before"),
            (INSTALLED, {"previous": INSTALLED}, "has been updated from 1.1.0"),
        ):
            self.request(None)
            self.launch({}, **briefing)
            self.request(version)
            self.assert_state("refused", problem)
        self.request(None)
        self.launch({}, window="02:00-04:00", floor="")
        self.request(PREVIOUS)
        self.assertEqual(self.trials, [PREVIOUS])
        self.assertEqual(self.downloads, [])

    def test_download_and_trial_each_wait_for_the_window(self):
        def download(request):
            self.hour = 4
            return self.download(request)

        self.launch(window="02:00-04:00")
        self.request()
        self.assert_state("waiting", "the update window is 02:00-04:00")
        self.assertEqual(self.downloads, [])
        self.node.download = download
        self.hour = 2
        self.net.advance(31)
        self.assertEqual(self.stored("*/"), [NEW])
        self.assertEqual(self.trials, [])
        self.hour = 3
        self.net.advance(31)
        self.assertEqual(self.trials, [NEW])
        self.assertEqual(self.downloads.count(MANIFEST), 1)

    def test_withdrawn_request_is_abandoned_at_once(self):
        self.launch(window="02:00-04:00")
        self.request()
        self.request(None)
        self.assert_state("")

    def test_requests_that_change_while_the_disk_is_busy_are_followed_afterwards(self):
        self.thread_seconds = 10
        self.launch()
        self.request(seconds=10)
        self.assert_state("downloading")
        self.request(None, seconds=25)
        self.assert_state("")
        self.assertNotIn(ARCHIVE, self.downloads)

    def test_stopped_updater_ends_its_check_ins_during_a_trial(self):
        self.launch()
        self.request()
        self.updater.stop()
        before = len(self.node.reports)
        self.net.advance(60)
        self.assertEqual(len(self.node.reports), before)

    def test_trial_is_not_interrupted_and_the_next_request_follows_it(self):
        self.launch()
        self.request()
        self.request(PREVIOUS, "2")
        self.assertEqual(self.trials, [NEW])
        self.brief(ended=NEW, problem="exited")
        self.assertEqual(self.trials, [NEW, PREVIOUS])

    def test_start_records_what_has_become_of_the_latest_attempt(self):
        for stored, briefing, state, problem in (
            ({"version": RUNNING, "state": "on trial"}, {}, "applied", ""),
            ({"version": NEW, "state": "applied"}, {"ended": NEW, "problem": "crashed"}, "failed", "1.3.0 crashed"),
            ({"version": "0.9.0", "state": "applied"}, {}, "refused", "1.0.0 has been installed since"),
            ({"version": "0.9.0", "state": "failed", "problem": "exited"}, {}, "failed", "exited"),
            ({"version": NEW, "state": "applied"}, {}, "failed", "has started version 1.2.0 instead"),
            ({"version": NEW, "state": "on trial", "interruptions": 2}, {}, "failed", "during 3 of the trials"),
            ({"attempt": ""}, {}, "", ""),
        ):
            self.launch(stored, **briefing)
            self.assert_state(state, problem)

    def test_restarts_during_trials_are_counted_for_each_request(self):
        self.request()
        self.launch({"version": NEW, "attempt": "0", "state": "failed", "interruptions": 3})
        for _ in range(3):
            self.assert_state("on trial")
            self.launch()
        self.assert_state("failed", "restarted during 3 of the trials")


class DownloadTests(UpdaterTestCase):
    def test_release_that_is_not_this_signed_version_is_refused(self):
        other = tar({f"pico/runtime/{PACKAGES}/pico/__init__.py": b'__version__ = "1.2.9"\n'})
        for (self.key, self.files), problem in (
            (signed("1.4.0"), "the signed manifest of version 1.4.0"),
            (signed(name="pico-other.tar.gz"), f"has no {ARCHIVE}"),
            ((signed()[0], {**signed()[1], ARCHIVE: PROGRAM[::-1]}), "does not have the signed checksum"),
            (signed(archive=other), "contains version 1.2.9"),
        ):
            self.request(None)
            self.launch({})
            self.request()
            self.assert_state("refused", problem)
        self.assertEqual(self.trials, [])

    def test_damaged_copy_is_downloaded_again_from_the_next_node(self):
        second = PlayedNode(self.net.host("second"), self.net.clock)
        second.download = self.download
        self.node.download = lambda request: b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx"
        self.resolver.addresses["second"] = ["10.0.0.4"]
        self.launch(flags={"connect.url": "http://node:8001,http://second:8001"})
        second.instructions = replace(second.instructions, revision=1, update=UpdateRequest(version=NEW, attempt="1"))
        second.announce(1)
        self.request()
        self.assertEqual(self.trials, [NEW])

    def test_full_disk_refuses_the_update(self):
        self.patch(shutil, "disk_usage", lambda path: SimpleNamespace(free=len(PROGRAM)))
        self.launch()
        self.request()
        self.assert_state("refused", "no space left on device")

    def test_internal_error_fails_only_its_request(self):
        self.patch(shutil, "disk_usage", lambda path: 1 / 0)
        self.launch()
        self.request()
        self.assert_state("failed", "internal error: ZeroDivisionError")
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_busy_node_decides_how_long_the_agent_waits(self):
        self.responses[MANIFEST] = b"HTTP/1.1 429 X\r\nRetry-After: 20\r\nContent-Length: 0\r\n\r\n"
        self.launch()
        self.request()
        self.instruct(update=UpdateRequest(version=NEW, attempt="1", by="bob"), seconds=17)
        self.assert_state("waiting", "the node is busy")
        self.assertEqual(self.stored(), [])
        self.net.advance(13)
        self.assert_state("on trial")

    def interrupt_download(self, beginning):
        self.responses[ARCHIVE] = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(PROGRAM), beginning)
        self.launch()
        self.request()
        self.assert_state("waiting", "was interrupted")

    def test_download_outlasts_a_withdrawn_request(self):
        self.interrupt_download(PROGRAM[:50])
        self.request(None)
        self.files = {**self.files, ARCHIVE: bytes(50) + PROGRAM[50:]}
        self.request(attempt="2")
        self.assert_state("on trial")

    def test_download_with_a_damaged_beginning_starts_again(self):
        self.interrupt_download(bytes(50))
        self.net.advance(30)
        self.assert_state("on trial")

    def test_complete_download_is_not_repeated_after_a_restart(self):
        self.launch()
        self.request()
        self.launch()
        self.assertEqual(self.trials, [NEW, NEW])
        self.assertEqual(self.downloads.count(ARCHIVE), 1)


class TrialTests(UpdaterTestCase):
    def test_trial_waits_for_a_tunnel(self):
        self.node.refusals[""] = refusal(b"503 Unavailable", b"no")
        self.request()
        self.launch()
        self.assert_state("waiting", "the agent is not connected")

    def test_process_is_not_online_before_its_first_check_in(self):
        self.node.is_database_up = False
        self.launch()
        self.assertFalse(self.updater.is_online)

    def test_outage_excuses_only_a_trial_that_has_not_connected(self):
        for unconnected, state, problem in ((True, "waiting", "could not be reached"), (False, "failed", "ended")):
            self.request(None)
            self.launch({})
            self.request()
            self.node.is_database_up = False
            self.net.advance(11)
            self.node.is_database_up = True
            self.net.advance(11)
            self.brief(ended=NEW, problem="ended", unconnected=unconnected)
            self.assert_state(state, problem)

    def test_busy_nodes_excuse_only_the_trial_that_they_have_kept_from_connecting(self):
        for reason, unconnected, state in (("503", True, "waiting"), ("503", False, "failed"), ("", True, "failed")):
            self.request(None)
            self.launch({})
            self.request()
            (self.directory / TURNED_AWAY_FILE).write_text(reason)
            self.brief(ended=NEW, problem="ended", unconnected=unconnected)
            self.assert_state(state)

    def test_busy_nodes_do_not_excuse_the_next_trial(self):
        self.launch()
        self.request()
        (self.directory / TURNED_AWAY_FILE).write_text("503")
        self.brief(ended=NEW, problem="ended", unconnected=True)
        self.net.advance(8)
        self.brief(ended=NEW, problem="ended", unconnected=True)
        self.assert_state("failed")

    def test_trial_that_the_launcher_cannot_record_is_refused(self):
        self.launch()
        self.request()
        self.brief(ended=NEW, problem="cannot be recorded in the directory")
        self.assert_state("refused", "cannot be recorded")


class ServiceTests(UpdaterTestCase):
    def test_serving_process_asks_no_trial_for_services_whose_names_have_gone(self):
        names = ("db", "gone", "moved", "slow", "target", "forbidden")
        self.resolver.addresses.update({name: ["10.0.0.3"] for name in names})
        services = [service(name, f"tcp://{name}:5432") for name in names]
        self.instruct(*services, service("ip", "tcp://10.0.0.3:5432"), service("invalid", "ftp://db"))
        self.launch(flags={"targets": "10.0.0.3,target,forbidden"})
        self.resolver.addresses.update(gone=[], moved=["10.0.0.9"], target=[], forbidden=["0.0.0.0"])
        self.resolver.slow["slow"] = []
        self.request(seconds=17)
        self.assertEqual(self.updater.endpoints, {"db", "ip", "target"})
        self.assertEqual(self.endpoints, sorted([*names, "ip"]))
        self.brief(ended=NEW, problem="exited")
        self.net.advance(20)
        self.request(attempt="2")
        self.assertEqual(self.updater.endpoints, {*names, "ip"})

    def test_process_that_is_retired_during_its_lookups_ends_the_trial(self):
        self.instruct(NAMED)
        self.launch()
        self.resolver.slow["db"] = []
        self.request(seconds=12)
        self.brief(role=RETIRED)
        before = len(self.node.reports)
        self.net.advance(60)
        self.assertEqual(len(self.node.reports), before)

    def test_process_that_stops_during_its_lookups_removes_no_folder(self):
        self.instruct(NAMED)
        self.launch()
        self.resolver.slow["db"] = []
        self.request(seconds=12)
        self.brief(ended=NEW, problem="exited")
        self.updater.stop()
        self.assertIn(NEW, self.stored())

    def test_version_on_trial_claims_unresolved_services_only_beside_a_version_that_would_require_them(self):
        self.instruct(NAMED, service("gone", "tcp://gone:5432"), service("outside", "tcp://10.0.0.9:5432"))
        self.launch({"version": NEW, "state": "on trial"}, role=TRIAL)
        self.assertEqual(self.updater.endpoints, {"named", "gone"})
        self.node.is_database_up = False
        self.launch(role=TRIAL)
        self.assertEqual(self.updater.endpoints, {"named"})
        self.node.is_database_up = True
        self.launch({})
        self.assertEqual(self.updater.endpoints, {"named"})
        self.request()
        self.launch(role=TRIAL, version=NEW)
        self.assertEqual(self.updater.endpoints, {"named"})

    def test_agent_without_targets_requires_and_reports_its_own_listeners(self):
        flags = {"targets": "", "listeners": "own/tcp://gone:22"}
        self.launch(role=TRIAL, flags=flags)
        self.assertEqual(self.updater.endpoints, {"own"})
        self.launch(flags=flags)
        self.request(seconds=12)
        self.assert_state("on trial")
        self.assertEqual(self.updater.endpoints, {"own"})

    def test_request_that_is_withdrawn_while_the_services_are_tested_leads_to_no_trial(self):
        self.instruct(NAMED)
        self.launch()
        self.use("named")
        self.resolver.slow["db"] = []
        self.request()
        self.request(None, seconds=60)
        self.assertEqual(self.trials, [])

    def test_nodes_learn_before_the_trial_that_a_service_has_died_since_its_last_use(self):
        port = self.db.listenTCP(22, self.echoes)
        self.launch(flags={"targets": "", "listeners": "ssh/tcp://db:22,unused/tcp://db:23"})
        self.use("ssh")
        self.net.advance(600)
        port.stopListening()
        self.request(seconds=9)
        self.assertIn(("ssh", "service fails: connection refused"), self.node.notices)
        self.assertNotIn(("10.0.0.3", 23), self.dialled)
        self.assertEqual(self.trials, [])
        self.net.advance(2)
        self.assertEqual(self.trials, [NEW])

    def test_nodes_learn_that_a_udp_service_has_lost_its_name(self):
        self.db.listenUDP(53, _Responder())
        self.launch(flags={"targets": "", "listeners": "dns/udp://db:53"})
        self.use("dns", Kind.UDP, b"\0\2hi")
        self.net.advance(600)
        self.resolver.addresses["db"] = []
        self.request()
        self.assertIn(("dns", "service fails: no address for its name"), self.node.notices)

    def test_service_that_works_does_not_delay_the_trial(self):
        self.instruct(NAMED)
        self.launch()
        self.use("named")
        self.request()
        self.assertEqual(self.trials, [NEW])
        self.assertEqual(self.echoes.open, 1)

    def test_process_that_stops_while_it_tests_its_services_asks_for_no_trial(self):
        self.instruct(NAMED)
        self.launch()
        self.use("named")
        self.resolver.slow["db"] = []
        self.request()
        self.updater.stop()
        self.net.advance(60)
        self.assertEqual(self.trials, [])


class _Responder(DatagramProtocol):
    def datagramReceived(self, datagram, addr):
        self.transport.write(datagram, addr)
