"""Creates the key that signs agents' tokens if a node has a ``domain`` but no key, and derives the cluster's keys.

Nodes of a cluster derive that key from the cluster's secret, so that every node accepts the same tokens. A node without
a cluster secret generates the key at its first start. Either way, the key is stored in ``state_dir``, where ``pico
token issue`` finds it.

When the key is new, the node also writes a ready-to-run agent command to a file next to the key. The command contains a
token, so it is not logged.
"""

from __future__ import annotations

import hmac
import json
import secrets
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace
from twisted.logger import Logger

from pico.base.state_files import StateFile, is_missing, write_private
from pico.config.addresses import parse_public_url
from pico.config.auth import Auth
from pico.config.exposure import with_domain
from pico.config.server import ServerConfig
from pico.config.text import bare, decode_secret, encode_secret, readings
from pico.errors import ConfigError
from pico.node.server.key_history import TOKEN_KEY, keep_own_keys, note_standalone
from pico.node.server.verifiers import FLEET_RIGHTS

_log = Logger(namespace="server")

#: The names of files in ``state_dir``.
REFUSED_RIGHTS = "token-key-refused.json"
AGENT_COMMAND = "agent-command"

#: The subject of the first token, by which it can be revoked, and its lifetime in seconds.
_SUBJECT = "first-start"
_VALID = 365 * 86400


def with_own_keys(config: ServerConfig, in_use: Sequence[str] = ()) -> tuple[ServerConfig, bool]:
    """Add the node's own keys for agents' tokens to a configuration that sets ``domain`` but no upstream keys.

    :param in_use: the keys of the running node, which may have lost the privilege to read the key file again.
    :return: the configuration, and whether agents need a new token. They do at the first start, and after the cluster's
        secret has changed.
    :raises ConfigError: the key cannot be read or written.
    """
    if not config.domain or config.upstream.auth.required:
        return config, False
    if not config.state_dir:
        raise ConfigError("state_dir: missing; domain needs a directory for the key of agents' tokens")
    directory = Path(config.state_dir)
    file = StateFile(directory / TOKEN_KEY, _decode_key, lambda key: f"{key}\n".encode())
    keys = derived_token_keys(config)
    stored: str | None = None
    try:
        stored = file.read() if keys or in_use else file.load()
        if stored and "-----BEGIN " in stored:
            raise ConfigError(
                f"state_dir: {file.path} is a key from 'pico token keys', but a node with a domain keeps its own "
                "secret there; move it to another folder, and to use it, set upstream.auth.ecdsa_public_key_file"
            )
        known = keys or tuple(filter(None, (stored, *in_use)))
        if not known and stored is not None:
            # With another key, agents would be refused for good.
            raise ConfigError(
                f"state_dir: {file.path} is empty, but it should have the key of agents' tokens; restore it from a "
                "backup, or delete it and give all agents new tokens"
            )
        key = known[0] if known else secrets.token_hex(32)
        if in_use and stored is None:
            stored = key  # Someone has deleted the file to get rid of the key; see explain_deleted_key.
        else:
            if keys and stored:
                keep_own_keys(directory, stored)
            if key != stored:
                file.update(lambda _: key)
            if not keys:
                note_standalone(directory, key)
    except OSError as error:
        keys = keys or tuple(in_use)
        if not keys:
            reason = (error.strerror or "").lower()
            raise ConfigError(
                f"state_dir: cannot keep the key of agents' tokens in {directory}: {reason}; set state_dir to a "
                "directory of the node's user"
            ) from None
        _log.warn("state_dir: cannot write to {path}; 'pico token issue' needs --key", path=str(directory))
        key = stored = keys[0]
    auth = replace(config.upstream.auth, own_keys=keys or readings(key))
    return replace(config, upstream=replace(config.upstream, auth=auth)), key != stored


def read_token_key(state_dir: Path) -> str:
    """Return the key with which a node signs tokens; empty if it has none.

    :raises OSError: the file cannot be read right now.
    """
    with suppress(FileNotFoundError):
        return _decode_key((state_dir / TOKEN_KEY).read_bytes())
    return ""


def explain_deleted_key(config: ServerConfig) -> Sequence[str]:
    """Return a warning if the running node has a key for tokens whose file was deleted."""
    path = Path(config.state_dir) / TOKEN_KEY
    if not (config.upstream.auth.own_keys and is_missing(path)):
        return []
    if config.cluster.secret_keys:
        advice = "it is derived from cluster.secret_keys; to replace it, see 'pico keys --help'"
    else:
        advice = "restart the node to replace it"
    return [f"{path} is gone, but the node still accepts the tokens of that key; {advice}"]


def write_agent_command(config: ServerConfig, now: float) -> str:
    """Write the command that connects an agent, with a new token, to a file that only the node's user can read.

    :param config: the configuration returned by :func:`with_own_keys`.
    :param now: the current time in seconds since the epoch.
    :return: the path of the file; empty if it cannot be written.
    """
    keys = config.upstream.auth.own_keys
    path = Path(config.state_dir) / AGENT_COMMAND
    from pico.node.tokens.keys import sign_token  # other nodes do not need PyJWT

    url = parse_public_url(with_domain(config).proxy.public_url)
    auth = config.upstream.auth
    claims = {
        "sub": _SUBJECT,
        "iat": int(now),
        "exp": int(now) + _VALID,
        "pico": {"endpoints": ["*"], "rights": ["serve", "ports"]},
        **({"aud": auth.audience} if auth.audience else {}),
        **({"iss": auth.issuer} if auth.issuer else {}),
    }
    address = config.domain if url.port == 443 else f"{config.domain}:{url.port}"
    token = sign_token(claims, keys[0])
    try:
        write_private(
            path, f"pico agent http myapp 3000 --connect.url https://{address} --connect.token {token}\n".encode()
        )
    except OSError:
        return ""  # there was a warning
    return str(path)


def note_refused_rights(config: ServerConfig) -> None:
    """Write down for which rights the node no longer accepts its own key, each with the setting that has other keys.

    ``pico token`` reads this, because it finds the key in ``state_dir`` without knowing the node's configuration.
    """
    directory = Path(config.state_dir)
    clients = "proxy" if config.proxy.auth.can_verify else "upstream"
    ports = dict.fromkeys(FLEET_RIGHTS, "upstream" if config.fleet.public_api else "admin")
    ports |= {"serve": "upstream", "ports": "upstream", "connect": clients, "status": "admin", "operate": "admin"}
    with suppress(OSError):
        key = _decode_key((directory / TOKEN_KEY).read_bytes()) if config.state_dir else ""
        refused = {}
        for right, port in ports.items() if key and "-----BEGIN " not in key else ():
            auth: Auth = getattr(config, port).auth
            if auth.can_verify and not auth.own_keys and bare(auth.hmac_secret_key).strip() != key:
                refused[right] = f"{port}.auth"
        if key and refused != read_refused_rights(directory / TOKEN_KEY):
            write_private(directory / REFUSED_RIGHTS, json.dumps(refused).encode())


def read_refused_rights(key_file: Path) -> dict[str, str]:
    """Return what :func:`note_refused_rights` has written about a key; nothing if it is not a node's own key."""
    try:
        text = key_file.with_name(REFUSED_RIGHTS).read_bytes() if key_file.name == TOKEN_KEY else b"{}"
        return msgspec.json.decode(text, type=dict[str, str])
    except (OSError, ValueError, msgspec.MsgspecError):
        return {}


def derived_token_keys(config: ServerConfig) -> tuple[str, ...]:
    """Derive an HMAC key for agents' tokens from each cluster secret, so that tokens remain valid while a secret is
    rotated.
    """
    secret_keys = config.cluster.secret_keys
    shared = cluster_keys(secret_keys, config.cluster.name) if secret_keys else ()
    return tuple(hmac.digest(key, b"pico agent tokens 1", "sha256").hex() for key in shared)


def _decode_key(data: bytes) -> str:
    """Return the key that signs agents' tokens from the content of its file; an empty string if the file is blank."""
    text = decode_secret(data).strip()
    return text if bare(text) else ""


def fingerprint_of(key: bytes) -> str:
    """Return a short name for one of the :func:`cluster_keys`, from which the key cannot be computed."""
    return hmac.digest(key, b"pico fingerprint 1", "sha256").hex()[:12]


def cluster_keys(secret_keys: Sequence[str], cluster_name: str) -> tuple[bytes, ...]:
    """Derive the keys with which the nodes of a cluster authenticate each other from its secrets and its name.

    Without secrets, the name yields a key that anyone can compute, which only prevents joining the wrong cluster.
    """
    secrets = tuple(map(encode_secret, secret_keys))
    if not cluster_name:
        return secrets
    name = b"pico cluster name 1 " + cluster_name.encode()
    return tuple(hmac.digest(secret, name, "sha256") for secret in secrets or (b"no secret",))
