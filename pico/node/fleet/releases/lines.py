"""Writes the lines that install the standalone program, join the fleet and start the service. Pure.

A line downloads the release's own script from a node, and runs it only if it has the checksum in the line. The script
checks ``release.json`` against the line, and the archive against ``release.json``. The whole line is one compound
command, so a paste that was cut off runs nothing. Only built-in commands get the invitation as an argument. The
line calls ``sudo`` before the download, so root never runs a file that another account could change.
"""

from __future__ import annotations

import hashlib
import re
import shlex
import ssl
from base64 import urlsafe_b64decode
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from pico.node.fleet.releases.store import Release
from pico.wire.fleet import INVITATION_PREFIX
from pico.wire.releases import RELEASES_PATH

_CURL: Final = ("-fsSg", "--retry", "5")

#: Makes ``"$@"`` the command that gives root's rights, or nothing if the user may not have them. Only sudo's message
#: tells that from a wrong password. ``sudo -nv`` needs no password to say so about a user who has no rule at all.
_SUDO: Final = (
    'set --; [ "$(id -u)" = 0 ] || ! command -v sudo >/dev/null || LC_ALL=C sudo -nv 2>&1 | grep -q "may not" || '
    "if e=$(LC_ALL=C sudo sh -c : 2>&1); "
    "then set -- sudo -H --preserve-env=https_proxy,HTTPS_PROXY,http_proxy,no_proxy,NO_PROXY; "
    'else echo "$e" >&2; echo "$e" | grep -qE "in the sudoers|not allowed to|afraid" || exit 1; fi'
)


@attrs.frozen
class LineContents:
    """What a line installs.

    :ivar url: the address of the nodes' port for agents.
    :ivar ca: the DER certificates of the nodes' private CAs.
    :ivar flags: the agent's settings, as flags.
    """

    release: Release
    url: str
    ca: Sequence[bytes]
    invitation: str = attrs.field(repr=False)
    ticket: str = attrs.field(repr=False)
    flags: Sequence[str]

    @property
    def _address(self) -> str:
        return f"{self.url.rstrip('/')}{RELEASES_PATH}{self.release.manifest.version}"

    @property
    def _checksum(self) -> str:
        return hashlib.sha256(self.release.data).hexdigest()

    @property
    def _pem_lines(self) -> list[str]:
        return "".join(map(ssl.DER_cert_to_PEM_cert, self.ca)).splitlines()

    def _script_checksum(self, script: str, system: str) -> str:
        """Return the checksum of a script; empty if the release lacks it, or has no program for the system."""
        files = self.release.manifest.files
        if script in files and any(system in name for name in files):
            return files[script].sha256
        return ""

    def _steps_for_cas(self) -> Iterator[str]:
        """Cut the certificates out of the invitation. With a second copy, a line would exceed the 4095 bytes that a
        terminal passes to a shell without line editing.
        """
        encoded = self.invitation.removeprefix(INVITATION_PREFIX)
        padding = "=" * (-len(encoded) % 4)
        decode = f'echo "${{i#{INVITATION_PREFIX}}}{padding}" | tr _- /+ | base64 -d >data'
        for number, der in enumerate(self.ca):
            end = urlsafe_b64decode(encoded + padding).index(der) + len(der)
            if number == 0:
                yield decode
            body = f"head -c {end} data | tail -c {len(der)} | base64"
            yield f"(echo -----BEGIN CERTIFICATE-----; {body}; echo -----END CERTIFICATE-----) >>ca.pem"

    def for_linux(self) -> str | None:
        if not (checksum := self._script_checksum("install.sh", "-linux-")):
            return None
        curl = ["curl", *_CURL, *(["--cacert", "ca.pem"] if self.ca else []), "-H", "@headers"]
        download = shlex.join([*curl, "-w", "%{http_code}", "-O", f"{self._address}/install.sh"])
        steps = [
            r'd=$(mktemp -d) && trap "rm -rf \"\$d\"" EXIT && trap "exit 1" HUP INT PIPE TERM && cd "$d"',
            'read -r h && read -r i && echo "$h" >headers',
            *self._steps_for_cas(),
            # Before 7.67, curl does not try again when the node is busy.
            f'until c=$({download}); do [ "$c" = 429 ] && [ $((n=n+1)) -lt 40 ] || exit 1; sleep 15; done',
            f'echo "{checksum}  install.sh" | sha256sum -c >/dev/null',
            'echo "$i" | ' + shlex.join(["sh", "install.sh", "--join", self._address, self._checksum]) + ' "$@"',
        ]
        secrets = shlex.join(["printf", r"%s\n", f"Authorization: Bearer {self.ticket}", self.invitation])
        return f'({_SUDO}; {secrets} | "$@" {shlex.join(["sh", "-c", " && ".join(steps), "sh", *self.flags])})'

    def for_windows(self) -> str | None:
        if not (checksum := self._script_checksum("install.ps1", "-windows-")):
            return None
        # Windows would insist on a revocation server, which a firewall may block and a private CA rarely has.
        trust = ",'--ssl-no-revoke'" + (",'--cacert',\"$d/ca.pem\"" if self.ca else "")
        steps = [
            f"[IO.File]::WriteAllText(\"$d/headers\", 'Authorization: Bearer {self.ticket}')",
            *([f'[IO.File]::WriteAllLines("$d/ca.pem", @({_quote(self._pem_lines)}))'] if self.ca else []),
            f'$c = {_quote([*_CURL, "-H"])},"@$d/headers"{trust}',
            f'curl.exe @c -o "$d/install.ps1" {_quote([f"{self._address}/install.ps1"])}',
            f"if ($LASTEXITCODE -or (Get-FileHash -LiteralPath \"$d/install.ps1\").Hash -ne '{checksum}') "
            "{ throw 'the download has failed, or has another checksum' }",
            f'& ([scriptblock]::Create([IO.File]::ReadAllText("$d/install.ps1"))) {_quote([self._address])} -Curl $c '
            f"-Checksum '{self._checksum}' -Invitation '{self.invitation}' -Agent {_quote(self.flags)}",
        ]
        scratch = "$d = [IO.Directory]::CreateDirectory([IO.Path]::GetTempPath() + [guid]::NewGuid()).FullName"
        tidy = "[IO.Directory]::Delete($d, $true)"
        return f"& {{ $ErrorActionPreference = 'Stop'; {scratch}; try {{ {'; '.join(steps)} }} finally {{ {tidy} }} }}"


def _quote(words: Iterable[str]) -> str:
    """Write a list of literal strings for PowerShell, to which typographic apostrophes are quotes too."""
    return ",".join("'" + re.sub("['\u2018-\u201b]", r"\g<0>\g<0>", word) + "'" for word in words)
