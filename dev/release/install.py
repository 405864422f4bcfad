"""Installs each file of a release as a user would, outside the source tree, and serves a request through it.

Run as a program, this module tries an image archive in the current network namespace, which must be a new one.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from dev.release.smoke import serve_request, smoke_test
from dev.release.steps import Interpreter, ReleaseError, in_new_network, run
from pico import __version__
from tests.containers.engine import Engine
from tests.containers.image import PICO_IMAGE
from tests.deploy.clean_root import Root
from tests.executables import tool
from tests.kubernetes.installation import Installation
from tests.kubernetes.local import LocalCluster
from tests.system.processes import ROOT


def try_python_package(package: Path, interpreter: Interpreter, *, compiled: bool) -> None:
    """Install a wheel or a source archive with pip, which chooses the latest versions of the dependencies."""
    with tempfile.TemporaryDirectory(prefix="pico-install-") as folder:
        pico = interpreter.create_environment(Path(folder), package) / "pico"
        _require_build(pico, compiled=compiled)
        smoke_test(pico)


def try_debian_package(package: Path, clean_root: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="pico-install-") as folder:
        root = Root.unpacked(clean_root, Path(folder) / "root")
        shutil.copy(package, root.inside("/tmp"))
        root.run(["dpkg", "--install", f"/tmp/{package.name}"])
        _require_build(*root.command(["pico"]), compiled=True)
        smoke_test(*root.command(["pico"]))


def try_standalone(archive: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="pico-install-") as folder:
        run("tar", "-xf", archive, cwd=Path(folder))
        _require_build(f"{folder}/pico/pico", compiled=True)
        smoke_test(f"{folder}/pico/pico")


def try_image(archive: Path) -> None:
    run(*in_new_network(sys.executable, "-m", "dev.release.install", archive), cwd=ROOT)


def try_charts(nodes_chart: Path, agents_chart: Path, image_archive: Path) -> None:
    """Install both charts in a new cluster, and wait until clients in the cluster get responses from a service."""
    with closing(LocalCluster(image_archive)) as cluster:
        cluster.start()
        installation = Installation(cluster, nodes_chart, agents_chart)
        try:
            installation.start()
        except AssertionError as error:
            raise ReleaseError(f"{error}\n{installation.describe()}") from None


def _serve_with_image(archive: str) -> None:
    with closing(Engine()) as engine:
        engine.start()
        engine.docker("load", f"--input={archive}")
        pico = [tool("docker", "docker.io"), f"--host={engine.host}", "run", "--rm", "--network=host", PICO_IMAGE]
        _require_build(*pico, compiled=True)
        serve_request(pico)


def _require_build(*pico: str | Path, compiled: bool) -> None:
    found = json.loads(run(*pico, "version", "--output=json", cwd=Path("/")))
    if (found["version"], found["compiled"]) != (__version__, compiled):
        raise ReleaseError(f"expected version {__version__} with compiled={compiled}, but 'pico version' says {found}")


if __name__ == "__main__":
    _serve_with_image(sys.argv[1])
