"""Namespaces in which container engines and Kubernetes run without changing this machine. This needs root.

A sandbox has its own mounts, processes, hostname and cgroups, and it cannot write the kernel's global settings. Its
cgroups are children of this process's cgroups, whose limits therefore still apply. Ending the sandbox's first process
ends all of its processes, and removes its mounts and its network.
"""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import SkipTest

from tests.executables import tool
from tests.system.processes import eventually

#: The name server of a sandbox that :meth:`Sandbox.connect` has connected.
NAME_SERVER = "10.0.2.3"

#: The kubelet writes three settings of the whole machine, even from inside namespaces, so it gets copies of them.
_ISOLATE = """
[ -z "$NEW_HOST_NAME" ] || echo "$NEW_HOST_NAME" >/proc/sys/kernel/hostname
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
while IFS=: read -r _ kind _; do
  name=${kind#name=}; path=/sys/fs/cgroup/${name:-$UNIFIED}; mkdir -p $path
  case $kind in
    "") mount -t cgroup2 cgroup2 $path ;;
    name=*) mount -t cgroup -o none,$kind cgroup $path ;;
    *) mount -t cgroup -o $kind cgroup $path ;;
  esac
done </proc/self/cgroup
for path in /run /dev/shm; do mount -t tmpfs tmpfs $path; done
mount -t overlay overlay -o lowerdir=/etc,upperdir=$HOME/etc,workdir=$HOME/etc.work /etc
rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf
mount --bind $HOME/lib /var/lib
mount --bind $HOME/log /var/log
if [ -d /opt/containerd ]; then mount -t tmpfs tmpfs /opt/containerd; else mount --bind -o ro /opt /opt; fi
for path in /proc/sys/vm /proc/sys/kernel /proc/sys/fs /sys/module; do mount --bind -o ro $path $path; done
for name in vm/overcommit_memory kernel/panic kernel/panic_on_oops; do
  cat /proc/sys/$name >/run/${name#*/}; mount --bind /run/${name#*/} /proc/sys/$name
done
mount --make-rshared /
touch $HOME/ready
exec "$@"
"""


class Sandbox:
    """A set of namespaces in which commands can be run.

    :ivar directory: the home directory of the commands, which holds the logs and the sandbox's ``/var/lib``.
    :ivar environment: the whole environment of the commands.
    """

    def __init__(self, *, own_network: bool, processes: int = 4) -> None:
        """:param own_network: whether to create a network namespace, instead of sharing this process's.
        :param processes: on a busy machine, the sandbox gets as much CPU time as this many processes.
        """
        if os.geteuid() != 0:
            raise SkipTest("namespaces for containers need root")
        self._init = [tool("tini"), "--", "sleep", "infinity"]
        self._namespaces = ["--mount", "--pid", "--uts", "--ipc", "--cgroup", *(["--net"] if own_network else [])]
        # The path of a socket must be short.
        self.directory = Path(tempfile.mkdtemp(prefix="pico-sandbox-", dir="/tmp"))
        self.environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "HOME": str(self.directory)}
        self._cpu_shares = 1024 * processes
        self._cgroups: list[Path] = []
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._pid = 0
        for name in ("etc", "etc.work", "lib", "log"):
            (self.directory / name).mkdir()

    def start(self) -> None:
        self._make_cgroups()
        unshare = ["unshare", *self._namespaces, "--fork", "--kill-child", "--mount-proc"]
        unified = f"UNIFIED={'unified' if len(self._cgroups) > 1 else ''}"
        # An engine with another hostname would seem to be remote to an agent that shares its network.
        name = f"NEW_HOST_NAME={'sandbox' if '--net' in self._namespaces else ''}"
        self._spawn(
            "sandbox", self._in_cgroups(["env", unified, name, *unshare, "sh", "-ec", _ISOLATE, "sh", *self._init])
        )
        self.wait_for((self.directory / "ready").exists, "the sandbox to start")
        self._pid = int(self._run(["pgrep", "--parent", str(self._processes["sandbox"].pid)]))
        if "--net" in self._namespaces:
            self.run([tool("ip", "iproute2"), "link", "set", "lo", "up"])

    def connect(self) -> None:
        """Let a sandbox with its own network open connections to other machines, such as package indexes."""
        self._spawn(
            "slirp4netns", [tool("slirp4netns"), "--configure", "--disable-host-loopback", str(self._pid), "out"]
        )
        self.run(["sh", "-c", f"echo nameserver {NAME_SERVER} >/etc/resolv.conf"])
        self.wait_for(lambda: self.run([tool("ip", "iproute2"), "route", "show", "default"]), "a default route")

    def command(self, words: Sequence[str], directory: Path | None = None) -> list[str]:
        """Wrap a command so that it runs in the sandbox, by default in :attr:`directory`."""
        enter = ["nsenter", f"--target={self._pid}", *self._namespaces]
        return self._in_cgroups([*enter, "env", f"--chdir={directory or self.directory}", *words])

    def run(self, words: Sequence[str], data: bytes = b"", *, directory: Path | None = None) -> str:
        """Run a command in the sandbox, and return its output.

        :raises AssertionError: the command failed.
        """
        return output_of(self.command(words, directory), data, self.environment, shown=words)

    def spawn(self, name: str, words: Sequence[str]) -> None:
        """Start a program that runs until the sandbox is closed. Its output goes to the file ``NAME.log``."""
        self._spawn(name, self.command(words))

    def wait_for(self, condition: Callable[[], object], what: str, timeout: float = 180) -> None:
        """Wait until a condition holds, and fail early with the log of a program that has exited."""

        def exited() -> list[str]:
            return [name for name, process in self._processes.items() if process.poll() is not None]

        eventually(lambda: exited() or condition(), what, timeout=timeout, interval=0.2)
        for name in exited():
            raise AssertionError(f"{name} has exited:\n{(self.directory / f'{name}.log').read_text()[-3000:]}")

    def close(self) -> None:
        """End all processes of the sandbox, and remove everything that they have left."""
        for process in self._processes.values():
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        self._processes.clear()
        eventually(self._remove_cgroups, "the sandbox's processes to end", timeout=120, interval=0.2)
        shutil.rmtree(self.directory, ignore_errors=True)

    def _run(self, words: Sequence[str]) -> str:
        return output_of(words, b"", self.environment)

    def _spawn(self, name: str, command: Sequence[str]) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(
                command, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def _in_cgroups(self, words: Sequence[str]) -> list[str]:
        join = "".join(f"echo $$ >{shlex.quote(str(path))}/cgroup.procs; " for path in self._cgroups)
        return ["sh", "-ec", join + 'exec "$@"', "sh", *words]

    def _make_cgroups(self) -> None:
        lines = Path("/proc/self/cgroup").read_text().splitlines()
        for line in lines:
            _, kind, own = line.split(":", 2)
            hierarchy = kind.removeprefix("name=") or ("unified" if len(lines) > 1 else "")
            child = Path("/sys/fs/cgroup", hierarchy, own[1:], self.directory.name)
            child.mkdir()
            self._cgroups.append(child)
            for setting in ("cpuset.cpus", "cpuset.mems") if kind == "cpuset" else ():
                (child / setting).write_text((child.parent / setting).read_text())
            if kind in ("cpu", "cpu,cpuacct"):
                # On a busy machine, all processes of the sandbox would otherwise share the CPU time of one process.
                (child / "cpu.shares").write_text(str(self._cpu_shares))

    def _remove_cgroups(self) -> bool:
        for top in self._cgroups:
            for path, _, _ in os.walk(top, topdown=False):
                with suppress(OSError):
                    os.rmdir(path)
        return not any(path.exists() for path in self._cgroups)


@contextmanager
def closed_on_error(close: Callable[[], None]) -> Iterator[None]:
    """Call ``close`` if the block fails, so that a failed start leaves nothing behind."""
    try:
        yield
    except BaseException:
        close()
        raise


def output_of(command: Sequence[str], data: bytes, environment: Mapping[str, str], shown: Sequence[str] = ()) -> str:
    """Run a command, and return its standard output without surrounding white space.

    :param shown: the words that stand for the command in an error message.
    :raises AssertionError: the command failed.
    """
    done = subprocess.run(command, input=data, env=environment, capture_output=True, timeout=1800, check=False)
    if done.returncode:
        said = (done.stdout[-3000:] + done.stderr[-3000:]).decode(errors="replace")
        raise AssertionError(f"{shlex.join(shown or command)}: status {done.returncode}\n{said}")
    return done.stdout.decode().strip()
