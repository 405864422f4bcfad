"""Finds the secrets in targets, headers and bodies, masks them, and restores them after an edit. Pure.

:mod:`pico.base.secret_patterns` says what a secret is. The page and the commands get text that is masked already.

A body's ``Content-Type`` is often missing or wrong, and formats are nested, such as JSON in an event stream or in a
form. Every text is therefore searched for most notations, even if it is cut or malformed. The work is linear in its
length.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import unquote_plus

from pico.base.secret_patterns import DEVICE_KEY, JWT, SECRET_NAME

#: The text that replaces each secret, whatever the secret's length.
MASK: Final = "\N{BULLET}" * 8

#: Matches the names of headers, parameters and members whose values are secret.
_SECRET_NAME: Final = re.compile(SECRET_NAME, re.IGNORECASE)

#: Only this many characters at the end of a name are examined to decide whether its value is secret.
_MAX_NAME: Final = 128

#: How many nested levels of escaping are searched for secrets.
_DEPTH: Final = 2

# Repeated groups are atomic instead of possessive, because Python 3.11.2 matches possessive groups wrongly.

#: Matches white space in JSON, including the ``data:`` prefix that begins each continuation line in an event stream.
_SPACE: Final = r"(?>(?:\s++(?:data:)?)*)"
_STRING: Final = r'"(?>(?:[^"\\]++|\\.)*)(?:"|\\?\Z)'
_MEMBER: Final = re.compile(rf'"(?<!\\")(?=((?>(?:[^"\\]++|\\.)+))"{_SPACE}:{_SPACE}())', re.DOTALL)
_JSON_TOKEN: Final = re.compile(rf"{_STRING}({_SPACE}:)?|-?\d[\d.eE+-]*|[\[\]{{}}]", re.DOTALL)

_FIELD: Final = re.compile(r"(?:^|&)([^=&]++)=([^&]++)")
_PART: Final = re.compile(r'^content-disposition:[^\n]*?;\s*name\*?="?([^"\r\n;]*)', re.IGNORECASE | re.MULTILINE)
_BOUNDARY: Final = re.compile(r'boundary="?([^";]+)', re.IGNORECASE)
_BLANK_LINE: Final = re.compile(r"\n\r?\n")

#: Notations in which the first group is a name and the last group that matches is its value.
_NAMED: Final = [
    re.compile(pattern, re.MULTILINE)
    for pattern in (
        # Lines of YAML, STOMP and environment files, and forms without their type.
        r"""^(?>data:|)[ \t-]*+([\w.\[\]-]{1,128}+)(?:=([^\s"'&][^&\r\n]*+)|:[ \t]*+([^\s"'{\[][^\r\n]*+))""",
        # Attributes of XML, arguments of GraphQL, and the literals of programming languages.
        r"""(?<![\w.-])([\w.-]{1,128}+)'?+ ?+[:=] ?+(?:"((?>(?:[^"\\\n]++|\\.)+))|'((?>(?:[^'\\\n]++|\\.)+)))""",
        # Elements of XML.
        r"<([\w.:-]{1,128}+)(?:\s[^<>]*+)?(?<!/)>\s*+(?:<!\[CDATA\[((?>(?:[^\]]++|\](?!\]>))+))|([^<]++))",
        # Hidden fields and meta elements of HTML.
        r"""\bname=["']([^"'<>]{1,128}+)["'][^<>]{0,200}?\b(?:value|content)=["']([^"']++)""",
    )
]

#: The name and the value of a parameter in the query string or fragment of a URL.
_PARAMETER_NAME: Final = re.compile(r"[?&#;]([\w.%\[\]-]{1,128}+)=")
_PARAMETER_VALUE: Final = re.compile(r"""[^&#\s"'<>\\]++""")

#: A YAML key whose value is in the following lines. The groups are the indentation, the name, and the rest of the line
#: if it has a tag, an anchor, a comment, or the ``|`` or ``>`` that begins a text.
_YAML_KEY: Final = re.compile(r"""^([ -]*+)["']?([\w.-]{1,128}+)["']?:[ \t]*+([|>!&#][^\r\n]*+)?\r?\n""", re.MULTILINE)
_YAML_LINE: Final = re.compile(r"[\r\n]*+( *+)(- ++)?+([^\r\n]*+)")

#: A key and its value in YAML's flow style. A list or mapping is masked up to the end of its line.
_FLOW_KEY: Final = re.compile(r"""(?<![\w.-])([\w.-]{1,128}+)["']?: ++(?=[^\s"',}])""")
_FLOW_VALUE: Final = re.compile(r"[\[{][^\r\n]*+|[^,}\r\n]*+")

#: The start tag of an XML element that contains further elements or comments.
_PARENT_ELEMENT: Final = re.compile(r"<([\w.:-]{1,128}+)(?:\s[^<>]*+)?(?<!/)>\s*+(?=<\w|<!--|<\?)")

#: Values that are secret under any name: bearer tokens, Basic credentials, JWTs, passwords in URLs, and the keys of
#: device addresses. An ordinary word after "Basic" stays visible.
_UNNAMED: Final = re.compile(
    rf"Bearer ((?:[\w.~+/=-]{{6,}}+|{MASK}))|Basic ((?![A-Z]?[a-z]++\b)[A-Za-z0-9+/]{{8,}}+=*+|{MASK})|({JWT})"
    rf"""|://[^/\s:@"']*+:([^/\s@"']++)@|({DEVICE_KEY}|(?<=--){MASK}(?=\.))"""
)

#: In the value of a signature header, only the long parts are secret.
_SIGNATURE: Final = re.compile(rf"[A-Za-z0-9+/_.~-]{{12,}}=*|{MASK}")
_SCHEME: Final = re.compile(r"[A-Za-z][A-Za-z0-9-]* +(?=\S)")
_COOKIE: Final = re.compile(r"(?:^|;) *+([^=;]*+)=([^;]++)")


class _Secret(NamedTuple):
    """The position of a secret in a text.

    :ivar mask: the text that replaces the secret.
    """

    start: int
    end: int
    name: str = ""
    mask: str = MASK


class _Escaping(NamedTuple):
    """An escaping scheme by which one text is embedded in another, such as JSON string escapes or percent-encoding.

    :ivar sign: matches texts in which this escaping may hide a name or its separator.
    :ivar quote: how a quotation mark is escaped.
    """

    sign: re.Pattern[str]
    sequence: re.Pattern[str]
    character: Callable[[str], str]
    quote: str


_ESCAPINGS: Final = (
    _Escaping(
        re.compile(r'\\(?:["/]|u00[2-7])'),
        re.compile(r'\\(?:["\\/n]|u00[0-7][0-9a-fA-F])'),
        lambda sequence: chr(int(sequence[2:], 16)) if len(sequence) > 2 else sequence[1].replace("n", "\n"),
        '\\"',
    ),
    _Escaping(
        re.compile(r"%(?:2[025]|3[ADad])"),
        re.compile(r"%[0-7][0-9a-fA-F]|\+"),
        lambda sequence: chr(int(sequence[1:], 16)) if len(sequence) > 1 else " ",
        "%22",
    ),
)


def is_secret(name: str) -> bool:
    """Whether the value of a header, parameter or member with this name is masked."""
    return _is_secret(name[-_MAX_NAME:])


@lru_cache(maxsize=1024)
def _is_secret(name: str) -> bool:
    # Forms write nested names as user[token] and lists as token[0].
    plain = re.sub(r"\[\d*\]|\]", "", unquote_plus(name)).replace("[", ".")
    return _SECRET_NAME.search(plain) is not None


def mask_header(name: str, value: str) -> str:
    """Return a header value with its secrets masked. Parts such as the authentication scheme and cookie names stay
    visible.
    """
    return _mask(value, _in_header(name.lower(), value))


def mask_target(target: str) -> str:
    """Return a path or URL with its secrets masked."""
    return _mask(target, _in_target(target))


def mask_text(text: str, content_type: str) -> str:
    """Return a body or a message with its secrets masked."""
    return _mask(text, _in_body(text, content_type))


def secrets_in(text: str, content_type: str) -> list[tuple[str, str]]:
    """Return the names and values of the secrets in a body."""
    return [(each.name, text[each.start : each.end]) for each in _in_body(text, content_type)]


# A request is edited without its secrets. What is still masked afterwards gets its value back.


def restore_header(name: str, value: str, original: str) -> str:
    """Return a header value that the user has edited, with each masked secret restored from the original value."""
    return _restore(value, original, lambda text: _in_header(name.lower(), text))


def restore_target(target: str, original: str) -> str:
    """Return a request target that the user has edited, with each masked secret restored from the original target."""
    return _restore(target, original, _in_target)


def restore_text(text: str, original: str, content_type: str) -> str:
    """Return a body that the user has edited, with each masked secret restored from the original. Secrets with the same
    name keep their order.
    """
    return _restore(text, original, lambda each: _in_body(each, content_type))


def _mask(text: str, secrets: Sequence[_Secret]) -> str:
    return _replace(text, ((each, each.mask) for each in secrets))


def _replace(text: str, replacements: Iterable[tuple[_Secret, str]]) -> str:
    pieces = []
    position = 0
    for secret, replacement in replacements:
        pieces += [text[position : secret.start], replacement]
        position = secret.end
    return "".join([*pieces, text[position:]])


def _restore(text: str, original: str, find: Callable[[str], Sequence[_Secret]]) -> str:
    if MASK not in text:
        return text
    secrets = find(original)
    if text == _mask(original, secrets):
        return original
    values: dict[str, deque[str]] = {}
    for each in secrets:
        values.setdefault(each.name, deque()).append(original[each.start : each.end])
    replacements = []
    for each in find(text):
        if values.get(each.name):
            value = values[each.name].popleft()
            if text[each.start : each.end] == each.mask:
                replacements.append((each, value))
    return _replace(text, replacements)


def _merged(secrets: Iterable[_Secret]) -> list[_Secret]:
    """Sort secrets by position, and merge secrets that overlap."""
    merged: list[_Secret] = []
    for each in sorted(secrets, key=lambda each: (each.start, -each.end)):
        if not merged or each.start >= merged[-1].end:
            merged.append(each)
        elif each.end > merged[-1].end:
            merged[-1] = merged[-1]._replace(end=each.end)
    return merged


def _in_header(name: str, value: str) -> list[_Secret]:
    if name in ("cookie", "set-cookie"):
        pairs = _COOKIE.finditer(value if name == "cookie" else value.partition(";")[0])
        return _merged([*(_Secret(*pair.span(2), pair[1]) for pair in pairs), *_unnamed(value)])
    if not is_secret(name) or name.startswith("access-control-"):
        is_url = name in ("location", "referer")
        return _in_target(value) if is_url else _merged(_in_text(value, _DEPTH))
    if "signature" in name and (parts := [_Secret(*part.span()) for part in _SIGNATURE.finditer(value)]):
        return parts
    if not value:
        return []
    scheme = _SCHEME.match(value) if "authorization" in name else None
    return [_Secret(scheme.end() if scheme else 0, len(value))]


def _in_target(target: str) -> list[_Secret]:
    path, question, _ = target.partition("?")
    return _merged([*_in_form(target, len(path) + 1 if question else len(target)), *_in_text(target, _DEPTH)])


def _in_body(text: str, content_type: str) -> list[_Secret]:
    kind = content_type.lower()
    if kind.startswith(("image/", "audio/", "video/", "font/")) and "\0" in text:
        return []
    # curl sends JSON as a form unless it is told otherwise.
    is_form = "x-www-form-urlencoded" in kind and not text.startswith(("{", "[", "<"))
    fields = _in_form(text, 0) if is_form else ()
    return _merged([*fields, *_in_structure(text, kind), *_in_parts(text, content_type), *_in_text(text, _DEPTH)])


def _in_structure(text: str, kind: str) -> Iterator[_Secret]:
    """Find the nested values of YAML and XML, except in types in which the same notations are ordinary content."""
    if "yaml" in kind:
        yield from _after_names(text, _FLOW_KEY, _FLOW_VALUE)
    if not any(other in kind for other in ("html", "json", "script")):
        yield from _in_yaml_blocks(text)
        yield from _in_xml_parents(text)


def _in_form(text: str, start: int) -> Iterator[_Secret]:
    for field in _FIELD.finditer(text[start:]):
        if is_secret(field[1]):
            yield _Secret(start + field.start(2), start + field.end(2), field[1])


def _in_parts(text: str, content_type: str) -> Iterator[_Secret]:
    """Find the secret fields of a multipart body (RFC 7578)."""
    boundary = _BOUNDARY.search(content_type)
    if boundary is not None:
        delimiter = f"--{boundary[1].strip()}"
    else:
        delimiter = text[:100].partition("\n")[0].strip()
    if not delimiter.startswith("--"):
        return
    start = 0
    for part in text.split(f"\n{delimiter}"):
        blank = _BLANK_LINE.search(part)
        name = _PART.search(part, 0, blank.start()) if blank is not None else None
        end = len(part.removesuffix("\r"))
        if blank is not None and name is not None and is_secret(name[1]) and end > blank.end():
            yield _Secret(start + blank.end(), start + end, name[1])
        start += len(part) + len(delimiter) + 1


def _in_text(text: str, depth: int) -> Iterator[_Secret]:
    yield from _in_json(text)
    yield from _after_names(text, _PARAMETER_NAME, _PARAMETER_VALUE)
    for notation in _NAMED:
        for found in notation.finditer(text):
            if is_secret(found[1]):
                yield _Secret(*found.span(found.lastindex or 0), found[1])
    yield from _unnamed(text)
    for escaping in _ESCAPINGS:
        if depth and escaping.sign.search(text):
            yield from _in_escaped(text, escaping, depth - 1)


def _unnamed(text: str) -> Iterator[_Secret]:
    return (_Secret(*found.span(found.lastindex or 0)) for found in _UNNAMED.finditer(text))


def _in_json(text: str) -> Iterator[_Secret]:
    """Find the strings and numbers in members with secret names, at any depth. The result stays valid JSON."""
    searched = 0
    for member in _MEMBER.finditer(text):
        start = member.start(2)
        if start < searched or not is_secret(member[1]) or _JSON_TOKEN.match(text, start) is None:
            continue
        depth = 0
        for token in _JSON_TOKEN.finditer(text, start):
            searched = token.end()
            if token[0] in "[]{}":
                depth += 1 if token[0] in "[{" else -1
            elif (token[1] is None or not depth) and token[0] != '""':
                is_cut = token[0].startswith('"') and searched == len(text) and not token[0].endswith('"')
                yield _Secret(*token.span(), member[1], f'"{MASK}' if is_cut else f'"{MASK}"')
            if depth <= 0:
                break


def _in_yaml_blocks(text: str) -> Iterator[_Secret]:
    """Find the values that are written in the lines below a YAML key with a secret name, such as ``password``."""
    end = 0
    for key in _YAML_KEY.finditer(text):
        if key.start() < end or not is_secret(key[2]):
            continue
        start = key.start(3)
        for line in _YAML_LINE.finditer(text, key.end()):
            if not line[3]:
                continue
            # The items of a list may have the indentation of their key.
            if len(line[1]) + bool(line[2]) <= len(key[1]):
                break
            start = start if start >= 0 else line.start(3)
            end = line.end()
        if 0 <= start < end:
            yield _Secret(start, end, key[2])


def _after_names(text: str, names: re.Pattern[str], values: re.Pattern[str]) -> Iterator[_Secret]:
    """Find the value after each secret name. Other values are searched too, because they may contain secret names.

    :param names: matches a name, as its first group, and the separator before the value.
    """
    end = 0
    for name in names.finditer(text):
        if name.start() >= end and is_secret(name[1]) and (value := values.match(text, name.end())):
            end = value.end()
            yield _Secret(name.end(), end, name[1])


def _in_xml_parents(text: str) -> Iterator[_Secret]:
    """Find the elements inside an element with a secret name."""
    end = 0
    for element in _PARENT_ELEMENT.finditer(text):
        if element.start() >= end and is_secret(element[1]):
            closing = text.find(f"</{element[1]}>", element.end())
            end = closing if closing >= 0 else len(text)
            yield _Secret(element.end(), end, element[1])


def _in_escaped(text: str, escaping: _Escaping, depth: int) -> Iterator[_Secret]:
    """Yield the positions of secrets that JSON escapes or percent-encoding hide in a text. The text is unescaped for
    the search, and the positions are mapped back to the original.
    """
    plain = escaping.sequence.sub(lambda found: escaping.character(found[0]), text)
    secrets = list(_in_text(plain, depth))
    if not secrets:
        return
    # Where each escaped character is in the plain text, and how much longer the text is before and after it.
    places = []
    longer = [0]
    for found in escaping.sequence.finditer(text):
        places.append(found.start() - longer[-1])
        longer.append(longer[-1] + len(found[0]) - 1)
    for each in secrets:
        start, end = (place + longer[bisect_left(places, place)] for place in (each.start, each.end))
        is_escaped = longer[bisect_left(places, each.start + 1)] > start - each.start
        is_number = not plain.startswith('"', each.start)
        yield _Secret(start, end, each.name, each.mask.replace('"', escaping.quote if is_escaped or is_number else '"'))
