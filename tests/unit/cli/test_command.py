from __future__ import annotations

import io
import re

import click
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.options import SettingsCommand, TreeOption
from pico.runtime.terminal import use_color_on
from tests.unit.cli.invoking import commands, invoke


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


class HelpTests(SynchronousTestCase):
    def test_help_fits_the_terminal(self) -> None:
        for width in (60, 80, 100):
            for path, command in commands():
                flag = "--help-all" if isinstance(command, SettingsCommand) else "--help"
                for line in invoke(*path, flag, width=width).stdout.splitlines():
                    # What is meant to be pasted is not wrapped.
                    if len(line) > width and not line.startswith(("    pico ", "    sudo pico ", "    age ")):
                        self.assertLess(len(line.split()), 4, (path, line))

    def test_help_all_is_accepted_where_no_flag_is_hidden(self) -> None:
        for path in ((), ("version",)):
            outcome = invoke(*path, "--help-all")
            self.assertEqual((outcome.status, outcome.stdout), (0, invoke(*path, "--help").stdout))

    def test_every_flag_has_a_description_and_its_default(self) -> None:
        for path, command in commands():
            for option in command.params:
                if isinstance(option, TreeOption) and option.section:
                    row = option.get_help_record(click.Context(command))
                    assert row is not None
                    self.assertGreater(len(row[1]), 10, (path, row))
                    if not option.is_flag and not any(words in row[1] for words in ("The default is", "By default")):
                        self.assertIn("[default: ", row[1], (path, row))

    def test_defaults_are_not_wrapped(self) -> None:
        for width in range(60, 110):
            text = invoke("agent", "http", "--help-all", width=width).stdout
            self.assertNotRegex(text, r"\[default:\n")
            self.assertTrue(text.isascii(), width)

    def test_help_shows_the_common_flags_on_one_screen(self) -> None:
        for path, _ in commands():
            options = invoke(*path, "-h", width=100).stdout.partition("\nOptions:\n")[2]
            self.assertLessEqual(len(re.findall(r"^  -", options, re.MULTILINE)), 15, path)
        text = invoke("agent", "http", "-h").stdout
        self.assertRegex(text, r"\n  --connect\.url URL +\w")
        self.assertNotIn("--connect.timeout", text)
        self.assertTrue(text.endswith("Show all options.\n"))

    def test_settings_are_grouped_by_section(self) -> None:
        text = invoke("server", "--help-all", width=100).stdout
        headings = re.findall(r"^(\w[^:]*):$", text, re.MULTILINE)
        self.assertEqual(
            headings,
            [
                "Public node",
                "Proxy port",
                "Upstream port",
                "Admin port",
                "Cluster",
                "Automatic certificates",
                "Login",
                "SSH",
                "Fleet",
                "Tokens",
                "Limits",
                "Logging",
                "Shutdown",
                "Configuration file",
                "Options",
                "Values",
            ],
        )
        limits = text[text.index("Limits:") : text.index("Logging:")]
        self.assertIn("--upstream.max-tunnels COUNT", limits)
        self.assertIn("--proxy.http.max-header-bytes SIZE", limits)

    def test_help_explains_the_syntax_of_values(self) -> None:
        text = invoke("agent", "start", "--help-all").stdout
        self.assertRegex(text, r"DURATION +500ms, 10s")
        self.assertRegex(text, r"SIZE +a number of bytes")
        self.assertNotRegex(invoke("status", "cluster", "nodes", "--help-all").stdout, r"SIZE +a number of bytes")

    def test_help_explains_arguments(self) -> None:
        text = invoke("agent", "http", "--help-all", width=100).stdout
        self.assertRegex(text, r"Arguments:\n  \[ENDPOINT\]  +\w.*\n +\w.*\n  ADDR  +\w")
        self.assertLess(text.index("Arguments:"), text.index("Service:"))

    def test_help_shows_only_the_flag_that_turns_a_boolean_on(self) -> None:
        text = invoke("server", "--help-all", width=100).stdout
        self.assertRegex(text, r"\n  --proxy\.access-log\.disable  +\w")
        self.assertNotIn("--no-", text)
        self.assertIn("append =false", text)


class ColourTests(SynchronousTestCase):
    def test_colours_need_a_capable_terminal_and_no_opt_out(self) -> None:
        for terminal, environment, expected in (
            (True, {"TERM": "xterm"}, True),
            (True, {"TERM": "dumb"}, False),
            (True, {"TERM": ""}, False),
            (True, {}, False),
            (True, {"TERM": "xterm", "NO_COLOR": "1"}, False),
            (True, {"TERM": "xterm", "NO_COLOR": ""}, True),
            (False, {"TERM": "xterm"}, False),
        ):
            stream = Terminal() if terminal else io.StringIO()
            self.assertIs(use_color_on(stream, environment), expected, environment)
