"""The flags that name a database."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.cli.nodes.local import read_database_flags
from pico.config.fleet import DatabaseAddress
from pico.errors import PicoError
from pico.maintenance.database_url import DatabaseChoice, check_url, files_in, with_files_copied


class DatabaseFlagTests(SynchronousTestCase):
    def test_url_needs_a_user_and_a_host_and_has_no_password(self):
        for url, advice in [
            ("postgresql://pico:[YOUR-PASSWORD]@db/pico", "--password-file"),
            ("postgresql://pico:a/b@c@db/pico", "--password-file"),
            ("postgresql://pico@db/pico?password=x", "--password-file"),
            ("postgresql://pico@[YOUR-HOST]/pico", "USER@HOST"),
            ("postgresql://db/pico", "USER@HOST"),
            ("postgresql://pico@/pico", "USER@HOST"),
            ("sqlite:///x", "USER@HOST"),
            ("postgresql://pico@db/100%", "percent-encoded"),
        ]:
            self.assertIn(advice, str(self.assertRaises(ValueError, check_url, url)), url)
        check_url("postgres://pico@[::1]:5432/pico?sslmode=require")

    def test_only_the_same_user_keeps_its_password(self):
        for current, url, password, expected in [
            ("a:old@db/x", "", "n@w", "a:n%40w@db/x"),
            ("a:old@db/x", "postgres://a@other/y", "", "a:old@other/y"),
            ("a:old@db/x", "postgres://b@db/x", "", "b@db/x"),
            ("a@db/x?password=old&sslmode=require", "", "new", "a:new@db/x?sslmode=require"),
            ("a@db/x?password=old", "postgres://a@db/x", "", "a:old@db/x"),
            ("db/x", "", "", "db/x"),
        ]:
            found = DatabaseChoice(url, password).applied_to(DatabaseAddress(url=f"postgres://{current}"))
            self.assertEqual(found.url, f"postgres://{expected}")

    def test_system_authorities_are_no_file(self):
        self.assertEqual(files_in("postgres://a@db/x?sslrootcert=system&sslkey=my%20key&sslmode=require"), ["my key"])

    def test_file_with_an_absolute_path_is_not_copied(self):
        url = "postgres://a@db/x?sslrootcert=/etc/ca.pem"
        self.assertEqual(with_files_copied(url, Path(self.mktemp())), url)

    def test_password_file_can_come_from_windows(self):
        file = Path(self.mktemp())
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            file.write_bytes("pässword \r\n".encode(encoding))
            self.assertEqual(read_database_flags("", str(file)).password, "pässword ")
        file.write_bytes("pässword".encode("cp1252"))
        self.assertRaises(PicoError, read_database_flags, "", str(file))
