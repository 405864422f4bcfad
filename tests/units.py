"""Lists the modules with unit tests, for trial: ``python -m tests.units``.

That is everything but system tests, long simulations, and tests that need other programs or a clean root.
"""

from __future__ import annotations

import sys
from pathlib import Path

_EXCLUDED = {
    "system",
    "compat",
    "containers",
    "interop",
    "simulation",
    "install",
    "kubernetes",
    "package",
    "platforms",
    "systemd",
}

#: Modules that need what Windows lacks: an MCP server as a child process, or a complete node.
_NEED_POSIX = {
    "tests.unit.agent.mcp.test_bridge",
    "tests.unit.agent.mcp.test_process",
    "tests.unit.agent.test_fleet",
    "tests.unit.agent.update.test_folders",
    "tests.unit.agent.update.test_launcher",
}


def units() -> list[str]:
    here = Path(__file__).parent
    return sorted(
        ".".join(("tests", *path.relative_to(here).with_suffix("").parts))
        for path in here.rglob("test_*.py")
        if path.relative_to(here).parts[0] not in _EXCLUDED
    )


def agent_units() -> list[str]:
    """Return the modules that test agents and the SDKs, which have to pass on Windows and macOS, too."""
    packages = tuple(f"tests.unit.{name}." for name in ("agent", "aio", "client", "dialing", "forwarder"))
    found = [name for name in units() if name.startswith(packages)]
    return [name for name in found if name not in _NEED_POSIX]


if __name__ == "__main__":
    print(*(agent_units() if sys.argv[1:] == ["agents"] else units()))
