"""Combine all sources into a configuration: flags override the environment, which overrides the YAML file.

A secret can be set directly or as the name of a file; setting both in one source is a fault. A file without content
sets nothing, so that the next source applies: a unit or a container can always name a file. Only keys that protect a
port must not be empty, unless a YAML file literally says so.

Profiles are addresses of nodes and the tokens for them, in one file that all commands read. A profile has three
sections: ``connect`` for agents, ``forward`` for ``pico forward``, and ``server`` for operators. Their keys are those
of the flags. A file with only one profile may leave out its name. A profile that the user names overrides a
configuration file; the one called ``default`` does not. If another source sets another address, the profile is not used
at all, so that its token never travels to another node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from typing import Generic, TypeVar, cast

import attrs
import msgspec
from msgspec.structs import replace

from pico.config.addresses import complete_url
from pico.config.agent import AgentConfig
from pico.config.connect import OperatorConfig
from pico.config.directories import state_directory
from pico.config.doubts import doubt_target
from pico.config.faults import Fault, InvalidConfig
from pico.config.fields import Path, Tree
from pico.config.file_reader import EMPTY_KEY, Node, Section, from_file
from pico.config.forward import ForwardConfig, ForwardedPort
from pico.config.keys import FILE_LEAVES, PROFILE, Keys, SourcedValue, Values, keys_of
from pico.config.kinds import Kind
from pico.config.listener import ListenerConfig, dropped_rules
from pico.config.login import StaffRule
from pico.config.named_paths import private_paths_in
from pico.config.secret_files import ReadSecret, SecretFiles
from pico.config.sources import build, check_values, complete_protocol, conflicts, from_environment, from_flags
from pico.config.tenants import Tenant
from pico.config.text import typed

#: The profile that is used if none is named.
DEFAULT = "default"

#: The setting that has the node's address, for each type of configuration.
ADDRESSES: Mapping[Tree, Path] = {
    AgentConfig: ("connect", "url"),
    ForwardConfig: ("connect", "url"),
    OperatorConfig: ("server", "url"),
}

#: The section of a profile that applies, by configuration.
SECTIONS: Mapping[Tree, str] = {AgentConfig: "connect", ForwardConfig: "forward", OperatorConfig: "server"}


@attrs.frozen
class Profiles:
    """The profiles file, and the profile that the user has selected.

    :ivar text: the content of the file; empty if there is no file.
    :ivar name: the name of the profile; empty if the user has named none.
    :ivar exposed: whether other users can read the file.
    """

    path: str
    text: str = attrs.field(repr=False)
    name: str = ""
    exposed: bool = False

    def section(self, tree: Tree, faults: list[Fault]) -> Section:
        """Return the settings that the selected profile (a saved node address with its token) contributes to the
        configuration class ``tree``.
        """
        found = _named(_read_yaml(self.text, self.path, faults)) if self.text else {}
        line, profile = found.get(self.name or DEFAULT, (0, Section({}, 0)))
        problem = ""
        if self.name and not line:
            problem = f"no profile {self.name!r}; " + (
                f"must be {' or '.join(found)}" if found else "add it to this file"
            )
        elif not isinstance(profile, Section):
            problem = "must be a section with connect (for agents), forward or server (for operators)"
        if problem or not isinstance(profile, Section):
            faults.append(Fault(self.path, line, self.name or DEFAULT, problem))
            return Section({}, line)
        keys = list(SECTIONS.values())
        faults += [
            Fault(
                self.path,
                value[0],
                f"{self.name or DEFAULT}.{key}",
                f"unknown key; must be {', '.join(keys[:-1])} or {keys[-1]}",
            )
            for key, value in profile.items.items()
            if key not in keys
        ]
        own = profile.items.get(SECTIONS[tree])
        return Section({ADDRESSES[tree][0]: own} if own is not None else {}, line)

    def insert(self, values: Values, tree: Tree, sources: list[Values], warnings: list[str]) -> None:
        """Insert ``values``, the settings from the user's saved profile, into ``sources`` (flags, environment and file,
        in order of precedence).

        A profile that the user has named overrides the file; the default profile comes last. The profile is left out if
        a source that overrides it names another node, so that its token is not sent there.
        """
        above = len(sources) - bool(self.name)
        address = ADDRESSES[tree]
        other = next((source[address] for source in sources[:above] if address in source), None)
        if other is None or _completes(values, address, other, sources):
            sources.insert(above, values)
            if values and self.exposed:
                warnings.append(f"other users can read {self.path}; run: chmod 600 {self.path}")
        elif self.name:
            warnings.append(f"the profile {self.name!r} is not used, because {other.origin} sets the address")


def _completes(profile: Values, address: Path, other: SourcedValue, sources: Iterable[Values]) -> bool:
    """Return whether the profile may supply its token although another source sets the node's address. It may if that
    address is the profile's own and no source sets a token.
    """
    own = profile.get(address)
    tokens = {(*address[:-1], name) for name in ("token", "token_file", "token_command")}
    return own is not None and _urls(own) == _urls(other) and all(tokens.isdisjoint(source) for source in sources)


def _urls(given: SourcedValue) -> Sequence[str]:
    """Return the node addresses in a setting as complete URLs, so that they can be compared; empty if one is invalid.
    Port 0 stands for the default port, which differs between programs.
    """
    texts = given.value if isinstance(given.value, tuple) else (given.value,)
    try:
        return [complete_url(str(text), 0) for text in texts]
    except ValueError:
        return []  # reported with the other faults


def _named(root: Section) -> Mapping[str, tuple[int, Node]]:
    """Return the profiles of a file by name. Top-level sections outside any profile form the default profile."""
    known = set(SECTIONS.values())
    alone = {
        name: (line, node)
        for name, (line, node) in root.items.items()
        # A profile may have the name of a section.
        if name in known and not (isinstance(node, Section) and node.items.keys() & known)
    }
    if not alone or DEFAULT in root.items:
        return root.items
    line = next(iter(alone.values()))[0]
    return {DEFAULT: (line, Section(alone, line)), **{k: v for k, v in root.items.items() if k not in alone}}


_STATE_DIR = ("state_dir",)

Config = TypeVar("Config", bound=msgspec.Struct)
Config_co = TypeVar("Config_co", bound=msgspec.Struct, covariant=True)


@attrs.frozen
class Loaded(Generic[Config_co]):
    """A configuration and the origin of its values.

    :ivar origins: file and line, variable or flag, by dotted path; defaults are missing.
    :ivar warnings: problems that are not errors, such as unknown environment variables, which may belong to another
        program.
    :ivar files: the files that secrets were read from, by the dotted path of the setting that names them.
    :ivar paths: the private files and directories that any source names, even if another source overrides it.
    """

    config: Config_co
    origins: Mapping[str, str]
    warnings: list[str]
    files: Mapping[str, str] = attrs.field(factory=dict)
    paths: Sequence[str] = ()


def load(
    tree: type[Config],
    *,
    yaml_text: str | None = None,
    yaml_source: str = "",
    expand_env: bool = False,
    environment: Mapping[str, str] | None = None,
    flags: Mapping[str, str] | None = None,
    profiles: Profiles | None = None,
    read_secret: ReadSecret | None = None,
    checks: Mapping[str, Callable[[str], object]] | None = None,
    find_file: Callable[[str], str] = str,
    exists: Callable[[str], bool] = lambda path: False,
) -> Loaded[Config]:
    """Load a configuration.

    :param yaml_source: name of the file, for messages.
    :param expand_env: whether to expand variables in the YAML text.
    :param flags: the command-line settings by dotted path, with their text as given.
    :param profiles: the user's saved node addresses and tokens, which agents and operators' commands use.
    :param read_secret: reads the file of a secret. Without this function, naming such a file is an error.
    :param checks: further checks by dotted path, without the numbers of list items; they raise ValueError or
        ConfigError for an invalid value.
    :param find_file: returns the path at which a file can be read.
    :param exists: see :func:`pico.config.directories.state_directory`.
    :raises InvalidConfig: with the faults of all sources.
    """
    environment = environment or {}
    faults: list[Fault] = []
    warnings: list[str] = []
    # Without its token, a forwarder would reach a public endpoint in place of a tenant's.
    secrets = SecretFiles(read_secret, warnings, needs_token=tree is ForwardConfig)
    from_yaml: Values = {}
    if yaml_text is not None:
        root = _read_yaml(yaml_text, yaml_source, faults, environment if expand_env else None)
        from_yaml = from_file(tree, root, yaml_source, faults, warnings, secrets, checks or {})
    keys = keys_of(tree)
    sources = [
        from_flags(tree, flags or {}, faults),
        from_environment(tree, _own_variables(keys, environment), faults, warnings),
        from_yaml,
    ]
    if profiles is not None:
        section = profiles.section(tree, faults)
        profile = from_file(tree, section, profiles.path, faults, warnings, secrets, checks or {})
        profiles.insert(profile, tree, sources, warnings)
    values: Values = {}
    directory, variable = state_directory(environment, exists)
    if directory and _STATE_DIR in keys.by_path:
        values[_STATE_DIR] = SourcedValue(directory, variable)
    for source in reversed(sources):
        values.update(source)
    secrets.load(keys, sources, values, faults)
    warnings += _odd_names(values)
    warnings += _tenant_patterns(values)
    if not faults:  # Otherwise some values are incomplete.
        warnings += _doubtful_rules(values)
        faults += _ports_used_twice(values)
    faults += _overridden_rules(from_yaml, values)
    for leaf in keys.leaves:
        given = values.get(leaf.path)
        if leaf.setting.kind.protects and given is not None and not given.value and not given.line:
            faults.append(Fault(given.source, 0, "", EMPTY_KEY))
    faults += conflicts(keys.leaves, values)
    check_values(checks or {}, values, faults)
    if tree is ListenerConfig:
        complete_protocol(values, faults)
    if faults:
        raise InvalidConfig(sorted(faults, key=lambda fault: (not fault.line, fault.line)))
    for leaf in keys.leaves:
        given = values.get(leaf.path)
        if given is not None and leaf.setting.kind in (Kind.PATH, Kind.PATHS):
            paths = given.value if isinstance(given.value, tuple) else (str(given.value),)
            found = tuple(map(find_file, paths))
            values[leaf.path] = replace(given, value=found if leaf.setting.kind is Kind.PATHS else found[0])
    origins = {".".join(path): given.origin for path, given in values.items()}
    for given in values.values():
        origins.update(given.below)
    for dotted in secrets.paths:
        origins[dotted] = origins[dotted.removesuffix("_file")]
    named = [
        found
        for source in sources
        for path, given in source.items()
        for found in private_paths_in(keys.by_path.get(path) or keys.lists[path], given.value)
    ]
    config = build(tree, {path: given.value for path, given in values.items()})
    return Loaded(config, origins, warnings, secrets.paths, named)


def _read_yaml(text: str, source: str, faults: list[Fault], environment: Mapping[str, str] | None = None) -> Section:
    """Parse a YAML file.

    :param environment: the variables to expand in the file; ``None`` disables expansion.
    """
    from pico.config.yaml import Variables, read  # takes long, and most commands have no file

    variables = Variables(text, environment) if environment is not None else None
    return read(variables.text if variables else text, source, faults, variables)


def _own_variables(keys: Keys, environment: Mapping[str, str]) -> Mapping[str, str]:
    """Return the environment without the ``PICO_`` variables that are read elsewhere, so they cause no warning."""
    others = {leaf.variable for leaf in (*FILE_LEAVES, PROFILE, *keys_of(OperatorConfig).leaves)}
    # The container image sets these variables for all commands.
    others = (others | {"PICO_PROTECTED_MODE", "PICO_WORKERS"}) - set(keys.by_variable)
    # Files of variables may have the line ends of Windows. Those of a secret may be part of it.
    raw = {leaf.variable for leaf in keys.leaves if leaf.setting.kind is Kind.SECRET}
    return {
        name: text if name in raw else text.rstrip("\r\n") for name, text in environment.items() if name not in others
    }


def _overridden_rules(from_yaml: Values, values: Values) -> Iterator[Fault]:
    """Yield an error if ``--endpoints`` or ``PICO_LISTENERS`` names an endpoint that has access rules in the file.

    The flag and the variable replace the file's listeners, so the endpoint would become public.
    """
    configured = from_yaml.get(("listeners",))
    given = values.get(("listeners",))
    if configured is not None and given is not None and given is not configured:
        lists = (cast("Sequence[ListenerConfig]", each.value) for each in (configured, given))
        yield from (Fault(given.source, 0, "", problem) for problem in dropped_rules(*lists))


def _odd_names(values: Values) -> Iterator[str]:
    """Yield a warning for each endpoint name with a typographic dash. It is not an error, as it may be intended."""
    for path, given in values.items():
        for item in given.value if isinstance(given.value, tuple) else (given.value,):
            name = str(item if path[-1] == "endpoint_id" else getattr(item, "endpoint_id", ""))
            if typed(name) != name:
                yield f"{given.origin}: the endpoint {name!r} has a dash that is not -; did you mean {typed(name)}?"


def _doubtful_rules(values: Values) -> Iterator[str]:
    """Yield a warning for each rule for staff, and each target, that probably matches nothing."""
    if (staff := values.get(("login", "staff"))) is not None:
        for number, rule in enumerate(cast("Sequence[StaffRule]", staff.value)):
            name = f"login.staff[{number}]"
            origin = staff.below.get(f"{name}.allow", staff.origin)
            yield from (f"{origin}: {name}.{doubt}" for doubt in rule.doubts)
    if (targets := values.get(("targets",))) is not None:
        doubts = map(doubt_target, cast("Sequence[str]", targets.value))
        yield from (f"{targets.origin}: the target {doubt}" for doubt in doubts if doubt)


def _ports_used_twice(values: Values) -> Iterator[Fault]:
    """Yield an error for each local port of a forwarder at which an earlier entry listens too."""
    given = values.get(("ports",))
    if given is None:
        return
    for first, second in combinations(cast("Sequence[ForwardedPort]", given.value), 2):
        if first.overlaps(second):
            problem = f"{first.endpoint_id} and {second.endpoint_id} both use {second.addr}; give each its own port"
            yield Fault(given.source, given.line, "ports" if given.line else "", problem)


def _tenant_patterns(values: Values) -> Iterator[str]:
    """Yield a warning for each tenant whose ID looks like a pattern, because its limits apply to no other tenant."""
    given = values.get(("tenants",))
    if given is None:
        return
    for number, tenant in enumerate(cast("Sequence[Tenant]", given.value)):
        if "*" in tenant.id:
            yield (
                f"{given.below.get(f'tenants[{number}].id', given.origin)}: the ID {tenant.id!r} is not a pattern, and "
                "matches only a tenant with exactly that name; to limit all tenants, use tenant_defaults"
            )
