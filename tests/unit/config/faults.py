"""Collects the errors of an invalid configuration."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from pico.config.faults import InvalidConfig
from pico.config.load import load


def faults_of(
    tree: type[msgspec.Struct],
    text: str | None = None,
    *,
    environment: Mapping[str, str] | None = None,
    flags: Mapping[str, str] | None = None,
    expand_env: bool = False,
) -> list[str]:
    try:
        load(tree, yaml_text=text, yaml_source="f", environment=environment, flags=flags, expand_env=expand_env)
    except InvalidConfig as error:
        return [str(fault) for fault in error.faults]
    return []
