"""The ``database`` and ``fleet`` sections of a node's configuration."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
import re
from pathlib import PurePath
from typing import Annotated
from urllib.parse import unquote, urlsplit

import msgspec

from pico.config.fields import Traits
from pico.config.kinds import Bool, Duration, File, Kind, Text

#: The default SQLite file, relative to ``state_dir``.
DEFAULT_FILE = "fleet/fleet.db"

#: The value of ``database.url`` for a node that must not keep a fleet.
NONE = "none"

_SQLITE = "sqlite://"
_FORMS = "write postgresql://USER:PASSWORD@HOST/DATABASE, sqlite:///ABSOLUTE/PATH or none"


class DatabaseSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the database in which nodes keep the fleet's invitations and agents."""

    url: Annotated[
        str,
        Kind.SECRET,
        "postgresql://USER:PASSWORD@HOST/DATABASE for a cluster, sqlite:///PATH for nodes on one machine, or none. By "
        "default, a single node uses an SQLite file in state_dir.",
    ] = ""


class FleetSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the agents that join with an invitation."""

    url: Annotated[
        Text,
        "Address at which agents reach the nodes. Invitations contain it, and joined agents move to it when they next "
        "renew their token. By default, invitations contain the node's domain.",
    ] = ""
    public_api: Annotated[
        Bool,
        "Serve the fleet's API at https://DOMAIN/_pico/fleet, to tokens that the node's own key has signed and that "
        "have the right fleet, expose or update.",
    ] = False
    ca_file: Annotated[
        File,
        "PEM file of the private CAs that sign the nodes' certificates. Invitations contain them, and joined agents "
        "adopt them when they next renew their token.",
    ] = ""
    releases: Annotated[
        Text,
        "Directory or HTTPS address with a folder for each version of the standalone program. Nodes forward these "
        "files to the agents that install or update themselves. By default, the folder releases in state_dir.",
    ] = ""
    update_keys: Annotated[
        tuple[str, ...],
        Kind.UPDATE_KEYS,
        "Public keys that sign your releases. The console proposes them for each install command, and "
        "pico fleet invite adds them with --default-update-keys.",
    ] = ()
    release_bandwidth: Annotated[
        int, Kind.BANDWIDTH, "Maximum bandwidth of all downloads of releases from one node (0 = unlimited)."
    ] = 12_500_000
    offline_after: Annotated[
        Duration, "An agent is offline when no node has had a tunnel to it for this long.", Traits(least=1, most=86_400)
    ] = 30.0
    connection_retention: Annotated[
        Duration, "How long the database keeps the record of who has used a private endpoint.", Traits(least=60)
    ] = 90 * 86_400.0


class DatabaseAddress(msgspec.Struct, frozen=True):
    """Where a database is: either the ``path`` of an SQLite file, or the ``url`` of a PostgreSQL database."""

    path: str = ""
    url: str = ""

    def __repr__(self) -> str:
        """Return the path, or the URL without its user, password and query string."""
        parts = urlsplit(self.url)
        return self.path or f"postgresql://{parts.netloc.rpartition('@')[2]}{parts.path}"


def parse_database(url: str, state_dir: str = "") -> DatabaseAddress | None:
    """Parse ``database.url``. The result is ``None`` if the node has no database.

    :raises ValueError: the text has none of the forms. The message does not repeat the text.
    """
    url = url.strip()
    if not url:
        return DatabaseAddress(path=str(PurePath(state_dir) / DEFAULT_FILE)) if state_dir else None
    if url == NONE:
        return None
    if url.startswith(f"{_SQLITE}/"):
        return DatabaseAddress(path="/" + url.removeprefix(_SQLITE).lstrip("/"))
    if not url.startswith(("postgresql://", "postgres://")) or not url.isprintable():
        raise ValueError(f"not a database address; {_FORMS}")
    try:
        # A misplaced delimiter would make a part of the password appear in errors as a host or port.
        is_clear = url.count("@") == min(urlsplit(url).netloc.count("@"), 1)
        is_clear &= "\0" not in unquote(url, errors="strict") and not re.search("%(?![0-9A-Fa-f]{2})", url)
    except ValueError:
        is_clear = False
    if not is_clear:
        raise ValueError(
            "the user and the password must be percent-encoded, such as %40 for @, %2F for / and %25 for %"
        )
    return DatabaseAddress(url=url)
