"""A real PostgreSQL server with an empty database."""

from __future__ import annotations

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from unittest import SkipTest
from urllib.parse import quote

from tests.system.processes import DEADLINE, eventually, free_port

#: The password, which must not appear in any log or error.
PASSWORD = "a-password-of-the-database"


def _program(name: str) -> str:
    found = max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=None) or shutil.which(name)
    if found is None:
        raise SkipTest("PostgreSQL is not installed: apt-get install postgresql")
    return str(found)


class PostgreSQL:
    """A server for :meth:`~tests.system.case.Testbed.run`.

    :ivar url: the value for ``database.url``.
    """

    def __init__(self, host: str = "127.0.0.1", namespace: str = "") -> None:
        """:param host: the address to listen on. Its whole network may connect.
        :param namespace: the network namespace to run in.
        """
        self._host = host
        self._initdb, self._postgres, self._is_ready = map(_program, ("initdb", "postgres", "pg_isready"))
        self.port = free_port()
        self.url = f"postgresql://pico:{PASSWORD}@{host}:{self.port}/postgres"
        self.directory = Path(tempfile.mkdtemp(prefix="pico-postgres-"))
        self._process: subprocess.Popen[bytes] | None = None
        # The server refuses to run as root.
        user = pwd.getpwnam("nobody") if os.geteuid() == 0 else pwd.getpwuid(os.geteuid())
        os.chown(self.directory, user.pw_uid, -1)
        self._options = {"user": user.pw_uid, "cwd": self.directory, "stdout": subprocess.DEVNULL}
        self._enter: list[str] = []
        if namespace:
            self._enter = ["nsenter", f"--net=/run/netns/{namespace}", f"--setuid={self._options.pop('user')}"]

    def start(self) -> None:
        """Start the server, with the data that it had before."""
        if not (self.directory / "data").exists():
            (self.directory / "password").write_text(PASSWORD)
            (self.directory / "password").chmod(0o644)
            options = ["--username=pico", "--pwfile=password", "--auth=password", "--encoding=UTF8", "--no-locale"]
            subprocess.run([*self._enter, self._initdb, *options, "--no-sync", "data"], check=True, **self._options)
            with (self.directory / "data/pg_hba.conf").open("a") as rules:
                rules.write("host all all samenet password\n")
        options = ["-p", str(self.port), "-h", self._host, "-k", "", "-F", "-B", "16MB"]
        with (self.directory / "log").open("ab") as log:
            command = [*self._enter, self._postgres, "-D", "data", *options]
            self._process = subprocess.Popen(command, stderr=log, **self._options)
        address = [f"--host={self._host}", f"--port={self.port}"]
        ready = [*self._enter, self._is_ready, "--quiet", *address, "--username=pico"]
        eventually(lambda: subprocess.run(ready, check=False).returncode == 0, "PostgreSQL to accept connections")

    def stop(self) -> None:
        """End the server as a crash does."""
        if self._process is not None:
            self.thaw()
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait(DEADLINE)
            self._process = None

    def query(self, sql: str) -> list[str]:
        """Run a statement, and return the lines of its result."""
        command = [_program("psql"), "--no-align", "--tuples-only", f"--command={sql}", self.url]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()

    def change_password(self, password: str) -> None:
        self.query(f"ALTER USER pico PASSWORD '{password}'")
        self.url = f"postgresql://pico:{quote(password, safe='')}@{self._host}:{self.port}/postgres"
        (self.directory / "password").write_text(password)

    @property
    def flags(self) -> list[str]:
        """The flags that name the database and its present password."""
        url = f"postgresql://pico@{self._host}:{self.port}/postgres"
        return [f"--database={url}", f"--password-file={self.directory / 'password'}"]

    def dump(self) -> str:
        """Return SQL statements that create the tables with their rows."""
        command = [_program("pg_dump"), "--inserts", "--no-owner", self.url]
        lines = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines(keepends=True)
        return "".join(line for line in lines if line.strip() and not line.startswith(("--", "\\")))

    def load(self, path: Path) -> None:
        """Run the statements in a file."""
        command = [_program("psql"), "--quiet", "--set=ON_ERROR_STOP=1", f"--file={path}", self.url]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def freeze(self) -> None:
        """Suspend all processes of the server. Their sockets stay open, as if the machine hung."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        pid = self._process.pid
        os.kill(pid, number)
        for path in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError):
                if int(path.read_text().rpartition(")")[2].split()[1]) == pid:
                    os.kill(int(path.parent.name), number)

    def close(self) -> None:
        self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)
