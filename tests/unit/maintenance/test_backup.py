"""Writing a node's archive, and unpacking it."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import os
import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.nodes.local import load_node
from pico.config.fleet import DatabaseAddress
from pico.errors import ConfigError, PicoError
from pico.maintenance.backup import Archiver
from pico.maintenance.database_url import DatabaseChoice
from pico.maintenance.new_machine import adjustments, successor_of
from pico.maintenance.restore import Records, Restore, RestoreOptions
from pico.node.fleet.database.backup import summarize
from pico.runtime.sources import check_server

SECRET = "ab" * 32


def archive_with(*entries, manifest=None):
    """Write an archive from the description of its format, with a correct checksum."""
    manifest = {"format": 1, "kind": "backup", "version": "0.5.0", "created": 1, **(manifest or {})}
    files = [("manifest.json", json.dumps(manifest).encode()), ("config/pico.yaml", b"{}"), *entries]
    digest = hashlib.sha256(b"".join(b"%b\0%d\0%b" % (name.encode(), len(data), data) for name, data in files))
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, data in [*files, ("checksum", digest.hexdigest().encode())]:
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            if name.endswith("link"):
                entry.type, entry.linkname = tarfile.SYMTYPE, "/etc"
            tar.addfile(entry, io.BytesIO(data))
    return output.getvalue()


class BackupTests(SynchronousTestCase):
    def setUp(self):
        self.patch(os, "fsync", lambda descriptor: None)
        self.old = Path(self.mktemp()).absolute()
        self.new = Path(self.mktemp()).absolute()
        self.write("etc/secret", SECRET)
        self.write("state/token.key", "cd" * 32)
        self.configure()

    def write(self, name, text):
        (self.old / name).parent.mkdir(parents=True, exist_ok=True)
        (self.old / name).write_text(text)
        (self.old / name).chmod(0o600)

    def configure(self, more=""):
        self.write("etc/pico.yaml", f"# mine\ndomain: example.com\ncluster:\n  secret_keys_file: secret\n{more}")

    def load(self, root, flags=(), **variables):
        environment = {"STATE_DIRECTORY": str(root / "state"), **variables}
        return load_node({"config.path": str(root / "etc/pico.yaml"), **dict(flags)}, environment)

    def back_up(self, flags=(), **variables):
        output = io.BytesIO()
        self.archiver = Archiver(self.load(self.old, flags, **variables))
        self.archiver.write_backup(output)
        return output.getvalue()

    def restore(self, data, load=None, **options):
        restoring = Restore(
            io.BytesIO(data), self.new / "etc", self.new / "state", load or (lambda: self.load(self.new))
        )
        restoring.unpack(RestoreOptions(**options), self.fail)
        return restoring

    def files(self):
        return sorted(str(path.relative_to(self.new)) for path in self.new.rglob("*") if path.is_file())

    def test_restored_node_has_the_settings_from_file_flags_and_variables_and_needs_no_other_file(self):
        self.write("elsewhere/secret", "k" * 40)
        self.write("elsewhere/releases/0.5.0/release.json", "{}")
        self.configure(
            f"tenants: [{{id: acme, auth: {{hmac_secret_key_file: {self.old}/elsewhere/secret}}}}]\n"
            f"fleet: {{releases: {self.old}/elsewhere/releases}}\nstate_dir: {self.old}/state\n"
        )
        data = self.back_up({"log.level": "debug"}, PICO_GRACE_PERIOD="7s", PICO_PROTECTED_MODE="false")
        restoring = self.restore(data)
        config = self.load(self.new).config
        self.assertEqual(config.cluster.secret_keys, (SECRET,))
        self.assertEqual(config.tenants[0].auth.hmac_secret_key, "k" * 40)
        self.assertEqual((config.log.level, config.grace_period, config.protected_mode), ("debug", 7, True))
        text = (self.new / "etc/pico.yaml").read_text()
        self.assertTrue(text.startswith("# mine\n"))
        self.assertNotIn(str(self.old), text)
        self.assertIn("state/releases/0.5.0/release.json", self.files())
        self.assertEqual(list(restoring.manifest.copies.values()), [f"{self.old}/elsewhere/secret"])
        self.assertEqual({(self.new / name).stat().st_mode & 0o777 for name in self.files()}, {0o600})

    def test_restored_database_is_that_of_the_same_fleet_and_knows_the_time_of_the_backup(self):
        self.configure("  gossip: {bind_addr: '127.0.0.1:8003'}\n")
        restoring = self.restore(self.back_up())
        before, after = (
            summarize(DatabaseAddress(path=f"{root}/state/fleet/fleet.db")) for root in (self.old, self.new)
        )
        self.assertTrue(before.id)
        self.assertEqual(after, before._replace(backup_time=restoring.manifest.created))
        self.assertEqual(list(self.old.glob("state/archive.db*")), [])

    def test_configuration_inside_the_state_is_saved_once_even_if_a_link_leads_to_the_state(self):
        self.write("state/config/pico.yaml", "domain: example.com\n")
        (self.old / "link").symlink_to("state")
        flags = {"config.path": str(self.old / "state/config/pico.yaml"), "state_dir": str(self.old / "link")}
        self.restore(self.back_up(flags))
        self.assertEqual([name for name in self.files() if name.endswith(".yaml")], ["etc/pico.yaml"])

    def test_backup_fails_if_the_database_that_the_node_remembers_is_gone(self):
        self.write("state/fleet/database.json", '{"id": "x", "changes": 3}')
        self.assertIn("its file does not exist", str(self.assertRaises(PicoError, self.back_up)))

    def test_backup_fails_if_the_domain_of_a_node_without_a_file_is_not_named(self):
        self.write("state/agent-command", "pico agent --connect.url https://example.com --connect.token x")
        node = load_node({"state_dir": str(self.old / "state")}, {})
        self.assertIn("has had the domain example.com", str(self.assertRaises(PicoError, Archiver, node)))

    def test_file_for_further_nodes_has_neither_records_nor_anything_of_one_node(self):
        self.configure("  node_id: first\n  gossip: {advertise_addr: '10.0.0.1:8003'}\n")
        for name in ("neighbours.json", "fleet/operator.key", "keys.json", "releases/0.5.0/release.json"):
            self.write(f"state/{name}", "{}")
        with closing(sqlite3.connect(self.old / "state/fleet/fleet.db")) as database:
            database.execute("CREATE TABLE records (x)")
        output = io.BytesIO()
        Archiver(self.load(self.old)).write_invitation(output, ["10.0.0.1:8003"])
        self.assertFalse(self.restore(output.getvalue()).needs_acceptance)
        cluster = self.load(self.new).config.cluster
        self.assertEqual((cluster.node_id, cluster.gossip.advertise_addr, cluster.join), ("", "", ("10.0.0.1:8003",)))
        state = [name for name in self.files() if name.endswith((".json", ".key", ".db"))]
        self.assertEqual(state, ["state/keys.json", "state/releases/0.5.0/release.json"])

    def test_file_for_further_nodes_warns_about_an_address_of_this_machine(self):
        self.configure("proxy: {bind_addr: '10.0.0.1:443'}\nadmin: {bind_addr: '127.0.0.1:8002'}\n")
        archiver = Archiver(self.load(self.old))
        archiver.write_invitation(io.BytesIO(), [])
        self.assertEqual([each.split()[0] for each in archiver.warnings], ["proxy.bind_addr"])

    def test_flags_that_would_have_no_effect_are_refused_and_leave_no_file(self):
        self.configure("  gossip: {bind_addr: '127.0.0.1:8003'}\n")
        data = self.back_up()
        for options in ({"records": Records.KEEP}, {"database": DatabaseChoice(password="new")}):
            self.assertIn("--database", str(self.assertRaises(PicoError, self.restore, data, **options)))
            self.assertEqual(self.files(), ["state/archive.lock"])
        restoring = self.restore(data, records=Records.REPLACE)
        self.assertTrue(restoring.is_done(RestoreOptions(Records.REPLACE)))
        self.assertTrue(restoring.is_done(RestoreOptions()))
        self.assertRaises(PicoError, restoring.is_done, RestoreOptions(Records.KEEP))

    def test_variables_of_the_file_and_files_in_urls_are_part_of_the_archive(self):
        self.write("elsewhere/key set.json", "{}")
        endpoint = (self.old / "elsewhere/key set.json").as_uri()
        self.configure(f"proxy: {{auth: {{audience: ${{WHO}}, jwks: {{endpoint: '{endpoint}'}}}}}}\n")
        self.restore(self.back_up({"config.expand_env": "true"}, WHO="us"))
        auth = self.load(self.new).config.proxy.auth
        self.assertEqual(auth.audience, "us")
        self.assertEqual(auth.jwks.endpoint, (self.new / "etc/key set.json").as_uri())
        self.assertIn("etc/key set.json", self.files())

    def test_archive_names_the_files_that_it_lacks(self):
        self.configure("proxy: {auth: {jwks: {endpoint: 'file:///gone.json'}}}\n")
        self.assertEqual(self.restore(self.back_up()).manifest.missing, ["/gone.json"])

    def test_backup_fails_without_a_file_or_the_secret_that_the_node_needs(self):
        self.configure("proxy: {pages: {error: /gone.html}}\n")
        self.assertIn("/gone.html", str(self.assertRaises(PicoError, self.back_up)))
        self.assertRaises(PicoError, Archiver, attrs.evolve(self.load(self.old), running_secrets=["another"]))

    def test_backup_of_an_earlier_version_keeps_the_version_of_its_database(self):
        self.configure("  gossip: {bind_addr: '127.0.0.1:8003'}\n")
        self.back_up()
        with closing(sqlite3.connect(self.old / "state/fleet/fleet.db")) as database:
            database.executescript("DROP TABLE awaited_tokens; UPDATE fleet SET version = 8")
        with tarfile.open(fileobj=io.BytesIO(self.back_up())) as tar:
            (self.old / "saved").write_bytes(tar.extractfile("database").read())
        with closing(sqlite3.connect(self.old / "saved")) as database:
            self.assertEqual(database.execute("SELECT version FROM fleet").fetchall(), [(8,)])

    def test_backup_fails_if_the_running_node_has_a_secret_that_the_command_does_not_know(self):
        node = load_node({"state_dir": str(self.old / "state"), "domain": "example.com"}, {})
        self.assertIn("cluster secret", Archiver(node).missing[0])
        error = self.assertRaises(PicoError, Archiver, attrs.evolve(node, in_use=["domain", "cluster.secret_keys"]))
        self.assertIn("the running node has cluster.secret_keys,", str(error))

    def test_addresses_of_the_former_server_are_replaced_or_removed(self):
        self.configure(
            "  gossip: {advertise_addr: '198.51.100.1:8003'}\nlog: {path: /gone/pico.log}\n"
            "admin: {bind_addr: '198.51.100.1:9002'}\nproxy: {advertise_addr: ':8443'}\n"
            "upstream: {bind_addr: '127.0.0.1:9001', advertise_addr: '198.51.100.1:9001'}\n"
        )
        notes = self.restore(self.back_up()).notes
        self.assertEqual(
            [each.partition(",")[0] for each in notes],
            [
                "removed log.path",
                "removed upstream.advertise_addr",
                "set admin.bind_addr to 127.0.0.1:9002",
                "removed cluster.gossip.advertise_addr",
            ],
        )
        self.assertNotIn("198.51.100.1", (self.new / "etc/pico.yaml").read_text())
        check_server(self.load(self.new).config)

    def test_node_joins_only_the_nodes_that_still_run(self):
        self.configure("  join: ['a:8003']\n")
        config = self.load(self.old).config
        for running, expected in (([], [None]), (["a:8003"], []), (["b:8003"], [["b:8003"]])):
            self.assertEqual([each.value for each in adjustments(config, running)], expected)

    def test_port_on_a_private_address_never_moves_to_a_public_one(self):
        for former, own, expected in [
            ("10.0.0.1", "10.0.0.2", "10.0.0.2"),
            ("11.0.0.1", "11.0.0.2", "11.0.0.2"),
            ("10.0.0.1", "11.0.0.2", "127.0.0.1"),
            ("old.internal", "11.0.0.2", "127.0.0.1"),
            ("11.0.0.1", "", "127.0.0.1"),
        ]:
            self.assertEqual(successor_of(former, own), expected)

    def test_compressed_archive_is_read_unless_it_is_cut_off(self):
        data = gzip.compress(self.back_up())
        for length in (3, 10, len(data) // 2):
            self.assertRaises(PicoError, self.restore, data[:length])
        self.restore(data)
        self.assertIn("etc/secret", self.files())

    def test_archive_that_is_cut_off_or_damaged_is_refused_before_anything_is_written(self):
        data = self.back_up()
        end = data.rindex(b"checksum") + 512 + 64
        flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in (data.index(SECRET.encode()), end - 1)]
        for damaged in [*(data[:length] for length in range(0, end, 4099)), data[: end - 1], *flipped]:
            self.assertRaises(PicoError, self.restore, damaged)
            self.assertFalse(self.new.exists())

    def test_no_entry_leaves_its_folder(self):
        for name in (
            "state/../x",
            "config/a/../../x",
            "/etc/x",
            "state//etc/x",
            "other/x",
            "state/",
            "state/link",
            "state/é\0x",
        ):
            self.assertRaises(PicoError, self.restore, archive_with((name, b"")))
            self.assertFalse(self.new.exists())

    def test_archive_of_format_1_is_read_and_a_newer_one_is_refused(self):
        error = self.assertRaises(PicoError, self.restore, archive_with(manifest={"format": 2, "kind": 5}))
        self.assertIn("a newer version", str(error))
        self.restore(archive_with(("state/access/key", b"kept")))
        self.assertEqual((self.new / "state/access/key").read_bytes(), b"kept")

    def test_nothing_is_overwritten(self):
        data = self.back_up()
        for name in ("etc/pico.yaml", "state/token.key", "state/fleet/fleet.db"):
            self.new = Path(self.mktemp()).absolute()
            (self.new / name).parent.mkdir(parents=True)
            (self.new / name).write_text("mine")
            self.assertIn(f"{name} exists", str(self.assertRaises(PicoError, self.restore, data)))
            self.assertEqual(self.files(), [name])

    def test_no_node_starts_from_an_interrupted_restore_and_only_the_same_archive_finishes_it(self):
        data = self.back_up()
        self.assertRaises(ZeroDivisionError, self.restore, data, lambda: 1 / 0)
        self.assertIn("interrupted", str(self.assertRaises(ConfigError, check_server, self.load(self.new).config)))
        self.assertRaises(PicoError, self.restore, archive_with())
        self.assertTrue(self.restore(data).is_done(RestoreOptions()))
        check_server(self.load(self.new).config)
