"""Lists the Python packages in the Debian package, in CycloneDX format. The image has the same versions."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Mapping
from pathlib import Path

from dev.release.contents import find_packages
from dev.release.steps import Interpreter, run


def write_bill_of_materials(package: Path, interpreter: Interpreter, path: Path) -> Mapping[str, str]:
    """Write the list for a Debian package, and return the versions of the libraries that the package bundles."""
    with tempfile.TemporaryDirectory(prefix="pico-bill-") as scratch:
        tools = interpreter.create_environment(Path(scratch, "tools"), "cyclonedx-bom >= 7")
        unpacked = Path(scratch, "package")
        environment = Path(scratch, "described")
        run("dpkg-deb", "--extract", package, unpacked)
        run(interpreter.path, "-m", "venv", "--without-pip", environment)
        (packages,) = unpacked.glob("opt/pico/lib/*/site-packages")
        versions = find_packages(packages)
        (empty,) = environment.glob("lib/*/site-packages")
        empty.rmdir()
        empty.symlink_to(packages)
        describe = ["environment", "--output-reproducible", str(environment)]
        bill = json.loads(run(tools / "cyclonedx-py", *describe, cwd=environment))
    # The tool takes the subject of the document only from a [project] table, which pyproject.toml does not have.
    (pico,) = (each for each in bill["components"] if each["name"] == "pico-proxy")
    bill["components"].remove(pico)
    bill["metadata"]["component"] = {**pico, "type": "application"}
    path.write_text(f"{json.dumps(bill, indent=2)}\n", encoding="utf-8")
    return versions
