"""Lists all generated files."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from dev.generate import commands, metrics, providers, routes
from dev.generate.grafana.dashboards import DASHBOARDS
from dev.generate.grafana.model import as_json
from dev.generate.states import pages as machines
from pico.config.show import reference

ROOT: Final = Path(__file__).parents[2]


def generated_files() -> Mapping[Path, str]:
    """Generate all files.

    :return: texts by path, relative to the project's root.
    """
    metrics_page = Path("docs/metrics.md")
    admin_page = Path("docs/admin.md")
    return {
        Path("docs/configuration.md"): reference(),
        Path("docs/commands.md"): commands.page(),
        Path("docs/identity-providers.md"): providers.page(),
        metrics_page: metrics.page((ROOT / metrics_page).read_text(encoding="utf-8")),
        admin_page: routes.page((ROOT / admin_page).read_text(encoding="utf-8")),
        Path("dev/generate/states/machines.md"): machines.page(),
        **{Path("etc/grafana/dashboards", f"{each.name}.json"): as_json(each) for each in DASHBOARDS},
    }


def differing_files() -> Mapping[Path, str]:
    """Return the paths of outdated files."""
    return {
        path: text
        for path, text in generated_files().items()
        if not (ROOT / path).exists() or (ROOT / path).read_text(encoding="utf-8") != text
    }
