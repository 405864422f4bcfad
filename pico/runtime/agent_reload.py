"""Applies a changed configuration file to a running agent, for ``pico reload --agent``."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IListeningPort, IReactorTCP
from twisted.logger import Logger

from pico import __version__
from pico.agent.endpoints.endpoint_set import ListenerChanges, UseListeners
from pico.base.credential_files import find_file
from pico.base.standalone import INSTALLATION
from pico.config.agent import AgentConfig
from pico.config.keys import keys_of
from pico.config.kinds import Kind
from pico.config.listener import ListenerConfig
from pico.config.load import Loaded
from pico.errors import ConfigError, PicoError
from pico.node.parent.reloads import Outcome
from pico.runtime.reload_socket import AGENT_NAME, describe_warnings, listen_for_reloads
from pico.runtime.sources import gather

_log = Logger(namespace="main")


class AgentReloader(Service):
    """Reads an agent's configuration again on request, and applies its listeners and targets. Other settings need a
    restart.

    :ivar installed: the version that reads the configuration first at the next start.
    """

    def __init__(
        self,
        flags: Mapping[str, str],
        names: Sequence[str],
        config: AgentConfig,
        use: UseListeners,
        reactor: IReactorTCP,
    ) -> None:
        """:param flags: the flags that the agent was started with.
        :param names: the endpoints that were chosen on the command line; empty for all endpoints of the file.
        :param config: the configuration that the agent was started with.
        """
        self.installed = __version__
        self._flags = flags
        #: The endpoints that have had access rules since the agent started, including those that were removed.
        self._protected = _protected_in(config.listeners)
        self._names = names
        self._port: IListeningPort | None = None
        self._reactor = reactor
        self._started_with = config
        self._targets = config.targets
        self._use = use

    def startService(self) -> None:
        Service.startService(self)
        self._port = listen_for_reloads(AGENT_NAME, self.reload, self._reactor)

    def stopService(self) -> Deferred[None] | None:
        Service.stopService(self)
        port = self._port
        self._port = None
        return port.stopListening() if port is not None else None

    def reload(self) -> Outcome:
        """Apply the configuration completely, or not at all."""
        try:
            sources = gather(self._flags)
            loaded = sources.load(AgentConfig)
            listeners = [
                each for each in loaded.config.listeners if each.endpoint_id in (self._names or [each.endpoint_id])
            ]
            if not (listeners or loaded.config.targets or INSTALLATION in os.environ):
                # A script may be writing the file.
                raise ConfigError(
                    f"{sources.path} has no listeners for this agent any more; to remove them all, stop it"
                )
            _check_still_protected(self._protected, listeners)
            _check_copies(loaded)
            changes = self._use(listeners, targets=loaded.config.targets)
        except PicoError as error:
            text = f"configuration not reloaded, nothing has changed: {'; '.join(str(error).splitlines())}"
            _log.error("{text}", text=text)
            return Outcome(False, text)
        self._protected |= _protected_in(listeners)
        former = self._targets
        self._targets = loaded.config.targets
        for warning in loaded.warnings:
            _log.warn("{text}", text=warning)
        text = f"configuration reloaded; {_describe(changes)}"
        if former != self._targets:
            text += f"; targets: {', '.join(self._targets) or 'none'}"
        if fixed := list(_changed_settings(self._started_with, loaded)):
            text += f"; restart the agent to apply changes of {', '.join(fixed)}"
        if self.installed != __version__:
            text += (
                f"; warning: the agent will not start again if its installed version, {self.installed}, rejects a "
                "newer setting, so restart it once while you can watch"
            )
        _log.info("{text}", text=text)
        return Outcome(True, text + describe_warnings(loaded.warnings))


def _protected_in(listeners: Sequence[ListenerConfig]) -> set[str]:
    return {each.endpoint_id for each in listeners if each.is_protected}


def _check_still_protected(protected: set[str], after: Sequence[ListenerConfig]) -> None:
    """Raise :class:`ConfigError` if a reload would remove all access rules from an endpoint and so make it public.
    Nodes would not let the agent serve it either.
    """
    for each in after:
        if each.endpoint_id in protected and not each.is_protected:
            raise ConfigError(
                f"{each.endpoint_id}: its access rules are gone; to open it on purpose, write "
                "access: [{allow: everyone}]"
            )


def _check_copies(loaded: Loaded[AgentConfig]) -> None:
    """Raise :class:`ConfigError` if a secret file has changed since systemd copied it for the agent
    (``LoadCredential=``). The copy is made only at startup, so a reload would use the outdated secret.
    """
    for setting, path in loaded.files.items():
        copy = find_file(path, os.environ.get("CREDENTIALS_DIRECTORY", ""))
        try:
            is_outdated = copy != path and os.stat(path).st_ctime > os.stat(copy).st_ctime
        except OSError:
            raise ConfigError(f"{setting}: cannot tell whether {path} has changed; restart the agent") from None
        if is_outdated:
            raise ConfigError(f"{setting}: {path} has changed since systemd has read it; restart the agent")


def _changed_settings(before: AgentConfig, loaded: Loaded[AgentConfig]) -> Iterator[str]:
    """Yield the changed settings that a running agent cannot apply."""
    # The agent reads its token file again, and follows its fleet to a new address, by itself.
    followed = {
        "connect.token": "connect.token_file" in loaded.files,
        "connect.url": before.connect.follows_fleet and loaded.config.connect.follows_fleet,
    }
    for leaf in keys_of(AgentConfig).leaves:
        is_followed = followed.get(leaf.dotted, False)
        is_fixed = leaf.setting.kind not in (Kind.LISTENERS, Kind.TARGETS) and not is_followed
        if is_fixed and not leaf.dotted.endswith("_file") and leaf.value_in(before) != leaf.value_in(loaded.config):
            yield leaf.dotted


def _describe(changes: ListenerChanges) -> str:
    parts = {"added": changes.added, "changed": changes.changed, "removed": changes.removed}
    return (
        "; ".join(f"{verb}: {', '.join(names)}" for verb, names in parts.items() if names) or "no listener has changed"
    )
