"""``pico agent docker`` as a command."""

import os

from click.testing import CliRunner
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.main import pico


class DockerCommandTests(SynchronousTestCase):
    def test_folder_named_docker_does_not_hide_the_command(self):
        runner = CliRunner()
        with runner.isolated_filesystem():
            os.mkdir("docker")
            result = runner.invoke(pico, ["agent", "docker", "--help"])
        self.assertIn("Expose the containers that have the label", result.output)
