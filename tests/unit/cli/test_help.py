from __future__ import annotations

import json
import re
import ssl

import click
import cryptography
from twisted.trial.unittest import SynchronousTestCase

from pico import __version__
from tests.unit.cli.invoking import commands, invoke


class HelpTests(SynchronousTestCase):
    def test_every_command_has_help_with_an_example(self) -> None:
        for path, _ in commands():
            for flag in ("-h", "--help"):
                result = invoke(*path, flag)
                self.assertEqual(result.status, 0, path)
                self.assertIn("Example", result.stdout, path)

    def test_help_without_a_command_lists_all_commands(self) -> None:
        expected = invoke("-h")
        self.assertEqual(expected.status, 0)
        for line in ((), ("help",)):
            result = invoke(*line)
            self.assertEqual((result.status, result.stdout, result.stderr), (0, expected.stdout, ""), line)

    def test_help_shows_the_same_as_the_help_flag(self) -> None:
        for path, _ in commands():
            self.assertEqual(invoke("help", *path).stdout, invoke(*path, "-h").stdout, path)

    def test_commands_of_the_fleet_are_grouped_by_job(self):
        text = invoke("fleet", "-h").stdout
        self.assertIn("Commands:\n Add and remove agents\n  invite ", text)
        self.assertIn("\n\n Open services\n  expose ", text)

    def test_groups_list_each_command_once_with_a_whole_summary(self):
        for path, group in commands():
            if not isinstance(group, click.Group):
                continue
            listing = invoke(*path, "-h").stdout.partition("Commands:\n")[2].partition("Options:")[0]
            names = re.findall(r"^  (\S+)", listing, re.MULTILINE)
            self.assertCountEqual(names, group.list_commands(click.Context(group)), path)
            self.assertNotIn("...", listing, path)


class VersionTests(SynchronousTestCase):
    def test_version_flag_prints_one_line(self) -> None:
        self.assertEqual(invoke("--version").stdout, f"pico {__version__}\n")

    def test_version_lists_pico_and_its_platform(self) -> None:
        lines = invoke("version").stdout.splitlines()
        self.assertIn(lines[0].removeprefix(f"pico {__version__} "), ("(compiled)", "(not compiled)"))
        self.assertEqual([line.split()[0] for line in lines], ["pico", "python", "twisted", "platform"])

    def test_verbose_adds_the_libraries_to_the_flag_and_to_the_command(self) -> None:
        output = invoke("--version", "--verbose").stdout
        self.assertEqual(invoke("version", "--verbose").stdout, output)
        self.assertIn(f"\ncryptography {cryptography.__version__}\n", output)
        self.assertIn(f"\nopenssl (python) {ssl.OPENSSL_VERSION.split()[1]}\n", output)

    def test_verbose_before_another_command_is_an_error(self) -> None:
        result = invoke("--verbose", "version")
        self.assertEqual(result.status, 2)
        self.assertIn("--verbose needs --version", result.stderr)

    def test_version_flag_runs_no_command(self) -> None:
        self.assertEqual(invoke("--version", "help").stdout, f"pico {__version__}\n")

    def test_version_as_json(self) -> None:
        found = json.loads(invoke("version", "-o", "json").stdout)
        self.assertEqual(list(found), ["version", "python", "twisted", "platform", "compiled"])
        self.assertEqual(found["version"], __version__)
