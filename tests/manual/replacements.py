"""Replaces the ports, directories and the server of a page with those available to a test."""

from __future__ import annotations

import re
from collections.abc import Mapping

import attrs

#: Ports on pages that tests must replace.
PORTS = (
    443,
    3000,
    4000,
    4040,
    5000,
    5300,
    5353,
    5432,
    *range(8000, 8005),
    *range(8010, 8014),
    6379,
    7000,
    8443,
    9090,
    16_379,
    50_051,
)

#: Ports on pages that tests use as they are, because the name of an endpoint determines which one it gets.
KEPT = range(20_000, 20_100)

#: System directories that pages write to.
ROOTS = ("etc", "opt", "run", "usr/local/bin", "var/log")

#: The server that agents on other machines connect to.
_SERVER = "pico.example.com"

_PORT = re.compile(rf"(?<![\w.])({'|'.join(map(str, PORTS))})(?![\w.]*\w)")
_ROOT = re.compile(rf"""(?:(?<=^)|(?<=[\s'"=:(<>]))/({"|".join(ROOTS)})(?=/|\b)""", re.MULTILINE)
#: A colon and a port, after a host or alone, but not the minutes of a time.
_ADDRESS = re.compile(r"(?:(?<!\d)|(?<=\.\d)):(\d{2,5})\b(?!:)")


@attrs.frozen
class Replacements:
    """Replacements for ports and directories.

    :ivar ports: replacements for :data:`PORTS`.
    :ivar root: the directory that replaces ``/``.
    """

    ports: Mapping[int, int]
    root: str

    def replace_in(self, text: str) -> str:
        """Replace ports, directories and the server in a text."""
        text = text.replace(f"pico login {_SERVER} ", f"pico login {_SERVER}:8001 ")  # the test's node has no port 443
        text = _PORT.sub(lambda found: str(self.ports[int(found[1])]), text)
        return _ROOT.sub(lambda found: f"{self.root}/{found[1]}", text).replace(_SERVER, "localhost")


def unknown_ports(text: str) -> set[str]:
    """Return the ports in a text that are neither in :data:`PORTS` nor in :data:`KEPT`, except for those of outgoing
    connections.
    """
    known = (*PORTS, *KEPT)
    return {found for found in _ADDRESS.findall(text) if int(found) not in known and int(found) < 32_768}
