"""What an operator adds to a unit."""

from __future__ import annotations

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.installer.drop_ins import with_drop_ins
from pico.installer.systemd import Manager
from pico.installer.units import InstalledService


class DropInTests(SynchronousTestCase):
    def setUp(self):
        self.patch(os, "environ", {"XDG_CONFIG_HOME": os.path.abspath(self.mktemp())})
        self.manager = Manager(is_system=False)
        self.folder = self.manager.directory / "x.service.d"
        self.folder.mkdir(parents=True)

    def read(self, *texts):
        for number, text in enumerate(texts):
            (self.folder / f"{number}.conf").write_text(f"[Service]\n{text}\n")
        return with_drop_ins(InstalledService("pico", ["server"], {"A": "unit"}), "x.service", self.manager)

    def test_later_files_win_and_an_empty_value_resets(self):
        service = self.read('Environment = "B=a b" \\\n# comment\n  C=1', "Environment=C=100%%\n#Environment=D=1")
        self.assertEqual(service.environment, {"A": "unit", "B": "a b", "C": "100%"})
        self.assertEqual(service.drop_ins, [])
        self.assertEqual(self.read("", "Environment=").environment, {})

    def test_environment_files_win(self):
        file = self.folder / "variables"
        file.write_text('# B=0\nA=a b\\#  \nB=\'x\nC=y\'\nD="\\"\\n"\n')
        service = self.read(
            f"EnvironmentFile=/gone\nEnvironmentFile=\nEnvironmentFile={file}", "EnvironmentFile=-/gone"
        )
        self.assertEqual(service.environment, {"A": "a b#", "B": "x\nC=y", "D": '"\\n'})

    def test_drop_ins_with_other_directives_or_specifiers_are_named(self):
        service = self.read(
            "ExecStart=\nExecStart=/bin/pico server -c x", "User=ada\nWorkingDirectory=-/srv", "Environment=B=%m"
        )
        self.assertEqual(service.arguments, ["server", "-c", "x"])
        self.assertEqual((service.user, service.directory), ("ada", "/srv"))
        self.assertEqual([Path(each).name for each in service.drop_ins], ["1.conf", "2.conf"])

    def test_variables_and_specifiers_are_expanded(self):
        service = self.read(
            "ExecStart=/bin/pico server $MORE $NONE --key=${KEY} $$",
            'Environment="MORE=-c %E/x" KEY=%d/key\nLoadCredential=key:/keys/key.pem',
        )
        home = os.environ["XDG_CONFIG_HOME"]
        self.assertEqual(service.arguments, ["server", "-c", f"{home}/x", "--key=/keys/key.pem", "$"])

    def test_drop_in_that_is_not_understood_is_named(self):
        for text in ("EnvironmentFile=/gone", "ExecStart=/bin/wrapper", 'Environment="A'):
            self.assertEqual(len(self.read(text).drop_ins), 1)
        self.assertEqual(self.read("EnvironmentFile=/gone\nEnvironmentFile=\nEnvironmentFile=-/gone").drop_ins, [])
