"""Reads the passwords of access rules, which are plain text or Argon2id hashes."""

from __future__ import annotations

import codecs
import re
from unicodedata import category, normalize

from pico.config.text import bare, encode_secret, is_blank, is_text, looks_like_variable, strip_around

#: The prefix of a hashed password, and the complete PHC string format.
HASHED = "$argon2id$"
_HASH = re.compile(r"\$argon2id\$v=19\$m=\d{1,7},t=\d{1,3},p=\d{1,3}\$[A-Za-z0-9+/]{11,}\$[A-Za-z0-9+/]{16,}")

#: The longest password, in characters.
MAX_PASSWORD = 1024

#: Hashes of crypt, htpasswd, Django and Werkzeug. A user name or a quotation mark may precede the hash.
_OTHER_HASH = re.compile(
    r"""(?:[^:\s]+:)?["']?(?:\$(?:2[abxy]?|1|5|6|7|y|apr1|argon2id|argon2[id]|scrypt|pbkdf2[\w-]*)\$\S{16}"""
    r"""|\{S?(?:SHA|MD5)\d*\}\S{16}|(?:pbkdf2|scrypt|bcrypt|argon2)[\w:]*\$\S*\$\S{16})"""
)

#: ``${name}`` anywhere in a password. :func:`looks_like_variable` is narrower, so that it accepts random keys.
_INNER_VARIABLE = re.compile(r"\$\{\w+[^}]*\}")


def normalize_password(text: str) -> str:
    """Return a password as an editor shows it and as a visitor types it.

    This decodes UTF-16, removes a byte order mark and surrounding whitespace, and composes accents (RFC 8265).
    """
    if not is_text(text) and encode_secret(text).startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = encode_secret(text).decode("utf-16", "replace")
    return normalize("NFC", strip_around(text))


def check_typeable(password: str) -> None:
    """Raise :class:`ValueError` with the cause if no visitor could type a normalized password."""
    if is_blank(password):
        raise ValueError("the password is empty, or has only spaces or quotes; choose a password")
    if not is_text(password) or "\0" in password:
        raise ValueError("the password is not UTF-8 text; save the file as UTF-8 instead of Windows-1252 or ANSI")
    if len(password.splitlines()) > 1:
        raise ValueError("the password has several lines; keep only the line with the password")
    if len(password) > MAX_PASSWORD or any(category(character) == "Cc" for character in password):
        raise ValueError(f"the password must have at most {MAX_PASSWORD} characters, and no control characters")


def parse_password(text: str) -> str:
    """Check a password, and return it unchanged, because existing session cookies are bound to its exact text.

    :raises ValueError: if no visitor could type the password, or if the text only refers to the real password.
    """
    if not text:
        return text
    password = normalize_password(text)
    check_typeable(password)
    if password.startswith(HASHED):
        if _HASH.fullmatch(password) is None:
            raise ValueError("the hash must be complete, in the PHC string format; create one with: pico access hash")
    elif _OTHER_HASH.match(password):
        raise ValueError(
            "the password looks like a hash, but only a bare Argon2id hash is supported; create one with: "
            "pico access hash"
        )
    elif looks_like_variable(password) or _INNER_VARIABLE.search(password):
        raise ValueError(
            "the password looks like a variable that was not expanded; start with --config.expand-env, use "
            "password_file, or, if the text is really the password, write its hash from: pico access hash"
        )
    return text


def password_file_warning(text: str) -> str:
    """Return a warning if the content of a password file is probably not the password that was meant; else ``""``."""
    password = normalize_password(text)
    if bare(password) != password:
        return "the quotes are part of the password (cmd.exe's echo keeps them); remove them unless visitors type them"
    if password.startswith(("# ", "// ")):
        return "the line that looks like a comment is the password; replace it with the password"
    return ""
