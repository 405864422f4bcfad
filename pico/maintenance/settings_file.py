"""Changes single settings in the text of a configuration file, and keeps its comments and layout. No I/O.

The node's own parser reads the text, and checks each result. A change that cannot be made in place, for example in a
section that an alias shares, writes all settings anew below the file's comments.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import yaml

from pico.config.faults import Fault, InvalidConfig
from pico.config.file_reader import Listing, Node, Section
from pico.config.text import encode_secret, is_text
from pico.config.yaml import Variables, compose, read, with_plain_spaces

Value = str | Sequence[str]

#: Text that means itself in YAML without quotes.
_PLAIN: Final = re.compile(r"(?!null\Z)[\w/][\w./-]*", re.IGNORECASE | re.ASCII)

#: The characters that JSON leaves as they are, but that mean something else in YAML or to ``config.expand_env``.
_ESCAPED: Final = re.compile("[$\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")


def with_setting(text: str, dotted: str, value: Value | None) -> str:
    """Return the text with a new value for a setting, or with ``None`` without that setting.

    :raises InvalidConfig: the text is not valid YAML.
    """
    path = dotted.split(".")
    expected = content_of(text)
    if not _assign(expected, path, value):
        return text
    changed = _edit(with_plain_spaces(text), path, value)
    with suppress(InvalidConfig):
        if _without_empty(content_of(changed)) == _without_empty(expected):
            return re.sub(r"\r?\n", "\r\n", changed) if "\r\n" in text else changed
    return _written_anew(text, expected)


def with_settings(text: str, settings: Mapping[str, Value | None], *, has_variables: bool = False) -> str:
    """Call :func:`with_setting` for several settings.

    :param has_variables: whether the node reads the file with ``config.expand_env``.
    """
    if has_variables:
        variables = Variables(text, {})
        return variables.without_markers(with_settings(variables.text, settings))
    for dotted, value in settings.items():
        text = with_setting(text, dotted, value)
    return text


def with_variables_expanded(text: str, environment: Mapping[str, str]) -> str:
    """Return a text with the same settings that needs no environment variables."""
    variables = Variables(text, environment)
    if variables.text == text:
        return text
    return _written_anew(text, content_of(variables.text, variables))


def with_values_replaced(text: str, replace: Callable[[str], str]) -> str:
    """Return the text with each value, but no key, passed through a function."""
    text = with_plain_spaces(text)
    # An alias refers to a node that occurs earlier.
    scalars = {node.start_mark.index: node for node in _scalars(compose(text))}
    for start in sorted(scalars, reverse=True):
        node = scalars[start]
        new = replace(node.value)
        if new != node.value:
            anchor = re.match(r"&\S+\s+", text[start:])
            text = text[: start + (anchor.end() if anchor else 0)] + _format(new) + text[_end(text, node) :]
    return text


def content_of(text: str, variables: Variables | None = None) -> Any:
    """Return the settings as dictionaries, lists and strings, with ``None`` for a missing value.

    :raises InvalidConfig: the text is not valid YAML.
    """
    faults: list[Fault] = []
    root = read(text, "the configuration file", faults, variables)
    if faults:
        raise InvalidConfig(faults)
    return _as_builtins(root)


def _as_builtins(node: Node) -> Any:
    if isinstance(node, Section):
        return {key: _as_builtins(value) for key, (_, value) in node.items.items()}
    if isinstance(node, Listing):
        return list(map(_as_builtins, node.items))
    return None if node.empty else node.text


def _written_anew(text: str, content: Mapping[str, Any]) -> str:
    lines = (line.strip("\ufeff \t") for line in text.splitlines())
    comments = [line for line in lines if line.startswith("#")]
    return "\n".join([*comments, *_lines_of(content), ""])


def _lines_of(section: Mapping[str, Any]) -> Iterator[str]:
    for key, value in section.items():
        if value and isinstance(value, dict):
            yield f"{_format(key)}:"
            yield from (f"  {line}" for line in _lines_of(value))
        elif value and isinstance(value, list):
            yield f"{_format(key)}:"
            yield from (f"  - {_format(item)}" for item in value)
        else:
            yield f"{_format(key)}: {_format(value)}"


def _scalars(node: yaml.Node | None) -> Iterator[yaml.ScalarNode]:
    if isinstance(node, yaml.ScalarNode):
        yield node
    elif isinstance(node, yaml.MappingNode):
        for _, value in node.value:
            yield from _scalars(value)
    elif isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _scalars(item)


def _edit(text: str, path: Sequence[str], value: Value | None) -> str:
    section = compose(text)
    if not isinstance(section, yaml.MappingNode):
        return text if value is None else text.rstrip() + _block(path, value, 0) + "\n"
    while True:
        key, node = next(((key, node) for key, node in section.value if key.value == path[0]), (None, None))
        if key is None or node is None:
            return text if value is None else _insert(text, section, path, value)
        path = path[1:]
        if path and isinstance(node, yaml.MappingNode):
            section = node
        elif value is None:
            return text if path else _remove(text, section, key, node)
        elif isinstance(node, yaml.ScalarNode) and node.start_mark.line > key.end_mark.line:
            return text[: node.start_mark.index] + _flow(path, value) + text[_end(text, node) :]
        else:
            return f"{text[: key.end_mark.index]}: {_flow(path, value)}{text[_end(text, node) :]}"


def _insert(text: str, section: yaml.MappingNode, path: Sequence[str], value: Value) -> str:
    if section.flow_style:
        start = text.index("{", section.start_mark.index) + 1
        entry = _flow(path, value)[1:-1] + (", " if section.value else "")
        return text[:start] + entry + text[start:]
    end = _end_of_line(text, _end(text, section))
    return text[:end] + _block(path, value, section.value[0][0].start_mark.column) + text[end:]


def _remove(text: str, section: yaml.MappingNode, key: yaml.Node, node: yaml.Node) -> str:
    before = text[: key.start_mark.index]
    end = _end(text, node)
    if section.flow_style:
        return before + re.sub(r"\A\s*,\s*", "", text[end:])
    return before.rstrip(" ") + text[_end_of_line(text, end) :].lstrip("\r").removeprefix("\n")


def _end(text: str, node: yaml.Node) -> int:
    """Return where a value ends. The parser includes the comments after a block."""
    if isinstance(node, yaml.CollectionNode) and not node.flow_style:
        if isinstance(node, yaml.SequenceNode):
            return _end(text, node.value[-1])
        key, value = node.value[-1]
        is_alias = value.start_mark.index < key.end_mark.index  # It has the position of its anchor.
        return _end_of_line(text, key.end_mark.index) if is_alias else _end(text, value)
    return len(text[: node.end_mark.index].rstrip())


def _end_of_line(text: str, position: int) -> int:
    return position + len(re.split(r"[\r\n]", text[position:], maxsplit=1)[0])


def _block(path: Sequence[str], value: Value, column: int) -> str:
    lines = [f"\n{' ' * (column + 2 * depth)}{name}:" for depth, name in enumerate(path)]
    return f"{''.join(lines)} {_format(value)}"


def _flow(path: Sequence[str], value: Value) -> str:
    return f"{{{path[0]}: {_flow(path[1:], value)}}}" if path else _format(value)


def _format(value: Value | Mapping[str, Any] | None) -> str:
    if value is None:
        return "null"
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_format(key)}: {_format(each)}" for key, each in value.items()) + "}"
    if not isinstance(value, str):
        return f"[{', '.join(map(_format, value))}]"
    if not is_text(value):
        return f"!!binary {b64encode(encode_secret(value)).decode()}"
    if _PLAIN.fullmatch(value):
        return value
    return _ESCAPED.sub(lambda found: f"\\u{ord(found[0]):04x}", json.dumps(value, ensure_ascii=False))


def _without_empty(content: Any) -> Any:
    """Leave out the sections and settings without a value, which set nothing."""
    if not isinstance(content, dict):
        return content
    values = {key: _without_empty(value) for key, value in content.items()}
    return {key: value for key, value in values.items() if value not in (None, {})}


def _assign(content: Any, path: Sequence[str], value: Value | None) -> bool:
    """Change a setting in the result of :func:`content_of`, and return whether it had another value."""
    for name in path[:-1]:
        if not isinstance(content.get(name), dict):
            content[name] = {}
        content = content[name]
    former = content.pop(path[-1], None)
    if value is not None:
        content[path[-1]] = value if isinstance(value, str) else list(value)
    return bool(content.get(path[-1]) != former)
