"""Boots systemd in a clean root, with namespaces of its own. Needs root, and the kernel's unified control groups."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Self

from tests.deploy.clean_root import Root
from tests.system.processes import eventually

#: Makes a root file system the machine's own, and starts systemd as its first process. Credentials of services need
#: shared mounts.
_BOOT = """
mount --bind "$0" "$0" && cd "$0"
mount -t proc proc proc && mount -t sysfs -o ro sysfs sys && mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run && mount -t tmpfs tmpfs tmp && mount -t tmpfs -o mode=755 tmpfs dev
for name in null zero full random urandom tty; do touch dev/$name && mount --bind /dev/$name dev/$name; done
mkdir dev/shm dev/pts && mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts && ln -s pts/ptmx dev/ptmx
mkdir run/old && pivot_root . run/old && umount -l run/old && mount --make-rshared /
exec env -i container=pico-test PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd
"""

_NAMESPACES = ("mount", "pid", "net", "uts", "ipc", "cgroup")


class Machine:
    """A machine that runs systemd, with a network of its own. Use it as a context manager.

    :ivar root: its files, as they are before it boots.
    :ivar pid: its first process, once it has booted.
    """

    def __init__(self, base: Path, directory: Path, *, own_network: bool = True) -> None:
        """:param base: tar file of a system with systemd.
        :param directory: a new directory for its files.
        """
        self.root = Root.unpacked(base, directory)
        self.root.inside("/etc/hosts").write_text("127.0.0.1 localhost\n")
        self._namespaces = [name for name in _NAMESPACES if own_network or name != "net"]
        self._group = Path()
        self._hierarchy = ""
        self.pid = 0

    def __enter__(self) -> Self:
        # systemd manages the control group that it starts in.
        self._hierarchy = tempfile.mkdtemp()
        subprocess.run(["mount", "-t", "cgroup2", "cgroup2", self._hierarchy], check=True)
        self._group = Path(tempfile.mkdtemp(prefix="pico-test-", dir=self._hierarchy))
        self._group.chmod(0o755)  # The service managers of users create control groups below it.
        enter = (
            f"echo 0 > {self._group}/cgroup.procs; exec unshare {' '.join(f'--{each}' for each in self._namespaces)} "
        )
        command = ["bash", "-c", f'{enter} --fork --kill-child bash -ec "$0" "$1"', _BOOT, str(self.root.path)]
        self._program = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        eventually(self._find_init, "systemd to start")
        eventually(
            lambda: self.try_run("systemctl is-system-running").stdout in ("running\n", "degraded\n"), "the boot"
        )
        return self

    def __exit__(self, *_: object) -> None:
        self._program.kill()
        self._program.wait()
        groups = sorted(self._group.rglob("*/"), key=lambda path: len(path.parts), reverse=True)
        eventually(lambda: not (self._group / "cgroup.procs").read_text(), "the processes to end")
        for path in (*groups, self._group):
            eventually(lambda path=path: _removed(path), "the control groups to be empty")
        subprocess.run(["umount", self._hierarchy], check=True)
        shutil.rmtree(self._hierarchy)

    def try_run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a shell script as root."""
        return subprocess.run(self.command(script), capture_output=True, text=True, check=False)

    def run(self, script: str) -> str:
        """Run a shell script as root, and return its output.

        :raises StepFailed: its status is not 0.
        """
        return Root.checked(self.command(script))

    def command(self, script: str) -> list[str]:
        enter = ["nsenter", f"--target={self.pid}", *(f"--{name}" for name in self._namespaces), "--root", "--wd"]
        return [
            *enter,
            "env",
            "-i",
            "--chdir=/root",
            *(f"{name}={value}" for name, value in self.root.variables.items()),
            "bash",
            "-ec",
            script,
        ]

    @property
    def in_network(self) -> list[str]:
        """The words that run a program of this machine's host in the machine's network."""
        return ["nsenter", f"--target={self.pid}", "--net"]

    def _find_init(self) -> bool:
        children = Path(f"/proc/{self._program.pid}/task/{self._program.pid}/children").read_text().split()
        self.pid = int(children[0]) if children else 0
        return bool(children) and Path(f"/proc/{self.pid}/comm").read_text() == "systemd\n"


def _removed(path: Path) -> bool:
    try:
        path.rmdir()
    except FileNotFoundError:
        return True
    except OSError:
        return False
    return True
