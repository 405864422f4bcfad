"""Reads and changes the file of profiles, for ``pico login`` and ``pico logout``."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from pico.config.load import DEFAULT, SECTIONS
from pico.dialing.settings import MAX_CONFIG, MAX_SECRET, read_text
from pico.errors import PicoError

#: The settings that supply a token. A new login removes all of them from the profile.
_TOKENS = ("token", "token_file", "token_command")

_NO_PROFILES = "it has no profiles; correct or remove it"


class ProfileFile:
    """One profile, as its file has it now. All methods raise :class:`PicoError` if the file cannot be used.

    :ivar sections: the settings of each section, such as ``connect``.
    """

    def __init__(self, path: str, name: str) -> None:
        from pico.base.state_files import is_missing

        self.path = path
        self.name = name
        try:
            is_new = not os.path.isabs(path) or is_missing(os.path.realpath(path))
            self._text = "" if is_new else read_text(path, MAX_CONFIG)[0]
            data = _mapping(yaml.safe_load(self._text))
            found = _mapping(data.get(name)) or (data if name == DEFAULT else {})
            self.sections = {each: _mapping(found.get(each)) for each in SECTIONS.values()}
        except (ValueError, OSError) as error:
            raise PicoError(f"cannot use {path}: {error}") from None
        except yaml.MarkedYAMLError as error:
            line = f" in line {error.problem_mark.line + 1}" if error.problem_mark else ""
            raise PicoError(f"cannot use {path}: it has an error of YAML{line}; correct or remove it") from None
        except yaml.YAMLError:
            raise PicoError(f"cannot use {path}: {_NO_PROFILES}") from None

    def with_tokens(self) -> list[str]:
        """Return the names of the sections that have a token."""
        return [name for name, section in self.sections.items() if not section.keys().isdisjoint(_TOKENS)]

    def with_sections(self, sections: Mapping[str, Mapping[str, object]]) -> str:
        """Return the text of the file with some sections replaced; see :func:`save`."""
        try:
            return save(self._text, self.name, sections)
        except ValueError as error:
            raise PicoError(f"cannot use {self.path}: {error}") from None

    def remove_tokens(self, names: list[str]) -> None:
        """Remove the tokens of some sections from the file. Their addresses stay."""
        urls = {name: {key: value for key, value in self.sections[name].items() if key == "url"} for name in names}
        write_file(self.path, self.with_sections(urls))


def _mapping(value: object) -> dict[str, Any]:
    """Return a copy of a part of the file that has to be a mapping, or empty."""
    if not value:
        return {}
    if not isinstance(value, dict):
        raise ValueError(_NO_PROFILES)
    return dict(value)


def write_file(path: str, text: str) -> None:
    """Write a file that only the user can read."""
    from pico.base.state_files import write_private

    try:
        write_private(Path(path).resolve(), text.encode())
    except OSError as error:
        raise PicoError(f"cannot write {path}: {(error.strerror or str(error)).lower()}") from None


def save(text: str, profile: str, sections: Mapping[str, Mapping[str, object]]) -> str:
    """Return the text of the profiles file with the given sections replaced in one profile. Comments elsewhere are
    kept.

    If a section keeps its URL, its other settings are kept too, except for the token.

    :raises ValueError: the text is not a valid profiles file.
    """
    try:
        data = _mapping(yaml.safe_load(text))
    except yaml.YAMLError:
        raise ValueError(_NO_PROFILES) from None
    # The default profile needs no name.
    alone = profile == DEFAULT and DEFAULT not in data and not data.keys().isdisjoint(SECTIONS.values())
    former = data if alone else _mapping(data.get(profile))
    new = {}
    for name, values in sections.items():
        section = _mapping(former.get(name))
        kept = section if section.get("url") == values.get("url") else {}
        new[name] = {**{key: kept[key] for key in kept if key not in _TOKENS}, **values}
        if isinstance(tls := values.get("tls"), dict):
            # A CA replaces pinned keys, but not a client certificate.
            others = {key: value for key, value in _mapping(kept.get("tls")).items() if key != "pinned_keys"}
            new[name]["tls"] = {**others, **tls}
    for key, value in new.items() if alone else [(profile, {**former, **new})]:
        text = _put(text, key, value)
    return text


def _put(text: str, key: str, value: object) -> str:
    """Set a top-level key of a YAML file. Its lines are replaced, or added at the end."""
    wanted = {**(yaml.safe_load(text) or {}), key: value}
    block = yaml.safe_dump({key: value}, sort_keys=False, width=MAX_SECRET)
    lines = re.compile(rf"^{re.escape(key)}:.*\n?(?:(?:[ \t]*\n)*[ \t]+\S.*\n?)*", re.MULTILINE)
    if lines.search(text):
        text = lines.sub(lambda _: block, text, count=1)
    else:
        text = f"{text.rstrip()}\n\n{block}" if text.strip() else block
    with suppress(yaml.YAMLError):
        if yaml.safe_load(text) == wanted:
            return text
    # The file is written in another style.
    return yaml.safe_dump(wanted, sort_keys=False, width=MAX_SECRET)
