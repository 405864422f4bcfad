from __future__ import annotations

import errno
import io
import sys
from pathlib import Path

import yaml
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.agents.profile_file import ProfileFile, save
from tests.unit.base.faulty_disk import FaultyDisk
from tests.unit.cli.invoking import invoke

NEW = {"url": "example.com", "token": "new"}


class SaveTests(SynchronousTestCase):
    def test_first_profile(self) -> None:
        saved = "default:\n  connect:\n    url: example.com\n    token: new\n"
        self.assertEqual(save("", "default", {"connect": NEW}), saved)

    def test_failing_disk_does_not_make_the_file_look_empty(self) -> None:
        file = Path(self.mktemp()).absolute()
        file.write_text("home: {connect: {url: d}}\n")
        with FaultyDisk(self, file).failing(errno.EIO, 0, 2):
            profile = ProfileFile(str(file), "default")
        self.assertIn("home:", profile.with_sections({"connect": NEW}))

    def test_other_profiles_stay_as_they_are_written(self) -> None:
        text = (
            "# mine\ndefault:   # at work\n  connect: {url: a, token: b}\n\n  server: {url: c}\n"
            "# at home\nhome: {connect: {url: d}}  # slow\n"
        )
        saved = save(text, "default", {"connect": NEW, "forward": NEW})
        self.assertEqual(
            yaml.safe_load(saved),
            {
                "default": {"connect": NEW, "server": {"url": "c"}, "forward": NEW},
                "home": {"connect": {"url": "d"}},
            },
        )
        self.assertTrue(saved.startswith("# mine\ndefault:\n"))
        self.assertTrue(saved.endswith("# at home\nhome: {connect: {url: d}}  # slow\n"))
        self.assertTrue(save(text, "new", {"connect": NEW}).startswith(text + "\nnew:\n"))

    def test_settings_in_all_styles_are_kept(self) -> None:
        for text, wanted in (
            # The default profile needs no name.
            ("connect:\n  url: a\nserver: {url: c}\n", {"connect": NEW, "server": {"url": "c"}}),
            ("home: {connect: {url: a}}", {"home": {"connect": {"url": "a"}}, "default": {"connect": NEW}}),
            ('{"default": {"server": {"url": "c"}}}', {"default": {"server": {"url": "c"}, "connect": NEW}}),
            ("'default':\n  server: {url: c}\n", {"default": {"server": {"url": "c"}, "connect": NEW}}),
            ("default:\n", {"default": {"connect": NEW}}),
            # Only the token of the same address is replaced.
            (
                "connect: {url: example.com, token_file: x, tls: {root_cas: ca.pem}}",
                {"connect": {"tls": {"root_cas": "ca.pem"}, **NEW}},
            ),
            ("connect: {url: other.example, tls: {root_cas: ca.pem}}", {"connect": NEW}),
        ):
            self.assertEqual(yaml.safe_load(save(text, "default", {"connect": NEW})), wanted, text)

    def test_a_private_ca_replaces_pinned_keys_and_keeps_the_client_certificate(self) -> None:
        text = "connect: {url: example.com, tls: {cert: c.pem, pinned_keys: [x]}}"
        saved = save(text, "default", {"connect": {**NEW, "tls": {"root_cas": "/ca.pem"}}})
        self.assertEqual(yaml.safe_load(saved), {"connect": {**NEW, "tls": {"cert": "c.pem", "root_cas": "/ca.pem"}}})

    def test_files_without_profiles_are_refused(self) -> None:
        for text in ("a: [", "- a", "text", "default: text", "default: {connect: text}"):
            self.assertRaises(ValueError, save, text, "default", {"connect": NEW})

    def test_tls_settings_that_are_no_mapping_are_not_valid(self) -> None:
        section = {"url": "https://a", "tls": {"root_cas": "ca.pem"}}
        self.assertRaises(ValueError, save, "connect: {url: 'https://a', tls: text}", "default", {"connect": section})

    def test_only_the_default_profile_may_lack_its_name(self) -> None:
        path = Path(self.mktemp()).absolute()
        for text, name, former in [
            ("connect: {url: a}", "default", {"url": "a"}),
            ("connect: {url: a}", "work", {}),
            ("connect: {url: a}\nwork: {connect: {url: b}}", "work", {"url": "b"}),
            ("connect: {url: a}\ndefault: {connect: {url: b}}", "default", {"url": "b"}),
        ]:
            path.write_text(text)
            profile = ProfileFile(str(path), name)
            self.assertEqual(profile.sections["connect"], former)
            path.write_text(profile.with_sections({"connect": NEW}))
            self.assertEqual(ProfileFile(str(path), name).sections["connect"], NEW)

    def test_mistake_of_the_caller_is_not_blamed_on_the_file(self) -> None:
        self.assertRaises(AttributeError, save, "", "default", {"connect": None})


class LoginTests(SynchronousTestCase):
    def test_nothing_is_saved_if_the_file_or_the_address_is_not_valid(self) -> None:
        folder = Path(self.mktemp()).absolute()
        path = folder / "pico" / "profiles.yaml"
        path.parent.mkdir(parents=True)
        path.write_text("text")
        for address, problem in (("example.com", f"cannot use {path}: it has no profiles"), ("ftp://x", "'ftp://x'")):
            self.patch(sys, "stdin", io.TextIOWrapper(io.BytesIO()))
            outcome = invoke("login", address, environment={"XDG_CONFIG_HOME": str(folder)})
            self.assertEqual((outcome.status, outcome.stdout), (1, ""))
            self.assertIn(problem, outcome.stderr)
        self.assertEqual(path.read_text(), "text")
