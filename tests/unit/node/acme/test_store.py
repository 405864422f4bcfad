"""Tests for :mod:`pico.node.acme.store`."""

from __future__ import annotations

from pathlib import Path

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.state_files import Saver
from pico.errors import PicoError
from pico.node.acme.limits import Orders
from pico.node.acme.messages import CertificateFiles
from pico.node.acme.store import CertificateStore, read_issued
from tests.log_events import keep_log_events
from tests.unit.node.acme.certificates import issue


class StoreTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.store = CertificateStore(self.folder, Saver(Clock()))

    def test_saved_certificates_are_loaded_again(self) -> None:
        self.assertEqual(list(self.store.load()), [])
        issued = [issue("*.example.com"), issue("a.example.org")]
        for each in issued:
            self.store.save(each)
        self.assertEqual(sorted(self.store.load(), key=lambda each: each.name), issued)
        self.assertEqual({path.stat().st_mode & 0o777 for path in self.folder.iterdir()}, {0o600})
        self.store.remove("*.example.com")
        self.store.remove("unknown.example.com")
        self.assertEqual(list(self.store.load()), issued[1:])

    def test_files_that_cannot_be_used_are_logged(self) -> None:
        events = keep_log_events(self)
        self.folder.mkdir()
        (self.folder / "a.org.pem").write_text("broken")
        self.assertEqual(list(self.store.load()), [])
        (self.folder / "b.org.pem").mkdir()
        self.store.save(issue("b.org"))
        unusable, unwritten = events.messages("server")
        self.assertIn("a.org.pem: no certificate for a.org was received; the file is kept", unusable)
        self.assertRegex(
            unwritten, r"cannot write .*b\.org\.pem: .*; until that works, a restart makes this node order"
        )

    def test_former_orders_count_after_a_restart_unless_their_file_is_broken(self) -> None:
        events = keep_log_events(self)
        self.assertEqual(self.store.load_orders(), Orders())
        orders = Orders({"a.org": 1.5}, {"b.a.org": (2, 3.5, "refused")})
        self.store.save_orders(orders)
        self.assertEqual(self.store.load_orders(), orders)
        self.assertEqual(list(self.store.load()), [])
        (file,) = self.folder.iterdir()
        self.assertEqual(file.stat().st_mode & 0o777, 0o600)
        for content in (b"", b"\xff", b"[]", b'{"full_at": {"a.org": "soon"}}', file.read_bytes()[:-5]):
            file.write_bytes(content)
            self.assertEqual(self.store.load_orders(), Orders())
            self.assertIn("orders.json", events.messages("server")[-1])

    def test_certificate_with_a_damaged_key_or_chain_is_refused(self):
        good, other = issue("a.org"), issue("a.org")
        for chain, key, problem in (
            (good.chain, b"", "key"),
            (good.chain, other.key, "key"),
            (good.chain, good.key.replace(b"\n", b"\n!", 1), "key"),
            (good.chain + other.chain[:-300], good.key, "incomplete"),
        ):
            with self.assertRaisesRegex(PicoError, problem):
                read_issued("a.org", CertificateFiles(chain, key))

    def test_an_answer_without_certificate_is_refused(self) -> None:
        self.assertRaises(PicoError, read_issued, "a.org", CertificateFiles(b"", b""))
