from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import click
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.completion import SHELLS
from pico.cli.main import pico
from pico.cli.options import SettingsCommand
from tests.executables import tool
from tests.unit.cli.invoking import commands

#: Command lines up to the cursor, and the values to offer; / stands for file names.
LINES: Sequence[tuple[str, str]] = (
    ("pico ser", "server service"),
    ("pico agent ", "docker http managed mcp start tcp tls udp"),
    ("pico agent --connect.token http ", "docker http managed mcp start tcp tls udp"),
    ("pico agent --config.expand-env ht", "http"),
    ("pico agent --connect.url http://localhost:8001 st", "start"),
    ("pico agent --connect.url=http://localhost:8001 st", "start"),
    ("pico agent http e 1 --rewr", "--rewrite-host"),
    ("pico server --proxy.bi", "--proxy.bind-addr"),
    ("pico server --proxy.access-log.dis", "--proxy.access-log.disable"),
    ("pico server --log.level ", "debug info warn error"),
    ("pico server --log.level=wa", "warn"),
    ("pico server --log.level debug --log.format j", "json"),
    ("pico server --proxy.bind-addr ", ""),
    ("pico server --no-", ""),
    ("pico server --config.path a", "/"),
    ("pico server --log.path=a", "/"),
    ("pico config check ", "server agent forward /"),
    ("pico config check server ", "/"),
    ("pico config check --proxy.bi", "--proxy.bind-addr"),
    ("pico completion ", "bash zsh fish"),
    ("pico completion bash ", "-h --help"),
    ("pico help status clu", "cluster"),
    ("pico help nonsense ", ""),
    ("pico version -o ", "text json"),
    ("pico status cluster nodes --output j", "json"),
)


class CompletionTests(SynchronousTestCase):
    def complete(self, line: str) -> list[str]:
        self.patch(os, "environ", {"COMP_LINE": line})
        return [item.partition("\t")[0] for item in SHELLS["fish"](pico, {}, "pico", "").complete().splitlines()]

    def test_commands_flags_values_and_files_are_completed(self) -> None:
        for line, expected in LINES:
            self.assertCountEqual(self.complete(line), expected.split(), line)

    def test_completion_imports_neither_twisted_nor_yaml(self) -> None:
        """Otherwise it would take noticeably longer."""
        environment = {**os.environ, "_PICO_COMPLETE": "bash_complete", "COMP_LINE": "pico server --pro"}
        command = [sys.executable, "-X", "importtime", "-m", "pico"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
        self.assertIn("--proxy.timeout\t", done.stdout)
        self.assertNotRegex(done.stderr, r"\| +(twisted|yaml|rich)\n")

    def test_every_command_and_flag_is_completed(self) -> None:
        for path, command in commands():
            line = " ".join(("pico", *path))
            if isinstance(command, click.Group):
                self.assertLessEqual(set(command.list_commands(click.Context(command))), set(self.complete(f"{line} ")))
            shown = [param for param in command.params if not getattr(param, "hidden", False)]
            flags = {name for param in shown for name in param.opts if name.startswith("-")}
            former = {name for param in shown for name in getattr(param, "former_flags", ())}
            help_flags = {"-h", "--help", *(["--help-all"] if isinstance(command, SettingsCommand) else [])}
            self.assertEqual(set(self.complete(f"{line} -")), (flags | help_flags) - former)


class ScriptTests(SynchronousTestCase):
    """The scripts, run by their shells with a program that stands in for pico."""

    def run_shell(self, shell: str, script: str) -> list[str]:
        directory, programs = Path(self.mktemp()), Path(self.mktemp()).absolute()
        directory.mkdir()
        programs.mkdir()
        (directory / "afile").touch()
        program = programs / "pico"
        program.write_text(
            '#!/bin/sh\ncase "$COMP_LINE" in\n'
            "'pico config check ') printf 'server\\tA node: x\\n/\\n' ;;\n"
            "'pico server --log.level=w') printf 'warn\\t\\n' ;;\n"
            "'pico server --log.path=a') echo / ;;\n"
            "esac\n"
        )
        program.chmod(0o755)
        done = subprocess.run(
            shlex.split(shell),
            input=SHELLS[shell.split()[0]].source_template + script,
            capture_output=True,
            text=True,
            cwd=directory,
            env={"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(programs)},
            timeout=60,
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        return done.stdout.splitlines()

    def test_bash_completes_settings_and_files(self) -> None:
        ask = 'ask() { COMP_LINE=$1 COMP_POINT=${#1}; shift; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); '
        ask += '_pico "~/pico"; echo "${COMPREPLY[*]}"; }\n'
        lines = (
            ("'pico config check '  pico config check ''", "server afile"),
            ("'pico server --log.level=w' pico server --log.level = w", "warn"),
            ("'pico server --log.level=w' pico server --log.level=w", "--log.level=warn"),
            ("'pico server --log.path=a' pico server --log.path = a", "afile"),
            ("'pico server --log.path=a' pico server --log.path=a", "--log.path=afile"),
        )
        script = ask + "".join(f"ask {line}\n" for line, _ in lines)
        found = self.run_shell("bash --norc --noprofile", script)
        self.assertEqual([" ".join(line.split()) for line in found], [expected for _, expected in lines])

    def test_fish_completes_settings_and_files(self) -> None:
        tool("fish")
        lines = (
            ("pico config check ", "afile server"),
            ("pico server --log.level=w", "--log.level=warn"),
            ("pico server --log.path=a", "--log.path=afile"),
        )
        ask = "echo (complete -C '{}' | string replace -r '\\t.*' '')\n"
        found = self.run_shell("fish --no-config", "".join(ask.format(line) for line, _ in lines))
        self.assertEqual(found, [expected for _, expected in lines])

    def test_zsh_accepts_the_script(self) -> None:
        """The system tests complete lines in zsh, which needs a terminal for that."""
        tool("zsh")
        self.assertEqual(self.run_shell("zsh -fn", ""), [])
