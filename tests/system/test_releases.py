"""The line that installs an agent, with real shells, curl and a private CA. The program in the release only records how
it was called; ``tests/platforms`` tries the line and updates with real programs.
"""

from __future__ import annotations

import io
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

from pico import __version__
from tests.system.case import pico
from tests.system.install_line import PROGRAM, LineTestCase
from tests.system.processes import ROOT
from tests.unit.node.fleet.releases import ARCHIVE

_TOOLS = (
    "sh base64 basename cat chmod curl cut diff grep gzip head ls mkdir mktemp mv rm rmdir sha256sum sync tail tar tr "
    "uname"
)


def _archive() -> bytes:
    files = {"pico": PROGRAM, "python": b"", "runtime-1/library": bytes(2_000_000)}
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w:gz", compresslevel=0) as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(f"pico/{name}")
            member.size, member.mode = len(content), 0o755
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


class LineTests(LineTestCase):
    def paste(self, line: str) -> subprocess.CompletedProcess[str]:
        environment = {"PATH": str(self.home / "bin"), "HOME": str(self.home)}
        return subprocess.run(["/bin/sh"], input=line, env=environment, capture_output=True, text=True, check=False)

    def test_line_installs_repairs_and_runs_nothing_else_and_its_agent_can_be_updated(self):
        self.serve({ARCHIVE: _archive(), "install.sh": (ROOT / "etc/standalone/install.sh").read_bytes()})
        (tools := self.home / "bin").mkdir()
        for name in _TOOLS.split():
            (tools / name).symlink_to(shutil.which(name))
        # An ordinary user without sudo installs into the home directory.
        (tools / "id").write_text("#!/bin/sh\necho 1000\n")
        (tools / "id").chmod(0o755)
        made, expected = self.invite()
        line, library = made["install"]["linux"], Path(self.home, "fleet/runtime-1/library")
        self.assertEqual((self.paste(line[:-20]).returncode, self.calls()), (2, []))
        self.assertEqual((self.paste(line).stderr, self.calls()), ("", expected))

        self.assertEqual(pico("join", made["invitation"], f"--connect.identity={self.home}/id.json").returncode, 0)
        library.write_bytes(b"damaged")
        # With sudo, nothing is downloaded or created before that command runs.
        record = 'ls "$TMPDIR" >>"$HOME/calls"; echo sudo >>"$HOME/calls"'
        (tools / "sudo").write_text(f'#!/bin/sh\n[ "$1" = -H ] || exit 0; {record}; shift 2; "$@"')
        (tools / "sudo").chmod(0o755)
        (self.home / "tmp").mkdir()
        self.assertEqual(
            (self.paste(f"export TMPDIR=$HOME/tmp; {line}").stderr, self.calls()), ("", ["sudo", *expected])
        )
        (tools / "sudo").unlink()
        self.assertEqual(library.stat().st_size, 2_000_000)
        self.assertRegex(self.operate("update", __version__, "plant").stdout, f"^{__version__}: 1 offline\n")
        self.assertIn(", paused", self.operate("update", __version__, "--pause").stdout)

        for name in (ARCHIVE, "install.sh"):
            (self.release / name).write_bytes((self.release / name).read_bytes().swapcase())
            done = self.paste(line)
            self.assertEqual((done.returncode, "checksum" in done.stderr, self.calls()), (1, True, []))
        self.assertNotIn(re.search(r"Bearer ([^']+)", line)[1], self.node.program.log)
