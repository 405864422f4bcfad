"""Finds the tenants whose names differ only in case, such as ``Acme`` and ``acme``.

Hostnames ignore case, so ``db.Acme`` is read as the endpoint ``db`` of ``acme``. That is safe only while no tenant is
called ``Acme``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

#: Seconds for which the names are kept, because reading all of them takes long in a large fleet.
_LIFETIME: Final = 1.0


class Namesakes:
    """Contains each lower-case name that also belongs to a tenant with capital letters."""

    def __init__(self, tenants: Callable[[], Iterable[str]], now: Callable[[], float]) -> None:
        """:param tenants: returns the names of the tenants that this node knows."""
        self._tenants = tenants
        self._now = now
        self._names: set[str] = set()
        self._read = -inf

    def __contains__(self, name: object) -> bool:
        if self._now() >= self._read + _LIFETIME:
            self._names = {each.lower() for each in set(self._tenants()) if each != each.lower()}
            self._read = self._now()
        return name in self._names
