"""Builds Pico's image with ``make image`` in an engine of its own: ``python -m tests.containers.image ARCHIVE``.

With ``--base-root``, nothing is pulled from a registry: a Debian system with Python stands in for the Dockerfile's base
image. It trusts the certificate authorities of this machine, so an image that is built on it is only for tests.
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import sys
import tarfile
from contextlib import closing
from io import BytesIO
from pathlib import Path
from unittest import SkipTest

from pico import __version__
from tests.containers.engine import Engine
from tests.system.processes import ROOT

#: The name and tag of the image of a release, which the charts use by default.
PICO_IMAGE = f"pico:{__version__}"

_AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"

#: The variables and files with which this machine reaches package indexes.
_INDEX_VARIABLES = ("PIP_INDEX_URL", "http_proxy", "https_proxy", "no_proxy")
_INDEX_FILES = (_AUTHORITIES, "/etc/pip.conf")


def build_image(archive: Path, *, name: str = PICO_IMAGE, compiled: bool = True, base_root: Path | None = None) -> None:
    """Build the image, and save it as ``docker save`` does.

    :param base_root: a tar archive of a Debian system with Python, to use instead of pulling the base image.
    """
    with closing(Engine(online=True)) as engine:
        engine.start()
        if base_root is not None:
            _import_base(engine, base_root)
        engine.sandbox.run(["make", "image", f"IMAGE={name}", f"PICO_COMPILE={compiled:d}"], directory=ROOT)
        engine.docker("save", f"--output={archive.absolute()}", name)


def image_archive() -> Path:
    """Return the archive of the image under test, which the Makefile names in the variable ``IMAGE_ARCHIVE``."""
    if not os.environ.get("IMAGE_ARCHIVE"):
        raise SkipTest("IMAGE_ARCHIVE does not name an image: run make test-containers or make test-kubernetes")
    return Path(os.environ["IMAGE_ARCHIVE"])


def _import_base(engine: Engine, base_root: Path) -> None:
    (name,) = re.findall(r"^ARG BASE=(\S+)$", (ROOT / "Dockerfile").read_text(encoding="utf-8"), re.MULTILINE)
    root, borrowed = BytesIO(), [path for path in _INDEX_FILES if os.path.exists(path)]
    with tarfile.open(base_root) as source, tarfile.open(fileobj=root, mode="w", dereference=True) as target:
        for entry in source:
            if os.path.join("/", os.path.normpath(entry.name)) not in borrowed:
                target.addfile(entry, source.extractfile(entry) if entry.isfile() else None)
        for path in borrowed:
            target.add(path)
    variables = {
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "LANG": "C.UTF-8",
        "PIP_CERT": _AUTHORITIES,
        **{each: os.environ[each] for each in _INDEX_VARIABLES if each in os.environ},
    }
    engine.import_image(name, *(f'ENV {each}="{value}"' for each, value in variables.items()), root=root.getvalue())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("archive", type=Path, help="the file to write")
    parser.add_argument("--name", default=PICO_IMAGE, help="the name and tag of the image")
    parser.add_argument("--plain", action="store_true", help="do not compile Pico's modules")
    parser.add_argument("--base-root", type=Path, help="a tar archive of a Debian system with Python")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        build_image(given.archive, name=given.name, compiled=not given.plain, base_root=given.base_root)
    except (SkipTest, AssertionError) as error:
        sys.exit(f"cannot build the image: {error}")


if __name__ == "__main__":
    main()
