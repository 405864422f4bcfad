"""Changing single settings in the text of a configuration file."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.errors import PicoError
from pico.maintenance.settings_file import (
    content_of,
    with_setting,
    with_settings,
    with_values_replaced,
    with_variables_expanded,
)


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
            ("a:  # why\n  1\n", "a", "2", "a:  # why\n  2\n"),
            ("a: &x 1\nb:\n  c: *x  # why\n", "b.d", "2", "a: &x 1\nb:\n  c: *x  # why\n  d: 2\n"),
            ("a: 1\n", "b.c", None, "a: 1\n"),
            ("a: [1, 2]  # why\nb: {}\n", "a", ["3"], "a: [3]  # why\nb: {}\n"),
            ("a: [1, 2]  # why\nb: {}\n", "b", None, "a: [1, 2]  # why\n"),
        ]:
            self.assertEqual(with_setting(text, dotted, value), expected)

    def test_every_form_that_the_node_accepts_is_changed_in_place(self):
        for start, end in [
            ("b: 2\t# why\n", ""),
            ("\t\n", ""),
            ("b: [::]:443\n", ""),
            ("\ufeff# top\n---\n", "---\n"),
            ("b: !!binary /w==\n", "...\n"),
        ]:
            self.assertEqual(with_setting(f"{start}a: null\n{end}", "a.c", "1"), f"{start}a: {{c: 1}}\n{end}")
        self.assertEqual(with_setting("a:\r\n\u00a0\u00a0b: 1\r\n", "a.c", "2"), "a:\r\n  b: 1\r\n  c: 2\r\n")

    def test_change_that_an_alias_would_spread_writes_all_settings_out(self):
        for shared in ("*same", "{<<: *same}"):
            text = f"# top\na: &same {{x: 1, y: [{{z: ''}}], n: }}\nb: {shared}\n"
            rest = '  y:\n    - {z: ""}\n  n: null\n'
            self.assertEqual(with_setting(text, "a.x", None), f"# top\na:\n{rest}b:\n  x: 1\n{rest}")

    def test_variables_stay_and_a_new_value_is_none(self):
        changed = with_settings("a: {b: ${B:x}}  # $C\n", {"a.c": "$D"}, has_variables=True)
        self.assertIn("b: ${B:x}}  # $C\n", changed)
        self.assertEqual(content_of(with_variables_expanded(changed, {"B": "y: z"})), {"a": {"b": "y: z", "c": "$D"}})

    def test_any_value_is_read_back(self):
        for value in ("\udcff\udc80", "a\x7f\x85\u2028\n", "#", "~", "é 😀"):
            self.assertEqual(content_of(with_setting("", "a", value)), {"a": value})

    def test_invalid_file_is_an_error(self):
        self.assertRaises(PicoError, with_setting, "a: 1\na: 2\n", "b", "2")

    def test_values_are_replaced_at_any_depth_but_keys_are_not(self):
        text = "old: &file old  # why\nlist:\n- {key: old}\n- *file\n"
        expected = "old: &file new  # why\nlist:\n- {key: new}\n- *file\n"
        self.assertEqual(with_values_replaced(text, lambda value: value.replace("old", "new")), expected)
