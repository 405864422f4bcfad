"""Applies a changed configuration to a running node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.config.exposure import ANYONE, open_ports, with_addresses
from pico.config.server import FIXED, ServerConfig
from pico.errors import NeedsRestart
from pico.net.waiters import background
from pico.node.server.conflicts import auth_sections, check_domain, check_tokens
from pico.node.server.key_history import with_former_keys
from pico.node.server.own_keys import with_own_keys
from pico.node.server.parts import Parts
from pico.node.server.settings import changes
from pico.node.server.shared import Node
from pico.node.server.verifiers import PortVerifiers

if TYPE_CHECKING:
    from pico.node.tokens.key_set import KeySource  # other nodes do not need PyJWT

_log = Logger(namespace="server")

#: Seconds after which to ask an issuer for its keys again.
_RETRY_INTERVAL = 10.0


@attrs.frozen
class Reloaded:
    """The result of a reload.

    :ivar changed: the settings that differ from the previous configuration.
    :ivar needs_restart: the changed settings that are not in effect, because a running node cannot change them.
    """

    changed: Sequence[str]
    needs_restart: Sequence[str]


def fixed_changes(old: ServerConfig, new: ServerConfig) -> Sequence[str]:
    """Return the names of the changed settings that require a restart."""
    old = with_addresses(old)
    new = with_addresses(new)
    sections = tuple(f"{name}." for name in FIXED)
    changed = [name for name in changes(old, new) if f"{name}.".startswith(sections)]
    if old.cluster.keys_retired != new.cluster.keys_retired:
        changed.append("the retired keys")  # which include the SSH host key, and have authenticated open links
    before = _enabled_sections(old)
    after = _enabled_sections(new)
    return [*changed, *(name for name in before if before[name] != after[name])]


def _enabled_sections(config: ServerConfig) -> Mapping[str, bool]:
    """Return, by setting name, whether TLS on each main port and the cluster secret are enabled. A running node cannot
    turn them on or off.
    """
    return {
        "proxy.tls": config.proxy.tls.enabled,
        "upstream.tls": config.upstream.tls.enabled,
        "admin.tls": config.admin.tls.enabled,
        "cluster.secret_keys": bool(config.cluster.secret_keys),
    }


def _token_settings(config: ServerConfig) -> object:
    return (
        config.proxy.auth,
        config.proxy.oauth,
        config.upstream.auth,
        config.admin.auth,
        config.tenants,
        config.access,
        config.login,
        config.revoked_tokens,
        config.cluster.secret_keys,
        config.cluster.former_keys,
        config.fleet.public_api,
    )


class Reloader:
    """Applies a new configuration to the parts of a node, without closing connections.

    A port's tokens, client certificates, domains and addresses protect it together. All settings therefore change in
    the same reactor iteration, once the keys for verifying tokens are loaded. Only token revocations and cluster
    secrets apply without waiting.

    :ivar config: the latest accepted configuration, with default addresses filled in.
    :ivar in_use: the configuration in effect. It differs from ``config`` while an issuer's keys are being loaded.
    :ivar successful: whether the last reload succeeded; set by the caller.
    """

    def __init__(
        self,
        node: Node,
        parts: Parts,
        make_verifiers: Callable[[ServerConfig], PortVerifiers],
        verifiers: PortVerifiers,
    ) -> None:
        self._node = node
        self._parts = parts
        self._make_verifiers = make_verifiers
        self._verifiers = verifiers
        self.config = node.config
        self.in_use = node.config
        self.successful = True
        #: The pending reload, which fires once the issuers' keys are loaded and the configuration is applied.
        self._loading: Deferred[None] = succeed(None)
        node.revocations.changed.subscribe(self._check_connections)
        node.removals.changed.subscribe(self._check_connections)
        # Verifying its token lists a connected agent that the restored database lacks.
        parts.fleet.ledger.restored.subscribe(self._check_connections)
        node.metrics.gauge(
            "pico_config_last_reload_successful",
            "0 if the node could not apply its changed configuration, else 1.",
            lambda: float(self.successful and not self.waits),
        )

    @property
    def waits(self) -> bool:
        """Whether a reloaded configuration is not in effect yet, because a token issuer's keys are still being
        fetched.
        """
        return not self._loading.called

    def apply(self, config: ServerConfig) -> Reloaded:
        """Apply a new configuration as soon as the keys of its token issuers are loaded.

        :raises ConfigError: a setting cannot be used. In that case nothing has changed.
        """
        # Many other settings depend on these, such as the key of agents' tokens.
        kept = {name: getattr(self._node.config, name) for name in ("domain", "former_domains", "state_dir")}
        differ = [name for name, value in kept.items() if getattr(config, name) != value]
        config, _ = with_own_keys(replace(config, **kept), self.in_use.upstream.auth.own_keys)
        config = with_former_keys(config, self.in_use)
        config = with_addresses(replace(config, ssh=replace(config.ssh, active=self._node.config.ssh.active)))
        # Everything that may fail comes first.
        warnings = self._check_exposure(config)
        verifiers = self._prepare_verifiers(config)
        # The TCP and UDP ports are bound last, so that no other part can fail and leave them open.
        parts = sorted(self._parts, key=lambda part: part is self._parts.raw_ports)
        commits = [part.prepare(config) for part in parts]

        def use() -> None:
            self.in_use = config
            if verifiers is not None:
                self._use_verifiers(verifiers)
            for commit in commits:
                commit()

        self._loading.cancel()
        self._loading = Deferred.fromCoroutine(self._when_loaded(verifiers.sources if verifiers else (), use))
        background(self._loading, _log, "applying the configuration")
        self._revoke(config.revoked_tokens)
        self._parts.cluster.use_secrets(config)
        for warning in warnings:
            _log.warn("{problem}", problem=warning)
        changed = changes(self.config, config)
        self.config = config
        return Reloaded(changed, [*differ, *fixed_changes(self._node.config, config)])

    def check(self, config: ServerConfig) -> None:
        """Refuse a configuration that would cut off joined agents, whether this process or a new one would use it.

        :raises ConfigError: the message says how to avoid that.
        """
        check_domain(config)
        self._parts.fleet.check_domains(config)

    def fixed_changes(self, config: ServerConfig) -> Sequence[str]:
        """Return the settings that the node would need a restart for."""
        return fixed_changes(self._node.config, with_former_keys(config, self.in_use))

    def _check_connections(self) -> None:
        """Verify the tokens of all open connections again, and close the connections whose token is refused."""
        self._use_verifiers(self._verifiers)

    def stop(self) -> None:
        """Stop waiting for the keys of an issuer."""
        self._loading.cancel()

    def _check_exposure(self, config: ServerConfig) -> Sequence[str]:
        """Return warnings about the ports that the new configuration makes less secure.

        :raises ConfigError: a port would lose its protection, which is allowed only through a restart.
        """
        addresses = self._parts.addresses
        warnings: list[str] = []
        for before, after, wanted in zip(
            open_ports(self.in_use, addresses), open_ports(config, addresses), open_ports(config), strict=True
        ):
            # What the gossip port requires does not change while the node runs.
            if after.port == "gossip":
                continue
            # Connections that are open have no certificate, and the port may not use TLS before a restart.
            if before.token and not after.token and after.client_certificate:
                raise NeedsRestart(
                    f"{after.port}.tls.client_cas: client certificates cannot replace tokens while the node runs; "
                    "restart the node"
                )
            if wanted.local and after.open_to == ANYONE != before.open_to:
                raise NeedsRestart(
                    f"{after.port}: requires no credentials any more, but other machines can reach {after.address}; "
                    f"restart the node to close the port to them, or set {after.port}.bind_addr to leave it open"
                )
            warnings += [warning for warning in after.warnings if warning not in before.warnings]
        return warnings

    def _prepare_verifiers(self, config: ServerConfig) -> PortVerifiers | None:
        """Create new token verifiers if their settings have changed or a key set is used; otherwise return ``None``."""
        published = bool(config.proxy.oauth) or any(auth.jwks.endpoint for auth in auth_sections(config))
        if _token_settings(config) == _token_settings(self.in_use) and not published:
            return None
        check_tokens(config)
        return self._make_verifiers(config)

    async def _when_loaded(self, sources: Sequence[KeySource], use: Callable[[], None]) -> None:
        """Load all keys, and call ``use`` once the keys of newly added issuers are available. Retry until they are."""
        new = [source for source in sources if source not in self._verifiers.sources]
        for loaded in [source.when_loaded() for source in sources]:
            await loaded
        while not all(source.keys for source in new):
            _log.error(
                "the changed configuration is not applied yet, because the keys of an issuer are missing; "
                "retrying every {interval:g}s",
                interval=_RETRY_INTERVAL,
            )
            await deferLater(self._node.clock, _RETRY_INTERVAL)
            for loaded in [source.when_loaded() for source in new]:
                await loaded
        use()

    def _revoke(self, tokens: Sequence[str]) -> None:
        """Revoke tokens immediately, even if the rest of the configuration is waiting for an issuer's keys."""
        revoked = self.in_use.revoked_tokens
        if not set(tokens) <= set(revoked):
            self.in_use = replace(self.in_use, revoked_tokens=tuple({*revoked, *tokens}))
            self._use_verifiers(self._make_verifiers(self.in_use))

    def _use_verifiers(self, verifiers: PortVerifiers) -> None:
        self._verifiers = verifiers
        for part in self._parts:
            part.use_verifiers(verifiers)
