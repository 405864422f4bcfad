"""The Dockerfile agrees with the files that it uses. :mod:`tests.containers` builds and runs the image."""

from __future__ import annotations

import re
from configparser import RawConfigParser
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.forward import ForwardConfig
from pico.config.load import load
from pico.config.server import ServerConfig

ROOT = Path(__file__).parents[2]
LOCKED = ROOT / "etc" / "docker"

#: The Dockerfile, with each instruction on one line.
_TEXT = (ROOT / "Dockerfile").read_text(encoding="utf-8").replace("\\\n", "")

_COPIED = [name for names in re.findall(r"^COPY (?!--)(.*) \S+$", _TEXT, re.MULTILINE) for name in names.split()]


class DockerfileTests(SynchronousTestCase):
    def test_copied_files_exist_and_are_sent_to_the_builder(self) -> None:
        ignore = (ROOT / ".dockerignore").read_text(encoding="utf-8").splitlines()
        sent = tuple(f"{line[1:]}/" for line in ignore if line.startswith("!"))
        self.assertIn("pico", _COPIED)
        for name in _COPIED:
            self.assertTrue((ROOT / name).exists(), name)
            self.assertTrue(f"{name}/".startswith(sent), name)

    def test_files_named_in_setup_cfg_are_copied(self) -> None:
        setup = (ROOT / "setup.cfg").read_text(encoding="utf-8")
        for key in ("long_description = file:", "license_files ="):
            self.assertIn(re.findall(rf"^{key}\s*(\S+)", setup, re.MULTILINE)[0], _COPIED)

    def test_every_package_has_a_version_and_hashes(self) -> None:
        commands = re.findall(r"pip (?:install|wheel)[^&\n]*", _TEXT)
        self.assertTrue(commands)
        for command in commands:
            self.assertRegex(command, "--require-hashes|--no-index|--no-deps --no-build-isolation")

    def test_no_program_warns_about_the_variables_of_the_image(self) -> None:
        variables = dict(re.findall(r"(PICO_\w+)=(\S+)", " ".join(re.findall("^ENV .*", _TEXT, re.MULTILINE))))
        self.assertIn("PICO_WORKERS", variables)
        for tree in (ServerConfig, AgentConfig, ForwardConfig):
            self.assertEqual(load(tree, environment=variables).warnings, [])

    def test_lock_files_cover_setup_cfg(self) -> None:
        runtime, build = (_locked(name) for name in ("requirements.txt", "build-requirements.txt"))
        setup = RawConfigParser()
        setup.read(ROOT / "setup.cfg", encoding="utf-8")
        windows = (ROOT / "etc/standalone/windows-requirements.txt").read_text(encoding="utf-8")
        for line in setup["options"]["install_requires"].strip().splitlines():
            name = re.split(r"[\[ >]", line)[0]
            self.assertIn(f"\n{_normal(name)}==", f"\n{windows}")
            self.assertEqual(_normal(name) in runtime, "win32" not in line, name)
        self.assertLessEqual({"psycopg", "psycopg-binary"}, runtime.keys())
        for name in ("mypy", "mypy-zope", "setuptools", "wheel"):
            self.assertIn(name, build)
        self.assertEqual(
            {name: build[name] for name in build.keys() & runtime.keys() if build[name] != runtime[name]}, {}
        )


def _locked(name: str) -> dict[str, str]:
    text = (LOCKED / name).read_text(encoding="utf-8")
    entries = re.split(r"\n(?=[A-Za-z])", text)
    found: dict[str, str] = {}
    for entry in entries:
        match = re.match(r"([A-Za-z0-9._-]+)(?:\[[a-z,]+\])?==(\S+)", entry)
        if match is not None:
            assert "--hash=sha256:" in entry, entry
            found[_normal(match[1])] = match[2]
    return found


def _normal(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()
