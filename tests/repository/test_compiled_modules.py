"""Finds mistakes that would otherwise show only in a compiled build."""

from __future__ import annotations

import ast
import re
from configparser import RawConfigParser
from importlib.metadata import packages_distributions

from packaging.utils import canonicalize_name
from twisted.trial.unittest import SynchronousTestCase

from tests.repository.source import ROOT, syntax_nodes


class CompiledModulesTests(SynchronousTestCase):
    def setUp(self) -> None:
        setup = ast.parse((ROOT / "setup.py").read_text(encoding="utf-8"))
        (patterns,) = (
            ast.literal_eval(node.value)
            for node in setup.body
            if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "COMPILED"
        )
        self.paths = {pattern: set((ROOT / "pico").glob(pattern)) for pattern in patterns}

    def test_every_entry_matches_a_file(self) -> None:
        self.assertEqual([pattern for pattern, paths in self.paths.items() if not paths], [])

    def test_uncompiled_classes_inherit_from_compiled_ones_only_if_these_allow_it(self) -> None:
        compiled = set().union(*self.paths.values())
        modules = syntax_nodes()
        # Of decorated classes, those with mypyc_attr allow it, and the others are not native.
        final = {
            (".".join(path.relative_to(ROOT).with_suffix("").parts), node.name)
            for path in compiled
            for node in modules[path]
            if isinstance(node, ast.ClassDef) and not node.decorator_list
        }
        wrong = []
        for path in modules.keys() - compiled:
            nodes = modules[path]
            imported = {
                alias.name: (node.module, alias.name)
                for node in nodes
                if isinstance(node, ast.ImportFrom)
                for alias in node.names
            }
            wrong += [
                f"{path}:{node.lineno}: {node.name}"
                for node in nodes
                if isinstance(node, ast.ClassDef)
                and any(imported.get(ast.unparse(base).partition("[")[0]) in final for base in node.bases)
            ]
        self.assertEqual(wrong, [])

    def test_types_can_be_checked_without_the_packages_of_extras(self) -> None:
        """Images and wheels are compiled where only the packages that Pico needs are installed."""
        config = RawConfigParser()
        config.read(ROOT / "setup.cfg")
        needed = {
            canonicalize_name(name) for name in re.findall(r"(?m)^[\w.-]+", config["options"]["install_requires"])
        }
        needed |= {"pico-proxy", "mypy-extensions"}  # the latter comes with mypy
        optional = {name for section in config if section.startswith("mypy-") for name in section[5:].split(",")}
        missing = set()
        distributions = packages_distributions()
        for nodes in syntax_nodes().values():
            for node in nodes:
                if isinstance(node, ast.ImportFrom):
                    name = (node.module or "").partition(".")[0]
                    owners = {canonicalize_name(owner) for owner in distributions.get(name, ())}
                    if owners and not owners & needed and f"{name}.*" not in optional:
                        missing.add(name)
        self.assertEqual(missing, set())
