"""Reads the headers in which a browser names the web page that caused a request: Origin and Sec-Fetch-Site.

The checks against cross-site requests build on this module. Each check has its own policy, because each protects
something different: ``pico.access.gate_responses`` the cookies of an endpoint, ``pico.node.admin.sessions`` the
dashboard, and ``pico.agent.mcp.rules`` an MCP server. The inspector accepts only its exact origin and parses nothing.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

import attrs

#: Values of Sec-Fetch-Site for a request that a page of another origin has caused.
OTHER_ORIGIN: Final = (b"same-site", b"cross-site")

#: Values of Sec-Fetch-Site for a request that a page of the same origin, or the user, has caused.
SAME_ORIGIN: Final = (b"same-origin", b"none")


@attrs.frozen
class Origin:
    """The parts of an origin, in lower case. A part that is missing is empty, as all parts of ``null`` are.

    :ivar host: the hostname or IP address, without brackets or port.
    :ivar authority: the host and port, in the form of a Host header.
    """

    scheme: str = ""
    host: str = ""
    authority: str = ""


def parse_origin(text: str) -> Origin | None:
    """Parse the value of an Origin header, or the beginning of a URL. Return ``None`` if the text is malformed."""
    try:
        parts = urlsplit(text)
        return Origin(parts.scheme, parts.hostname or "", parts.netloc.lower())
    except ValueError:
        return None
