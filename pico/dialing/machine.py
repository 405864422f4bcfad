"""Describes this machine to the nodes, whose operators see the description in the list of their fleet."""

from __future__ import annotations

import platform
import socket
import sys
from collections.abc import Sequence
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Final
from urllib.parse import quote

#: The names that Go and container registries use for processors, which each operating system spells differently.
_PROCESSORS: Final = {"x86_64": "amd64", "aarch64": "arm64"}

_MAX_HOST: Final = 64


def host_name() -> str:
    """Return the name of this machine, as valid Unicode."""
    return socket.gethostname()[:_MAX_HOST].encode("utf-8", "replace").decode()


@cache
def system_name() -> str:
    """Return the operating system and the processor, such as ``linux-arm64``."""
    processor = platform.machine().lower()
    return quote(f"{'windows' if sys.platform == 'win32' else sys.platform}-{_PROCESSORS.get(processor, processor)}")


@cache
def boot_id() -> str:
    """Return a short text that all processes and containers on one running machine share, but a cloned disk does not.

    Only Linux has an ID for each boot. Elsewhere the machine's name has to do.
    """
    try:
        source = Path("/proc/sys/kernel/random/boot_id").read_bytes()
    except OSError:
        source = host_name().encode()
    return sha256(b"pico boot " + source).hexdigest()[:16]


def machine_lines() -> Sequence[bytes]:
    """Return the header lines that describe this machine in the request for a tunnel."""
    values = {"host": quote(host_name(), safe=""), "system": system_name(), "boot": boot_id()}
    return [f"x-pico-{name}: {value}".encode("ascii") for name, value in values.items() if value]
