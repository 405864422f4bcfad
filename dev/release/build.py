"""Builds the files of a release.

The source archive is built from the commit. The wheels, the Debian package and the charts are built from that archive,
which proves that it is complete. The image is built by ``make image`` in the clean tree.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from dev.release.contents import find_packages
from dev.release.standalone import PLATFORMS, build_all, read_versions
from dev.release.steps import Interpreter, ReleaseError, run
from pico import __version__
from tests.containers.image import build_image
from tests.deploy.clean_root import Root
from tests.system.processes import ROOT

#: The name and tag of the image, which the charts use by default.
IMAGE = f"pico:{__version__}"

_TOOLS = ("build", "cyclonedx-bom >= 7")

#: The variables with which this machine reaches package indexes.
_INDEX_VARIABLES = ("PIP_CERT", "PIP_INDEX_URL", "http_proxy", "https_proxy", "no_proxy")


class Builder:
    """Writes files to ``dist``. Call :meth:`source_archive` first.

    :ivar contents: for each built file that bundles libraries, by its name, the versions of those libraries.
    """

    def __init__(self, scratch: Path, dist: Path, interpreter: Interpreter) -> None:
        self.contents: dict[str, Mapping[str, str]] = {}
        self._scratch = scratch
        self._dist = dist
        self._interpreter = interpreter
        self._source = scratch / f"pico_proxy-{__version__}"
        self._tools = interpreter.create_environment(scratch / "tools", *_TOOLS)
        self._variables = {"SOURCE_DATE_EPOCH": run("git", "log", "-1", "--format=%ct", cwd=ROOT).strip()}

    def source_archive(self) -> Path:
        commit = self._scratch / "commit"
        run("git", "archive", "--prefix=commit/", f"--output={commit}.tar", "HEAD", cwd=ROOT)
        run("tar", "-xf", f"{commit}.tar", cwd=self._scratch)
        run(self._tools / "pyproject-build", "--sdist", f"--outdir={self._dist}", commit, variables=self._variables)
        archive = self._built(f"{self._source.name}.tar.gz")
        run("tar", "-xf", archive, cwd=self._scratch)
        return archive

    def charts(self, helm: str) -> list[Path]:
        """Return the chart of nodes and the chart of agents."""
        names = ("pico", "pico-agent")
        for name in names:
            run(helm, "package", f"--destination={self._dist}", self._source / "etc" / "helm" / name)
        return [self._built(f"{name}-{__version__}.tgz") for name in names]

    def wheels(self, interpreters: Sequence[Interpreter]) -> tuple[Path, dict[str, Path]]:
        """Return the wheel that is not compiled, and the compiled wheels by Python version."""
        paths = [each.path for each in interpreters]
        run(self._source / "etc" / "wheels" / "build", self._dist, *paths, variables=self._variables)
        compiled = {each.version: self._built(f"*-{each.tag}-{each.tag}-manylinux*.whl") for each in interpreters}
        return self._built("*-py3-none-any.whl"), compiled

    def debian_package(self, wheel: Path, clean_root: Path) -> Path:
        """Build the package in the clean root, so that it needs that system's Python and glibc, not this machine's."""
        root = Root.unpacked(clean_root, self._scratch / "debian")
        root.variables.update({name: os.environ[name] for name in _INDEX_VARIABLES if name in os.environ})
        root.variables.update(self._variables, PICO_WHEEL=f"/tmp/{wheel.name}")
        shutil.copy(wheel, root.inside("/tmp"))
        shutil.copytree(self._source, root.inside("/source"))
        package = root.run(["/source/etc/debian/build", "/dist"]).splitlines()[-1]
        return Path(shutil.copy(root.inside(package), self._dist))

    def standalone_programs(self) -> Path:
        """Build the archives for all platforms, and return the one that runs on this machine."""
        for archive in build_all(self._source, self._dist):
            self.contents[archive.name] = read_versions(archive)
        return self._built(PLATFORMS["linux-amd64"].archive)

    def bill_of_materials(self, package: Path) -> Path:
        """List the Python packages in the Debian package, in CycloneDX format. The image has the same versions."""
        unpacked = self._scratch / "package"
        environment = self._scratch / "described"
        run("dpkg-deb", "--extract", package, unpacked)
        run(self._interpreter.path, "-m", "venv", "--without-pip", environment)
        (packages,) = unpacked.glob("opt/pico/lib/*/site-packages")
        self.contents[package.name] = find_packages(packages)
        (empty,) = environment.glob("lib/*/site-packages")
        empty.rmdir()
        empty.symlink_to(packages)
        describe = ["environment", "--output-reproducible", str(environment)]
        bill = json.loads(run(self._tools / "cyclonedx-py", *describe, cwd=environment))
        # The tool takes the subject of the document only from a [project] table, which pyproject.toml does not have.
        (pico,) = (each for each in bill["components"] if each["name"] == "pico-proxy")
        bill["components"].remove(pico)
        bill["metadata"]["component"] = {**pico, "type": "application"}
        path = self._dist / f"pico-{__version__}.cdx.json"
        path.write_text(f"{json.dumps(bill, indent=2)}\n", encoding="utf-8")
        return path

    def image(self, base_root: Path | None) -> Path:
        """:param base_root: the substitute for the base image. It contains this machine's settings for package indexes,
        so the name of the archive warns against publishing it.
        """
        architecture = run("dpkg", "--print-architecture").strip()
        warning = "" if base_root is None else "-do-not-publish"
        path = self._dist / f"pico-image-{__version__}-{architecture}{warning}.tar"
        build_image(path, name=IMAGE, base_root=base_root)
        path.chmod(0o644)
        return path

    def _built(self, pattern: str) -> Path:
        found = list(self._dist.glob(pattern))
        if len(found) != 1:
            raise ReleaseError(f"expected one file {pattern} in {self._dist}, but found {len(found)}")
        return found[0]
