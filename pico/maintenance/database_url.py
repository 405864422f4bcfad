"""The address of a PostgreSQL database as an operator types it, and the files that such an address names."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote, urlsplit

import attrs

from pico.base.state_files import replacing
from pico.config.fleet import DatabaseAddress, parse_database
from pico.errors import PicoError

#: The parameters of libpq whose values are files. The value "system" stands for the system's CAs.
_FILE: Final = re.compile(r"([?&](?:sslrootcert|sslcert|sslkey|sslcrl|passfile)=)(?!system(?:&|\Z))([^&]+)")

_PASSWORD_PARAMETER: Final = re.compile(r"(?<=[?&])password=([^&]*)&?")


def check_url(url: str) -> None:
    """Raise :class:`ValueError` unless the value of ``--database`` is a PostgreSQL URL without a password."""
    if re.match(r"[^/]*//[^/@:]*:.*@", url) or _PASSWORD_PARAMETER.search(url):
        raise ValueError(
            "other users can see a command line; leave out the password or its placeholder, as in "
            "postgresql://USER@HOST/DATABASE, and add --password-file"
        )
    # The setting's own error would suggest forms that the commands refuse.
    if not re.match(r"postgres(ql)?://[^/@\[]+@([^/:\[?]|\[[0-9a-fA-F:.]+\])", url):
        raise ValueError("write postgresql://USER@HOST/DATABASE, with a host that all nodes can reach")
    parse_database(url)


@attrs.frozen
class DatabaseChoice:
    """The values of ``--database`` and ``--password-file``. Each is empty if its flag was not given."""

    url: str = ""
    password: str = attrs.field(default="", repr=False)

    def applied_to(self, current: DatabaseAddress | None) -> DatabaseAddress | None:
        """Return the address that the flags make of a node's address. The same user keeps its password by default.

        :raises PicoError: there is a password, but no URL for it.
        """
        if not (self.url or self.password):
            return current
        former = urlsplit(current.url if current is not None else "")
        url = self.url or former.geturl()
        user = urlsplit(url).username
        if not user:
            raise PicoError("--password-file needs --database postgresql://USER@HOST/DATABASE for this node")
        password = quote(self.password, safe="")
        if not password and user == former.username:
            password = former.password or "".join(_PASSWORD_PARAMETER.findall(f"?{former.query}"))
        if password:
            place = _PASSWORD_PARAMETER.sub("", url.partition("@")[2]).rstrip("?&")
            url = f"{urlsplit(url).scheme}://{user}:{password}@{place}"
        return DatabaseAddress(url=url)


def files_in(url: str) -> list[str]:
    """Return the paths in the query string of a database's URL."""
    return [unquote(path) for _, path in _FILE.findall(url)]


def with_files_replaced(url: str, replace: Callable[[str], str]) -> str:
    """Return a URL with each of its paths passed through a function."""
    return _FILE.sub(lambda found: found[1] + quote(replace(unquote(found[2]))), url)


def with_files_copied(url: str, folder: Path, like: os.stat_result | None = None) -> str:
    """Copy the files with a relative path in a URL to a node's folder, because the node has another working directory.

    :param like: has the owner and the permissions of the copies.
    :raises OSError: a file cannot be used.
    """

    def copy(path: str) -> str:
        if os.path.isabs(path):
            return path
        content = Path(os.path.expanduser(path)).read_bytes()
        # The node may be using an earlier file of the same name.
        target = folder.absolute() / f"database-{sha256(content).hexdigest()[:8]}-{os.path.basename(path)}"
        with replacing(target, like) as file:
            file.write(content)
        return str(target)

    return with_files_replaced(url, copy)
