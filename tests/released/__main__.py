"""Records the public surface of this version, and replaces its samples. It needs root and a new network namespace."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from pathlib import Path

from pico import __version__
from tests.released.recording import record_samples
from tests.released.samples import SAMPLES
from tests.released.surface import RECORD, extend_record


def main() -> None:
    if os.geteuid() != 0:
        sys.exit("recording needs root, because a node with a domain listens on port 443; run: sudo make record")
    target = SAMPLES / __version__
    with tempfile.TemporaryDirectory(prefix="pico-record-") as folder:
        record_samples(Path(folder))
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(folder, target, copy_function=shutil.copyfile)
    extend_record()
    print(f"recorded {RECORD} and {target}")


if __name__ == "__main__":
    main()
