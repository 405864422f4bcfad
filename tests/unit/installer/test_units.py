"""Tests for :mod:`pico.installer.units` and :mod:`pico.installer.ownership`."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.errors import PicoError
from pico.installer.install import check_version
from pico.installer.ownership import find_writable
from pico.installer.selinux import advice_for
from pico.installer.units import ServiceCommand, ServicePlan, render, render_private


def lines(*arguments, **settings):
    plan = ServicePlan(
        **{"pico": ["/p"], "command": ServiceCommand(arguments=arguments), "directory": "/d", **settings}
    )
    return render(plan).splitlines()


class VersionTests(SynchronousTestCase):
    def test_only_the_identity_of_root_needs_a_systemd_with_credentials(self):
        settings = {"pico": ["/p"], "command": ServiceCommand(arguments=["agent"]), "directory": "/d", "user": "anna"}
        plan = ServicePlan(**settings, passed_identity="/i.json")
        error = self.assertRaises(PicoError, check_version, plan, "Version=239 (239-78.el8)\n")
        self.assertIn("move /i.json into ~anna/.local/state/pico", str(error))
        check_version(plan, "Version=247.3-7\n")
        check_version(ServicePlan(**settings), "Version=239\n")


class RenderTests(SynchronousTestCase):
    def test_arguments_reach_the_program_as_they_were_typed(self):
        for word, written in (
            ("a b", '"a b"'),
            ("100%h", '"100%%h"'),
            ("$HOME", '"$$HOME"'),
            ('say "x"', r'"say \"x\""'),
            ("back\\", r'"back\\"'),
            (";", '";"'),
            ("", '""'),
        ):
            self.assertIn(f"ExecStart=/p agent {written}", lines("agent", word))

    def test_no_text_can_add_a_line(self):
        self.assertRaises(PicoError, lines, "agent", "x\nUser=root")
        self.assertRaises(PicoError, lines, "agent", directory="/d\nUser=root")
        self.assertRaises(PicoError, lines, "agent", directory="/d\\")

    def test_only_a_system_node_may_bind_low_ports(self):
        low = "AmbientCapabilities=CAP_NET_BIND_SERVICE"
        found = [low in each for each in (lines("server", user="ada"), lines("server"), lines("agent", user="ada"))]
        self.assertEqual(found, [True, False, False])


class PrivateTests(SynchronousTestCase):
    def test_private_arguments_and_variables_are_only_in_the_private_file(self):
        command = ServiceCommand(arguments=["agent", 'KEY="otter$'], private={1})
        proxy = {"HTTPS_PROXY": "http://a:otter@p"}
        plan = ServicePlan(pico=["/p"], command=command, directory="/d", private_environment=proxy, private_file="/e")
        self.assertNotIn("otter", render(plan))
        self.assertLessEqual(
            {"ExecStart=/p agent ${_PICO_ARGUMENT_1}", "EnvironmentFile=/e"}, set(render(plan).split("\n"))
        )
        self.assertEqual(render_private(plan), 'HTTPS_PROXY="http://a:otter@p"\n_PICO_ARGUMENT_1="KEY=\\"otter\\$"\n')

    def test_no_private_text_can_add_a_variable(self):
        command = ServiceCommand(arguments=["agent", "otter\nA=b"], private={1})
        error = self.assertRaises(PicoError, render_private, ServicePlan(pico=["/p"], command=command, directory="/d"))
        self.assertNotIn("otter", str(error))


class SELinuxTests(SynchronousTestCase):
    def test_only_programs_in_home_directories_get_advice(self):
        kinds = [b"user_home_t", b"data_home_t", b"admin_home_t", b"home_bin_t", b"bin_t", b"usr_t"]
        found = [advice_for("/p", [b"system_u:object_r:%s:s0" % kind, b"unlabeled"]) for kind in kinds]
        self.assertEqual(["without sudo" in each for each in found], [True] * 4 + [False] * 2)


class OwnershipTests(SynchronousTestCase):
    def test_files_of_the_system_belong_to_root(self):
        if os.stat("/bin/sh").st_uid != 0:
            self.skipTest("in this user namespace, no file belongs to root")
        self.assertEqual(find_writable(["/bin/sh", "/etc/missing"]), "")

    def test_file_that_all_users_can_write_is_found_behind_a_link_and_in_a_tree(self):
        folder = Path(self.mktemp()).resolve()
        (folder / "tree").mkdir(parents=True)
        (folder / "tree" / "open").touch()
        (folder / "tree" / "open").chmod(0o666)
        (folder / "link").symlink_to(folder / "tree" / "open")
        self.assertNotEqual(find_writable([str(folder / "link")]), "")
        self.assertNotEqual(find_writable([], [str(folder / "tree")]), "")
