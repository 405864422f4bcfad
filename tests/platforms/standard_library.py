"""Finds the names of the standard library that Pico's source uses, and that another Python lacks.

A bundled Python is built for an old system, so it has fewer functions and constants than the developer's Python. Code
that looks for such a name with ``getattr`` fails silently, so those names count too.
"""

from __future__ import annotations

import ast
import json
import subprocess
import sys
from collections.abc import Iterator, Sequence

from tests.system.processes import ROOT

#: The names for which Pico has a substitute.
_SUBSTITUTED = {"os.memfd_create", "socket.TCP_NOTSENT_LOWAT"}

_FIND_MISSING = """
import json, pkgutil, sys

def is_missing(name):
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        return True

print(json.dumps([name for name in json.load(sys.stdin) if is_missing(name)]))
"""


def _names_in(tree: ast.Module) -> Iterator[str]:
    modules = [alias.name for node in ast.walk(tree) if isinstance(node, ast.Import) for alias in node.names]
    yield from modules
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) in modules:
            yield ast.unparse(node)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value.isidentifier():
            yield from (f"{module}.{node.value}" for module in modules)


def _missing(python: Sequence[object], names: Sequence[str]) -> set[str]:
    command = [*map(str, python), "-c", _FIND_MISSING]
    done = subprocess.run(command, input=json.dumps(names), capture_output=True, text=True, check=True)
    return set(json.loads(done.stdout))


def names_missing_in(python: Sequence[object]) -> set[str]:
    """Return the names that the Python of this command lacks, unless the tests' Python lacks them too."""
    used = {name for path in ROOT.glob("pico/**/*.py") for name in _names_in(ast.parse(path.read_bytes()))}
    standard = sorted(name for name in used if name.partition(".")[0] in sys.stdlib_module_names)
    return _missing(python, standard) - _missing([sys.executable], standard) - _SUBSTITUTED
