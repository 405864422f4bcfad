"""``twistd pico`` takes what ``pico server`` takes."""

from __future__ import annotations

import contextlib
import io
import itertools

from twisted.trial.unittest import SynchronousTestCase

from pico.cli.nodes.server import server
from pico.cli.options import settings_in
from pico.cli.twistd import Options
from pico.config.fields import flag_of, parse_value
from pico.config.keys import FILE_LEAVES, keys_of
from pico.config.kinds import Kind
from pico.config.server import ServerConfig
from pico.runtime.sources import gather
from tests.unit.config.valid_values import compatible, samples, value_at


def from_twistd(*arguments: str) -> dict[str, str]:
    options = Options()
    options.parseOptions(arguments)
    return options.settings()


def from_pico(*arguments: str) -> dict[str, str]:
    return settings_in(dict(server.make_context("server", list(arguments)).params))


class OptionsTests(SynchronousTestCase):
    def test_every_setting_is_parsed_as_by_pico_server(self) -> None:
        for number, leaves in itertools.product(range(3), compatible(keys_of(ServerConfig).leaves)):
            texts = {leaf: samples(leaf)[number] for leaf in leaves}
            # Under former names, too.
            arguments = [f"{flag_of(leaf.paths[number % len(leaf.paths)])}={text}" for leaf, text in texts.items()]
            settings = from_twistd(*arguments)
            self.assertEqual(settings, {leaf.dotted: text for leaf, text in texts.items()})
            self.assertEqual(settings, from_pico(*arguments))
            # Those of secrets may name files, which are not there.
            config = (
                gather({leaf.dotted: settings[leaf.dotted] for leaf in leaves if not leaf.secret}, {})
                .load(ServerConfig)
                .config
            )
            for leaf, text in texts.items():
                if not leaf.secret:
                    self.assertEqual(value_at(config, leaf.path), parse_value(leaf, text), leaf.dotted)

    def test_flags_need_no_value_for_booleans(self) -> None:
        arguments = [leaf.flag for leaf in keys_of(ServerConfig).leaves if leaf.setting.kind is Kind.BOOL]
        settings = from_twistd(*arguments)
        self.assertEqual(set(settings.values()), {"true"})
        self.assertEqual(settings, from_pico(*arguments))

    def test_flags_for_the_file_are_accepted(self) -> None:
        path, expand = FILE_LEAVES
        arguments = [f"{path.flag}=etc/pico.yaml", expand.flag]
        self.assertEqual(from_twistd(*arguments), {"config.path": "etc/pico.yaml", "config.expand_env": "true"})
        self.assertEqual(from_twistd(*arguments), from_pico(*arguments))

    def test_booleans_take_values_and_lists_accumulate(self) -> None:
        for arguments, settings in [
            (["--proxy.access-log.disable"], {"proxy.access_log.disable": "true"}),
            (["--proxy.access-log.disable=true"], {"proxy.access_log.disable": "true"}),
            (["--proxy.access-log.disable=false"], {"proxy.access_log.disable": "false"}),
            (["--log.subsystems=a,b", "--log.subsystems=c"], {"log.subsystems": "a,b,c"}),
            (["--log.level=warn", "--log.level=error"], {"log.level": "error"}),
            ([], {}),
        ]:
            self.assertEqual(from_twistd(*arguments), settings)
            self.assertEqual(from_pico(*arguments), settings)

    def test_usage_errors_and_help_exit(self) -> None:
        for arguments, status, text in [
            (["--proxy.bind-adr=:1"], 2, "--proxy.bind-addr"),
            (["--proxy.acces-log.disable"], 2, "--proxy.access-log.disable"),
            (["--proxy.bind-addr"], 2, "requires an argument"),
            (["--proxy.access-log.disable=maybe"], 2, "'maybe' is not a boolean"),
            (["--cluster.nonsense=x"], 2, "--cluster.nonsense"),
            (["--proxy.tls.client.cert=x"], 2, "nodes use their own links"),
            (["extra"], 2, "extra"),
            (["--help"], 0, "--proxy.bind-addr"),
            (["-h"], 0, "--proxy.bind-addr"),
        ]:
            said = io.StringIO()
            with contextlib.redirect_stderr(said), contextlib.redirect_stdout(said):
                end = self.assertRaises(SystemExit, from_twistd, *arguments)
            self.assertEqual(end.code, status, arguments)
            self.assertIn(text, said.getvalue())
            self.assertNotIn("--no-", said.getvalue())
