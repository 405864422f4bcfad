"""A shortcut for ``pico health``, which containers run every few seconds.

Importing the command line and the settings takes ten times as long as starting Python. The shortcut therefore handles
the one frequent case without them: the arguments name a port of this machine, and the response is a success. In every
other case, the full command runs and reports the reason.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Sequence

_ARGUMENTS = re.compile(r"health\0(--ready\0)?--server\.url[=\0]http://(?:localhost|127\.0\.0\.1):([1-9][0-9]{0,4})")

#: The start of a successful response of a node or agent.
_SUCCESS = re.compile(rb'HTTP/1\.[01] 200 .*?\r\n\r\n\{\s*"status": ?"(?:ok|ready)"', re.DOTALL)

#: Seconds to wait. Together with the full command's timeout, this is less than the timeout of the image's health check.
TIMEOUT = 1.0

_MAX_RESPONSE = 4096


def parse_arguments(arguments: Sequence[str]) -> tuple[int, bool] | None:
    """Return the port and whether readiness is checked, or ``None`` if the shortcut does not apply."""
    found = _ARGUMENTS.fullmatch("\0".join(arguments))
    if found and int(found[2]) < 65536:
        return (int(found[2]), bool(found[1]))
    return None


def quick_health(arguments: Sequence[str]) -> str:
    """Return the output of a successful health check, or an empty string if the full command must run."""
    parsed = parse_arguments(arguments)
    if parsed is None:
        return ""
    port, ready = parsed
    path, output = ("/ready", "ready") if ready else ("/health", "healthy")
    try:
        with socket.socket() as connection:
            connection.settimeout(TIMEOUT)
            connection.connect(("127.0.0.1", port))
            connection.sendall(f"GET {path} HTTP/1.0\r\nHost: localhost:{port}\r\n\r\n".encode())
            with connection.makefile("rb") as response:
                return output if _SUCCESS.match(response.read(_MAX_RESPONSE)) else ""
    except OSError:
        return ""
