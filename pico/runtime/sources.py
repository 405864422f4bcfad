"""Read the configuration from flags, the environment, a YAML file and the files of secrets."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import TypeVar, cast

import attrs
import msgspec

from pico.base.credential_files import find_file
from pico.base.names import OWN_NAME
from pico.config.addresses import parse_service_of
from pico.config.agent import AgentConfig
from pico.config.fields import Tree
from pico.config.foreign import explain_foreign_file
from pico.config.forward import ForwardConfig
from pico.config.keys import FILE_LEAVES, PROFILE, Program, detect_program
from pico.config.kinds import parse_bool
from pico.config.load import ADDRESSES, Loaded, load
from pico.config.server import ServerConfig
from pico.config.text import encode_secret, strip_around
from pico.dialing.settings import (
    MAX_CONFIG,
    keep_private,
    read_profiles,
    read_secret,
    read_text,
    with_identity,
)
from pico.errors import ConfigError

Config = TypeVar("Config", bound=msgspec.Struct)

_PATH, _EXPAND = FILE_LEAVES


@attrs.frozen
class Sources:
    """The sources of a configuration, before they are parsed.

    :ivar path: the path of the configuration file; empty if there is none.
    :ivar text: the content of the configuration file.
    :ivar flags: the settings from the command line, keyed by dotted path.
    :ivar profile: the name of the profile that the user selected; empty for the default.
    """

    path: str
    text: str | None
    expand_env: bool
    environment: Mapping[str, str]
    flags: Mapping[str, str]
    profile: str = ""

    def load(self, tree: type[Config]) -> Loaded[Config]:
        """Read all sources; raise :class:`pico.config.faults.InvalidConfig` with all faults."""
        try:
            return self._load(tree)
        except ConfigError:
            if foreign := explain_foreign_file(self.path, self.text or ""):
                raise ConfigError(foreign) from None
            raise

    def _load(self, tree: type[Config]) -> Loaded[Config]:
        find = partial(find_file, copies=self.environment.get("CREDENTIALS_DIRECTORY", ""))
        profiles = read_profiles(self.profile, self.environment) if tree in ADDRESSES else None
        loaded = load(
            tree,
            yaml_text=self.text,
            yaml_source=self.path,
            expand_env=self.expand_env,
            environment=self.environment,
            flags=self.flags,
            read_secret=lambda path: read_secret(find(path)),
            profiles=profiles,
            checks=_checks(tree),
            find_file=find,
            exists=os.path.exists,
        )
        keep_private(loaded.paths)
        loaded.warnings.extend(_access_warnings(loaded))
        if isinstance(loaded.config, AgentConfig):
            agent = with_identity(cast("Loaded[AgentConfig]", loaded), profiles, self.environment)
            agent.warnings.extend(_listener_warnings(agent.config))
            return cast("Loaded[Config]", agent)
        if isinstance(loaded.config, ServerConfig) and self.text is not None and not strip_around(self.text):
            loaded.warnings.append(f"{self.path} is empty, so it sets no access rules; if you intend that, write {{}}")
        return loaded

    @property
    def is_blank(self) -> bool:
        """Whether there is a file with nothing but comments."""
        lines = map(strip_around, (self.text or "").splitlines())
        return self.text is not None and all(line.strip("-. \t")[:1] in ("", "#") for line in lines)

    def detect_program(self, otherwise: Iterable[str] = ()) -> Program:
        """Detect which program the configuration is for: from the flags, then the file, then the environment, which may
        contain variables for other programs.

        :param otherwise: top-level keys that decide if none of those sources does.
        """
        from pico.config.yaml import read

        return detect_program(
            [dotted.partition(".")[0] for dotted in self.flags],
            [] if self.text is None else read(self.text, self.path, []).items,
            [
                name.removeprefix("PICO_").partition("__")[0].lower()
                for name in self.environment
                if name.startswith("PICO_")
            ],
            otherwise,
        )


def _listener_warnings(config: AgentConfig) -> Iterator[str]:
    """Yield warnings about names, routes, redirects and standbys, and about endpoints that are listed twice where a
    route was probably meant.
    """
    from pico.tunnel.endpoint import name_for_browsers

    services: dict[str, list[str]] = {}
    for each in config.listeners:
        if each.protocol == "http":
            services.setdefault(each.endpoint_id, []).append(str(parse_service_of("http", each.addr)))
        example = each.endpoint_id.replace(OWN_NAME, "name")
        if example != each.endpoint_id and not config.connect.identity:
            yield f"{each.endpoint_id}: {OWN_NAME} is replaced only if the agent has joined a fleet; run pico join"
        if each.protocol in ("http", "tls") and (similar := name_for_browsers(example)):
            yield (
                f"the endpoint name {each.endpoint_id!r} does not fit into a web address, so it has no URL; use "
                f"{similar!r}, unless clients send the name in a header"
            )
        if each.standby and not each.is_protected:
            yield (
                f"the standby of {each.endpoint_id} has no access rules, so it serves everyone if it starts during a "
                "long outage of the other agents; give all agents the same rules, which may be --allow everyone"
            )
        if each.redirects:
            from pico.agent.http.filters import redirect_warnings

            yield from redirect_warnings(each)
        if each.routes and each.protocol == "http":
            from pico.agent.http.route_rules import route_warnings

            yield from route_warnings(each)
    for name, found in services.items():
        if len(set(found)) > 1:
            yield (
                f"{name} is listed {len(found)} times, so its requests are balanced between {' and '.join(found)}; to "
                "choose the service by path instead, use --route /api=ADDR, or routes in the file"
            )


def _access_warnings(loaded: Loaded[msgspec.Struct]) -> Iterator[str]:
    """Return a warning for each access rule that probably does not do what its author meant."""
    config = loaded.config
    lists = [each.access for each in config.listeners] if isinstance(config, AgentConfig) else []
    if isinstance(config, ServerConfig):
        tables = {"access": config.access}
        tables |= {f"tenants[{number}].access": tenant.access for number, tenant in enumerate(config.tenants)}
        for path, sections in tables.items():
            if sections:
                from pico.node.proxy.access import endpoint_warnings

                origins = [loaded.origins[f"{path}[{number}].endpoint_id"] for number in range(len(sections))]
                yield from endpoint_warnings(config, sections, origins)
                lists += [each.rules for each in sections]
    if any(lists):
        from pico.access.mistakes import probable_mistakes
        from pico.access.rules import make_rule

        for rules in lists:
            yield from probable_mistakes(list(map(make_rule, rules)))


def gather(flags: Mapping[str, str], environment: Mapping[str, str] | None = None) -> Sources:
    """Find and read the configuration file, and return it together with the other sources of settings.

    :param flags: the settings from the command line, keyed by dotted path, including the flags that name the file.
    :param environment: the environment variables; by default, ``os.environ``.
    :raises ConfigError: the file cannot be read.
    """
    environment = os.environ if environment is None else environment
    settings = dict(flags)
    profile = settings.pop(PROFILE.dotted, environment.get(PROFILE.variable, ""))
    path = settings.pop(_PATH.dotted, environment.get(_PATH.variable, ""))
    source = _EXPAND.flag if _EXPAND.dotted in settings else _EXPAND.variable
    expand_env = settings.pop(_EXPAND.dotted, environment.get(_EXPAND.variable, "false"))
    try:
        text = read_text(path, MAX_CONFIG)[0] if path else None
    except ValueError as error:
        raise ConfigError(f"cannot read {path}: {error}") from None
    try:
        return Sources(path, text, parse_bool(expand_env), dict(environment), settings, profile)
    except ValueError as error:
        raise ConfigError(f"{source}: {error}") from None


def check_parts(config: msgspec.Struct) -> None:
    """Run a node's start-up checks, or load the TLS files of an agent or forwarder, to find configuration errors.

    :raises ConfigError: with a line for each section that cannot be used.
    """
    from pico.net.tls_endpoint import make_trust

    loads: list[Callable[[], object]] = []
    if isinstance(config, ServerConfig):
        loads = [partial(check_server, config)]
    elif isinstance(config, AgentConfig):
        every = [service for each in config.listeners for service in each.services]
        services = [each for each in every if parse_service_of(each.protocol, each.addr).scheme == "https"]
        loads = [
            partial(make_trust, config.connect.tls, "connect.tls"),
            *(partial(make_trust, each.tls, f"{each.endpoint_id}: tls") for each in services),
        ]
    elif isinstance(config, ForwardConfig):
        loads = [partial(make_trust, config.connect.tls, "connect.tls")]
    faults = []
    for load_files in loads:
        try:
            load_files()
        except ConfigError as error:
            faults.append(str(error))
    if faults:
        raise ConfigError("\n".join(faults))


def check_server(config: ServerConfig) -> None:
    """Build a node without starting it, to find every error that would prevent it from starting.

    :raises ConfigError: with a line for each section that cannot be used.
    """
    from twisted.internet.testing import MemoryReactorClock

    from pico.base.state_files import dry_run
    from pico.node.server.node import make_server

    try:
        _check_log_file(config.log.path)
        reactor = MemoryReactorClock()
        with dry_run():
            make_server(config, reactor, clock=reactor)
    except ConfigError as error:
        # The error names only the first fault, so check each section separately.
        faults = {str(error): None}
        for check in _checks_of_sections(config):
            try:
                check()
            except ConfigError as other:
                faults[str(other)] = None
        raise ConfigError("\n".join(faults)) from None


def _checks_of_sections(config: ServerConfig) -> list[Callable[[], object]]:
    from twisted.internet.task import Clock

    from pico.net.tls_server import load_certificates
    from pico.node.proxy.client_ports import port_rules
    from pico.node.server.cluster import load_node_tls
    from pico.node.server.conflicts import check_revoked_tokens, check_tenants
    from pico.node.server.proxy import load_pages
    from pico.node.server.settings import make_domains

    ports = {"proxy.tls": config.proxy.tls, "upstream.tls": config.upstream.tls, "admin.tls": config.admin.tls}
    return [
        *(partial(load_certificates, tls, Clock(), setting=name) for name, tls in ports.items()),
        partial(load_node_tls, config.cluster.tls, Clock(), [*map(encode_secret, config.cluster.secret_keys)]),
        partial(check_tenants, config),
        partial(check_revoked_tokens, config),
        partial(make_domains, config),
        partial(port_rules, config.proxy.tcp_ports, "proxy.tcp_ports"),
        partial(port_rules, config.proxy.udp_ports, "proxy.udp_ports"),
        partial(load_pages, config.proxy.pages),
    ]


def _check_log_file(path: str) -> None:
    """Check that the log file's path is usable, without creating the file."""
    if path and os.path.isdir(path):
        raise ConfigError(f"log.path: cannot open {path}: is a directory")
    if path and not os.path.isdir(os.path.dirname(os.path.abspath(path))):
        raise ConfigError(f"log.path: cannot open {path}: no such file or directory")


def _checks(tree: Tree) -> Mapping[str, Callable[[str], object]]:
    """Return the validators, keyed by setting, that ``pico.config`` cannot run itself because of its import rules."""
    from pico.config.addresses import PROXY_PORT, parse_node_url
    from pico.config.fleet import parse_database

    if tree is ForwardConfig:
        return {
            "connect.url": lambda url: parse_node_url(url, PROXY_PORT),
            "connect.token_command": _check_command,
        }
    if tree is not AgentConfig:
        checks = {"hmac_secret_key": _check_secret, "rsa_public_key": _check_key, "ecdsa_public_key": _check_key}
        sections = ("proxy", "upstream", "admin", "tenants")
        of_keys = {f"{section}.auth.{name}": check for section in sections for name, check in checks.items()}
        return {**of_keys, "database.url": parse_database}
    return {"connect.url": parse_node_url, "connect.token_command": _check_command}


def _check_command(command: str) -> None:
    try:
        shlex.split(command)
    except ValueError as error:
        # The command may hold a secret.
        raise ValueError(f"{str(error).lower()}; check the quotes") from None


def _check_key(pem: str) -> None:
    from pico.node.tokens.keys import public_keys

    if pem:
        public_keys(pem)


def _check_secret(secret: str) -> None:
    from pico.node.tokens.keys import secret_key

    secret_key(secret)
