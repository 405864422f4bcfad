"""Finds and opens the file that a request names. All functions here block, so the server calls them in threads.

Invariants:

- A path is percent-decoded once, and each segment must be an ordinary name. Nothing is normalized.
- The same checks apply to the real path after all symbolic links: it is inside the folder, no part of it is hidden or
  private (:mod:`pico.agent.files.private`), and its own URL has no stricter access rules.
- The real path is opened without following links, so a link that is swapped in after the checks leads nowhere.
"""

from __future__ import annotations

import heapq
import os
import re
import stat
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Final
from urllib.parse import quote, unquote_to_bytes

import attrs

from pico.access.rules import Rule, Verdict
from pico.agent.files.private import VOLUME_VERSION, PrivateFiles, inode_of
from pico.agent.http.route_rules import bypasses_rules, rules_for

#: Windows also reads a colon as the start of a stream name, and ignores dots and spaces at the end of a name.
_NOT_IN_NAMES: Final = re.compile(r"[\x00-\x1f/\\:]|[. ]\Z" if sys.platform == "win32" else r"[\x00-\x1f/\\]")


Names = Sequence[str]


class FileReplacedError(Exception):
    """A file or one of its directories was replaced during a lookup, which can be repeated."""


@attrs.frozen
class Found:
    """A regular file or a directory that may be served.

    :ivar path: the real path.
    :ivar names: the segments of the real path below the folder.
    """

    path: str
    names: Names
    status: os.stat_result

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)

    @property
    def shown_names(self) -> Names:
        """The segments of the file's own URL."""
        return _without_versions(self.names)


class Folder:
    """The part of a directory tree that clients may read, and the URLs at which it appears."""

    def __init__(
        self,
        path: str,
        *,
        prefix: str = "",
        rules: Sequence[Rule] = (),
        private: Callable[[], Iterable[str]] = tuple,
        possibly_private: Iterable[str] = (),
    ) -> None:
        """:param path: may be a symbolic link, which is resolved for each request so that a deployment can replace it.
        :param prefix: the public path of the folder, without a trailing slash.
        :param rules: the access rules of the endpoint.
        :param private: returns the absolute paths of the files and directories that are never served.
        :param possibly_private: absolute paths that are never served unless they are directories.
        """
        self.path = os.path.abspath(path)
        self._possibly_private = list(possibly_private)
        self._prefix = prefix
        self._private = private
        self._rules = rules

    def names_in(self, path: bytes) -> Names | None:
        """Split a request's URL path, after the folder's URL prefix, into percent-decoded directory and file names.
        Return ``None`` if any name is hidden or invalid.
        """
        segments = path.removesuffix(b"/").split(b"/")[self._prefix.count("/") + 1 :]
        try:
            names = [os.fsdecode(unquote_to_bytes(each)) for each in segments]
        except UnicodeDecodeError:
            return None
        return names if path.startswith(b"/") and all(map(_is_visible, names)) else None

    def view(self) -> View:
        """Return the folder as it is now, for the lookups of one request."""
        return View(self, os.path.realpath(self.path), PrivateFiles(self._private(), self._possibly_private))

    def url(self, names: Names) -> str:
        """Return the public path of a file or directory."""
        return self._prefix + "/" + "/".join(map(quote_name, names))

    def bypasses_rules(self, alias: Names, names: Names) -> bool:
        """Return whether serving a file at the URL of ``alias`` could admit a client that the file's rules deny."""
        return bool(self._rules) and bypasses_rules(self._rules, self.url(alias), self.url(names))

    def evades_rule(self, names: Names, alias: Names) -> bool:
        """Return whether a file's own URL would evade a rule that was written for another URL of that file."""
        return self.bypasses_rules(names, alias) and any(
            rule.verdict is not Verdict.ALLOW and rule in self._rules and rule not in rules_for([rule], self.url(names))
            for rule in rules_for(self._rules, self.url(alias))
        )

    def may_fall_back(self, names: Names, page: Names) -> bool:
        """Return whether the access rules let a page be served in place of a missing path.

        Credentials for one page of a site are enough, because the same page stands in for each of them.
        """
        if not self.bypasses_rules(names, page):
            return True
        return all(
            rule.verdict is Verdict.ASK for each in (names, page) for rule in rules_for(self._rules, self.url(each))
        )


@attrs.frozen
class View:
    """Looks up files in a folder.

    :ivar root: the real path of the folder.
    """

    folder: Folder
    root: str
    private: PrivateFiles

    def find(self, names: Names) -> Found | None:
        """Look up a path below the folder. Return ``None`` if it does not exist or is hidden.

        :raises FileReplacedError: the path exists, but a part of it has just been replaced.
        """
        try:
            real = os.path.realpath(os.path.join(self.root, *names), strict=True)
            relative = os.path.relpath(real, self.root)
            parts = [] if relative == os.curdir else relative.split(os.sep)
            shown = _without_versions(parts)
            # A path outside the root begins with "..", which is not visible either.
            if not all(map(_is_visible, shown)):
                return None
            is_alias = shown != list(names)
            if is_alias and self.folder.bypasses_rules(names, shown):
                return None
            found: Found | None = Found(self.root, (), os.lstat(self.root))
            for name in parts:
                found = found and self._entry(found, name)
        except FileNotFoundError:
            if os.path.exists(os.path.join(self.folder.path, *names)):
                raise FileReplacedError from None
            return None
        except (OSError, ValueError):
            return None
        return None if found is None or self.private.has_inode(found.status) else found

    def find_file(self, names: Names) -> Found | None:
        """Like :meth:`find`, but return ``None`` for a directory."""
        found = self.find(names)
        return None if found is None or found.is_directory else found

    def first_names(self, directory: Found, count: int) -> Names:
        """Return the first names in a directory in sorted order, except for those that begin with a dot."""
        with os.scandir(directory.path) as entries:
            return heapq.nsmallest(count, (each.name for each in entries if _is_visible(each.name)))

    def find_in(self, names: Names, directory: Found, name: str) -> Found | None:
        """Like :meth:`find`, but faster, for an entry of the directory that was found at ``names``."""
        try:
            if os.path.islink(os.path.join(directory.path, name)) or list(names) != list(directory.names):
                return self.find([*names, name])
            return self._entry(directory, name)
        except (OSError, FileReplacedError):
            return None

    def open(self, found: Found) -> tuple[int, os.stat_result]:
        """Open a file for reading. Return its descriptor and its status, which may be newer than the lookup.

        :raises FileReplacedError: the path no longer leads to a file that may be served.
        :raises OSError: the file cannot be read.
        """
        try:
            descriptor = _open_without_links(self.root, found.names)
        except FileNotFoundError:
            raise FileReplacedError from None
        status = os.fstat(descriptor)
        # Windows follows links when it opens a file.
        is_unchecked = sys.platform == "win32" and inode_of(status) != inode_of(found.status)
        if is_unchecked or not stat.S_ISREG(status.st_mode) or self.private.has_inode(status):
            os.close(descriptor)
            raise FileReplacedError
        return descriptor, status

    def _entry(self, directory: Found, name: str) -> Found | None:
        """Return an entry of a directory without following a link, if it is a file or directory and is not private."""
        path = os.path.join(directory.path, name)
        found = Found(path, [*directory.names, name], os.lstat(path))
        is_private = (
            self.private.has_inode(directory.status)
            or self.private.has_inode(found.status)
            or self.private.has_name(path, directory.status, found.is_directory)
        )
        is_servable = found.is_directory or stat.S_ISREG(found.status.st_mode)
        if is_servable and not is_private:
            return found
        return None


def _without_versions(names: Names) -> Names:
    return [each for each in names if VOLUME_VERSION.fullmatch(each) is None]


def quote_name(name: str) -> str:
    """Percent-encode the name of a file like a browser."""
    return quote(os.fsencode(name), safe="!$&'()*+,;=:@[]|^")


if sys.platform == "win32":

    def _open_without_links(root: str, names: Names) -> int:
        return os.open(os.path.join(root, *names), os.O_RDONLY | os.O_BINARY)

else:

    def _open_without_links(root: str, names: Names) -> int:
        # With O_PATH, the permission to search a directory is enough. Without O_NONBLOCK, opening a FIFO would block.
        searching = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_NOFOLLOW
        directory = os.open(root, searching)
        try:
            for name in names[:-1]:
                parent = directory
                directory = os.open(name, searching, dir_fd=parent)
                os.close(parent)
            return os.open(names[-1], os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
        finally:
            os.close(directory)


def _is_visible(name: str) -> bool:
    return bool(name) and (name[0] != "." or name == ".well-known") and _NOT_IN_NAMES.search(name) is None
