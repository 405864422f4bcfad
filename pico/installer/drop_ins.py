"""Reads what an operator has added to a unit, for example with ``systemctl edit``. See systemd.exec(5)."""

from __future__ import annotations

import glob
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import attrs

from pico.errors import PicoError
from pico.installer.systemd import Manager
from pico.installer.units import InstalledService

#: Where ``systemctl edit --runtime`` writes.
_RUNTIME: Final = Path("/run/systemd/system")

_DIRECTIVE: Final = re.compile(r"(?m)^[ \t]*(\w+)[ \t]*=[ \t]*(.*?)[ \t]*$")

#: An assignment in an ``EnvironmentFile``, with a value in single quotes, in double quotes, or without quotes.
_ASSIGNMENT: Final = re.compile(
    r"""(?ms)^[ \t]*(\w+)[ \t]*=[ \t]*(?:'([^']*)'|"((?:\\.|[^"\\])*)"|((?:\\.|[^\\\n])*))"""
)


def with_drop_ins(service: InstalledService, unit: str, manager: Manager) -> InstalledService:
    """Return a service with the variables, the account and the command from its drop-ins.

    :raises PicoError: a drop-in is not understood, or a file cannot be read.
    """
    folders = [_RUNTIME, manager.directory] if manager.is_system else [manager.directory]
    paths = {path.name: path for folder in folders for path in (folder / f"{unit}.d").glob("*.conf")}
    files: list[str] = []
    with_others: dict[Path, None] = {}
    for _, path in sorted(paths.items()):
        for key, value in _directives(path):
            if key == "EnvironmentFile":
                files = [*files, value] if value else []
                continue
            try:
                service = _with_directive(service, key, value)
            except ValueError:
                raise PicoError(f"{key}= in {path} is not understood; name the node with -c and --state-dir") from None
            if key not in ("Environment", "ExecStart") or re.search(r"%[^%]", value.replace("%%", "")):
                with_others[path] = None
    environment = {**service.environment, **dict(_variables_in(files))}
    return attrs.evolve(service, environment=environment, drop_ins=[*map(str, with_others)])


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8-sig", errors="replace")
    except OSError as error:
        raise PicoError(f"cannot read {path}, which the service uses: {error.strerror}; try it with sudo") from None


def _directives(path: Path) -> list[tuple[str, str]]:
    text = re.sub(r"(?m)^[ \t]*[#;].*\n?", "", _read(path))
    return _DIRECTIVE.findall(text.replace("\\\n", " "))


def _with_directive(service: InstalledService, key: str, value: str) -> InstalledService:
    value = value.replace("%%", "%")
    if key == "Environment":
        assigned = {name: text for name, _, text in (word.partition("=") for word in shlex.split(value))}
        return attrs.evolve(service, environment={**service.environment, **assigned} if value else {})
    if key == "ExecStart" and value:
        words = shlex.split(value.replace("$$", "$"))
        return attrs.evolve(service, arguments=words[words.index(service.arguments[0]) :])
    if key == "User":
        return attrs.evolve(service, user=value)
    if key == "WorkingDirectory":
        return attrs.evolve(service, directory=value.removeprefix("-"))
    return service


def _variables_in(patterns: Sequence[str]) -> Iterator[tuple[str, str]]:
    for pattern in patterns:
        paths = sorted(glob.glob(pattern.removeprefix("-")))
        if not paths and not pattern.startswith("-"):
            paths = [pattern]  # Reading it says what is wrong.
        for path in paths:
            for name, literal, quoted, bare in _ASSIGNMENT.findall(_read(Path(path))):
                quoted = re.sub(r'\\(?:\n|(["\\$`]))', r"\1", quoted)
                yield name, literal + quoted + re.sub(r"\\(?:\n|(.))", r"\1", bare.rstrip())
