"""Commands of SSH clients that forward a port, with a token or a key."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import attrs

from tests.executables import tool
from tests.system.case import Testbed
from tests.system.processes import free_port


@attrs.frozen
class Command:
    """A command, and the environment that it needs."""

    words: Sequence[str]
    environment: Mapping[str, str] = attrs.Factory(dict)


class SSHFiles:
    """A key in the format of each client, and a program that answers prompts with a token.

    :ivar public: the line of the key for ``authorized_keys``.
    """

    def __init__(self, folder: Path, fingerprint: Callable[[], str] = lambda: "") -> None:
        """:param fingerprint: returns that of the server's key."""
        folder.mkdir()
        self.folder = folder
        self._fingerprint = fingerprint
        self.key = folder / "key"
        _run(tool("ssh-keygen", "openssh-client"), "-q", "-t", "ed25519", "-N", "", "-C", "ada@laptop", "-f", self.key)
        self.public = (folder / "key.pub").read_text().strip()
        # Written only once, because a running client cannot execute a file that is open for writing.
        self._askpass = folder / "answer"
        self._askpass.write_text('#!/bin/sh\necho "$TOKEN"\n')
        self._askpass.chmod(0o755)

    def openssh(self, port: int, forward: str, *more: str, token: str = "") -> Command:
        """``ssh``; by default without a terminal and a session."""
        options = {
            "ExitOnForwardFailure": "yes",
            "HostKeyAlias": "example.com",
            "IdentitiesOnly": "yes",
            "IdentityFile": "none" if token else str(self.key),
            "StrictHostKeyChecking": "accept-new",
            "UserKnownHostsFile": str(self.folder / "known_hosts"),
        }
        words = [tool("ssh", "openssh-client"), "-F", "none", "-p", str(port), "-R", forward]
        words += [f"-o{name}={value}" for name, value in options.items()]
        asks = {"SSH_ASKPASS": str(self._askpass), "SSH_ASKPASS_REQUIRE": "force", "TOKEN": token}
        return Command([*words, *(more or ["-N", "127.0.0.1"])], asks)

    def dropbear(self, port: int, forward: str, *, token: str = "") -> Command:
        key = self.folder / "dropbear"
        if not key.exists():
            _run(tool("dropbearconvert", "dropbear-bin"), "openssh", "dropbear", self.key, key)
        words = [tool("dbclient", "dropbear-bin"), "-y", "-y", "-N", "-p", str(port), "-R", forward]
        return Command(
            [*words, *([] if token else ["-i", str(key)]), "127.0.0.1"],
            {"DROPBEAR_PASSWORD": token, "HOME": str(self.folder)},
        )

    def plink(self, port: int, forward: str, *, token: str = "") -> Command:
        key = self.folder / "key.ppk"
        if not key.exists():
            _run(tool("puttygen", "putty-tools"), self.key, "-o", key)
        words = [tool("plink", "putty-tools"), "-batch", "-N", "-hostkey", self._fingerprint(), "-P", str(port)]
        login = ["-pw", token] if token else ["-i", str(key)]
        return Command([*words, "-R", forward, *login, "ada@127.0.0.1"], {"HOME": str(self.folder)})


def start_sshd(testbed: Testbed) -> tuple[int, str]:
    """Start OpenSSH's server, and return its port and the options with which ``ssh`` logs in as root."""
    keys, port = testbed.directory / "ssh", free_port()
    keys.mkdir(mode=0o700)
    Path("/run/sshd").mkdir(exist_ok=True)
    for name in ("host", "user"):
        _run(tool("ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", keys / name)
    (keys / "config").write_text(
        f"HostKey {keys}/host\nAuthorizedKeysFile {keys}/user.pub\nListenAddress 127.0.0.1:{port}\n"
        "PermitRootLogin yes\nStrictModes no\n"
    )
    server = testbed.start("sshd", [tool("sshd", "openssh-server"), "-D", "-e", "-f", f"{keys}/config"])
    server.wait_for_log("Server listening")
    return port, f"-q -F none -i {keys}/user -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no"


def _run(*command: str | Path) -> None:
    subprocess.run(list(map(str, command)), check=True, capture_output=True, env=os.environ, stdin=subprocess.DEVNULL)
