"""Applies a changed configuration to a running node, for ``pico reload`` and SIGHUP."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Mapping, Set
from typing import TYPE_CHECKING

from twisted.logger import Logger

from pico.base.log.start import Log
from pico.config.exposure import login_address
from pico.config.server import ServerConfig
from pico.errors import ConfigError, NeedsRestart, StateUnavailable
from pico.net.process import raise_open_files_limit
from pico.node.parent.reloads import NAME, Outcome, has_terminal
from pico.runtime.foreground import Reactor
from pico.runtime.reload_socket import describe_warnings, listen_for_reloads
from pico.runtime.sources import Sources, gather
from pico.tools.doctor.finding import Level
from pico.tools.doctor.machine import files_of_node, fit_connections, limits_on_connections
from pico.tools.doctor.open_files import judge_open_files

assert sys.platform != "win32"  # see pico.cli.main

if TYPE_CHECKING:
    from pico.node.server.reload import Reloader

_log = Logger(namespace="main")


def fit_to_file_limit(config: ServerConfig, current: ServerConfig | None = None) -> ServerConfig:
    """Raise the file descriptor limit as far as possible, and return the configuration with connection limits that fit
    it.

    A warning is logged if the file descriptor limit is too low for the operator's settings.

    :param current: the configuration in use. The warning is not repeated if its connection limits are the same.
    """
    limit = raise_open_files_limit()
    fitted = fit_connections(config, limit)
    finding = judge_open_files(limit, files_of_node(config))
    if finding.level is Level.OK:
        return fitted
    if current is not None and limits_on_connections(fitted) == limits_on_connections(current):
        return fitted
    _log.warn(
        "{finding}; {advice}; until then, at most {clients} clients and {agents} tunnels are accepted",
        finding=finding.text,
        advice=finding.advice,
        clients=fitted.proxy.http.max_connections,
        agents=fitted.upstream.max_tunnels,
    )
    return fitted


def protection_of(config: ServerConfig) -> set[str]:
    """Return the names of the settings that protect ports and endpoints and are in use in this configuration."""
    found = {
        "access": config.access,
        "admin.auth": config.admin.auth.required,
        "proxy.auth": config.proxy.auth.for_everyone,
        "proxy.oauth": config.proxy.oauth,
        "tenants": config.tenants,
        "upstream.auth": config.upstream.auth.required or config.domain,  # which makes a key of its own
    }
    return {name for name, value in found.items() if value}


def check_not_emptied(sources: Sources, config: ServerConfig, former: Set[str]) -> None:
    """Raise :class:`ConfigError` if the file has become empty, and ports or endpoints would therefore be open.

    A script may be writing the file, or the disk may have been full.

    :param former: the result of :func:`protection_of` for the configuration that was in use until now.
    """
    if sources.is_blank and not former <= protection_of(config):
        raise ConfigError(f"{sources.path} has no settings any more; to remove them all, write {{}}")


def _warnings_about_logins(old: ServerConfig, new: ServerConfig) -> list[str]:
    """Say what the identity provider has to be told if the address for logins moves."""
    if not (old.login.issuer and new.login.issuer) or login_address(old) == login_address(new):
        return []
    from pico.node.login.flow import CALLBACK_PATH  # Other nodes do not need PyJWT.

    return [f"logins move, so tell your identity provider the redirect URL {login_address(new)}{CALLBACK_PATH}"]


def make_reload(
    flags: Mapping[str, str],
    reloader: Reloader,
    log: Log | None,
    check: Callable[[ServerConfig], None] | None = None,
) -> Callable[[], Outcome]:
    """Make the function that reads the configuration again and applies it to a node and its log.

    :param flags: the command-line settings with which the program was started. The environment is also unchanged.
    :param log: the log to reconfigure; ``None`` if Pico does not control the log, as under twistd.
    :param check: called with the new configuration before it is applied. If it raises
        :class:`~pico.errors.NeedsRestart`, because only a new process can use the configuration, the returned function
        raises that error too, with the warnings about the configuration as a note.
    """

    # Agents do not need these.
    from pico.node.server.conflicts import mistakes_in_keys
    from pico.node.server.own_keys import explain_deleted_key
    from pico.node.tokens.audit import log_reload

    def reload() -> Outcome:
        try:
            sources = gather(flags)
            loaded = sources.load(ServerConfig)
            check_not_emptied(sources, loaded.config, protection_of(reloader.config))
            reloader.check(loaded.config)
            warnings = [*loaded.warnings, *_warnings_about_logins(reloader.config, loaded.config)]
            if check is not None:
                check(loaded.config)
            applied = reloader.apply(fit_to_file_limit(loaded.config, reloader.config))
        except (ConfigError, StateUnavailable) as error:
            if check is not None and isinstance(error, NeedsRestart):
                error.add_note(describe_warnings(warnings))
                raise
            reloader.successful = False
            text = f"configuration not reloaded, nothing has changed: {'; '.join(str(error).splitlines())}"
            _log.error("{text}", text=text)
            return Outcome(False, text)
        reloader.successful = True
        if log is not None:
            settings = loaded.config.log
            log.configure(settings.level, settings.subsystems, settings.repeat_limit)
        for warning in loaded.warnings:
            _log.warn("{text}", text=warning)
        log_reload(applied.changed)
        text = f"changed: {', '.join(applied.changed)}" if applied.changed else "no setting has changed"
        if not sources.path and not applied.changed:
            text += "; the node has no configuration file, so restart it with --config.path to use one"
        if reloader.waits:
            text += "; it applies only once the keys of its issuers are fetched, so check the node's log"
        if applied.needs_restart and check is None:
            advice = f"restart the node to apply changes of {', '.join(applied.needs_restart)}"
            _log.warn("{advice}", advice=advice)
            text += f"; {advice}"
        if loaded.config.ssh.authorized_keys:
            text += "; the authorized keys were read again"
        warnings += [*mistakes_in_keys(loaded.config), *explain_deleted_key(reloader.config)]
        return Outcome(True, f"configuration reloaded; {text}{describe_warnings(warnings)}")

    return reload


def accept_reloads(reload: Callable[[], Outcome], reactor: Reactor) -> None:
    """Reload on SIGHUP and for ``pico reload``.

    If the signal means that the terminal was closed, stop instead, unless ``nohup`` forbids it.
    """
    stops = signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN and has_terminal()

    def handle(number: int, frame: object) -> None:
        if stops and not has_terminal():
            # The shell may send the signal, too.
            signal.signal(signal.SIGHUP, signal.SIG_IGN)
            signal.raise_signal(signal.SIGTERM)
        else:
            reactor.callFromThread(reload)

    signal.signal(signal.SIGHUP, handle)
    listen_for_reloads(NAME, reload, reactor)
