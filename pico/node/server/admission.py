"""Detects configuration changes under which a process would have refused connections that it has already accepted.

A process that was replaced keeps its connections for hours. It applies new tokens, keys and access rules, but checks
some settings only at startup or when a client connects. If one of those settings becomes stricter, the process cannot
tell which connections are affected, so it has to close all of them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from pico.config.addresses import parse_address
from pico.config.exposure import with_addresses
from pico.config.server import ServerConfig
from pico.node.server.key_history import with_former_keys
from pico.node.server.node import with_ssh

#: The bind hosts that mean all addresses of the machine. ``0.0.0.0`` is not listed because it excludes IPv6.
_EVERYWHERE = ("", "::")


class AcceptedSettings:
    """The settings under which a process has accepted its connections."""

    def __init__(self, config: ServerConfig) -> None:
        """:param config: the configuration with which the process has started."""
        self._config = with_addresses(config)
        self._ca_certificates = {name: _read_ca_certificates(path) for name, path in _ca_files(config).items()}

    def narrowed_by(self, config: ServerConfig) -> Sequence[str]:
        """Return the names of the settings in which ``config`` is stricter and might refuse an accepted connection.

        :raises pico.errors.ConfigError: the configuration is invalid.
        """
        old = self._config
        new = with_addresses(with_ssh(config))
        accepts_ssh = old.ssh.active
        narrowed = {
            "domain": bool(old.domain) != bool(new.domain) or not set(old.own_domains) <= set(new.own_domains),
            "state_dir": old.state_dir != new.state_dir,
            "cluster.name": old.cluster.name != new.cluster.name,
            "cluster.tls": old.cluster.tls != new.cluster.tls,
            "cluster.secret_keys": bool(new.cluster.secret_keys) and not old.cluster.secret_keys,
            "the retired keys": old.cluster.keys_retired != with_former_keys(new, old).cluster.keys_retired,
            "proxy.tls": new.proxy.tls.enabled and not old.proxy.tls.enabled,
            "upstream.tls": new.upstream.tls.enabled and not old.upstream.tls.enabled,
            "admin.tls": new.admin.tls.enabled and not old.admin.tls.enabled,
            "ssh.enabled": accepts_ssh and not new.ssh.active,
            "ssh.bind_addr": accepts_ssh and not _covers(_ssh_address(new), _ssh_address(old)),
        }
        before = _addresses(old)
        for name, address in _addresses(new).items():
            narrowed[name] = not _covers(address, before[name])
        for name, path in _ca_files(new).items():
            trusted = self._ca_certificates[name]
            narrowed[name] = bool(path) and not (trusted and trusted <= _read_ca_certificates(path))
        return [name for name, is_narrowed in narrowed.items() if is_narrowed]


def _addresses(config: ServerConfig) -> Mapping[str, str]:
    return {
        "proxy.bind_addr": config.proxy.bind_addr,
        "proxy.tls_passthrough.bind_addr": config.proxy.tls_passthrough.bind_addr,
        "upstream.bind_addr": config.upstream.bind_addr,
        "admin.bind_addr": config.admin.bind_addr,
        "cluster.gossip.bind_addr": config.cluster.gossip.bind_addr,
    }


def _ssh_address(config: ServerConfig) -> str:
    return config.ssh.bind_addr or config.proxy.bind_addr


def _covers(new: str, old: str) -> bool:
    """Return whether everyone who could connect to the old bind address can connect to the new address.

    An empty address means that the port is disabled.
    """
    if not old or not new:
        return not old
    before = parse_address(old)
    after = parse_address(new)
    if before.port != after.port:
        return False  # a firewall may treat the new port differently
    is_ipv4 = before.host.replace(".", "").isdigit()
    return after.host in (before.host, *_EVERYWHERE) or (after.host == "0.0.0.0" and is_ipv4)


def _ca_files(config: ServerConfig) -> Mapping[str, str]:
    return {
        "proxy.tls.client_cas": config.proxy.tls.client_cas,
        "upstream.tls.client_cas": config.upstream.tls.client_cas,
        "admin.tls.client_cas": config.admin.tls.client_cas,
        "cluster.tls.root_cas": config.cluster.tls.root_cas,
    }


def _read_ca_certificates(path: str) -> frozenset[bytes]:
    """Return the encoded CA certificates in a PEM file, or an empty set if the path is empty or unreadable."""
    try:
        text = Path(path).read_bytes() if path else b""
    except OSError:
        return frozenset()
    return frozenset(b"".join(block.partition(b"-----END")[0].split()) for block in text.split(b"-----BEGIN")[1:])
