"""The commands that work on the files of a node, while that node is stopped."""

from __future__ import annotations

import os
import socket
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.base.state_files import try_lock, write_private
from pico.cli.nodes import local
from pico.installer.units import MARKER
from pico.maintenance.keys import Secrets
from pico.node.server.backup_record import record_file
from pico.node.server.own_keys import with_own_keys
from tests.unit.cli.invoking import invoke


class StoppedNodeTestCase(SynchronousTestCase):
    """A node that is installed as a service of the user."""

    def setUp(self):
        self.patch(os, "fsync", lambda descriptor: None)
        self.patch(os, "nice", lambda steps: None)
        self.patch(os, "environ", dict(os.environ))
        self.root = Path(self.mktemp()).absolute()
        self.state = self.root / "state/pico"
        self.file = self.root / "etc/pico.yaml"
        self.archive = self.root / "pico.backup"
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        self.write("etc/secret", "ab" * 32)
        self.write(
            "etc/pico.yaml",
            f"domain: example.com\nadmin: {{bind_addr: '127.0.0.1:{closed.getsockname()[1]}'}}\n"
            "cluster: {secret_keys_file: secret, gossip: {bind_addr: '127.0.0.1:8003'}}\n",
        )
        unit = f"{MARKER}\nExecStart=python -m pico server -c {self.file}\nEnvironment=XDG_STATE_HOME={self.root}/state"
        self.write("systemd/user/pico-server.service", f"{unit} HOME={self.root}\n")
        with_own_keys(self.load().config)

    def load(self):
        return local.load_node({"config.path": str(self.file), "state_dir": str(self.state)}, {})

    def write(self, name, text):
        write_private(self.root / name, text.encode())

    def attempt(self, *words, **variables):
        return invoke(*map(str, words), environment={"XDG_CONFIG_HOME": str(self.root), **variables})

    def pico(self, *words, **variables):
        outcome = self.attempt(*words, **variables)
        self.assertEqual(outcome.status, 0, outcome.stderr)
        return outcome.stdout + outcome.stderr

    def assert_refused(self, reason, *words, **variables):
        outcome = self.attempt(*words, **variables)
        self.assertNotEqual(outcome.status, 0)
        self.assertIn(reason, " ".join(outcome.stderr.split()))


class BackupCommandTests(StoppedNodeTestCase):
    def test_flags_that_describe_the_service_find_all_of_its_settings(self):
        self.write("systemd/user/pico-server.service.d/a.conf", "Environment=PICO_GRACE_PERIOD=77s NO_PROXY=x\nNice=1")
        for flags in ([], ["--domain=example.com"], ["-c", self.file], ["--state-dir", self.state]):
            said = self.pico("backup", self.archive, *flags)
            self.assertIn(f"saved {self.file}, {self.state}, and the records of a fleet with 0 agents", said)
            self.assertRegex(said, r"lacks the service's variable NO_PROXY\n.*lacks the drop-in \S+a.conf")
            self.assertIn(b"grace_period: 77s", self.archive.read_bytes())

    def test_folder_of_an_agent_or_of_another_node_is_refused(self):
        self.write("other/pico/identity.json", "{}")
        other = self.root / "other/pico"
        words = ["backup", self.archive, "-c", self.file]
        self.assert_refused("the node has no state in", *words, "--state-dir", other)
        self.assert_refused("the node has no state in", *words, PICO_STATE_DIR=str(other))
        self.write("other/pico/token.key", "cd" * 32)
        self.assert_refused("the node has no state in", *words, XDG_CONFIG_HOME="/", XDG_STATE_HOME=str(other.parent))
        self.assertEqual(sorted(os.listdir(other)), ["identity.json", "token.key"])

    def test_public_node_without_a_secret_is_saved_but_neither_grows_nor_rotates(self):
        self.write("etc/pico.yaml", self.file.read_text().replace("secret_keys_file: secret, ", ""))
        self.assertIn("0 agents", self.pico("backup", self.archive))
        for command in ("cluster init", "keys rotate", "keys retire"):
            self.assert_refused("the node has no cluster secret", *command.split())
        self.assert_refused("not ready for other nodes", "cluster", "invite", self.archive)

    def test_node_that_needs_no_files_is_saved(self):
        (self.root / "empty").mkdir()
        self.write("etc/pico.yaml", self.file.read_text().replace("domain: example.com", "state_dir: ../empty"))
        self.assertIn("no database", self.pico("backup", self.archive))

    def test_only_this_nodes_old_backups_are_deleted_and_the_last_three_stay(self):
        self.write("state/pico/backup-tag", "0123abcd")
        old = [f"pico-2020-01-0{day}T040000Z-0123abcd.backup.age" for day in "1234"]
        others = ["notes.txt", "pico-2020-01-01T040000Z-ffffffff.backup.age"]
        for name in (*old, *others, f".{old[0]}.0a0a"):
            self.write(f"backups/{name}", "")
        folder = self.root / "backups"
        self.assertIn("deleted: 0", self.pico("backup", "--into", folder, "--keep=30000d"))
        max(folder.iterdir()).unlink()
        self.assertIn("deleted: 2", self.pico("backup", "--into", folder))
        self.assertEqual(sorted(os.listdir(folder))[:-1], [*others, *old[2:]])

    def test_backup_contains_neither_earlier_backups_nor_their_tag(self):
        self.pico("backup", "--into", self.state / "backups")
        self.pico("backup", self.archive)
        self.assertNotIn(b"state/backup", self.archive.read_bytes())

    def test_only_a_complete_backup_into_a_folder_makes_the_node_expect_more(self):
        record = record_file(self.state)
        self.pico("backup", os.devnull)
        self.assert_refused("knows of a backup", "service", "uninstall", "backup")
        self.pico("backup", self.archive)
        self.assert_refused("mount its disk", "backup", "--into", self.root / "disk/backups")
        self.assertFalse(record.read().is_scheduled)
        self.pico("backup", "--into", self.root / "backups")
        self.pico("backup", self.archive)
        self.assertTrue(record.read().is_scheduled)
        self.pico("service", "uninstall", "backup")
        self.assertFalse(record.read().is_scheduled)

    def test_second_backup_at_the_same_time_is_refused(self):
        self.addCleanup(os.close, try_lock(self.state / "backup-tag.lock"))
        self.assert_refused("another backup", "backup", "--into", self.root)

    def test_mistakes_in_the_flags_are_explained(self):
        for reason, *words in [
            ("either a FILE", "backup"),
            ("either a FILE", "backup", "x", "--into=y"),
            ("is a folder", "backup", self.root),
            ("is a folder", "backup", "new/"),
            ("--address", "cluster", "init", "--address=https://a/b"),
            ("name an empty one", "cluster", "init", "--address=::1"),
            ("name an empty one", "cluster", "init", "--address=10.0.0.1:8003"),
            ("needs --into", "backup", "x", "--keep=3d"),
            ("at least one day", "backup", "--into=y", "--keep=3m"),
            ("add --encrypt-to", "service", "install", "backup", "y"),
            ("after backup", "service", "install", "--user=ada", "backup", "y"),
            ("no other flags", "restore", "--check", "--replace", "x"),
            ("use either", "restore", "--keep-database", "--replace", "x"),
            ("is empty", "restore", "--database=", "x"),
            ("standard input", "restore", "--password-file=-", "-"),
            ("needs no", "restore", "--database=sqlite", "--password-file=p", "x"),
        ]:
            self.assert_refused(reason, *words)
        error = self.attempt("backup", "x", "--encrypt-to=AGE-SECRET-KEY-1XYZ").stderr
        self.assertIn("public key", error)
        self.assertNotIn("XYZ", error)

    def test_check_leaves_nothing_behind_and_fails_if_the_node_would_not_start(self):
        (self.root / "tmp").mkdir()
        self.pico("backup", self.archive)
        said = self.pico("restore", "--check", self.archive, TMPDIR=str(self.root / "tmp"), PICO_DOMAIN="example.org")
        self.assertIn("domain: example.com\nagents: 0\n", said)
        self.assertEqual(os.listdir(self.root / "tmp"), [])
        self.write("etc/empty.pem", "")
        self.write("etc/pico.yaml", self.file.read_text() + "proxy: {tls: {cert: empty.pem, key: empty.pem}}\n")
        self.pico("backup", self.archive)
        self.assert_refused("empty.pem", "restore", "--check", self.archive)


class KeyCommandTests(StoppedNodeTestCase):
    def test_file_of_an_earlier_rotation_is_refused(self):
        first, second = (self.root / name for name in ("first", "second"))
        self.assertIn("make a new backup", self.pico("keys", "rotate", first))
        self.assertIn("no secret is generated", self.pico("keys", "rotate", first))
        self.pico("keys", "rotate", second)
        self.assert_refused("earlier rotation", "keys", "rotate", first)
        Secrets(self.load()).retire()
        with_own_keys(self.load().config)
        for file in (first, second):
            self.assert_refused("earlier rotation", "keys", "rotate", file)

    def test_since_takes_durations_dates_and_times(self):
        for since in ("30d", "2026-12-01T14:00:00Z", "2026-3-1", "2026-03-01 9:00:00"):
            self.assert_refused("cannot reach", "keys", "retire", "--since", since)
        self.assert_refused("write a duration", "keys", "retire", "--since=yesterday")

    def test_secret_after_a_number_sign_causes_a_warning(self):
        self.assertEqual(self.load().loaded.warnings, [])
        self.write("etc/secret", f"#{'ab' * 32}\n{'cd' * 32}\n")
        self.assertIn("still in use", self.load().loaded.warnings[0])
