"""Reads the paths and methods of access rules.

A condition that can never match silently disables its rule, which opens whatever the rule was meant to protect. So the
wildcards and list separators of other programs are errors here.
"""

from __future__ import annotations

import re
from difflib import get_close_matches

from pico.config.text import quoted

#: The methods in IANA's registry, and PURGE and BAN of caching proxies.
KNOWN_METHODS = frozenset(
    {
        "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE", "QUERY", "PURGE", "BAN",
        "PROPFIND", "PROPPATCH", "MKCOL", "COPY", "MOVE", "LOCK", "UNLOCK", "REPORT", "SEARCH", "ACL", "MKCALENDAR",
        "BIND", "REBIND", "UNBIND", "LINK", "UNLINK", "ORDERPATCH", "MKREDIRECTREF", "UPDATEREDIRECTREF",
        "CHECKIN", "CHECKOUT", "UNCHECKOUT", "LABEL", "MERGE", "MKACTIVITY", "MKWORKSPACE", "UPDATE",
        "BASELINE-CONTROL", "VERSION-CONTROL",
    }
)  # fmt: skip

_EVERY_METHOD = ("*", "ANY", "ALL")
_METHOD = re.compile("[A-Za-z][A-Za-z0-9_-]*")

#: Words that describe requests, but that no client sends as a method.
_NOT_METHODS = ("READ", "WRITE", "WS", "WSS", "WEBSOCKET", "HTTP", "HTTPS", "GRPC")

#: A separator between two paths.
_SEVERAL_PATHS = re.compile(r"(?:\s|[;|])\s*/")

#: A segment with a route parameter (``:id``, ``{id}``, ``<id>``), a variable, or alternatives in parentheses.
#: Variables are ``$NAME`` in upper case, unlike OData's ``$metadata``, and ``%NAME%``, unlike the escapes ``%C3%A9``.
_PLACEHOLDER = re.compile(r"/(?::\w|[^/]*(?:[{}<>]|\([^/]*\||\$[A-Z_][A-Z0-9_]+\b|%[A-Za-z_]\w*%(?![0-9A-Fa-f]{2})))")


def parse_method(word: str) -> str:
    """Read one HTTP method, in any letter case.

    :raises ValueError: if no client would send the word as a method.
    """
    name = word.upper()
    if name in _EVERY_METHOD:
        raise ValueError(f"{quoted(word)} is not an HTTP method; to match every method, remove the key method")
    if _METHOD.fullmatch(word) is None or name in _NOT_METHODS:
        raise ValueError(f"{quoted(word)} is not an HTTP method; write one method, or a list such as [POST, DELETE]")
    meant = [] if name in KNOWN_METHODS else get_close_matches(name, sorted(KNOWN_METHODS), n=1, cutoff=0.75)
    if meant:
        raise ValueError(f"{quoted(word)} is not an HTTP method; did you mean {meant[0]}?")
    return word


def parse_url_path(word: str) -> str:
    """Read ``/path``, or ``/path/*`` for everything below the path.

    :raises ValueError: for any other text.
    """
    if not word.startswith("/") or set(word.removesuffix("/*")) & set("*?#") or ".." in word.split("/"):
        raise ValueError(f"{quoted(word)} is not a path such as /health, or /static/* for everything below /static")
    return word


def parse_rule_path(word: str) -> str:
    """Read the path of an access rule, which has to be a path that clients really send.

    :raises ValueError: if the text is a list, a route template, or a path that clients normalize.
    """
    if _SEVERAL_PATHS.search(word) and word.startswith("/"):
        paths = ", ".join(re.split(r"[\s;|]+(?=/)", word))
        raise ValueError(f"{quoted(word)} is not a single path; write several paths as a list: [{paths}]")
    parse_url_path(word)
    placeholder = _PLACEHOLDER.search(word)
    if placeholder is not None:
        raise ValueError(
            f"{quoted(word)} has a placeholder, which paths of rules do not support; write "
            f"{word[: placeholder.start()]}/* for everything below that path, or percent-encode the character if it is "
            "meant literally"
        )
    if not word.isprintable():
        raise ValueError(f"{quoted(word)} contains an invisible character; type the path again")
    if "\\" in word or "//" in word or "." in word.split("/"):
        raise ValueError(f"{quoted(word)} is not a normalized path; write it without backslashes, // and /./")
    return word
