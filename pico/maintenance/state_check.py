"""Makes sure that a command works on the node's own state directory, whose default depends on who runs the command."""

from __future__ import annotations

import os
from typing import Final

import attrs

from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.maintenance.backup_folder import NODE_TAG
from pico.maintenance.local_node import NodeSetup
from pico.node.cluster import neighbours
from pico.node.fleet.model import KeysInUse
from pico.node.server.backup_record import BACKUP_RECORD
from pico.node.server.key_history import SSH_HOST_KEY, TOKEN_KEY
from pico.node.server.own_keys import cluster_keys, derived_token_keys, fingerprint_of, read_token_key

#: Names in a state directory that only a node or its backup creates. An agent has the same default directory.
_NODE_FILES: Final = (TOKEN_KEY, SSH_HOST_KEY, neighbours.FILE, BACKUP_RECORD, NODE_TAG, "revocations.json")
_NODE_FOLDERS: Final = ("fleet", "facts", "certificates")


def confirm_state(node: NodeSetup, running: KeysInUse) -> NodeSetup:
    """Return the settings with what the running node says about itself.

    :param running: the answer of the node's admin port; empty if the node is stopped, or of an earlier version.
    :raises PicoError: ``state_dir`` is probably not this node's.
    """
    state = node.state_dir
    # A container sees the same folder under another path.
    if running.state_inode == str(state.stat().st_ino):
        return attrs.evolve(node, in_use=running.settings, running_secrets=running.nodes[0].secrets)
    # Only different secrets show that another node has the admin port of a node that is stopped.
    if running.state_dir and (running.nodes[0].secrets == fingerprints(node.config) or not node.names_state_dir):
        where = running.state_dir
        raise PicoError(f"the running node has its state in {where!r}, not in {state}; use sudo, or add --state-dir")
    if not _has_run(node):
        raise PicoError(f"the node has no state in {state}; use sudo, or name its folder with --state-dir")
    return node


def fingerprints(config: ServerConfig) -> list[str]:
    """Return the fingerprints of a node's secrets."""
    cluster = config.cluster
    return [*map(fingerprint_of, cluster_keys(cluster.secret_keys, cluster.name))] if cluster.secret_keys else []


def _has_run(node: NodeSetup) -> bool:
    config = node.config
    has_own_key = config.domain and not config.upstream.auth.required
    if has_own_key and config.cluster.secret_keys and not node.names_state_dir:
        # This user may once have tried another node.
        return read_token_key(node.state_dir) in derived_token_keys(config)
    names = set(os.listdir(node.state_dir))
    if names.intersection((*_NODE_FILES, *_NODE_FOLDERS)):
        return True
    if has_own_key:
        return False
    # Such a node may never have written a file.
    if node.is_service or (node.names_state_dir and "state_dir" not in node.overrides):
        return True
    return bool(node.path) and not (config.domain or names)
