"""Changes single settings in the text of a configuration file, and keeps its comments and layout. No I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import yaml

from pico.errors import PicoError

Value = str | Sequence[str]

#: Text that means itself in YAML without quotes.
_PLAIN: Final = re.compile(r"(?!null\Z)[\w/][\w./-]*", re.IGNORECASE | re.ASCII)


def with_setting(text: str, dotted: str, value: Value | None) -> str:
    """Return the text with a new value for a setting, or with ``None`` without that setting.

    :raises PicoError: the file is written in a way that this function cannot change, for example with anchors.
    """
    path = dotted.split(".")
    try:
        changed = _edit(text, path, value)
        expected = _content(text)
        _assign(expected, path, value)
        if _content(changed) == _without_empty(expected):
            return changed
    except (yaml.YAMLError, AttributeError, TypeError):
        pass
    raise PicoError(f"cannot change {dotted} in the configuration file; write that section without anchors or tags")


def with_values_replaced(text: str, replace: Callable[[str], str]) -> str:
    """Return the text with each value, but no key, passed through a function."""
    root = yaml.compose(text, yaml.BaseLoader)
    # An alias refers to a node that occurs earlier.
    scalars = {node.start_mark.index: node for node in _scalars(root)}
    for start in sorted(scalars, reverse=True):
        node = scalars[start]
        new = replace(node.value)
        if new != node.value:
            anchor = re.match(r"&\S+\s+", text[start:])
            text = text[: start + (anchor.end() if anchor else 0)] + _format(new) + text[_end(text, node) :]
    return text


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
    section = yaml.compose(text, yaml.BaseLoader)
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
        last = node.value[-1]
        return _end(text, last[1] if isinstance(node, yaml.MappingNode) else last)
    return len(text[: node.end_mark.index].rstrip())


def _end_of_line(text: str, position: int) -> int:
    return position + len(re.split(r"[\r\n]", text[position:], maxsplit=1)[0])


def _block(path: Sequence[str], value: Value, column: int) -> str:
    lines = [f"\n{' ' * (column + 2 * depth)}{name}:" for depth, name in enumerate(path)]
    return f"{''.join(lines)} {_format(value)}"


def _flow(path: Sequence[str], value: Value) -> str:
    return f"{{{path[0]}: {_flow(path[1:], value)}}}" if path else _format(value)


def _format(value: Value) -> str:
    if not isinstance(value, str):
        return f"[{', '.join(map(_format, value))}]"
    return value if _PLAIN.fullmatch(value) else json.dumps(value, ensure_ascii=False)


def _content(text: str) -> Any:
    return _without_empty(yaml.load(text, yaml.BaseLoader) or {})


def _without_empty(content: Any) -> Any:
    """Leave out the sections and settings without a value, which set nothing."""
    if not isinstance(content, dict):
        return content
    values = {key: _without_empty(value) for key, value in content.items()}
    return {key: value for key, value in values.items() if value not in ("", {})}


def _assign(content: Any, path: Sequence[str], value: Value | None) -> None:
    for name in path[:-1]:
        content = content.setdefault(name, {})
    if value is None:
        content.pop(path[-1], None)
    else:
        content[path[-1]] = value if isinstance(value, str) else list(value)
