"""Remembers across reloads and restarts which tokens a node has accepted, for ``pico keys retire``."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from pico.base.state_files import json_file
from pico.node.facts import NEVER
from pico.node.fleet.history.erasure import ERASED
from pico.node.fleet.model import full_name
from pico.node.server.key_history import read_history
from pico.node.server.part import Part
from pico.node.server.shared import Node

_FILE: Final = "used-tokens.json"

#: The maximum number of tokens in the file. Those without a tenant come first, and then those that last longest.
_MAX_STORED: Final = 1000

_CONSEQUENCE: Final = "'pico keys retire' may not name all tokens that are in use"


class _Token(NamedTuple):
    tenant: str
    name: str
    issued: float
    expires: float


class UsedTokens(Part):
    """Saves the names and the times of the tokens when the process is replaced or stops."""

    def __init__(self, node: Node) -> None:
        self._node = node
        config = node.config
        has_own_keys = config.state_dir and (config.domain or config.cluster.secret_keys)
        self._file = json_file(Path(config.state_dir) / _FILE, list[_Token]) if has_own_keys else None

    def issued_before(self, moment: float) -> list[str]:
        """Name the valid tokens that were issued before a time."""
        stored = None
        with suppress(OSError):
            stored = self._file.read() if self._file is not None else None
        ended = read_history(self._node.config.state_dir).ended
        tokens = self._valid([each for each in stored or () if each.issued >= ended])
        return sorted({full_name(each.tenant, each.name) for each in tokens if each.issued < int(moment)})

    def _valid(self, stored: Iterable[_Token]) -> list[_Token]:
        """Return the stored tokens and those of this process, unless they have expired or their tenant was erased."""
        node = self._node
        # The tokens of joined agents have no time of issue, and renew themselves.
        seen = (
            _Token(each.tenant, each.subject or each.id or "(no subject)", each.issued, each.expires or NEVER)
            for each in node.seen_tokens
            if each.issued is not None
        )
        now = node.time_of_day()
        return [
            each
            for each in {*stored, *seen}
            if each.expires > now and each.issued > node.removals.generation_of(each.tenant, ERASED)
        ]

    def save(self) -> None:
        def merge(stored: list[_Token] | None) -> list[_Token] | None:
            tokens = sorted(self._valid(stored or ()), key=lambda each: (bool(each.tenant), -each.expires, each))
            return tokens[:_MAX_STORED] if tokens or stored else None

        if self._file is not None:
            self._file.save(merge, _CONSEQUENCE)

    def drain(self) -> None:
        self.save()

    async def close(self) -> None:
        self.save()
