"""The configuration file and the secret that ``pico service install server --domain`` writes.

The server is a cluster of one from its first day, so that growing changes no key. It listens on the same ports as a
node that has only the flags.
"""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from pico.base.state_files import is_missing
from pico.config.faults import InvalidConfig
from pico.config.server import ServerConfig
from pico.config.text import decode_config
from pico.maintenance.local_node import CONFIG_FILE, SECRET_FILE, rewrite
from pico.maintenance.settings_file import Value, content_of, with_settings
from pico.node.server.key_history import TOKEN_KEY, note_standalone
from pico.node.server.node import with_ssh
from pico.node.server.own_keys import AGENT_COMMAND, read_token_key

#: The first line of a new file.
MARKER: Final = "# Pico's node. After a change, run 'pico reload'. 'pico config docs' describes all settings."

_DOMAIN: Final = """
# To move to another domain, list this one in former_domains until all agents have moved.
domain:
"""

_CLUSTER: Final = f"""
cluster:
  # All keys of the node are derived from this secret. See 'pico keys --help'.
  secret_keys_file: {SECRET_FILE}
  gossip:
    # Where other nodes connect. 'pico cluster init' opens this port to them.
    bind_addr: "127.0.0.1:8003"
  tls:
    # Encrypt the connections between nodes.
    derived: true
"""

_API: Final = """
fleet:
  # Backends manage the fleet at https://DOMAIN/_pico/fleet, with a token from 'pico token issue'.
  public_api: true
"""

_SSH: Final = """
ssh:
  # Accept 'ssh -R' and 'ssh -L' on the HTTPS port.
  enabled: true
"""


def is_file_of_node(path: Path) -> bool:
    """Return whether a configuration file is that of a public node, and not, for example, the package's sample."""
    with suppress(OSError, UnicodeError):
        text = decode_config(path.read_bytes())
        with suppress(InvalidConfig):
            return MARKER in text or bool(content_of(text).get("domain"))
        return True  # Loading the file reports its mistake.
    return False


def write_first_file(directory: Path, flags: Mapping[str, str], config: ServerConfig) -> None:
    """Write the configuration and the secret for a node that has had only these flags, or is new.

    :param config: what the flags amount to.
    :raises OSError: a file cannot be used.
    """
    state = Path(config.state_dir)
    text = MARKER + "\n" + _DOMAIN
    # An operator who sets these has other nodes, which would know neither the secret nor its certificates.
    if not any(name.startswith("cluster.") or name == "protected_mode" for name in flags):
        text += _CLUSTER
        if key := read_token_key(state):
            note_standalone(state, key)
        if is_missing(directory / SECRET_FILE) or not (directory / SECRET_FILE).stat().st_size:
            rewrite(directory / SECRET_FILE, secrets.token_hex(32) + "\n")
    has_own_key = not config.upstream.auth.required
    if has_own_key:
        text += _API
    if with_ssh(config, is_new=has_own_key and is_missing(state / TOKEN_KEY)).ssh.active:
        text += _SSH
    rewrite(directory / CONFIG_FILE, with_settings(text, settings_of(flags)))


def settings_of(flags: Mapping[str, str]) -> dict[str, Value | None]:
    """Return the changes that put some flags into a configuration file. An empty flag removes its setting."""
    settings: dict[str, Value | None] = {}
    for dotted, value in flags.items():
        settings[dotted] = value or None
        if value:
            # A secret is either set directly or read from a file.
            other = dotted.removesuffix("_file") if dotted.endswith("_file") else f"{dotted}_file"
            settings[other] = None
    return settings


def last_domain(state_dir: str) -> str:
    """Return a domain that the node with this state has had; empty if none is known."""
    with suppress(OSError):
        command = Path(os.path.join(state_dir, AGENT_COMMAND)).read_text(encoding="utf-8", errors="replace")
        if found := re.search(r"--connect\.url https://([\w.-]+)", command):
            return found[1]
    return ""
