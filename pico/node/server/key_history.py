"""What a node remembers in ``state_dir`` about the keys that it had before its current cluster secret.

A single node without a secret has keys of its own. When it gets a secret, it keeps them for verifying, so that tokens,
sessions, the SSH host key and the lines that customers have not pasted yet stay valid until ``pico keys retire``.

The files of these keys prove nothing by themselves: a node that has had a secret for years may still have them, and its
``token.key`` is derived from a secret that may have been replaced because it leaked. So a node notes when it runs
without a secret, and only that note lets the keys be kept.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from pico.base.state_files import StateFile, json_file
from pico.config.cluster import FormerKeys
from pico.config.server import ServerConfig
from pico.config.text import encode_secret, readings
from pico.errors import StateUnavailable

#: The names of files in ``state_dir``.
HISTORY: Final = "keys.json"
TOKEN_KEY: Final = "token.key"
FLEET_KEY: Final = "fleet/token.key"
VISITORS_KEY: Final = "access/key"
SSH_HOST_KEY: Final = "ssh-host-key"

#: The maximum number of certificates that are remembered from earlier retirements.
_MAX_CERTIFICATES: Final = 20_000


class KeyHistory(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of the file. Times are in seconds since the epoch, and 0 stands for never.

    :ivar standalone: the hash of the key for tokens, if the node last ran without a cluster secret.
    :ivar rotated: when the node began to sign with its current secret in place of an earlier key.
    :ivar retired: when ``pico keys retire`` last ended the former keys.
    :ivar certificates: the fingerprints of the automatic certificates whose keys are retired, the most recent last.
    :ivar secrets: the fingerprints of the secrets that have been replaced, and must not come back.
    :ivar ended: the tokens from before this time were signed with a retired key.
    """

    standalone: str = ""
    former: FormerKeys = FormerKeys()
    rotated: float = 0.0
    retired: float = 0.0
    certificates: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()
    ended: int = 0

    def with_certificates(self, fingerprints: Sequence[str]) -> KeyHistory:
        """Return the history with further retired certificates."""
        earlier = self.certificates[-_MAX_CERTIFICATES:]
        return replace(self, certificates=tuple(dict.fromkeys([*earlier, *fingerprints])))


def history_file(state_dir: Path | str) -> StateFile[KeyHistory]:
    """Return the file. A damaged file counts as empty, which opens nothing."""
    return json_file(Path(state_dir) / HISTORY, KeyHistory)


def read_history(state_dir: str) -> KeyHistory:
    """:raises StateUnavailable: the file cannot be read right now."""
    return (history_file(state_dir).load() if state_dir else None) or KeyHistory()


def change_history(state_dir: Path | str, change: Callable[[KeyHistory], KeyHistory]) -> None:
    """:raises OSError: the file cannot be read or written right now."""
    history_file(state_dir).update(lambda stored: change(stored or KeyHistory()))


def note_standalone(state_dir: Path, token_key: str) -> None:
    """Note that the node runs without a cluster secret, and with this key for tokens."""
    history_file(state_dir).save(
        lambda stored: replace(stored or KeyHistory(), standalone=_hash(token_key)),
        "a cluster secret would end all tokens of this node",
    )


def keep_own_keys(state_dir: Path, token_key: str) -> None:
    """Save the keys of a node that is getting a cluster secret, if it last ran without one.

    :raises OSError: a file cannot be read or written right now.
    """

    def read(name: str) -> str:
        with suppress(FileNotFoundError):
            return (state_dir / name).read_text(encoding="ascii", errors="replace")
        return ""

    def read_hex(name: str) -> str:
        with suppress(ValueError):
            key = bytes.fromhex(read(name))
            return key.hex() if len(key) >= 32 else ""
        return ""

    if (history_file(state_dir).read() or KeyHistory()).standalone == _hash(token_key):
        former = FormerKeys(token_key, read_hex(FLEET_KEY), read_hex(VISITORS_KEY), read(SSH_HOST_KEY))
        change_history(state_dir, lambda history: replace(history, standalone="", former=former, rotated=time.time()))


def with_former_keys(config: ServerConfig, in_use: ServerConfig | None = None) -> ServerConfig:
    """Add what the file says to the configuration of a node that has a cluster secret.

    :param in_use: the configuration of the running node, which may have lost the privilege to read the file again.
    :raises StateUnavailable: the node is starting, and the file cannot be read right now.
    """
    if not config.cluster.secret_keys:
        return config
    try:
        history = read_history(config.state_dir)
    except StateUnavailable:
        if in_use is None:
            raise
        history = KeyHistory(former=in_use.cluster.former_keys, retired=in_use.cluster.keys_retired)
    auth = config.upstream.auth
    if auth.own_keys and history.former.token:
        auth = replace(auth, own_keys=tuple(dict.fromkeys((*auth.own_keys, *readings(history.former.token)))))
    cluster = replace(config.cluster, former_keys=history.former, keys_retired=history.retired)
    return replace(config, cluster=cluster, upstream=replace(config.upstream, auth=auth))


def _hash(key: str) -> str:
    return sha256(encode_secret(key)).hexdigest()
