"""Imports in advance every module that a running node may need, because an upgrade replaces the installed files."""

from __future__ import annotations

import pkgutil
import sys
from importlib import import_module

#: The packages that a reload, or a client that chooses HTTP/2, can make a node use.
_PACKAGES = ("pico.access", "pico.base", "pico.config", "pico.net", "pico.node", "pico.tunnel", "pico.wire")

#: SSH takes long to import, and turning it on needs a new process anyway.
_SSH = ("pico.node.ssh", "pico.node.server.ssh")

#: These modules are skipped: they need optional packages or Windows. SSH tunnels never run WSGI or ASGI applications.
_NEVER = ("pico.agent.apps", "pico.base.windows_files")


def import_all() -> None:
    """Import the modules that a node otherwise imports on first use. Call this once the node is assembled."""
    if sys.platform == "linux":  # Some of the modules exist only for Linux.
        has_ssh = _SSH[0] in sys.modules
        for package in (*_PACKAGES, "pico.agent", "pico.dialing") if has_ssh else _PACKAGES:
            _import_tree(package, _NEVER if has_ssh else _NEVER + _SSH)


def _import_tree(name: str, skipped: tuple[str, ...]) -> None:
    if name not in skipped:
        for module in pkgutil.iter_modules(getattr(import_module(name), "__path__", ()), f"{name}."):
            _import_tree(module.name, skipped)
