"""A served folder hides the agent's own files, and their backups."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.files.folder import Folder
from pico.agent.files.private import agent_files, words_in
from pico.config.agent import AgentConfig
from pico.runtime.sources import gather
from tests.unit.agent.files.folders import make_link

CONFIGURATION = """
connect: {token_file: overridden, tls: {cert: node.pem, key: node.key, root_cas: ca.pem}}
log: {path: agent.log}
docker: {password_dir: passwords}
listeners:
  - {endpoint_id: a, addr: "https://a", tls: {cert: a.pem, key: a.key}, access: [{password_file: word}]}
  - {endpoint_id: b, addr: 80, routes: [{path: /b, addr: "https://b", tls: {cert: b.pem, key: b.key}}]}
"""


class PrivateFileTests(SynchronousTestCase):
    def setUp(self):
        self.root = Path(self.mktemp()).resolve()
        self.root.mkdir(parents=True)

    def served(self, view, *names):
        """Create or replace files after the private files were looked up, and return those that can be found."""
        for name in names:
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / "new").touch()
            (self.root / "new").replace(self.root / name)
        return [name for name in names if view.find(name.split("/")) is not None]

    def hiding(self, *names):
        return Folder(str(self.root), private=lambda: [str(self.root / name) for name in names]).view()

    def test_backups_beside_a_private_file_are_hidden(self):
        hidden = ("agent.yaml", "agent.yaml.orig", "agent.yaml~", "agent.yaml.~1~", "#agent.yaml#", "Agent.yaml.save")
        served = ["agent.yamlx", "my-agent.yaml", "sub/agent.yaml.orig", "agent.yaml-guide"]
        view = self.hiding("agent.yaml")
        self.assertEqual(self.served(view, *hidden, "agent.yaml-20300101", *served), served)
        make_link(self.root / "link", "agent.yaml.orig")
        self.assertIsNone(view.find(["link"]))

    def test_file_is_hidden_while_it_is_created_or_replaced(self):
        (self.root / "token").touch()
        os.link(self.root / "token", self.root / "old")  # The disk must not reuse the inode for a public file.
        make_link(self.root / "link", "target")
        view = self.hiding("token", "later/key", "state", "link")
        self.assertEqual(self.served(view, "token", "later/key", "state/a/b", "target", "later/a"), ["later/a"])

    def test_other_spellings_of_a_directory_are_hidden_as_a_disk_may_ignore_them(self):
        view = self.hiding("conf\N{LATIN SMALL LETTER E WITH ACUTE}/agent.yaml")
        self.assertEqual(self.served(view, "CONFE\N{COMBINING ACUTE ACCENT}/agent.yaml.orig"), [])

    def test_secret_in_a_kubernetes_volume_is_hidden_while_the_volume_is_updated(self):
        old, new = "..2030_01_01_00_00_00.1", "..2030_01_01_00_00_01.2"
        for version in (old, new):
            (self.root / version).mkdir()
            (self.root / version / "token").touch()
        make_link(self.root / "..data", old)
        make_link(self.root / "token", "..data/token")
        view = self.hiding("token")
        (self.root / "..data").unlink()
        make_link(self.root / "..data", new)
        self.assertIsNone(view.find(["token"]))

    def test_words_of_the_token_command_hide_files_but_no_directories(self):
        words = words_in(f"sh -c '{self.root}/cat <{self.root}/token' {self.root}/docs {self.root}")
        view = Folder(str(self.root), possibly_private=words).view()
        self.assertEqual(self.served(view, "token", "cat.jpg", "docs/a"), ["cat.jpg", "docs/a"])

    def test_every_private_path_of_a_loaded_configuration_is_hidden_in_a_running_folder(self):
        folder = Folder(str(self.root), private=agent_files)
        (self.root / "agent.yaml").write_text(CONFIGURATION)
        (self.root / "word").write_text("a long password")
        flags = {"config.path": os.path.relpath(self.root / "agent.yaml"), "connect.token": "abc"}
        gather(flags, {}).load(AgentConfig)
        names = ("agent.yaml", "overridden", "node.pem", "node.key", "agent.log", "agent.log.1", "passwords/a", "word")
        self.assertEqual(self.served(folder.view(), *names, "a.key", "b.key", "ca.pem"), ["ca.pem"])
