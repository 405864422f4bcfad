"""Changing single settings in the text of a configuration file."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.errors import PicoError
from pico.maintenance.settings_file import with_setting, with_values_replaced


class SettingsFileTests(SynchronousTestCase):
    def test_only_the_named_setting_changes(self):
        for text, dotted, value, expected in [
            ("# top\n", "a", "1", "# top\na: 1\n"),
            ("a: 1  # why\n# next\nb: 2\n", "a", "x y", 'a: "x y"  # why\n# next\nb: 2\n'),
            ("a:\nb: 2\n", "a", "1", "a: 1\nb: 2\n"),
            (
                "a:\n    b: 1  # why\n\n# next\nc: 2\n",
                "a.d.e",
                ":80",
                'a:\n    b: 1  # why\n    d:\n      e: ":80"\n\n# next\nc: 2\n',
            ),
            ("a:\n- 1\n- 2\n# next\nb: 2\n", "a", ["x", "y"], "a: [x, y]\n# next\nb: 2\n"),
            ("a:\nb: 2\n", "a.c", "1", "a: {c: 1}\nb: 2\n"),
            ('{"a": {"b": 1}}', "a.c", "2", '{"a": {c: 2, "b": 1}}'),
            ("{}", "a.b", "null", '{a: {b: "null"}}'),
            ("a:\n  b: 1\n  c: |\n    text\nd: 2\n", "a.c", None, "a:\n  b: 1\nd: 2\n"),
            ('{"a": 1, "b": 2}', "a", None, '{"b": 2}'),
            ("a: 1\r\nb: 2\r\n", "a", None, "b: 2\r\n"),
            ("a: 1\n", "b.c", None, "a: 1\n"),
            ("a: [1, 2]  # why\nb: {}\n", "a", ["3"], "a: [3]  # why\nb: {}\n"),
            ("a: [1, 2]  # why\nb: {}\n", "b", None, "a: [1, 2]  # why\n"),
        ]:
            self.assertEqual(with_setting(text, dotted, value), expected)

    def test_change_that_would_affect_another_setting_is_refused(self):
        error = self.assertRaises(PicoError, with_setting, "a: &same {x: 1}\nb: *same\n", "b.x", "2")
        self.assertIn("cannot change b.x", str(error))

    def test_values_are_replaced_at_any_depth_but_keys_are_not(self):
        text = "old: &file old  # why\nlist:\n- {key: old}\n- *file\n"
        expected = "old: &file new  # why\nlist:\n- {key: new}\n- *file\n"
        self.assertEqual(with_values_replaced(text, lambda value: value.replace("old", "new")), expected)
