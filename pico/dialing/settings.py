"""Loads an SDK's connection settings from its arguments, the environment and the user's profile, like ``pico agent``.

The commands also use the functions in this module that read files.
"""

from __future__ import annotations

import os
import shlex
import stat
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import IO, TypeVar

from pico.base.credential_files import find_file
from pico.config import directories
from pico.config.addresses import PROXY_PORT, UPSTREAM_PORT, parse_node_url
from pico.config.agent import AgentConfig
from pico.config.forward import ForwardConfig
from pico.config.load import Loaded, Profiles, load
from pico.config.secret_files import SecretFile
from pico.config.text import bare, decode_config, decode_secret, token_in
from pico.errors import ConfigError, PicoError

#: The maximum sizes of a configuration file and of a secret file, in bytes.
MAX_CONFIG = 1024 * 1024
MAX_SECRET = 64 * 1024

#: The absolute paths of all private files and directories that a configuration of this process has named, whether or
#: not they exist or are in use. Served folders hide them. A reload only adds paths, since an old secret stays a secret.
PRIVATE_PATHS: set[str] = set()


def keep_private(paths: Iterable[str]) -> None:
    """Hide files and directories in all folders that this process serves."""
    for path in paths:
        with suppress(FileNotFoundError):  # A relative path leads nowhere if the working directory has been deleted.
            PRIVATE_PATHS.add(os.path.abspath(path))


def read_text(path: str, limit: int) -> tuple[str, int]:
    """Read a file of at most ``limit`` bytes, and return its text and its mode bits.

    :raises ValueError: the file cannot be read; the message gives the reason.
    """
    data, mode = _read(path, limit)
    try:
        return decode_config(data), mode
    except UnicodeDecodeError:
        raise ValueError("the file is not UTF-8") from None


def _read(path: str, limit: int) -> tuple[bytes, int]:
    keep_private([path])
    try:
        with open(path, "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            if sys.platform == "win32":  # access lists decide there, and these bits are always set
                mode &= ~0o077
            data = file.read(limit + 1)
    except OSError as error:
        raise ValueError((error.strerror or str(error)).lower()) from None
    if len(data) > limit:
        raise ValueError(f"the file is larger than {limit // 1024} KiB")
    return data, mode


def profiles_path(environment: Mapping[str, str]) -> str:
    """Return the path of ``profiles.yaml`` in the user's configuration directory, where ``pico login`` saves node
    addresses and tokens.
    """
    return os.path.join(directories.configuration_directory(environment, os.path.exists), "profiles.yaml")


def read_profiles(name: str, environment: Mapping[str, str]) -> Profiles | None:
    """Read the user's file of profiles.

    :param name: the name of the profile that the user selected; empty for the default.
    :return: ``None`` if the file does not exist, and no profile is named.
    :raises ConfigError: the file cannot be read.
    """
    path = profiles_path(environment)
    if not os.path.isabs(path) or not (name or os.path.exists(path)):
        return None
    try:
        text, mode = read_text(path, MAX_CONFIG)
    except ValueError as error:
        raise ConfigError(f"cannot read {path}: {error}") from None
    return Profiles(path, text, name, exposed=bool(mode & (stat.S_IRGRP | stat.S_IROTH)))


def read_secret(path: str) -> SecretFile:
    """Read a file that holds a secret, and note whether all users can read the file.

    :raises ValueError: the file cannot be read; the message gives the reason.
    """
    data, mode = _read(path, MAX_SECRET)
    return SecretFile(decode_secret(data), exposed=stat.S_ISREG(mode) and bool(mode & stat.S_IROTH))


def read_token_file(path: str) -> str:
    """Return the token in a file.

    :raises PicoError: the file cannot be read.
    """
    try:
        return token_in(read_secret(path).text)
    except ValueError as error:
        raise PicoError(f"cannot read {path}: {error}") from None


#: The key in ``Loaded.files`` for the file from which the token was read.
TOKEN_FILE = "connect.token_file"

#: Seconds between checks whether the token command has exited. The reactor cannot report the exit, because it runs
#: without Twisted's signal handlers.
_CHECK_INTERVAL = 0.05

#: The maximum number of bytes that are read from a token command's output. Nodes accept only shorter tokens.
_MAX_TOKEN = 16_384


class TokenCommand:
    """A program that prints a token. It is run without a shell and without standard input."""

    def __init__(self, command: str, sleep: Callable[[float], Awaitable[object]]) -> None:
        """:param sleep: waits for a number of seconds on the caller's event loop, which may be Twisted's or asyncio's.
        :raises ConfigError: the command is empty or has an unclosed quote.
        """
        try:
            self._arguments = _split(command)
        except ValueError as error:
            raise ConfigError(f"connect.token_command: {str(error).lower()}") from None
        if not self._arguments:
            raise ConfigError("connect.token_command: names no program")
        self._sleep = sleep

    async def run(self) -> str:
        """Run the program and return the token that it prints. Cancelling the call kills the program.

        :raises PicoError: the program cannot be started or exits with an error.
        """
        name = self._arguments[0]
        try:
            process = subprocess.Popen(
                self._arguments, bufsize=0, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE
            )
        except OSError as error:
            raise PicoError(f"cannot run {name}: {(error.strerror or str(error)).lower()}") from None
        with process:
            try:
                # A token fits into the pipe. With more output, the program does not end.
                while process.poll() is None:
                    await self._sleep(_CHECK_INTERVAL)
            finally:
                if process.returncode is None:
                    process.kill()
            if process.returncode:
                lines = _read_pipe(process.stderr).decode("utf-8", "replace").split("\n")
                said = "".join(char for char in lines[0][:200] if char.isprintable())
                raise PicoError(f"{name} failed with status {process.returncode}{f': {said}' if said else ''}")
            return bare(decode_secret(_read_pipe(process.stdout)))


def _split(command: str) -> Sequence[str]:
    """Split a command like a shell; on Windows, ``\\`` is part of paths."""
    words = shlex.shlex(command, posix=True)
    words.whitespace_split = True
    words.commenters = ""
    if sys.platform == "win32":
        words.escape = ""
    return list(words)


def _read_pipe(pipe: IO[bytes] | None) -> bytes:
    """Read the available output without waiting for its end, because a background process may keep the pipe open."""
    assert pipe is not None
    if sys.platform != "win32":
        os.set_blocking(pipe.fileno(), False)
    return pipe.read(_MAX_TOKEN) or b""


def state_directory() -> str:
    """Return the directory for state of programs that this user runs; empty if there is none."""
    return directories.state_directory(os.environ, os.path.exists)[0]


#: The identity of root. Its usual state directory belongs to the user of a node, who must not get an agent's key.
SYSTEM_IDENTITY = "/var/lib/pico-identity/identity.json"

#: The name under which systemd passes an identity to a service.
IDENTITY_CREDENTIAL = "identity"


def identity_path(environment: Mapping[str, str]) -> str:
    """Return the default path of the user's identity file; empty if the user has no home directory."""
    directory, variable = directories.state_directory(environment, os.path.exists)
    if (directory, variable) == (directories.SYSTEM_STATE, "HOME"):
        return SYSTEM_IDENTITY
    return os.path.join(directory, "identity.json") if directory else ""


def identity_of_another_user(path: str, environment: Mapping[str, str], system: str) -> list[str]:
    """Return a warning if ``pico join`` was run with sudo and this command without it, or the other way round.

    :param path: this user's identity file, which is missing.
    :param system: root's identity file. Other users can only see its directory.
    """
    if path != system:
        directory = os.path.dirname(system)
        if not os.path.exists(system if os.access(directory, os.R_OK) else directory):
            return []
        return [f"this user has no identity, but root has run pico join; to use {system}, run this command with sudo"]
    user = environment.get("SUDO_USER", "")
    other = identity_path({"HOME": os.path.expanduser(f"~{user}")}) if user else ""
    if not os.path.exists(other):
        return []
    return [f"root has no identity, but {user} has run pico join; to use {other}, run this command without sudo"]


def with_identity(
    loaded: Loaded[AgentConfig], profiles: Profiles | None, environment: Mapping[str, str]
) -> Loaded[AgentConfig]:
    """Add the identity from ``pico join`` to a configuration, if it applies; see :mod:`pico.dialing.identity`.

    :raises ConfigError: the identity or the invitation cannot be used.
    """
    connect = loaded.config.connect
    copies = environment.get("CREDENTIALS_DIRECTORY", "")
    if connect.identity:
        path = os.path.abspath(connect.identity)
    else:
        path = identity_path(environment)
    keep_private([path, f"{path}.former", f"{path}.instructions", f"{path}.lock"] if path else [])
    credential = os.path.join(copies, IDENTITY_CREDENTIAL)
    # A unit passes a line break if there is no identity.
    is_passed = bool(copies) and os.path.isfile(credential) and os.path.getsize(credential) > 1
    if not (connect.identity or connect.invitation or is_passed or os.path.exists(path)):
        if not (connect.token or connect.token_command or "connect.url" in loaded.origins):
            loaded.warnings.extend(identity_of_another_user(path, environment, SYSTEM_IDENTITY))
        return loaded
    from pico.dialing.identity import own_copy, use_identity  # loads Twisted

    if is_passed and not (connect.identity or connect.invitation or os.path.exists(path)):
        path = own_copy(credential, os.path.dirname(path))
    default = None
    if profiles is not None and not profiles.name:
        default = f"{profiles.path}:"
    saved = [name for name, origin in loaded.origins.items() if default and origin.startswith(default)]
    return use_identity(loaded, path, saved)


_Config = TypeVar("_Config", AgentConfig, ForwardConfig)


def load_agent(
    *, server: str = "", token: str = "", tenant: str = "", profile: str = "", identity: bool = True
) -> Loaded[AgentConfig]:
    """Load the settings of a program that serves an endpoint. Empty arguments fall back to the environment and profile.

    :param server: address of a node: host, host:port or URL.
    :param token: the token with which the program authenticates to the node.
    :param profile: the name of a profile that ``pico login`` has saved.
    :param identity: whether the identity from ``pico join`` may be used; false if a function supplies the tokens.
    :raises pico.errors.ConfigError: a setting cannot be used.
    """
    loaded, profiles = _load(AgentConfig, UPSTREAM_PORT, server, token, tenant, profile)
    return with_identity(loaded, profiles, os.environ) if identity else loaded


def load_forward(*, server: str = "", token: str = "", tenant: str = "", profile: str = "") -> Loaded[ForwardConfig]:
    """Like :func:`load_agent`, but for a program that connects to an endpoint through a node's proxy port."""
    return _load(ForwardConfig, PROXY_PORT, server, token, tenant, profile)[0]


def _load(
    tree: type[_Config], port: int, server: str, token: str, tenant: str, profile: str
) -> tuple[Loaded[_Config], Profiles | None]:
    environment = dict(os.environ)
    profiles = read_profiles(profile or environment.get("PICO_PROFILE", ""), environment)
    given = {"connect.url": server, "connect.token": token, "connect.tenant_id": tenant}
    find = partial(find_file, copies=environment.get("CREDENTIALS_DIRECTORY", ""))
    loaded = load(
        tree,
        environment=environment,
        flags={path: text for path, text in given.items() if text},
        profiles=profiles,
        read_secret=lambda path: read_secret(find(path)),
        checks={"connect.url": partial(parse_node_url, usual_port=port)},
        find_file=find,
    )
    keep_private(loaded.paths)
    return loaded, profiles
