"""The part of a node that accepts SSH clients, on the proxy port or on a dedicated port.

All nodes of a cluster have the same host key, because SSH clients refuse a server whose key has changed. The key is
derived from the cluster's secret. A node without a cluster secret generates a key and stores it in ``state_dir``.
Clients without Ed25519, such as many in Java, get an ECDSA key that is derived from it.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import cast

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, derive_private_key
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    SSHPrivateKeyTypes,
    load_ssh_private_key,
)
from twisted.conch.ssh.keys import Key
from twisted.internet.interfaces import IAddress, IProtocolFactory, IReactorSocket
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import Logger

from pico.base.names import EndpointKey
from pico.base.state_files import StateFile
from pico.config.addresses import parse_address
from pico.config.exposure import ssh_access
from pico.config.server import ServerConfig
from pico.errors import ConfigError, describe_error
from pico.net.http.headers import RequestIds
from pico.node.interfaces import IVerifier
from pico.node.proxy.port import ProxyPort
from pico.node.proxy.streams import ConnectedClients
from pico.node.server.key_history import HISTORY, SSH_HOST_KEY
from pico.node.server.listener import PortListener, behind_balancers
from pico.node.server.own_keys import cluster_keys
from pico.node.server.part import Part
from pico.node.server.shared import Node
from pico.node.server.upstream import UpstreamPart, upstream_settings
from pico.node.server.verifiers import AllowAll, PortVerifiers
from pico.node.ssh.agents import AgentMaker, OwnNodeEndpoint
from pico.node.ssh.authorized_keys import AuthorizedKey
from pico.node.ssh.direct import Connector
from pico.node.ssh.interfaces import SSHLimits
from pico.node.ssh.login import (
    AgentVerifier,
    CredentialChecker,
    KeyRing,
    LoginRules,
    describe_doubts,
    fingerprint,
    read_keys,
)
from pico.node.ssh.transport import SSHServerFactory
from pico.node.upstream.port import UpstreamPort
from pico.node.upstream.tunnel import StallCheck

_log = Logger(namespace="ssh")

#: The maximum number of invalid lines in ``authorized_keys`` that are logged.
_MAX_PROBLEMS = 10


def load_host_key(config: ServerConfig) -> tuple[SSHPrivateKeyTypes, bool]:
    """Return the host key, and whether it has to be written to its file.

    :raises PicoError: the file cannot be read right now, or is damaged.
    """
    former = config.cluster.former_keys.ssh.encode()
    if config.cluster.secret_keys and not former:
        secret = cluster_keys(config.cluster.secret_keys, config.cluster.name)[0]
        derived = HKDF(SHA256(), 32, None, b"pico ssh host key 1").derive(secret)
        return Ed25519PrivateKey.from_private_bytes(derived), False
    if not config.state_dir:
        return Ed25519PrivateKey.generate(), False
    file = _host_key_file(config)
    text = former or file.load()
    path = file.path.with_name(HISTORY) if former else file.path
    try:
        if text:
            return (load_ssh_private_key(text, None), False)
        return (Ed25519PrivateKey.generate(), True)
    except (TypeError, ValueError, UnsupportedAlgorithm) as error:
        raise ConfigError(
            f"state_dir: cannot use the host key in {path}: {describe_error(error)}; restore it, or delete it to "
            "make another one, which all clients have to accept"
        ) from None


def _ecdsa_key_for(key: Key) -> Key:
    """Derive a second host key. Every number of 255 bits is a valid private key on the curve, except for zero."""
    derived = HKDF(SHA256(), 32, None, b"pico ssh host key ecdsa 1").derive(key.privateBlob())
    return Key(derive_private_key(int.from_bytes(derived, "big") >> 1, SECP256R1()))


def _host_key_file(config: ServerConfig) -> StateFile[bytes]:
    return StateFile(Path(config.state_dir) / SSH_HOST_KEY, bytes, bytes)


def load_keys(config: ServerConfig) -> tuple[Sequence[AuthorizedKey], bool]:
    """Read the authorized keys, and log which lines cannot be used.

    :return: the valid keys, and whether there are invalid lines.
    :raises ConfigError: the file cannot be read.
    """
    keys, problems = read_keys(config.ssh.authorized_keys)
    for problem in [*problems, *describe_doubts(config.ssh.authorized_keys, keys)][:_MAX_PROBLEMS]:
        _log.warn("{problem}", problem=problem)
    return keys, bool(problems)


def make_rules(config: ServerConfig) -> LoginRules:
    settings = upstream_settings(config)
    return LoginRules(
        ssh_access(config),
        tenants=frozenset(tenant.id for tenant in config.tenants if tenant.auth.required),
        ends_with_token=lambda tenant: (settings.tenants.get(tenant) or settings).end_with_token,
        clients_end_with_token=not config.proxy.auth.disable_disconnect_on_expiry,
    )


def _client_verifier(verifiers: PortVerifiers) -> IVerifier | None:
    """Return the verifier of the tokens that connect to endpoints. SSH is no way around client certificates."""
    is_usable = not isinstance(verifiers.access, AllowAll) and not verifiers.config.proxy.tls.client_cas
    return verifiers.access if is_usable else None


class _InternalPort(Factory):
    """The upstream port as seen by the in-process agents, which live as long as their SSH clients are connected."""

    def __init__(self, port: UpstreamPort, stall_check_of: Callable[[IAddress | None], StallCheck | None]) -> None:
        """:param stall_check_of: given an SSH client's address, returns a function that tells if that client is
        stalled.
        """
        self._port = port
        self._stall_check_of = stall_check_of

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        return cast(Protocol | None, self._port.build_internal(addr, self._stall_check_of(addr)))


class SSHKeys:
    """The node's host key and its clients' authorized keys. The verifiers need them before any part exists."""

    def __init__(self, node: Node) -> None:
        """:raises ConfigError: a file cannot be used."""
        self.host_key, self.is_host_key_new = load_host_key(node.config)
        self.authorized = KeyRing(node.clock, node.time_of_day)
        self.authorized.use(*load_keys(node.config))

    def accept_beside(self, agents: IVerifier) -> IVerifier:
        """Wrap the verifier of agents' tokens so that it also accepts clients that have logged in with an SSH key."""
        return AgentVerifier(self.authorized, agents)


class SSHPart(Part):
    """Runs the SSH server, through which a plain SSH client can act as an agent, or connect to endpoints.

    :ivar on_proxy_port: the factory for SSH connections that arrive on the proxy port; ``None`` if SSH has a dedicated
        port.
    """

    def __init__(
        self,
        node: Node,
        ssh_keys: SSHKeys,
        verifiers: PortVerifiers,
        upstream: UpstreamPart,
        proxy_port: ProxyPort,
        serves_only_http: Callable[[EndpointKey], bool],
    ) -> None:
        self._node = node
        self._host_key = ssh_keys.host_key
        self._is_new = ssh_keys.is_host_key_new
        self._keys = ssh_keys.authorized
        self._login = CredentialChecker(
            make_rules(node.config), self._keys, verifiers.agents, _client_verifier(verifiers), node.clock
        )
        limit = node.config.proxy.http.max_connections
        self._connector = Connector(
            proxy_port, self._login, RequestIds(random.Random()), limit, serves_only_http=serves_only_http
        )
        key = Key(self._host_key)
        keys = [key, _ecdsa_key_for(key)] if key.type() == "Ed25519" else [key]
        internal = _InternalPort(upstream.port, self._stall_check_of)
        self._port = SSHServerFactory(
            keys,
            self._login,
            AgentMaker(
                node.reactor,
                partial(OwnNodeEndpoint, cast(IReactorSocket, node.reactor), internal),
                secret=key.privateBlob(),
                deadlines=node.deadlines,
            ),
            deadlines=node.deadlines,
            limits=SSHLimits(node.config.ssh.max_connections),
            connector=self._connector,
        )
        self._listener: PortListener | None = None
        self.on_proxy_port: IProtocolFactory | None = None
        address = node.config.ssh.bind_addr
        if address:
            self._listener = PortListener(node, behind_balancers(node, "ssh", self._port), "ssh.bind_addr", address)
        else:
            self.on_proxy_port = self._port

    def _stall_check_of(self, peer: IAddress | None) -> StallCheck | None:
        client = self._port.client_at(peer)
        return client.is_stalled if client is not None else None

    def open(self) -> None:
        if self._is_new:
            self._write_host_key()
        if self._listener is not None:
            self._listener.open()

    def _write_host_key(self) -> None:
        self._is_new = False
        text = self._host_key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
        consequence = "a restart gives this node another host key, which clients will refuse"
        self._node.saver.save(_host_key_file(self._node.config), text, consequence)

    async def start(self) -> None:
        first, *others = (fingerprint(key.blob()) for key in self._port.publicKeys.values())
        bound = self._node.config.proxy.bind_addr
        if bound and parse_address(bound).port:
            shared = bound
        else:
            shared = self._node.view.proxy_addr
        _log.info(
            "accepting ssh -R at {address}, with the host key {fingerprint}",
            address=self._listener.shown if self._listener is not None else shared,
            fingerprint=first,
        )
        for other in others:
            _log.info("SSH clients without Ed25519 get the ECDSA key {fingerprint}", fingerprint=other)

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        keys, has_invalid_lines = load_keys(config)
        rules = make_rules(config)

        def commit() -> None:
            self._port.limits = SSHLimits(config.ssh.max_connections)
            self._connector.max_connections = config.proxy.http.max_connections
            self._login.rules = rules
            self._keys.use(keys, has_invalid_lines)
            self._port.end("your key is not authorized any more", self._keys.has_lost)
            self._port.end("this node does not accept your kind of login any more", self._login.is_outdated)

        return commit

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        self._login.verifier = verifiers.agents
        self._login.clients = _client_verifier(verifiers)
        # A client that forwards no port has no tunnel that the port for agents could close.
        self._port.end_each(self._login.why_revoked)

    def drain(self) -> None:
        self._port.drain()

    def retire(self) -> None:
        """Keep all SSH clients connected, because they cannot move to the new process without an interruption."""

    @property
    def holds_connections(self) -> bool:
        return self._port.connections > 0

    @property
    def connected(self) -> Sequence[ConnectedClients]:
        return [self._connector]

    def undrain(self) -> None:
        self._port.resume()

    async def close(self) -> None:
        if self._listener is not None:
            await self._listener.close()
        await self._port.close()
