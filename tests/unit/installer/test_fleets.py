from __future__ import annotations

import errno
import os
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.managed.limits import OUTSIDE
from pico.agent.managed.owner import OWNER_STATUS_FILE, OwnerStatus, read_approvals, read_settings
from pico.config.targets import overlap
from pico.errors import PicoError
from pico.installer.fleets import (
    FleetInstallation,
    allow_commands,
    find_installations,
    local_time,
    status_lines,
    with_targets,
)
from pico.installer.install import network_variables
from pico.installer.setup import keeps_settings
from pico.installer.units import ServiceCommand, ServicePlan, parse_unit, render, render_private
from pico.wire.check_in import REFUSED, ManagedService, ServiceReport
from tests.unit.base.faulty_disk import FaultyDisk


class StatusTests(SynchronousTestCase):
    def test_waiting_request_shows_its_end(self):
        service = ManagedService(endpoint="ssh", address="tcp://router:22", expires=1_800_000_000, by="ada")
        report = ServiceReport(service=service, state=REFUSED, problem=f"{OUTSIDE}router:22")
        status = OwnerStatus(connected=True, connection="connected", version="1", services=(report,))
        self.assertEqual(
            status_lines(status)[-1],
            f"waiting for you: ssh → router:22, until {local_time(service.expires)}, asked by ada",
        )

    def test_service_that_is_not_open_shows_the_reason_and_whether_it_is_public(self):
        service = ManagedService(endpoint="shop", address="http://shop:80", public=True)
        report = ServiceReport(service=service, state=REFUSED, problem="the name is taken")
        status = OwnerStatus(connected=True, connection="connected", version="1", services=(report,))
        self.assertEqual(status_lines(status)[-1], "not open: shop → http://shop:80, public, the name is taken")

    def test_each_waiting_request_gets_the_command_that_allows_it_for_as_long_as_it_lasts(self):
        now = 1_800_000_000
        rows = [
            ("router:22", now + 2 * 3600 + 30, "service allow router:22 --for 2h"),
            ("router:23", now + 30, "service allow router:23 --for 1h"),
            ("db:5432", 0, "service allow db:5432"),
            ("db:5433", now + 31 * 86_400, "service allow db:5433 --for 720h"),
            ("a; reboot\x1b", 0, "service allow 'a; reboot '"),
        ]
        reports = [ServiceReport(service=ManagedService(endpoint="open", address="tcp://erp:1"), state="applied")]
        for target, expires, _ in rows:
            service = ManagedService(endpoint="waiting", address=f"tcp://{target}", expires=expires)
            reports.append(ServiceReport(service=service, state=REFUSED, problem=f"{OUTSIDE}{target}"))
        status = OwnerStatus(connected=True, connection="connected", version="1", services=tuple(reports))
        waiting = [line for line in status_lines(status) if line.startswith("waiting for you")]
        commands = [command for _, _, command in rows]
        self.assertEqual(allow_commands(status, now), dict(zip(waiting, commands, strict=True)))


class TextTests(SynchronousTestCase):
    def test_only_the_targets_change_in_a_file_that_was_edited(self):
        rows = {
            "# ours\ntargets: [a] # why\nlog: {}\n": '# ours\ntargets: ["b"] # why\nlog: {}\n',
            "targets:\n- a\n- c\n# keys\nupdate_key: []\n": 'targets:\n- "b"\n# keys\nupdate_key: []\n',
            "targets:\n  - b # 1\n  # ours\n  - c # 2": "targets:\n  - b # 1\n  # ours\n",
            "targets:\nlog: {}\n": 'targets: ["b"]\nlog: {}\n',
            "targets: a, c\r\nlog: {}\r\n": 'targets: ["b"]\r\nlog: {}\r\n',
            "log: {} # é": 'log: {} # é\ntargets: ["b"]\n',
        }
        for text, expected in rows.items():
            self.assertEqual(with_targets(text, ["b"]), expected)

    def test_targets_overlap_in_an_address_and_a_port(self):
        rows = {
            "10.0.5.2": True,
            "10.0.5.2:20-30": True,
            "10.0.5.2:23": False,
            "10.0.6.2": False,
            "::1": False,
            "db": False,
        }
        for target, expected in rows.items():
            self.assertIs(overlap("10.0.5.0/24:22", target), expected, target)

    def test_service_keeps_a_proxy_unless_a_variable_replaces_or_removes_it(self):
        former = {"https_proxy": "old", "no_proxy": "lan", "PATH": "/bin"}
        rows = [
            ({}, {"https_proxy": "old"}),
            ({"HTTPS_PROXY": "new"}, {"HTTPS_PROXY": "new"}),
            ({"https_proxy": ""}, {}),
        ]
        for own, expected in rows:
            self.assertEqual(network_variables(own, former), {"no_proxy": "lan", **expected})

    def test_unit_is_read_as_it_was_written(self):
        arguments = ["agent", "managed", "--update-key", "a 'b' \"c\" 100% $HOME \\d", "--x=", 'sec"r$e`t\\']
        plan = ServicePlan(
            pico=["/a b/python", "-P", "-m", "pico"],
            command=ServiceCommand(arguments=arguments, private={5}),
            directory="/",
            environment={"no_proxy": "a b,%"},
            private_environment={"https_proxy": "http://a:$b@proxy"},
            private_file="/e",
            user="ada",
        )
        read = parse_unit(render(plan), render_private(plan))
        self.assertEqual((read.program, read.arguments, read.user), ("/a b/python", arguments, "ada"))
        self.assertEqual(network_variables({}, read.environment), {**plan.environment, **plan.private_environment})


class InstallationTests(SynchronousTestCase):
    if sys.platform == "win32":
        skip = "Windows has no installations of users"

    def setUp(self):
        self.patch(os, "environ", {"HOME": str(Path(self.mktemp()).absolute())})
        self.installation = FleetInstallation("example-com", is_system=False)
        self.installation.write("agent.yaml", b"targets: [db]\n")

    def targets(self):
        folder = self.installation.folder
        return [*read_settings(folder)[1].targets], [each.target for each in read_approvals(folder)]

    def test_repeated_commands_keep_one_entry_for_each_target(self):
        for target, seconds in (("DB", 0), ("[::1]:22", 60), ("[0::1]:22", 90), ("b", 60), ("b", 0)):
            self.installation.allow(target, seconds)
        self.assertEqual(self.targets(), (["db", "b"], ["[0::1]:22"]))
        self.assertEqual(self.installation.disallow("[::1]:22"), ["db", "b"])
        self.assertEqual(self.installation.disallow("Db"), ["b"])
        self.assertEqual(self.targets(), (["b"], []))

    def test_refused_commands_change_nothing(self):
        for number in range(8):
            self.installation.allow(f"host{number}", 60)
        before = self.targets()
        for call, arguments, expected in (
            (self.installation.allow, ("db", 60), "without an end"),
            (self.installation.allow, ("ninth", 60), "at most 8"),
            (self.installation.disallow, ("db:22",), "not one of the targets"),
        ):
            self.assertIn(expected, str(self.assertRaises(PicoError, call, *arguments)))
        self.assertEqual(self.targets(), before)

    def test_damaged_file_keeps_no_target_of_the_other_file_open(self):
        self.installation.allow("router:80,22", 60)
        self.installation.write("agent.yaml", b"targets: [oops")
        self.assertEqual(self.installation.disallow("router:22,80"), [])
        self.assertIn("agent.yaml", str(self.assertRaises(PicoError, self.installation.disallow, "db")))
        self.installation.write("agent.yaml", b"targets: [db]")
        self.installation.write("timed-targets.json", b"x")
        self.assertEqual(self.installation.disallow("db"), [])
        self.assertEqual(read_settings(self.installation.folder)[1].targets, ())

    def test_repeated_line_never_replaces_limits_that_cannot_be_read(self):
        folder, warnings = self.installation.folder, []
        self.assertFalse(keeps_settings(folder / "other", "targets: [lan]", warnings.append))
        with FaultyDisk(self, folder).failing(errno.EIO, 0):
            error = self.assertRaises(PicoError, keeps_settings, folder, "targets: [lan]", warnings.append)
        self.assertIn("agent.yaml: input/output error", str(error))
        self.assertTrue(keeps_settings(folder, "targets: [lan]", warnings.append))
        kept = f"your limits in {folder / 'agent.yaml'} are kept, instead of those in the install command"
        self.assertEqual(warnings, [kept])

    def test_installation_without_its_record_is_still_found(self):
        self.patch(os, "geteuid", lambda: 1000)
        self.assertIn(self.installation, find_installations())

    def test_status_is_read_only_from_a_recent_regular_file(self):
        path = self.installation.state / OWNER_STATUS_FILE
        path.parent.mkdir(parents=True)
        path.write_text('{"connected": true, "connection": "", "version": ""}')
        self.assertTrue(self.installation.status().connected)
        elsewhere = path.rename(path.with_name("elsewhere"))
        for create in (
            lambda: path.symlink_to(elsewhere),
            lambda: os.mkfifo(path),
            lambda: path.write_text("[" * 10**6),
        ):
            create()
            self.assertIsNone(self.installation.status())
            path.unlink()
        os.utime(elsewhere.rename(path), (0, 0))
        self.assertIsNone(self.installation.status())
