"""Changes the files with a node's cluster secrets and former keys, for ``pico keys``."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from msgspec.structs import replace
from twisted.internet.task import Clock

from pico.base.state_files import Saver, dry_run, is_missing, write_private
from pico.config.cluster import FormerKeys
from pico.config.exposure import with_domain
from pico.config.keys import keys_of
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.maintenance.local_node import NO_SECRET, NodeSetup, rewrite
from pico.node.acme.account_files import AccountFiles, RetiredKeys
from pico.node.acme.authority import directories
from pico.node.acme.messages import DNSRecord
from pico.node.acme.store import CertificateStore
from pico.node.fleet.operator_key import OPERATOR_KEY
from pico.node.server.certificates import uses_automatic_certificates
from pico.node.server.key_history import (
    FLEET_KEY,
    SSH_HOST_KEY,
    KeyHistory,
    change_history,
    read_history,
    with_former_keys,
)
from pico.node.server.node import with_ssh
from pico.node.server.own_keys import cluster_keys, fingerprint_of, with_own_keys, write_agent_command
from pico.node.server.ssh import load_host_key

_SETTING: Final = "cluster.secret_keys_file"


class Secrets:
    """The secrets of a node. Each change takes effect with the node's next reload.

    :ivar current: the secrets in the file. The node signs with the first, and accepts all of them.
    :ivar authorities: the CAs from which the node gets automatic certificates.
    """

    def __init__(self, node: NodeSetup) -> None:
        """:raises PicoError: the secrets are not in a file."""
        self._node = node
        self._state = node.state_dir
        self.current: Sequence[str] = node.config.cluster.secret_keys
        if not self.current:
            raise PicoError(NO_SECRET)
        if _SETTING not in node.loaded.files:
            raise PicoError(f"this command can change only a file; move the node's secrets to {_SETTING}")
        self._path = node.loaded.files[_SETTING]
        self._accounts = AccountFiles(self._state, lambda: cluster_keys(self.current, node.config.cluster.name))
        has_accounts = uses_automatic_certificates(with_domain(node.config))
        self.authorities = directories(node.config.acme) if has_accounts else ()

    @property
    def history(self) -> KeyHistory:
        return read_history(str(self._state))

    @property
    def has_former(self) -> bool:
        """Whether there is anything to retire."""
        return len(self.current) > 1 or self.history.former != FormerKeys()

    def fingerprint(self, secret: str) -> str:
        return fingerprint_of(cluster_keys([secret], self._node.config.cluster.name)[0])

    def is_stale(self, secret: str) -> bool:
        """Return whether a secret belongs to an earlier rotation, so that using it would give the node no new key."""
        if secret == self.current[0]:
            return not self.has_former
        return self.fingerprint(secret) in self.history.secrets

    def _replaced(self, secrets: Sequence[str]) -> tuple[str, ...]:
        return tuple(dict.fromkeys([*self.history.secrets, *map(self.fingerprint, secrets)]))

    def accept(self, secret: str) -> None:
        """Accept a new secret, without signing with it yet."""
        if secret not in self.current:
            self._write([self.current[0], secret, *self.current[1:]])

    def sign_with(self, secret: str) -> None:
        """Make an accepted secret the first one. The SSH host key stays."""
        if secret == self.current[0]:
            return
        config = with_former_keys(with_ssh(self._config()))
        host_key = config.cluster.former_keys.ssh
        if config.ssh.active and not host_key:
            key, _ = load_host_key(config)
            host_key = key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode()
        former = config.cluster.former_keys
        former = FormerKeys(former.token, former.fleet, former.visitors, host_key)
        replaced = self._replaced(self.current[:1])
        change_history(
            self._state, lambda history: replace(history, former=former, rotated=time.time(), secrets=replaced)
        )
        self._write([secret, *(each for each in self.current if each != secret)])

    def retire(self) -> list[Path]:
        """Forget all keys but the first secret, and replace what was made with them or stored beside them.

        :return: the deleted files of ACME accounts that the node cannot end, because it no longer uses their CAs.
        """
        abandoned = self._accounts.retire(self.authorities)
        for name in (OPERATOR_KEY, FLEET_KEY):
            (self._state / name).unlink(missing_ok=True)
        if not is_missing(self._state / SSH_HOST_KEY):
            write_private(self._state / SSH_HOST_KEY, b"")  # Without the file, SSH could be turned off.
        stores = [
            CertificateStore(self._state / name, Saver(Clock())) for name in ("certificates", "test-certificates")
        ]
        certificates = [each.fingerprint for store in stores for each in (*store.load_replaced(), *store.load())]
        replaced = self._replaced(self.current[1:])
        change_history(
            self._state,
            lambda history: replace(
                history.with_certificates(certificates),
                standalone="",
                former=FormerKeys(),
                retired=time.time(),
                secrets=replaced,
                ended=int(history.rotated),
            ),
        )
        with dry_run():
            config, _ = with_own_keys(self._config())
        if config.upstream.auth.own_keys:
            write_agent_command(config, time.time())
        # This comes last, so that an interrupted call leaves something to retire.
        self._write(self.current[:1])
        return abandoned

    def retired_accounts(self) -> list[RetiredKeys]:
        """Return what the node still has to do at each CA."""
        return list(map(self._accounts.load_retired, self.authorities))

    def dns_records(self) -> list[DNSRecord]:
        """Return the records that permit the present accounts to get certificates, if the node needs any."""
        config = with_domain(self._node.config)
        if config.acme.challenge != "dns-persist-01":
            return []
        entries = [*config.proxy.domains, *(each for tenant in config.tenants for each in tenant.domains)]
        domains = dict.fromkeys(each.partition("=")[0].removeprefix("*.") for each in entries)
        accounts = [each for each in map(self._accounts.load, self.authorities) if each.url]
        return [record for account in accounts for domain in domains for record in account.records(domain)[:1]]

    def _config(self) -> ServerConfig:
        config = self._node.config
        return replace(config, cluster=replace(config.cluster, secret_keys=tuple(self.current)))

    def _write(self, secrets: Sequence[str]) -> None:
        rewrite(self._path, "".join(f"{each}\n" for each in secrets))
        self.current = secrets


def secrets_of_operator(section: object, prefix: str = "") -> Iterator[str]:
    """Name the settings with secrets or private keys that Pico has not made, and so cannot replace."""
    keys = keys_of(type(section))  # type: ignore[arg-type]  # every section is a struct
    for leaf in keys.leaves:
        is_secret = leaf.setting.kind.secret or leaf.path[-2:] == ("tls", "key")
        if is_secret and not leaf.secret and leaf.dotted != "cluster.secret_keys" and leaf.value_in(section):
            yield prefix + leaf.dotted
    for path, leaf in keys.lists.items():
        items = leaf.value_in(section) if path == leaf.path else ()
        for number, item in enumerate(items if isinstance(items, tuple) else ()):
            yield from secrets_of_operator(item, f"{prefix}{leaf.dotted}[{number}].")
