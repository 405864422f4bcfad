"""Pico: a self-hosted, clustered tunnelling reverse proxy.

``docs/internals/architecture.md`` describes the packages. Each package's docstring says what it may import and
where to start reading.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pico.client.embedded import expose

__all__ = ["__version__", "expose"]

__version__ = "0.5.0"


def __getattr__(name: str) -> object:
    if name == "expose":
        return import_module("pico.client.embedded").expose
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
