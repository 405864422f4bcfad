"""The table of facts that nodes remember, its files, and its keys in gossip."""

from __future__ import annotations

import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.node.cluster.fact_files import FORMER_FILE, make_fact_files
from pico.node.cluster.local_state import LocalState
from pico.node.cluster.published import read_key, read_period
from pico.node.facts import CATCH_ALL, FactKey, FactKind, Facts, Period
from tests.log_events import keep_log_events

NOW = 1_800_000_000
ENDED, PROTECTED = FactKind.ENDED_SESSION, FactKind.PROTECTED_ENDPOINT


class FactsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.now = NOW
        self.facts = Facts(lambda: self.now, max_facts=2)

    def test_fact_applies_to_its_kind_and_tenant_until_it_expires(self) -> None:
        self.facts.add(ENDED, "t", "a", NOW + 10.5)
        self.assertFalse(self.facts.applies(ENDED, "other", "a", 0))
        self.assertFalse(self.facts.applies(PROTECTED, "t", "a", 0))
        for self.now, applies in ((NOW + 10.5, True), (NOW + 11, False)):
            self.facts.expire()
            self.assertEqual(self.facts.applies(ENDED, "t", "a", 0), applies)

    def test_later_report_cannot_shorten_a_fact_and_is_not_observed(self) -> None:
        observed = []
        self.facts.changed.subscribe(observed.extend)
        key = FactKey(ENDED, "t", "a")
        for expires in (NOW + 20, NOW + 10, NOW + 20):
            self.facts.learn({key: Period(NOW, expires)})
        self.assertEqual((self.facts.get(key), observed), ((NOW, NOW + 20), [key]))

    def test_full_table_denies_older_sessions_of_its_own_tenant_only(self) -> None:
        self.facts.add(ENDED, "small", "kept", NOW + 100)
        for self.now, name in enumerate("abcde", NOW):
            self.facts.add(ENDED, "large", name, NOW + 100)
        self.assertEqual([key.name for key, _ in self.facts.items()], [CATCH_ALL, "kept", "d", "e"])
        for began, name in enumerate("abcde", NOW):
            self.assertTrue(self.facts.applies(ENDED, "large", name, began), name)
        self.assertFalse(self.facts.applies(ENDED, "large", "new", NOW + 3))
        self.assertFalse(self.facts.applies(ENDED, "small", "other", NOW))

    def test_folded_fact_that_is_reported_again_displaces_nothing(self) -> None:
        for self.now, name in enumerate("abc", NOW):
            self.facts.add(ENDED, "t", name, NOW + 100)
        self.assertEqual(self.facts.learn({FactKey(ENDED, "t", "a"): Period(NOW, NOW + 100)}), [])


class FileTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.directory = Path(self.mktemp())
        self.directory.mkdir()

    def start(self):
        """Return the facts of a new process, and a function that writes its files."""
        facts = Facts(lambda: NOW)
        files = make_fact_files(self.directory, facts, lambda: NOW)
        for file in files:
            file.load()
        return facts, lambda: [file.save() for file in files]

    def test_nothing_is_written_without_facts(self) -> None:
        self.start()[1]()
        self.assertEqual(list(self.directory.iterdir()), [])

    def test_processes_keep_each_others_facts(self) -> None:
        processes = {name: self.start() for name in "ab"}
        for name, (facts, write) in processes.items():
            facts.add(ENDED, "t", name, NOW + 5)
            write()
        self.assertEqual([key for key, _ in self.start()[0].items()], [(ENDED, "t", "b"), (ENDED, "t", "a")])

    def test_file_of_earlier_versions_is_read_and_kept_up_to_date(self) -> None:
        (self.directory / FORMER_FILE).write_text(json.dumps({"old": NOW + 5}))
        facts, write = self.start()
        self.assertTrue(facts.applies(ENDED, "any", "old", NOW))
        facts.add(ENDED, "t", "new", NOW + 6)
        write()
        self.assertEqual(json.loads((self.directory / FORMER_FILE).read_text()), {"old": NOW + 5, "new": NOW + 6})

    def test_damaged_file_denies_everything_that_it_may_have_named_also_after_another_restart(self) -> None:
        (self.directory / "facts").mkdir()
        (self.directory / "facts/ended-sessions.json").write_text('[["t", "a", 1')
        self.start()[1]()
        facts, _ = self.start()
        self.assertTrue(facts.applies(ENDED, "t", "a", NOW - 1))
        self.assertFalse(facts.applies(ENDED, "t", "new", NOW + 1))
        (warning,) = self.log.messages("cluster")
        self.assertIn("is damaged, so all visitors have to log in again", warning)

    def test_failure_to_write_is_logged_once_and_retried(self) -> None:
        (self.directory / "facts").write_text("not a directory")
        facts, write = self.start()
        facts.add(PROTECTED, "t", "e", NOW + 5)
        write()
        write()
        (warning,) = self.log.messages("server")
        self.assertIn("cannot write", warning)
        (self.directory / "facts").unlink()
        write()
        self.assertTrue(self.start()[0].applies(PROTECTED, "t", "e", NOW))


class GossipKeyTests(SynchronousTestCase):
    def published(self, key: FactKey) -> dict[bytes, bytes]:
        state = LocalState()
        state.set_fact(key, Period(5, 99))
        return dict(state.take_changes())

    def test_published_fact_is_read_once(self) -> None:
        for key in (FactKey(ENDED, "t", "a"), FactKey(ENDED, "", CATCH_ALL), FactKey(PROTECTED, "t" * 255, "e" * 255)):
            found = [(read_key(name), value) for name, value in self.published(key).items()]
            periods = [(each, read_period(each, value)) for each, value in found]
            self.assertEqual([each for each in periods if each[1]], [(key, (5, 99))])

    def test_ended_session_is_also_published_as_earlier_versions_read_it(self) -> None:
        for tenant in ("t", None):
            value = self.published(FactKey(ENDED, tenant, "a"))[b"-a"]
            self.assertEqual((value.isdigit(), int(value)), (True, 99))
