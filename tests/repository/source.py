"""Pico's source as syntax trees, for the tests that check all of it."""

from __future__ import annotations

import ast
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "pico"


@cache
def syntax_nodes() -> Mapping[Path, Sequence[ast.AST]]:
    """Return all nodes of each module, beginning with the module itself."""
    return {
        path: list(ast.walk(ast.parse(path.read_text(encoding="utf-8"), str(path))))
        for path in sorted(SOURCE.rglob("*.py"))
    }
