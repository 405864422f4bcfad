"""Chooses the ``Content-Type`` of a file from its name and its first bytes. Pure."""

from __future__ import annotations

import mimetypes
import os
import re
from typing import Final

#: How much of a text file is searched for a declaration of its character set.
DECLARATION_BYTES: Final = 4096

_OFFICE: Final = "application/vnd.openxmlformats-officedocument"

#: Python's own table, with the types that it lacks or has changed in some versions. The system's table is not used,
#: because on Windows it may say that JavaScript is plain text. A compressed file that is requested by its own name is a
#: download, and has no Content-Encoding.
_TYPES: Final = {
    **mimetypes.MimeTypes().types_map[True],
    **dict.fromkeys((".js", ".mjs", ".cjs"), "text/javascript"),
    **dict.fromkeys((".gz", ".tgz"), "application/gzip"),
    **dict.fromkeys((".yaml", ".yml"), "application/yaml"),
    **dict.fromkeys((".oga", ".ogg", ".opus"), "audio/ogg"),
    **{f".{name}": f"font/{name}" for name in ("otf", "ttf", "woff", "woff2")},
    **{f".{name}": f"image/{name}" for name in ("apng", "avif", "heic", "jxl", "webp")},
    **{f".{name}": f"application/{name}+xml" for name in ("atom", "gpx", "rss", "xhtml")},
    ".7z": "application/x-7z-compressed",
    ".apk": "application/vnd.android.package-archive",
    ".bz2": "application/x-bzip2",
    ".deb": "application/vnd.debian.binary-package",
    ".docx": f"{_OFFICE}.wordprocessingml.document",
    ".epub": "application/epub+zip",
    ".flac": "audio/flac",
    ".geojson": "application/geo+json",
    ".glb": "model/gltf-binary",
    ".gltf": "model/gltf+json",
    ".ics": "text/calendar",
    ".jsonld": "application/ld+json",
    ".log": "text/plain",
    ".m4a": "audio/mp4",
    ".m4s": "video/iso.segment",
    ".m4v": "video/mp4",
    ".map": "application/json",
    ".md": "text/markdown",
    ".mkv": "video/matroska",
    ".mpd": "application/dash+xml",
    ".odp": "application/vnd.oasis.opendocument.presentation",
    ".ods": "application/vnd.oasis.opendocument.spreadsheet",
    ".odt": "application/vnd.oasis.opendocument.text",
    ".ogv": "video/ogg",
    ".pptx": f"{_OFFICE}.presentationml.presentation",
    ".rar": "application/vnd.rar",
    ".rtf": "application/rtf",
    ".ts": "video/mp2t",
    ".vtt": "text/vtt",
    ".webmanifest": "application/manifest+json",
    ".xlsx": f"{_OFFICE}.spreadsheetml.sheet",
    ".xz": "application/x-xz",
    ".zst": "application/zstd",
}

#: Files whose names are prescribed, and have no extension.
_NAMES: Final = {"apple-app-site-association": "application/json"}

#: The ways in which a file declares its character set, by media type. A header would override the declaration.
_DECLARATIONS: Final = {
    "text/css": re.compile(rb'\A@charset "([\w-]+)'),
    "text/html": re.compile(rb"""<meta\s[^<>]*?\bcharset\s*+=[\s"']*+([\w-]+)""", re.IGNORECASE),
    "text/xml": re.compile(rb"""\A<\?xml\s[^<>]*?\bencoding\s*+=[\s"']*+([\w-]+)"""),
}


def media_type(name: str) -> str:
    """Return the media type of a file, without parameters."""
    return _NAMES.get(name) or _TYPES.get(os.path.splitext(name)[1].lower(), "application/octet-stream")


def text_type(kind: str, start: bytes) -> str:
    """Return the ``Content-Type`` of a text file. It names UTF-8, unless the file declares another character set.

    :param start: the first :data:`DECLARATION_BYTES` of the file.
    """
    declared = _DECLARATIONS[kind].search(start) if kind in _DECLARATIONS else None
    is_utf_16 = start.startswith((b"\xff\xfe", b"\xfe\xff"))
    if is_utf_16 or (declared and declared[1].lower() != b"utf-8"):
        return kind
    return f"{kind}; charset=utf-8"
