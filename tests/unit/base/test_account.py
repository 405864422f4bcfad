"""The account that runs a command."""

from __future__ import annotations

import os
import pwd

from twisted.trial.unittest import SynchronousTestCase

from pico.base.account import account_name


class AccountTests(SynchronousTestCase):
    def test_only_root_is_named_by_the_variables_of_sudo_alone(self) -> None:
        daemon = pwd.getpwnam("daemon").pw_uid
        for uid, environment, name in (
            (0, {"USER": "ada"}, "root"),
            (0, {"SUDO_USER": "ada"}, "ada"),
            (0, {"DOAS_USER": "ada", "SUDO_USER": ""}, "ada"),
            (0, {"SUDO_USER": "a\udcffa"}, "a?a"),
            (daemon, {}, "daemon"),
            (daemon, {"SUDO_USER": "ada"}, "daemon for ada"),
            (1_234_567, {}, "uid 1234567"),
        ):
            self.patch(os, "geteuid", lambda uid=uid: uid)
            self.patch(os, "environ", environment)
            self.assertEqual(account_name(), name)
