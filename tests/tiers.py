"""Prints the modules of a group of tests, as arguments for trial: ``python -m tests.tiers GROUP``."""

from __future__ import annotations

import argparse
from importlib import import_module
from pathlib import Path

_TESTS = Path(__file__).parent

#: The folders that have a target of their own, because their tests need other programs, a clean root or much time.
_OWN_TARGET = (
    "compat",
    "containers",
    "install",
    "interop",
    "kubernetes",
    "package",
    "platforms",
    "simulation",
    "system",
    "systemd",
)

#: The packages whose tests run again with compiled modules, also in the slow tier.
_COMPILED = ("agent", "base", "dialing", "net", "node.cluster", "node.proxy", "node.upstream", "tunnel", "wire")

#: Modules that need what Windows lacks: an MCP server as a child process, or a complete node.
_NEED_POSIX = {
    "tests.slow.agent.test_fleet",
    "tests.slow.agent.update.test_launcher",
    "tests.unit.agent.mcp.test_bridge",
    "tests.unit.agent.mcp.test_process",
    "tests.unit.agent.test_fleet",
    "tests.unit.agent.update.test_folders",
}


def find_modules() -> dict[str, Path]:
    """Return the files of all test modules, by the names of the modules."""
    paths = sorted(_TESTS.rglob("test_*.py"))
    return {".".join(path.relative_to(_TESTS.parent).with_suffix("").parts): path for path in paths}


def import_modules_with(text: str) -> None:
    """Import the test modules that contain a text, such as a decorator that registers tests."""
    for name, path in find_modules().items():
        if text in path.read_text(encoding="utf-8"):
            import_module(name)


def slow_modules() -> list[str]:
    """Return the modules of ``make test-slow``, which runs whatever no other target runs."""
    return [name for name in find_modules() if name.split(".")[1] not in ("unit", *_OWN_TARGET)]


def repository_modules() -> list[str]:
    """Return the part of the slow tier that reads files of the source tree."""
    return [name for name in slow_modules() if not name.startswith("tests.slow.")]


def compiled_modules() -> list[str]:
    return _modules_for(*_COMPILED)


def agent_modules() -> list[str]:
    """Return the modules that test agents and the SDKs, which have to pass on Windows and macOS, too."""
    return [name for name in _modules_for("agent", "aio", "client", "dialing", "forwarder") if name not in _NEED_POSIX]


def _modules_for(*packages: str) -> list[str]:
    prefixes = tuple(f"tests.{tier}.{package}." for tier in ("unit", "slow") for package in packages)
    return [name for name in find_modules() if name.startswith(prefixes)]


if __name__ == "__main__":
    groups = {
        "slow": slow_modules,
        "repository": repository_modules,
        "compiled": compiled_modules,
        "agents": agent_modules,
    }
    parser = argparse.ArgumentParser(prog="python -m tests.tiers")
    parser.add_argument("group", choices=groups)
    print(*groups[parser.parse_args().group]())
