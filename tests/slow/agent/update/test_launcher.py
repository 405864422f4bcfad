"""The launcher with a simulated clock, and with small real programs that know nothing but the contract."""

from __future__ import annotations

import json
import shutil
import socket
import sys
import tempfile
from pathlib import Path
from queue import Queue

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.update.launcher import MAX_OFFLINE, MAX_SILENCE, MAX_START, MAX_TRIAL, PROBATION, Installation, Launcher

#: Connects to the test's socket, and relays between that and the launcher's pipes. The line "exit" ends it.
_PROGRAM = """#!{python} -IS
import os, select, socket, sys
sys.excepthook = lambda *error: None  # The test may end first.
incoming, outgoing = map(int, os.environ["_PICO_LAUNCHER"].split())
test = socket.create_connection(("127.0.0.1", int(sys.argv[-1])))
test.sendall(b'"{version}"\\n')
while True:
    if incoming in select.select([incoming, test], [], [])[0]:
        test.sendall(os.read(incoming, 9999) or sys.exit())
    elif (line := test.recv(9999)) in (b"", b"exit"):
        sys.exit(3)
    else:
        os.write(outgoing, line)
"""


class Process:
    def __init__(self, test):
        self._test = test
        self._socket = test.enterContext(test.server.accept()[0])
        self._socket.settimeout(30)
        self._lines = test.enterContext(self._socket.makefile("rb"))
        self.version, self.briefing = self.read(), self.read()

    def read(self):
        """Return the next briefing, or ``None`` if the process has ended."""
        return json.loads(self._lines.readline() or b"null")

    def pulse(self, **fields):
        self._socket.sendall(json.dumps({"started": True, "unknown": 1, **fields}).encode() + b"\n")
        self._test.deliver()

    def exit(self):
        self._socket.sendall(b"exit")
        self._test.deliver()


class LauncherTests(SynchronousTestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        self.server.settimeout(30)
        for version in ("1.0.0", "2.0.0", "3.0.0"):
            (program := self.directory / version / "pico/python").parent.mkdir(parents=True)
            program.write_text(_PROGRAM.format(python=sys.executable, version=version))
            program.chmod(0o755)
            (self.directory / version / "signers.txt").write_text(f"key\nkey-{version}")

    def start(self, installed="1.0.0", keys=("key",)):
        self.clock, self.calls = Clock(), Queue()
        installation = Installation(
            version=installed,
            command=[str(self.directory / installed / "pico/python")],
            arguments=[str(self.server.getsockname()[1])],
            environment={},
            directory=self.directory,
            keys=keys,
            grace_period=60,
        )
        self.launcher = Launcher(installation, self.clock, lambda *call, calls=self.calls: calls.put(call))
        self.launcher.startService()
        self.addCleanup(self.launcher.stopService)
        return Process(self)

    def deliver(self):
        """Pass the next pulse or exit to the launcher."""
        function, *arguments = self.calls.get(timeout=30)
        function(*arguments)

    def pass_time(self, seconds, *alive, **fields):
        for _ in range(seconds // 20):
            for process in alive:
                process.pulse(**fields)
            self.clock.pump([1] * 20)

    def update(self, old, version):
        old.pulse(trial=version)
        (new := Process(self)).pulse(online=True)
        self.assertEqual((old.read()["role"], old.read(), new.read()["role"]), ("retired", None, "serving"))
        self.deliver()
        new.briefing = new.read()
        self.assertEqual(new.briefing["running"], [version])
        return new

    def test_version_takes_over_only_with_all_endpoints_and_is_started_from_then_on(self):
        old = self.start()
        old.pulse(endpoints=["a", "b"], trial="2.0.0")
        new = Process(self)
        self.assertEqual((new.version, new.briefing["role"]), ("2.0.0", "trial"))
        new.pulse(online=True, endpoints=["a"])
        new.pulse(online=False, endpoints=["a", "b"])
        self.assertEqual(self.launcher.status, "")
        self.assertFalse((self.directory / "versions.json").exists())
        new.pulse(online=True, endpoints=["a", "b"], status="new")
        self.assertEqual((old.read()["role"], self.launcher.status), ("retired", "new"))
        again = self.start()
        self.assertEqual((again.version, again.briefing["previous"]), ("2.0.0", "1.0.0"))

    def test_newer_installation_wins_and_has_no_way_back(self):
        self.update(self.start(), "2.0.0")
        again = self.start("3.0.0")
        self.assertEqual((again.version, again.briefing["previous"]), ("3.0.0", ""))

    def test_installed_version_serves_if_the_record_is_unusable(self):
        for content in (b"", b'{"current": "../2.0.0"}', b'{"current": "4.0.0"}', b'{"current": ""}'):
            (self.directory / "versions.json").write_bytes(content)
            self.assertEqual(self.start().version, "1.0.0")

    def test_trial_that_is_missing_exits_hangs_or_does_not_connect_ends_and_the_old_version_continues(self):
        old = self.start()
        old.pulse(trial="4.0.0")
        self.assertEqual(old.read()["problem"], "cannot be started: no such file or directory")
        old.pulse(trial="2.0.0")
        Process(self).exit()
        self.assertEqual(old.read()["problem"], "exited with status 3 during its trial")
        old.pulse(trial="2.0.0")
        Process(self)
        self.pass_time(MAX_SILENCE + 20, old)
        self.deliver()
        briefing = old.read()
        self.assertEqual(
            (briefing["problem"], briefing["unconnected"]), ("did not respond for 60s during its trial", False)
        )
        old.pulse(trial="2.0.0")
        self.pass_time(MAX_TRIAL + 20, old, new := Process(self))
        briefing = old.read()
        self.assertEqual((briefing["role"], briefing["unconnected"], new.read()), ("serving", True, None))
        self.deliver()
        self.assertEqual((briefing["running"], old.read()["running"]), (["1.0.0", "2.0.0"], ["1.0.0"]))

    def test_version_that_fails_soon_after_its_trial_is_given_up_at_once(self):
        self.update(self.update(self.start(), "2.0.0"), "3.0.0").exit()
        former = Process(self)
        self.assertEqual(
            (former.version, former.briefing["ended"], former.briefing["previous"]), ("2.0.0", "3.0.0", "")
        )
        former.pulse()
        self.assertEqual(self.start().version, "2.0.0")

    def test_proven_version_is_given_up_at_its_third_failure_within_an_hour(self):
        process = self.update(self.start(), "2.0.0")
        versions = []
        for seconds in (PROBATION, 3620, 0, 0):
            self.pass_time(seconds, process, online=True)
            process.exit()
            versions.append((process := Process(self)).version)
        self.assertEqual(versions, ["2.0.0", "2.0.0", "2.0.0", "1.0.0"])

    def test_version_that_hangs_after_its_trial_is_given_up(self):
        self.update(self.start(), "2.0.0")
        self.pass_time(MAX_SILENCE + 20)
        self.deliver()
        self.assertEqual(Process(self).briefing["problem"], "did not respond for 60s soon after its trial")

    def test_version_that_stays_offline_is_given_up_only_if_the_previous_version_connects(self):
        process = self.update(self.start(), "2.0.0")
        self.pass_time(MAX_OFFLINE + 20, process)
        other = Process(self)
        self.assertEqual((other.version, other.briefing["role"]), ("1.0.0", "trial"))
        self.pass_time(80, process, other)
        self.assertIsNone(other.read())
        self.deliver()
        self.assertEqual(process.read()["running"], ["2.0.0"])
        self.pass_time(MAX_OFFLINE - 80, process)
        other = Process(self)
        for _ in range(5):
            other.pulse(online=True)
            self.pass_time(20, process)
        self.assertEqual((process.read(), other.read()), (None, None))
        self.assertEqual(Process(self).briefing["problem"], "could not connect, but version 1.0.0 could")

    def test_two_versions_that_hang_at_their_start_are_given_up_within_the_start_timeout(self):
        self.update(self.update(self.start(), "2.0.0"), "3.0.0")
        self.start()
        ready = self.launcher.when_started()
        for version in ("2.0.0", "1.0.0"):
            self.assertNoResult(ready)
            self.clock.pump([1] * (MAX_SILENCE + 1))
            self.deliver()
            self.assertEqual((process := Process(self)).version, version)
        self.successResultOf(ready)
        process.pulse()
        self.assertEqual(self.start().version, "1.0.0")

    def test_version_that_pulses_but_never_starts_is_compared_early(self):
        self.update(self.start(), "2.0.0")
        self.pass_time(MAX_START + 20, self.start(), started=False)
        self.assertEqual(Process(self).version, "1.0.0")

    def test_version_whose_key_or_folder_is_gone_is_neither_started_nor_offered_as_previous(self):
        self.update(self.update(self.start(), "2.0.0"), "3.0.0")
        for key, expected in (("key-3.0.0", "3.0.0"), ("key-2.0.0", "2.0.0"), ("other", "1.0.0")):
            process = self.start(keys=[key])
            self.assertEqual((process.version, process.briefing["previous"]), (expected, ""))
        shutil.rmtree(self.directory / "3.0.0")
        self.assertEqual(self.start().version, "2.0.0")

    def test_withdrawn_version_is_no_fallback_and_the_floor_never_sinks(self):
        self.update(self.update(self.update(self.start(), "2.0.0"), "3.0.0"), "2.0.0").exit()
        Process(self).pulse()
        process = self.start()
        self.assertEqual((process.version, process.briefing["floor"]), ("1.0.0", "2.0.0"))
        self.assertEqual(self.update(process, "3.0.0").briefing["floor"], "2.0.0")

    def test_failure_during_a_trial_does_not_count_against_the_serving_version(self):
        process = self.update(self.start(), "2.0.0")
        process.pulse(trial="3.0.0")
        Process(self)
        process.exit()
        self.assertEqual(Process(self).version, "2.0.0")

    def test_suspended_machine_blames_no_version(self):
        process = self.update(self.start(), "2.0.0")
        self.clock.advance(86_400)
        process.pulse(status="awake")
        self.assertEqual(self.launcher.status, "awake")

    def test_problem_that_stops_every_version_ends_the_launcher_and_costs_no_update(self):
        self.update(self.start(), "2.0.0").exit()
        Process(self).exit()
        self.assertEqual(self.successResultOf(self.launcher.exited), 3)
        self.assertEqual(self.start().version, "2.0.0")

    def fail_to_start_three_times(self):
        self.update(self.start(), "2.0.0")
        self.start().exit()
        for _ in range(2):
            Process(self).exit()
        installed = Process(self)
        self.assertEqual((installed.version, installed.briefing["role"]), ("1.0.0", "trial"))
        return installed

    def test_version_that_does_not_start_gets_a_last_attempt_once_the_installed_version_starts(self):
        for starts, expected in ((True, "2.0.0"), (False, "1.0.0")):
            (self.directory / "versions.json").unlink(missing_ok=True)
            (installed := self.fail_to_start_three_times()).pulse()
            self.assertIsNone(installed.read())
            self.deliver()
            self.assertEqual((process := Process(self)).version, "2.0.0")
            if not starts:
                process.exit()
                self.assertEqual((process := Process(self)).briefing["ended"], "2.0.0")
            process.pulse()
            self.assertEqual(self.start().version, expected)

    def test_version_that_does_not_start_is_kept_if_the_installed_version_does_not_either(self):
        self.fail_to_start_three_times().exit()
        self.assertEqual((self.successResultOf(self.launcher.exited), self.start().version), (3, "2.0.0"))

    def test_stop_waits_for_all_versions(self):
        self.start().pulse(trial="2.0.0")
        Process(self)
        stopped = self.launcher.stopService()
        self.deliver()
        self.assertNoResult(stopped)
        self.deliver()
        self.successResultOf(stopped)
        self.assertEqual(self.clock.getDelayedCalls(), [])
