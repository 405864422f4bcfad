from __future__ import annotations

import hashlib
import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from dev.release.checks import find_debian_python, require_clean_tree, require_programs, require_version
from dev.release.checksums import write_checksums
from dev.release.steps import Interpreter, ReleaseError, run
from pico import __version__
from tests.executables import tool
from tests.system.processes import ROOT


class ConditionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.root = Path(self.mktemp()).absolute()
        self.chart = self.root / "etc" / "helm" / "pico" / "Chart.yaml"
        self.chart.parent.mkdir(parents=True)
        self.chart.write_text("version: 1.2.3\nappVersion: 1.2.3\n")
        (self.root / "CHANGELOG.md").write_text("# Changes\n\n## 1.2.3\n")

    def assert_refused(self, message, check, *arguments) -> None:
        self.assertIn(message, str(self.assertRaises(ReleaseError, check, *arguments)))

    def test_changelog_and_charts_of_this_tree_name_its_version(self) -> None:
        require_version(ROOT, __version__)

    def test_tag_must_match_the_version(self) -> None:
        require_version(self.root, "1.2.3", "v1.2.3")
        for tag in ("v1.2.4", "1.2.3", ""):
            self.assert_refused("tag it as v1.2.3", require_version, self.root, "1.2.3", tag)

    def test_changelog_must_have_a_heading_for_the_version(self) -> None:
        (self.root / "CHANGELOG.md").write_text("## 1.2.3 (not released yet)\n")
        self.assert_refused("no heading '## 1.2.3'", require_version, self.root, "1.2.3")

    def test_chart_must_have_the_version(self) -> None:
        self.chart.write_text("version: 1.2.3\nappVersion: 1.2.2\n")
        self.assert_refused("appVersion is 1.2.2; set it to 1.2.3", require_version, self.root, "1.2.3")

    def test_files_that_are_not_committed_are_named(self) -> None:
        run(tool("git"), "init", cwd=self.root)
        self.assert_refused("CHANGELOG.md", require_clean_tree, self.root)

    def test_python_of_the_debian_package_is_required(self) -> None:
        commands = ["python2.1"]
        for version in ("3.14", "3.11"):
            python = self.root.absolute() / version
            python.write_text(f"#!/bin/sh\necho {version}; echo /python{version}\n")
            python.chmod(0o755)
            commands.append(str(python))
        self.assertEqual(find_debian_python(commands), Interpreter("3.11", "/python3.11"))
        self.assert_refused("add it to PYTHONS", find_debian_python, commands[:2])

    def test_all_missing_programs_are_named_at_once(self) -> None:
        self.patch(os, "environ", {"PATH": str(self.root), "CNI_PATH": str(self.root)})
        error = self.assertRaises(ReleaseError, require_programs, ["python2.1"], "/my/helm", has_clean_root=True)
        for name in ("containernetworking-plugins", "micromamba", "/my/helm", "kubeadm", "coredns", "python2.1"):
            self.assertIn(name, str(error))

    def test_checksums_cover_every_other_file(self) -> None:
        content = self.chart.read_bytes()
        for _ in range(2):
            write_checksums(self.chart.parent)
        expected = f"{hashlib.sha256(content).hexdigest()}  Chart.yaml\n"
        self.assertEqual(self.chart.with_name("SHA256SUMS").read_text(), expected)
