"""Faults in a configuration, and suggestions for misspelled names."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from difflib import get_close_matches

import msgspec

from pico.errors import ConfigError


class Fault(msgspec.Struct, frozen=True):
    """One error in a configuration.

    :ivar source: the file, variable or flag that has the error.
    :ivar line: the line in the file; 0 for variables and flags.
    :ivar path: the dotted path of the setting; empty if the source already names the setting.
    :ivar elsewhere: whether the error is in a file that the source refers to.
    """

    source: str
    line: int
    path: str
    problem: str
    elsewhere: bool = False

    @property
    def in_flags(self) -> bool:
        """Whether a flag has to be corrected."""
        return not self.line and not self.elsewhere and self.source.startswith("--")

    def __str__(self) -> str:
        where = f" ({self.source}:{self.line})" if self.line else ""
        subject = self.path if self.line else self.source
        if subject:
            text = f"{subject}: {self.problem}{where}"
        else:
            text = f"{self.problem}{where}"
        # A key in the file may contain any character.
        return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


class InvalidConfig(ConfigError):
    """A configuration with faults; all of them are reported at once."""

    def __init__(self, faults: Sequence[Fault]) -> None:
        super().__init__("\n".join(map(str, faults)))
        self.faults = list(faults)
        self.in_flags = any(fault.in_flags for fault in faults)


def nearest(word: str, words: Iterable[str]) -> str:
    """Return the known word that is probably meant, or an empty string. Case, ``-`` and ``_`` are ignored."""
    folded: dict[str, str] = {}
    for each in words:
        folded.setdefault(_fold(each), each)
    near = get_close_matches(_fold(word)[:100], folded, n=1, cutoff=0.6)
    return folded[near[0]] if near else ""


def did_you_mean(word: str, words: Iterable[str]) -> str:
    """Return a hint to append to an error message, or an empty string."""
    near = nearest(word, words)
    return f"; did you mean {near}?" if near else ""


def _fold(word: str) -> str:
    return word.lower().replace("-", "_")
