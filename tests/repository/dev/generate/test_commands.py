from __future__ import annotations

import click
from twisted.trial.unittest import SynchronousTestCase

from dev.generate.commands import page
from pico.config.keys import PROGRAMS, keys_of
from pico.config.listener import ListenerConfig
from tests.unit.cli.invoking import commands


class CommandsPageTests(SynchronousTestCase):
    def test_manual_describes_every_flag(self) -> None:
        trees = (*(program.tree for program in PROGRAMS), ListenerConfig)
        settings = {leaf.flag for tree in trees for leaf in keys_of(tree).leaves}  # on the page configuration.md
        manual = page()
        for path, command in commands():
            for option in command.params:
                if isinstance(option, click.Option) and not option.hidden and option.opts[0] not in settings:
                    flag = option.opts[0]
                    self.assertIn("--server.tls.…" if flag.startswith("--server.tls.") else flag, manual, path)

    def test_shared_flags_are_described_once(self) -> None:
        for text in ("Profile with the address", "Admin port of a node", "Forward the request", "QR codes"):
            self.assertEqual(page().count(text), 1, text)

    def test_commands_refer_to_what_they_accept(self) -> None:
        agent = page().partition("## `pico agent`")[2].partition("\n## ")[0]
        tcp = agent.partition("pico agent tcp ENDPOINT ADDR\n")[2].partition("\n\n")[0]
        self.assertIn("Also              --timeout, --proxy-protocol", tcp)
        self.assertNotIn("--http2", tcp)
        self.assertIn("[settings of an agent](configuration.md#the-agent-pico-agent) `--connections`", agent)
        self.assertIn("[settings of a service](configuration.md#an-agents-listeners) where listed", agent)

    def test_examples_are_left_to_the_help_of_commands(self) -> None:
        self.assertNotIn("  $ pico", page())
