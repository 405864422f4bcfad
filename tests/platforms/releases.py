"""Derives further releases from the built archives, by changing only ``pico/__init__.py``."""

from __future__ import annotations

import gzip
import io
import re
import shutil
import subprocess
import tarfile
import threading
import zipfile
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from pathlib import Path

from dev.release.checksums import write_checksums
from pico import __version__
from tests.platforms.case import STANDALONE, PlatformTestCase
from tests.system.processes import ROOT, eventually
from tests.unit.node.fleet.releases import publish

LINUX = "pico-linux-amd64.tar.gz"
WINDOWS = "pico-windows-amd64.zip"

_CHANGED = re.compile(r"(.*/pico-packages/pico/)(__pycache__/)?__init__\..*")


def _source(version: str, code: str) -> bytes:
    return ((ROOT / "pico/__init__.py").read_text().replace(__version__, version) + code).encode()


@cache
def _unchanged_entries() -> tuple[bytes, str]:
    """Return the archive for Linux without that file and without its end, and the name of that file."""
    with tarfile.open(STANDALONE / LINUX) as built, tarfile.open(fileobj=(output := io.BytesIO()), mode="w") as archive:
        for entry in built:
            if found := _CHANGED.fullmatch(entry.name):
                name = f"{found[1]}__init__.py"
            else:
                archive.addfile(entry, built.extractfile(entry) if entry.isfile() else None)
        return gzip.compress(output.getvalue(), 1), name


def for_linux(version: str, code: str = "") -> dict[str, bytes]:
    """:param code: runs when the program starts."""
    (start, name), source = _unchanged_entries(), _source(version, code)
    entry = tarfile.TarInfo(name)
    entry.size = len(source)
    with tarfile.open(fileobj=(end := io.BytesIO()), mode="w:gz") as archive:
        archive.addfile(entry, io.BytesIO(source))
    return {LINUX: start + end.getvalue()}


def write_for_linux(folder: Path, version: str) -> None:
    """Write a release for ``install.sh``, which keeps the files of each version in a directory of their own."""
    folder.mkdir()
    subprocess.run(["tar", "-xzf", "-", "--ignore-zeros"], input=for_linux(version)[LINUX], cwd=folder, check=True)
    program = folder / "pico"
    runtime = next(program.glob("runtime-*")).rename(program / f"runtime-{version}")
    (program / "python").unlink()
    (program / "python").symlink_to(f"{runtime.name}/bin/python3")
    subprocess.run(["tar", "-cf", LINUX, "-I", "gzip -1", "--remove-files", "pico"], cwd=folder, check=True)
    shutil.copy(STANDALONE / "install.sh", folder)
    write_checksums(folder)


def for_windows(version: str) -> dict[str, bytes]:
    with (
        zipfile.ZipFile(STANDALONE / WINDOWS) as built,
        zipfile.ZipFile(output := io.BytesIO(), "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive,
    ):
        for name in built.namelist():
            if not (found := _CHANGED.fullmatch(name)):
                archive.writestr(name, built.read(name))
            elif not found[2]:
                archive.writestr(name, _source(version, ""))
    return {WINDOWS: output.getvalue()}


class Operator:
    """Starts a node that has releases, and updates its agents."""

    def __init__(self, test: PlatformTestCase, files: dict[str, bytes]) -> None:
        """:param files: the release of the built version."""
        self._test = test
        self.releases = test.testbed.directory / "releases"
        publish(self.releases, __version__, files)
        self.key = (self.releases / "key.pub").read_text().strip()
        test.start_node(**{"fleet.releases": self.releases, "fleet.release_bandwidth": 0})

    def begin(self, version: str, files: dict[str, bytes], *words: str) -> None:
        publish(self.releases, version, files)
        self._test.fleet("update", version, *words)

    def rollout(self, version: str) -> dict:
        return next(each for each in self._test.fleet("updates")["rollouts"] if each["version"] == version)

    def wait_for_version(self, name: str, version: str) -> None:
        eventually(lambda: self._test.fleet("show", name)["version"] == version, f"version {version}", interval=0.5)

    def go_back(self, name: str, version: str, former: str) -> None:
        self._test.fleet("update", version, "--back")
        eventually(lambda: self.rollout(version)["agents"] == {"updated": 1}, "going back", timeout=240, interval=1)
        self.wait_for_version(name, former)

    def update(self, name: str, version: str, files: dict[str, bytes]) -> None:
        def outcome() -> dict | None:
            rollout = self.rollout(version)
            return rollout if rollout["problems"] or rollout["agents"].get("updated") else None

        self.begin(version, files, name, "--settle=1s")
        self._test.assertEqual(eventually(outcome, "the update", timeout=240, interval=1)["problems"], [])
        self.wait_for_version(name, version)

    def losing_no_request(self, endpoint: str) -> AbstractContextManager[None]:
        node = self._test.node
        return losing_no_request(
            self._test, lambda: node.fetch("/echo", "POST", endpoint=endpoint, body=b"x" * 5000).status
        )


@contextmanager
def losing_no_request(test: PlatformTestCase, request: Callable[[], object], pause: float = 0.05) -> Iterator[None]:
    """Send requests from four clients, which never retry.

    :param request: sends one request, and returns its status, or else the reason for its failure.
    :param pause: seconds between the requests of a client.
    """
    is_done = threading.Event()

    def client() -> list[object]:
        statuses = []
        while not is_done.wait(pause):
            statuses.append(request())
        return statuses

    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(client) for _ in range(4)]
        try:
            yield
        finally:
            is_done.set()
    statuses = Counter(status for each in clients for status in each.result())
    print(f"responses during the change, by status: {dict(statuses)}")
    test.assertEqual(list(statuses), [200])
