"""Recognizes names that are valid, but are probably meant as something else, and so would match nothing. Pure.

They are no errors, because a tenant can be called ``*``, and an endpoint or a host ``all``. Each function returns a
sentence for a warning, or an empty string.
"""

from __future__ import annotations

import re
from typing import Final

from pico.base.names import OWN_NAME
from pico.config.text import quoted

#: The words that people write for "no limit".
_EVERYTHING: Final = ("all", "any", "everything")


def doubt_tenant(name: str) -> str:
    if "*" in name or name.lower() in _EVERYTHING:
        return f"{quoted(name)} is not a pattern, and matches only a tenant with exactly that name"
    return ""


def doubt_endpoint(pattern: str) -> str:
    if pattern.lower() in _EVERYTHING:
        return f'{quoted(pattern)} matches only an endpoint with that name; for all endpoints, write "*"'
    if OWN_NAME in pattern:
        return f"{OWN_NAME} is not replaced here; write {quoted(pattern.replace(OWN_NAME, '*'))}"
    if re.search(r":[0-9]+\Z", pattern):
        return f"{quoted(pattern)} has a port, which is no part of an endpoint's name; remove it"
    return ""


def doubt_target(target: str) -> str:
    host = target.partition(":")[0]
    if host.lower() in _EVERYTHING:
        return f"{quoted(target)} allows only a host with the name {host}; write a network, such as 10.0.0.0/8"
    return ""
