from __future__ import annotations

from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from pico.config import yaml
from pico.config.faults import Fault
from pico.config.file_reader import Listing, Scalar, Section
from pico.config.text import encode_secret
from pico.config.yaml import Variables, read


def read_all(text: str, environment: dict[str, str] | None = None) -> tuple[Section, list[str]]:
    """Read a document.

    :param environment: replace variables, by these.
    :return: it, and what is wrong with it.
    """
    faults: list[Fault] = []
    variables = Variables(text, environment) if environment is not None else None
    root = read(variables.text if variables else text, "f", faults, variables)
    return root, [str(fault) for fault in faults]


class ReadTests(SynchronousTestCase):
    def test_scalars_are_text_with_their_line(self) -> None:
        root, faults = read_all("a: NO\nb:\n  - 12:34\n  -\nc: {d: 'x\n  y'}\ne:\n")
        self.assertEqual(faults, [])
        self.assertEqual(
            root.items,
            {
                "a": (1, Scalar("NO", 1)),
                "b": (2, Listing([Scalar("12:34", 3), Scalar("", 4, True)], 3)),
                "c": (5, Section({"d": (5, Scalar("x y", 5))}, 5)),
                "e": (7, Scalar("", 7, True)),
            },
        )

    def test_tabs_and_odd_blanks_separate_like_spaces(self) -> None:
        expected, _ = read_all("a: 1\nb:\n  c: 2\n  d: [3, 4]\n")
        for text in (
            "a:\t1\t# comment\nb:\n  c: 2\t\n  d: [3,\t4]\t\n",
            "\ufeffa: 1\nb:\n\u00a0 c: 2\n \u00a0d:\u00a0[3, 4]\n",
        ):
            self.assertEqual(read_all(text), (expected, []), text)
        self.assertEqual(read_all("a:\n\t# comment\n\t\n  - b\n")[0].items["a"], (1, Listing([Scalar("b", 4)], 4)))

    def test_addresses_need_no_quotes(self) -> None:
        root, faults = read_all("a: [::1]:8000\nb: [[::1]:8003, ::1, fe80::1]\nc: {d: [fd00::]/8, e: :80, 'f':80}\n")
        self.assertEqual(faults, [])
        self.assertEqual(root.items["a"][1], Scalar("[::1]:8000", 1))
        self.assertEqual(root.items["b"][1], Listing([Scalar(each, 2) for each in ("[::1]:8003", "::1", "fe80::1")], 2))
        expected = {"d": "[fd00::]/8", "e": ":80", "f": "80"}
        self.assertEqual(root.items["c"][1], Section({key: (3, Scalar(each, 3)) for key, each in expected.items()}, 3))

    def test_anchors_are_replaced_and_merged(self) -> None:
        root, faults = read_all("a: &x {b: 1, c: 2}\nd: *x\ne:\n  <<: *x\n  c: 3\nf: {<<: [{b: 4}, *x]}\n")
        self.assertEqual(faults, [])
        self.assertEqual(root.items["d"][1], root.items["a"][1])
        self.assertEqual(root.items["e"][1], Section({"b": (1, Scalar("1", 1)), "c": (5, Scalar("3", 5))}, 4))
        self.assertEqual(root.items["f"][1], Section({"b": (6, Scalar("4", 6)), "c": (1, Scalar("2", 1))}, 6))

    def test_keys_that_are_not_text_are_in_base64(self) -> None:
        root, faults = read_all("a: !!binary //4Ba2V5\nb: !!binary |\n  //4B\n  a2V5\nc: !!binary x\n")
        self.assertEqual(faults, ["c: !!binary must be followed by base64 (f:5)"])
        for key in ("a", "b"):
            found = root.items[key][1]
            assert isinstance(found, Scalar)
            self.assertEqual(encode_secret(found.text), b"\xff\xfe\x01key")

    def test_copies_by_aliases_are_limited(self) -> None:
        self.patch(yaml, "MAX_NODES", 1000)
        text = "a: &a [x, x]\n" + "".join(f"{b}: &{b} [*{a}, *{a}]\n" for a, b in pairwise("abcdefghijklmnop"))
        (fault,) = read_all(text)[1]
        self.assertRegex(fault, r"^h\S*: its aliases make it too large")
        text = "a0: &a0 [x]\n" + "".join(f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 2000))
        (fault,) = read_all(text)[1]
        self.assertIn("its aliases make it too large", fault)

    def test_empty_documents(self) -> None:
        for text in ("", "# nothing\n", "---\n", "null", "---\n...\n"):
            self.assertEqual(read_all(text), (Section({}, 1), []), text)

    def test_invalid_yaml_and_unsupported_features_are_reported_with_their_line(self) -> None:
        for text, expected in [
            (
                "a: [",
                "invalid YAML: expected the node content, but found '<stream end>'; check that the bracket in line 1 "
                "is closed (f:1)",
            ),
            ("a: 1\nb: 'x\nc: 1\nd: 1\n", "invalid YAML: missing closing quote (f:2)"),
            ("a:\n\tb: 1", "invalid YAML: found character '\\t' that cannot start any token; indent with spaces (f:2)"),
            (
                "```yaml\na: 1\n```\n",
                "invalid YAML: found character '`' that cannot start any token; remove ``` lines, and put other values "
                "with ` in quotes (f:1)",
            ),
            ("s:\n  a: 1\n  b:30s\n  c: 1\n", "invalid YAML: write a space after b: (f:3)"),
            ("s:\n  b:30s\n  c: 1\n", "invalid YAML: write a space after b: (f:2)"),
            ("a: 1\nb\nc: 1\n", "invalid YAML: could not find expected ':'; write key: value, or - item (f:2)"),
            (
                "a: 1\nb: [c\nd: 1",
                "invalid YAML: expected ',' or ']', but got ':'; check that the bracket in line 2 is closed (f:3)",
            ),
            ("a: 1\nb: \x07", "invalid YAML: character U+0007 is not allowed (f:2)"),
            (
                "a: 1\nb: *x\n",
                "invalid YAML: found undefined alias 'x'; if it is a value that begins with *, "
                "put quotes around it (f:2)",
            ),
            (
                'a: "C:\\certs"\n',
                "invalid YAML: found unknown escape character 'c'; write paths with \\ without quotes (f:1)",
            ),
            ("a: 1\nb: &x [*x]\n", "b[0]: its aliases make it too large (f:2)"),
            ("a: 1\n<<: b\n", "<<: must be a section, such as *name (f:2)"),
            ("a: 1\nb: !!python/name:os.system 1\n", "tags such as !!str are not supported (f:2)"),
            ("a: 1\n---\nb: 1\n", "only one document per file is supported (f:2)"),
            ("a: 1\n---\n---\nb\n", "only one document per file is supported (f:3)"),
            *(
                (
                    f"a: 1\nb: {value}\n",
                    "invalid YAML: a value that begins with * is read as an alias; put quotes around it, as in "
                    "'*.example.com' (f:2)",
                )
                for value in ("[*.example.com]", "*")
            ),
            ("a: 1\nb: " + "[" * 5000, "nested too deeply (f:2)"),
            ("a: 1\nb: " + "{x: " * 5000, "nested too deeply (f:2)"),
            ("- a\n", "must contain keys and values, such as grace_period: 1m (f:1)"),
            ("\nword\n", "must contain keys and values, such as grace_period: 1m (f:2)"),
            ("a: 1\na: 2\n", "a: duplicate key; already set in line 1 (f:2)"),
            ("a:\n  b: 1\n  b: 2\n", "a.b: duplicate key; already set in line 2 (f:3)"),
            ("? [a, b]\n: 1\n", "keys must be plain text (f:1)"),
        ]:
            self.assertEqual(read_all(text)[1], [expected], text[:40])

    def test_a_final_document_marker_is_ignored(self) -> None:
        self.assertEqual(read_all("---\na: 1\n---\n# the end\n"), read_all("---\na: 1\n"))


class VariableTests(SynchronousTestCase):
    ENVIRONMENT = {"A": "x", "EMPTY": "", "WILD": "}: [\n'\"#", "LIST": "a,b"}

    def test_variables_are_expanded_anywhere_but_never_change_the_structure(self) -> None:
        for text, value in [
            ("a: ${A}", "x"),
            ("{a: ${A}}", "x"),
            ("{a: ${NONE:d}, b: 1}", "d"),
            ("a: -${A}-$$-${WILD}-", "-x-$-}: [\n'\"#-"),
            ("a: '${WILD}'", "}: [\n'\"#"),
            ('a: "${A}\\n"', "x\n"),
            ("a: ${NONE:http://h:80}", "http://h:80"),
            ("a: |\n  ${A}\n", "x\n"),
            ("${A}: y\na: z", "z"),
            ("a: $A-$A", "x-x"),
            ("a: $$A$$$A", "$A$x"),
            ("a: $ $. 5$", "$ $. 5$"),
        ]:
            root, faults = read_all(text, self.ENVIRONMENT)
            self.assertEqual(faults, [], text)
            found = root.items["a"][1]
            self.assertIsInstance(found, Scalar)
            self.assertEqual(getattr(found, "text", None), value, text)

    def test_empty_variable_means_the_default_unless_quoted(self) -> None:
        for text, empty in [("a: ${EMPTY}", True), ("a: ${NONE:}", True), ("a: '${EMPTY}'", False)]:
            root, _ = read_all(text, self.ENVIRONMENT)
            self.assertEqual(root.items["a"][1], Scalar("", 1, empty, unset=True), text)

    def test_unset_variable_is_a_fault_except_in_a_comment(self) -> None:
        text = "# ${NONE} $5\na:\n  b: ${NONE}\n  c: [x, '${ODD NAME}']\n  d: pa$NONE\n  e: pa$5\n  f: pa${A\n"
        self.assertEqual(
            read_all(text, self.ENVIRONMENT)[1],
            [
                "a.b: environment variable NONE is not set; set it, or write ${NONE:default} (f:3)",
                "a.c[1]: '${ODD NAME}' is not ${VARIABLE} or ${VARIABLE:default}; write $$ for a literal $ (f:4)",
                "a.d: environment variable NONE is not set; set it, or write $$ for a literal $ (f:5)",
                "a.e: '$5' is not ${VARIABLE} or ${VARIABLE:default}; write $$ for a literal $ (f:6)",
                "a.f: '${A' is not ${VARIABLE} or ${VARIABLE:default}; write $$ for a literal $ (f:7)",
            ],
        )

    def test_variables_are_not_expanded_by_default(self) -> None:
        root, faults = read_all("a: ${A}$$")
        self.assertEqual((root.items["a"][1], faults), (Scalar("${A}$$", 1), []))
