"""Checks of the source tree as a whole."""

from __future__ import annotations

import pkgutil
import re

from twisted.trial.unittest import SynchronousTestCase

import pico
from pico.config.agent import AgentConfig
from pico.config.load import load
from pico.config.server import ServerConfig
from tests.repository.source import ROOT


class ExampleTests(SynchronousTestCase):
    def test_example_of_a_node_holds_the_defaults(self) -> None:
        text = (ROOT / "etc" / "pico.yaml").read_text(encoding="utf-8")
        loaded = load(ServerConfig, yaml_text=text, yaml_source="etc/pico.yaml")
        self.assertEqual(loaded.config, ServerConfig())

    def test_example_of_an_agent_is_valid(self) -> None:
        text = (ROOT / "etc" / "agent.yaml").read_text(encoding="utf-8")
        loaded = load(AgentConfig, yaml_text=text, yaml_source="etc/agent.yaml")
        self.assertEqual([listener.endpoint_id for listener in loaded.config.listeners], ["my-endpoint"])


class TreeTests(SynchronousTestCase):
    def test_plugin_folder_is_no_package(self) -> None:
        self.assertEqual(list((ROOT / "twisted").rglob("__init__.py")), [])

    def test_version_is_valid(self) -> None:
        self.assertRegex(pico.__version__, r"^\d+\.\d+\.\d+(\.dev\d+|a\d+|b\d+|rc\d+)?$")

    def test_index_links_to_every_page(self) -> None:
        docs = ROOT / "docs"
        named = re.findall(r"\]\(([^)#:]+\.md)\)", (docs / "index.md").read_text(encoding="utf-8"))
        pages = {str(path.relative_to(docs)) for path in docs.rglob("*.md")}
        left_out = {page for page in pages - set(named) if not page.startswith(("states/", "_build/"))}
        self.assertEqual(left_out, {"index.md"})

    def test_names_in_docstrings_exist(self) -> None:
        for folder in ("pico", "dev", "tests"):
            for path in (ROOT / folder).rglob("*.py"):
                for name in re.findall(r":\w+:`~?((?:pico|dev|tests)\.[\w.]+)`", path.read_text(encoding="utf-8")):
                    try:
                        pkgutil.resolve_name(name)
                    except (ImportError, AttributeError):
                        self.fail(f"{path.relative_to(ROOT)}: there is no {name}")
