"""Reads what an operator has added to a unit, for example with ``systemctl edit``. See systemd.exec(5)."""

from __future__ import annotations

import glob
import re
import shlex
import socket
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import attrs

from pico.installer.systemd import Manager
from pico.installer.units import InstalledService

#: Where ``systemctl edit --runtime`` writes.
_RUNTIME: Final = Path("/run/systemd/system")

_DIRECTIVE: Final = re.compile(r"(?m)^[ \t]*(\w+)[ \t]*=[ \t]*(.*?)[ \t]*$")

#: An assignment in an ``EnvironmentFile``, with a value in single quotes, in double quotes, or without quotes.
_ASSIGNMENT: Final = re.compile(
    r"""(?ms)^[ \t]*(\w+)[ \t]*=[ \t]*(?:'([^']*)'|"((?:\\.|[^"\\])*)"|((?:\\.|[^\\\n])*))"""
)

_SPECIFIER: Final = re.compile(r"%(d/[\w.-]+|\w|%)")

#: The directives that only provide settings, in the order in which they take effect.
_ORDER: Final = {"Environment": 1, "EnvironmentFile": 2, "ExecStart": 3}


class _Directive(NamedTuple):
    path: Path
    key: str
    value: str


def with_drop_ins(service: InstalledService, unit: str, manager: Manager) -> InstalledService:
    """Return a service with the variables, the account and the command from its drop-ins.

    Its ``drop_ins`` are those that do anything else too, or that cannot be read or understood completely.
    """
    folders = [_RUNTIME, manager.directory] if manager.is_system else [manager.directory]
    paths = {path.name: path for folder in folders for path in (folder / f"{unit}.d").glob("*.conf")}
    incomplete: set[Path] = set()
    directives: list[_Directive] = []
    for _, path in sorted(paths.items()):
        try:
            for directive in _read_directives(path):
                if not directive.value:  # This resets the earlier values.
                    directives = [each for each in directives if each.key != directive.key]
                directives.append(directive)
        except OSError:
            incomplete.add(path)
    specifiers = _specifiers(directives, manager)
    for path, key, value in sorted(directives, key=lambda each: _ORDER.get(each.key, 0)):
        try:
            service = _with_directive(service, key, _SPECIFIER.sub(lambda found: specifiers[found[1]], value))
        except (KeyError, ValueError, OSError):
            incomplete.add(path)
    incomplete.update(each.path for each in directives if each.key not in _ORDER)
    return attrs.evolve(service, drop_ins=sorted(map(str, incomplete)))


def _read(path: Path | str) -> str:
    return Path(path).read_text(encoding="utf-8-sig", errors="replace")


def _read_directives(path: Path) -> list[_Directive]:
    text = re.sub(r"(?m)^[ \t]*[#;].*\n?", "", _read(path))
    return [_Directive(path, key, value) for key, value in _DIRECTIVE.findall(text.replace("\\\n", " "))]


def _specifiers(directives: Sequence[_Directive], manager: Manager) -> dict[str, str]:
    """Return the usual specifiers. The path of a credential stands for the file of which it is a copy."""
    found = {"%": "%", "H": socket.gethostname(), "E": str(manager.directory.parents[1])}
    found |= {"S": "/var/lib", "t": "/run"} if manager.is_system else {"h": str(Path.home())}
    credentials = (each.value.partition(":") for each in directives if each.key == "LoadCredential")
    return found | {f"d/{name}": path for name, _, path in credentials if path.startswith("/")}


def _with_directive(service: InstalledService, key: str, value: str) -> InstalledService:
    if key == "Environment":
        assigned = {name: text for name, _, text in (word.partition("=") for word in shlex.split(value))}
        return attrs.evolve(service, environment={**service.environment, **assigned} if value else {})
    if key == "EnvironmentFile" and value:
        return attrs.evolve(service, environment={**service.environment, **dict(_variables_in(value))})
    if key == "ExecStart" and value:
        words = list(_expanded(shlex.split(value), service.environment))
        return attrs.evolve(service, arguments=words[words.index(service.arguments[0]) :])
    if key == "User":
        return attrs.evolve(service, user=value)
    if key == "WorkingDirectory":
        return attrs.evolve(service, directory=value.removeprefix("-"))
    return service


def _expanded(words: Sequence[str], environment: Mapping[str, str]) -> Iterator[str]:
    for word in words:
        if re.fullmatch(r"\$\w+", word):
            yield from shlex.split(environment.get(word[1:], ""))
        else:
            yield re.sub(r"\$(\$)|\$\{(\w+)\}", lambda found: found[1] or environment[found[2]], word)


def _variables_in(pattern: str) -> Iterator[tuple[str, str]]:
    paths = sorted(glob.glob(pattern.removeprefix("-")))
    if not paths and not pattern.startswith("-"):
        raise FileNotFoundError(pattern)
    for path in paths:
        for name, literal, quoted, bare in _ASSIGNMENT.findall(_read(path)):
            quoted = re.sub(r'\\(?:\n|(["\\$`]))', r"\1", quoted)
            yield name, literal + quoted + re.sub(r"\\(?:\n|(.))", r"\1", bare.rstrip())
