"""What ``pico service install`` finds out about the command that it installs."""

import shlex
from pathlib import Path

import click
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.main import pico
from pico.cli.tools.service_command import examine
from pico.installer.units import ServicePlan, render


class ExamineTests(SynchronousTestCase):
    def setUp(self):
        self.home = Path(self.mktemp()).resolve()
        self.file = self.home / "pico" / "agent.yaml"
        self.file.parent.mkdir(parents=True)
        self.file.write_text("listeners: [{endpoint_id: a, addr: 4000}]\n")

    def examine(self, line):
        words = shlex.split(line.replace("FILE", str(self.file)))
        return examine(words, click.Context(pico), {"XDG_CONFIG_HOME": str(self.home)})

    def unit(self, line):
        return render(ServicePlan(pico=["/p"], command=self.examine(line), directory="/d", private_file="/e"))

    def test_argument_with_a_query_string_is_not_in_the_unit(self):
        self.assertNotIn("k9zq7", self.unit("agent http shop 3000 --health /ready?token=k9zq7"))

    def test_file_is_found_in_every_spelling_and_only_its_listeners_are_reloaded(self):
        for line, reloads in [
            ("agent start", True),
            ("agent start -cFILE", True),
            ("agent start --config=FILE", True),
            ("agent --config.path FILE start", True),
            ("agent -c FILE", True),
            ("server -cFILE", True),
            ("agent -c FILE docker", False),
            ("forward start -c FILE", False),
            ("forward gateway -c FILE", False),
            ("agent http shop 3000 -c FILE", False),
            ("agent 3000 -cFILE", False),
        ]:
            found = self.examine(line)
            self.assertEqual((str(self.file) in found.trusted_files, found.reloads), (True, reloads), line)

    def test_programs_that_the_service_runs_are_trusted_files(self):
        script = self.home / "script"
        script.touch()
        self.file.write_text(f"connect: {{token_command: /bin/sh {script}}}\n")
        for line in ("agent start", f"agent mcp tools -- /bin/sh {script}"):
            self.assertLessEqual({"/bin/sh", str(script)}, set(self.examine(line).trusted_files))

    def test_free_text_is_not_in_the_unit(self):
        for line in (
            "agent 3000 --connect.token-command 'echo k9zq7'",
            "agent '--connect.token-command=echo k9zq7' start",
            "agent 3000 --connect.token-command 'echo k9zq7' --connect.token-command true",
            "agent mcp tools -- env KEY=k9zq7 server --token k9zq7",
        ):
            self.assertNotIn("k9zq7", self.unit(line))

    def test_flags_with_secrets_are_refused(self):
        for flags in ("--token k9zq7", "--connect.token=k9zq7", "--password", "--connect.url http://a:k9zq7@node"):
            error = self.assertRaises(click.UsageError, self.examine, f"agent http shop 3000 {flags}")
            self.assertRegex(error.message, "a service cannot keep this")
            self.assertNotIn("k9zq7", error.message)

    def test_directory_is_required_only_for_relative_paths(self):
        for line, is_required in [
            ("agent start -c FILE", False),
            ("agent http shop /srv/site --password-file /p", False),
            ("agent 3000", False),
            ("agent .", True),
            ("agent http shop 3000 --route /a=../a", True),
            ("agent --endpoints a/./site", True),
            ("agent http shop unix:app.sock", True),
            ("agent http shop 3000 --password-file p", True),
            ("agent mcp tools -- server", True),
            ("server -cpico.yaml", True),
        ]:
            self.assertIn(f"WorkingDirectory={'' if is_required else '-'}/d\n", self.unit(line), line)

    def test_default_name_becomes_part_of_the_command(self):
        self.assertRegex(
            " ".join(self.examine("agent --qr 3000 -o json").arguments), r"^agent --qr http \S+ 3000 -o json$"
        )

    def test_agent_that_ends_on_purpose_is_not_restarted(self):
        self.assertIn("Restart=on-failure\n", self.unit("agent start"))
        self.file.write_text("ttl: 1h\n")
        for line in ("agent start", "agent 3000 --ttl 1h", "agent --start-timeout=5s 3000"):
            self.assertIn("Restart=no\n", self.unit(line))
