"""Recognizes the agent's own files, which a folder never serves. The functions here block.

A file is private by its name, whether or not it exists yet and however often it is replaced, and also by its inode,
whatever hard link leads to it. Names are compared like a disk that ignores case and Unicode normalization would.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final
from unicodedata import normalize

from pico.dialing.settings import PRIVATE_PATHS, profiles_path, state_directory

#: The directory in which Kubernetes keeps the current files of a ConfigMap or Secret. Links beside it lead into it.
VOLUME_VERSION: Final = re.compile(r"\.\.[0-9]{4}(?:_[0-9]{2}){5}\.[0-9]+")

#: What editors and logrotate append to the name of a file that they copy.
_COPY_SUFFIX: Final = re.compile(r"[.~#]|-[0-9]{8}|\Z")

Inode = tuple[int, int]


def agent_files() -> Iterable[str]:
    """Return the paths that the configurations of this process have named, and those that every agent has."""
    usual = (state_directory(), profiles_path(os.environ), os.environ.get("CREDENTIALS_DIRECTORY", ""))
    # The standard streams may be redirected to a file, which then has the log and a generated password.
    return PRIVATE_PATHS | {*filter(os.path.isabs, usual), "/dev/stdout", "/dev/stderr"}


def words_in(command: str) -> Iterable[str]:
    """Return each word of a command as an absolute path. A command such as ``cat FILE`` names the file of its secret.

    The command is also split at the quotes and operators of a script that it passes to a shell.
    """
    words = {*re.split(r"[\s'\"<>=;|&]+", command), *re.split(r"['\"]", command)}
    return [os.path.abspath(os.path.expanduser(word)) for word in words if word]


class PrivateFiles:
    """The private files as they are at one moment."""

    def __init__(self, paths: Iterable[str], possible_files: Iterable[str] = ()) -> None:
        """:param paths: the absolute paths of private files and directories.
        :param possible_files: absolute paths that are private unless they are directories.
        """
        self._inodes: set[Inode] = set()
        #: The folded names of the private files, by the folded real path of their directory and by its inode.
        self._names: dict[str | Inode, set[str]] = {}
        self._possible: set[str] = set()
        for path in paths:
            self._add(path)
        for path in possible_files:
            directory, name = os.path.split(path)
            self._possible.add(_fold(os.path.join(os.path.realpath(directory), name)))
            if os.path.isfile(path):
                self._add(path)

    def _add(self, path: str) -> None:
        with suppress(OSError, ValueError):
            self._inodes.add(inode_of(os.stat(path)))
        for each in (path, os.path.realpath(path)) if os.path.islink(path) else (path,):
            directory, name = os.path.split(each)
            with suppress(OSError, ValueError):
                self._names.setdefault(_fold(os.path.realpath(directory)), set()).add(_fold(name))
                self._names.setdefault(inode_of(os.stat(directory)), set()).add(_fold(name))

    def has_inode(self, status: os.stat_result) -> bool:
        return inode_of(status) in self._inodes

    def has_name(self, path: str, parent: os.stat_result, is_directory: bool) -> bool:
        """Return whether a path is named like a private file, or like a backup beside one, such as ``NAME.orig``.

        :param path: a path whose directory is a real path.
        :param parent: the status of that directory.
        """
        folded = _fold(path)
        directory, name = os.path.split(folded)
        names = (*self._names.get(directory, ()), *self._names.get(inode_of(parent), ()))
        return (folded in self._possible and not is_directory) or any(
            each.startswith(own) and _COPY_SUFFIX.match(each, len(own))
            for own in names
            for each in (name, name.removeprefix("#"))
        )


def inode_of(status: os.stat_result) -> Inode:
    return status.st_dev, status.st_ino


def _fold(path: str) -> str:
    """Return a text that is equal for all spellings of a path, and for all versions of a Kubernetes volume."""
    names = [name for name in path.split(os.sep) if VOLUME_VERSION.fullmatch(name) is None]
    return normalize("NFD", os.sep.join(names)).casefold()
