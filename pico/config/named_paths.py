"""Finds the files and directories that a configuration names, so that a served folder can hide them.

They are found by the kind of each setting, so a new setting is covered without being listed here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from pico.config.fields import Leaf
from pico.config.keys import keys_of
from pico.config.kinds import Kind

#: The settings whose files are meant to be distributed. A client certificate is not, because its file may have the key.
_PUBLIC: Final = ("root_cas",)


def private_paths(section: msgspec.Struct) -> Iterator[str]:
    """Yield the private paths in a configuration or in one of its sections, including those in lists of sections.

    A configuration holds the content of a secret's file, but not its path; see :attr:`pico.config.load.Loaded.paths`.
    """
    keys = keys_of(type(section))
    for leaf in (*keys.leaves, *keys.lists.values()):
        if not leaf.secret:
            yield from private_paths_in(leaf, leaf.value_in(section))


def private_paths_in(leaf: Leaf, value: object) -> Iterator[str]:
    """Yield the private paths in the value of one setting."""
    is_private = leaf.setting.kind in (Kind.PATH, Kind.PATHS, Kind.DIRECTORY) and leaf.path[-1] not in _PUBLIC
    for item in value if isinstance(value, tuple) else (value,):
        if isinstance(item, msgspec.Struct):
            yield from private_paths(item)
        elif is_private and item:
            yield str(item)
