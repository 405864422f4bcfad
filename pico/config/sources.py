"""Read the settings of one source: flags, the environment or a YAML file; and the files of secrets that they name."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Protocol, TypeVar

import attrs
import msgspec

from pico.config.access import EndpointRules
from pico.config.addresses import dirname, join, locate_service, parse_service_of, protocol_in
from pico.config.agent import ListenerConfig
from pico.config.faults import Fault
from pico.config.fields import Leaf, Path, Tree, parse_value, sections
from pico.config.keys import OPTIONAL_SETTINGS, Keys, SourcedValue, Values, keys_of
from pico.config.kinds import Kind
from pico.config.passwords import password_file_warning
from pico.config.text import bare, is_blank, is_text, quoted
from pico.errors import ConfigError


class Scalar(msgspec.Struct, frozen=True):
    """A YAML scalar, as unparsed text.

    :ivar empty: whether the value is missing, so that the default applies.
    :ivar unset: whether the text is empty only because its variables expanded to nothing.
    :ivar faulty: whether an error has already been reported for the value.
    """

    text: str
    line: int
    empty: bool = False
    faulty: bool = False
    unset: bool = False


class Listing(msgspec.Struct, frozen=True):
    items: list[Node]
    line: int


class Section(msgspec.Struct, frozen=True):
    """A YAML mapping, with the line number and value of each key."""

    items: dict[str, tuple[int, Node]]
    line: int


Node = Scalar | Listing | Section


@attrs.frozen
class SecretFile:
    """The content of a file that holds a secret.

    :ivar exposed: whether all users of the machine can read the file.
    """

    text: str = attrs.field(repr=False)
    exposed: bool = False


class ReadSecret(Protocol):
    """Reads the file of a secret."""

    def __call__(self, path: str, /) -> SecretFile:
        """Return the content; raise :class:`ValueError` with the reason if it cannot be read."""


class SecretFiles:
    """Reads the files that settings such as ``token_file`` name, and uses their content as the value of the secret.

    :ivar paths: the paths of the files that were read, by the dotted path of the setting that names them.
    """

    def __init__(self, read: ReadSecret | None, warnings: list[str]) -> None:
        """:param read: reads the file of a secret. If it is ``None``, a setting that names such a file is an error."""
        self._read = read
        self._warnings = warnings
        self.paths: dict[str, str] = {}

    def load(self, keys: Keys, sources: Sequence[Values], values: Values, faults: list[Fault], above: str = "") -> None:
        """Resolve the secret settings of a configuration, reading files where necessary, and store them in ``values``.

        :param sources: the sources in order of precedence. The first source that sets a secret or its file wins.
        :param above: the prefix of the dotted paths in :attr:`paths`.
        """
        for file in keys.leaves:
            if not file.secret:
                continue
            values.pop(file.path, None)
            values.pop(file.secret, None)
            secret, path = self._load(keys.by_path[file.secret], file, sources, faults)
            if secret is not None:
                values[file.secret] = secret
                if isinstance(secret.value, tuple) and any(bare(each) != each for each in secret.value):
                    self._warnings.append(
                        f"{secret.origin}: {'.'.join(file.secret)} has quotes or a byte order mark, which are part of "
                        "the secret; nodes that have it without them cannot connect"
                    )
            if path:
                self.paths[above + file.dotted] = path

    def _load(
        self, secret: Leaf, file: Leaf, sources: Sequence[Values], faults: list[Fault]
    ) -> tuple[SourcedValue | None, str]:
        """Return the value of a secret setting from the first source that sets it directly or names its file, and the
        path of that file (empty if set directly). The value is ``None`` if it is unset or an error was added to
        ``faults``.

        :param secret: the secret setting, such as ``token``.
        :param file: the setting that names its file, such as ``token_file``.
        """
        for source in sources:
            plain, named = source.get(secret.path), source.get(file.path)
            if named is None or not named.value:
                if plain is not None:
                    return plain, ""
                continue
            path = str(named.value)
            context = ""
            try:
                if plain is not None and plain.value:
                    raise ValueError(f"set {secret.dotted} or {file.dotted}, not both")
                context = f"cannot read {path}: "
                if self._read is None:
                    raise ValueError("files are not supported here")
                content = self._read(path)
                context = f"{path}: "
                text = content.text.rstrip("\r\n") if is_text(content.text) else content.text
                value = parse_value(secret, text)
            except ValueError as error:
                where = file.dotted if named.line else ""
                faults.append(Fault(named.source, named.line, where, f"{context}{error}", elsewhere=bool(context)))
                return None, ""
            if not value and secret.setting.kind.protects:
                faults.append(Fault(named.source, named.line, file.dotted if named.line else "", f"{path} is empty"))
                return None, ""
            if not value and secret.setting.kind is Kind.TOKEN:
                self._warnings.append(f"{named.origin}: {path} contains no token; save the token in that file")
            if value:
                if content.exposed and secret.setting.kind.secret:
                    self._warnings.append(f"{named.origin}: all users can read {path}; run: chmod 600 {path}")
                if secret.setting.kind is Kind.PASSWORD and (warning := password_file_warning(text)):
                    self._warnings.append(f"{named.origin}: {path}: {warning}")
                return SourcedValue(value, named.source, named.line), path
        return None, ""


Config = TypeVar("Config", bound=msgspec.Struct)

#: The error message for an empty key that protects a port.
EMPTY_KEY = "must not be empty; set a key, or remove the setting"

_RULES_WITHOUT_ENDPOINT = (
    "these rules name no endpoint; in the file of an agent, indent access under its listener; in the file of a node, "
    "put the rules under the name of an endpoint"
)


def conflicts(leaves: Iterable[Leaf], values: Values) -> Iterator[Fault]:
    """Yield an error for each pair of mutually exclusive settings that are both set.

    :param values: the values of the settings in effect, whatever their source.
    """
    for leaf in leaves:
        excluded = leaf.setting.excludes
        given = values.get(leaf.path)
        other = values.get((*leaf.path[:-1], excluded)) if excluded else None
        if given is not None and given.value and other is not None and other.value:
            problem = f"conflicts with {excluded}, set by {other.origin}"
            yield Fault(given.source, given.line, leaf.dotted if given.line else "", problem)


def check_values(checks: Mapping[str, Callable[[str], object]], values: Values, faults: list[Fault]) -> None:
    """Run validators on the settings that have a value, and append their errors to ``faults``.

    :param checks: maps the dotted path of a setting to a function that raises if the value is invalid.
    """
    for dotted, check in checks.items():
        given = values.get(tuple(dotted.split(".")))
        if given is None:
            continue
        try:
            for text in given.value if isinstance(given.value, tuple) else (given.value,):
                check(str(text))
        except (ValueError, ConfigError) as error:
            faults.append(Fault(given.source, given.line, dotted if given.line else "", str(error)))


def complete_protocol(values: Values, faults: list[Fault]) -> None:
    """Infer a listener's protocol from the scheme of its address, and check that the two settings agree."""
    addr, protocol = values.get(("addr",)), values.get(("protocol",))
    if addr is None:
        return
    text = str(addr.value)
    try:
        found = parse_service_of(protocol_in(text) if protocol is None else str(protocol.value), text).protocol
    except ValueError as error:
        faults.append(Fault(addr.source, addr.line, "addr" if addr.line else "", str(error)))
    else:
        if found != "http":
            values.setdefault(("protocol",), msgspec.structs.replace(addr, value=found))


def from_flags(tree: Tree, flags: Mapping[str, str], faults: list[Fault]) -> Values:
    """Parse command-line flags into values of settings, and append errors to ``faults``.

    :param flags: maps the dotted path of each setting to the text given for its flag.
    """
    keys = keys_of(tree)
    values: Values = {}
    for dotted, text in flags.items():
        path = tuple(dotted.split("."))
        leaf = keys.by_path.get(path)
        if leaf is None:
            faults.append(Fault("--" + dotted.replace("_", "-"), 0, "", keys.unknown(path, "flag")))
        else:
            _set(values, leaf, text, leaf.flag, faults)
    return values


def from_environment(tree: Tree, environment: Mapping[str, str], faults: list[Fault], warnings: list[str]) -> Values:
    """Read the variables whose names begin with ``PICO_``."""
    keys = keys_of(tree)
    values: Values = {}
    for name in sorted(environment):
        if not name.startswith("PICO_"):
            continue
        leaf = keys.by_variable.get(name)
        if leaf is None:
            # Only a warning, because Kubernetes sets PICO_PORT and the like for a service called pico.
            warnings.append(keys.unknown_variable(name))
        elif leaf.path in values:
            problem = f"sets the same setting as {values[leaf.path].source}; remove one of them"
            faults.append(Fault(name, 0, "", problem))
        else:
            _set(values, leaf, environment[name], name, faults)
    return values


def from_file(
    tree: Tree,
    root: Section,
    source: str,
    faults: list[Fault],
    warnings: list[str],
    secrets: SecretFiles,
    checks: Mapping[str, Callable[[str], object]],
) -> Values:
    """Return the values that a parsed YAML file sets.

    :param source: the file's name.
    :param secrets: reads the secret files that list items name.
    :param checks: see :func:`pico.config.load.load`. Only the checks of list items run here.
    """
    reader = _FileReader(keys_of(tree), source, faults, secrets, checks)
    reader.section(root, ())
    warnings += map(str, reader.ignored)
    return reader.values


def build(tree: type[Config], values: Mapping[Path, object], prefix: Path = ()) -> Config:
    """Build a configuration from values by path. Settings without a value keep their defaults."""
    below = sections(tree)
    fields: dict[str, object] = {}
    for name in tree.__struct_fields__:
        path = (*prefix, name)
        if name in below:
            fields[name] = build(below[name], values, path)
        elif path in values:
            fields[name] = values[path]
    return tree(**fields)


def _set(values: Values, leaf: Leaf, text: str, source: str, faults: list[Fault]) -> None:
    try:
        values[leaf.path] = SourcedValue(parse_value(leaf, text), source)
    except ValueError as error:
        faults.append(Fault(source, 0, "", str(error)))


def _is_empty(node: Node) -> bool:
    """Whether a section that Pico does not know sets nothing but zero values."""
    if isinstance(node, Scalar):
        return not node.faulty and node.text in ("", "false", "0", "0s")
    return all(map(_is_empty, node.items if isinstance(node, Listing) else [each for _, each in node.items.values()]))


def _has_empty_value(node: Node) -> bool:
    """Whether a value is empty, or is a list that is empty or has an empty item, as an unset variable leaves it."""
    if isinstance(node, Listing):
        return not node.items or any(map(_has_empty_value, node.items))
    return isinstance(node, Scalar) and not node.faulty and is_blank(node.text.replace(",", "").strip("[]"))


def _lists_bare_rules(node: Node) -> bool:
    """Whether ``access`` at the top of a file lists rules directly, as only the ``access`` of a listener does."""
    first = node.items[0] if isinstance(node, Listing) and node.items else None
    return isinstance(first, Section) and not first.items.keys() & {"endpoint_id", "rules"}


def _patterns_of(node: Section) -> Listing:
    """Convert the YAML shorthand for access rules, ``{"*.test": [rule]}``, into its long form, ``[{endpoint_id:
    "*.test", rules: [rule]}]``.
    """
    return Listing(
        [
            Section({"endpoint_id": (line, Scalar(name, line)), "rules": (line, each)}, line)
            for name, (line, each) in node.items.items()
        ],
        node.line,
    )


def _words_of(node: Section, separator: str) -> Listing:
    """Convert a YAML mapping into a list of strings that each join a key and its value with ``separator``: ``{5432:
    my-postgres}`` becomes ``["5432/my-postgres"]``.
    """
    return Listing(
        [
            Scalar(f"{key}{separator}{each.text}", line, faulty=each.faulty) if isinstance(each, Scalar) else each
            for key, (line, each) in node.items.items()
        ],
        node.line,
    )


class _FileReader:
    """Reads the sections of a file.

    :ivar ignored: keys without effect.
    :ivar faulty: settings with a fault, or probably meant by a misspelled key; they are not reported as missing.
    """

    def __init__(
        self,
        keys: Keys,
        source: str,
        faults: list[Fault],
        secrets: SecretFiles,
        checks: Mapping[str, Callable[[str], object]],
        above: str = "",
    ) -> None:
        """:param above: when reading an item of a list, its dotted path, such as ``listeners[0].``. The item's secret
        files are recorded under this prefix.
        """
        self._above = above
        self._keys = keys
        self._source = source
        self._faults = faults
        self._secrets = secrets
        self._checks = checks
        self.values: Values = {}
        self.ignored: list[Fault] = []
        self.faulty: set[Path] = set()

    def section(self, node: Section, prefix: Path) -> None:
        for name, (line, value) in node.items.items():
            path = (*prefix, name)
            leaf = self._keys.by_path.get(path) or self._keys.lists.get(path)
            reason = self._keys.why_ignored(path, value.text if isinstance(value, Scalar) else "")
            if not reason and name in OPTIONAL_SETTINGS and path not in self._keys and _is_empty(value):
                reason = "it is empty"
            if reason:
                self.ignored.append(Fault(self._source, line, ".".join(path), f"ignored, because {reason}"))
            elif leaf is not None:
                self._setting(leaf, path, line, value)
            elif path not in self._keys.sections:
                self._fault(line, path, self._keys.unknown(path))
                self.faulty.add(self._keys.suggest(path))
            elif isinstance(value, Section):
                self.section(value, path)
            elif not (isinstance(value, Scalar) and (value.empty or value.faulty)):
                self._fault(value.line, path, "must be a section with keys and values, such as key: value")

    def _setting(self, leaf: Leaf, path: Path, line: int, node: Node) -> None:
        if isinstance(node, Scalar) and node.unset and leaf.setting.kind.protects:
            self._fault(line, path, EMPTY_KEY)
            return
        if leaf.setting.filled and _has_empty_value(node):
            what = "a rule" if leaf.setting.items is not None else "a value"
            self._fault(line, path, f"must not be empty; add {what}, or remove the setting")
            return
        if isinstance(node, Scalar) and node.empty:
            if leaf.setting.items is EndpointRules:
                self._fault(line, path, "must not be empty; add rules for an endpoint, or remove the setting")
            elif path[-1].startswith("max_") and not leaf.default:
                problem = "ignored, because it is empty, so it sets no limit; write a value, or remove the setting"
                self.ignored.append(Fault(self._source, line, ".".join(path), problem))
            return
        if isinstance(node, Scalar) and node.faulty:
            self.faulty.add(leaf.path)
            return
        if leaf.path in self.values:
            self._fault(line, path, f"already set in line {self.values[leaf.path].line} under another name")
            return
        count = len(self._faults)
        kind = leaf.setting.kind
        items = leaf.setting.items
        if kind in (Kind.CLIENT_PORTS, Kind.FORWARDS) and isinstance(node, Section):
            node = _words_of(node, "/")
        elif kind is Kind.HEADERS and isinstance(node, Section):
            node = _words_of(node, ": ")
        elif items is EndpointRules and _lists_bare_rules(node):
            self._fault(line, path, _RULES_WITHOUT_ENDPOINT)
            return
        elif items is EndpointRules and isinstance(node, Section):
            node = _patterns_of(node)
        if items is not None and isinstance(node, Listing):
            self._items(leaf, items, path, line, node)
        elif kind is Kind.SECTIONS:
            needed = [each.dotted for each in keys_of(items).leaves if each.setting.required] if items else []
            self._fault(line, path, f"must be a list of sections{f', each with the key {needed[0]}' if needed else ''}")
        elif kind.several and isinstance(node, Listing):
            words = [self._parse(leaf, (*path[:-1], f"{path[-1]}[{n}]"), each) for n, each in enumerate(node.items)]
            whole = tuple(word for part in words if isinstance(part, tuple) for word in part)
            self.values[leaf.path] = SourcedValue(whole, self._source, line)
        elif isinstance(node, Scalar):
            value = self._parse(leaf, path, node)
            if len(self._faults) == count:
                self.values[leaf.path] = SourcedValue(value, self._source, node.line)
        elif kind is Kind.LISTENERS:
            self._fault(line, path, "must be a list of endpoint_id and addr")
        else:
            self._fault(line, path, f"must be a {'list' if kind.several else 'single value'} ({kind.text})")
        if len(self._faults) > count:
            self.faulty.add(leaf.path)

    def _parse(self, leaf: Leaf, path: Path, node: Node) -> object:
        if not isinstance(node, Scalar):
            self._fault(node.line, path, "must be a single value")
            return None
        if node.faulty:
            return None
        try:
            value = parse_value(leaf, node.text)
        except ValueError as error:
            self._fault(node.line, path, str(error))
            return None
        if leaf.setting.kind is Kind.SERVICE:
            return locate_service(str(value), dirname(self._source))
        return self._locate(value) if leaf.setting.kind in (Kind.PATH, Kind.PATHS, Kind.DIRECTORY) else value

    def _locate(self, value: object) -> object:
        """Resolve a relative file path, or a tuple of paths, against the directory of the configuration file."""
        if isinstance(value, tuple):
            return tuple(map(self._locate, value))
        return join(dirname(self._source), str(value)) if value else value

    def _items(self, leaf: Leaf, tree: Tree, path: Path, line: int, node: Listing) -> None:
        below: dict[str, str] = {}
        taken: dict[tuple[Path, object], str] = {}
        items = []
        for index, item in enumerate(node.items):
            name, dotted = f"{'.'.join(path)}[{index}]", f"{leaf.dotted}[{index}]"
            if isinstance(item, Scalar) and leaf.setting.short_form is not None:
                items.append(self._short_item(item, leaf.setting.short_form, name, dotted, below))
            else:
                items.append(self._item(item, tree, name, dotted, below, taken))
        found = tuple(item for item in items if item is not None)
        self.values[leaf.path] = SourcedValue(found, self._source, line, below)

    def _item(
        self,
        node: Node,
        tree: Tree,
        name: str,
        dotted: str,
        below: dict[str, str],
        taken: dict[tuple[Path, object], str],
    ) -> msgspec.Struct | None:
        """Convert one mapping in a YAML list, such as one listener or tenant, into an instance of the settings class
        ``tree``. Errors are recorded rather than raised, and the result may then be ``None``.

        :param name: the item's location as written in the file, such as ``listeners[0]``, for error messages.
        :param dotted: the same location with the list's current name, in case the file uses an alias.
        :param below: receives the file and line of each of the item's settings, by dotted path.
        :param taken: detects duplicates among the items. It maps a setting that must be unique and its value to the
            ``name`` of the first item with that value.
        """
        if isinstance(node, Scalar) and node.faulty:
            return None
        if not isinstance(node, Section):
            self._fault(node.line, (name,), "must be a section with keys and values")
            return None
        own: list[Fault] = []
        keys = keys_of(tree)
        above = f"{dotted.partition('[')[0]}."
        checks = {path.removeprefix(above): check for path, check in self._checks.items() if path.startswith(above)}
        reader = _FileReader(keys, self._source, own, self._secrets, {}, f"{self._above}{dotted}.")
        reader.section(node, ())
        for leaf in keys.leaves:
            if leaf.setting.required and leaf.path not in reader.values and leaf.path not in reader.faulty:
                own.append(Fault(self._source, node.line, "", f"missing {leaf.dotted}"))
        self._secrets.load(keys, [dict(reader.values)], reader.values, own, f"{self._above}{dotted}.")
        own += conflicts(keys.leaves, reader.values)
        check_values(checks, reader.values, own)
        if tree is ListenerConfig:
            complete_protocol(reader.values, own)
        for leaf in keys.leaves:
            given = reader.values.get(leaf.path) if leaf.setting.unique else None
            for value in () if given is None else given.value if isinstance(given.value, tuple) else (given.value,):
                owner = taken.setdefault((leaf.path, value), name)
                if given is not None and owner != name:
                    own.append(Fault(given.source, given.line, leaf.dotted, f"{quoted(value)} belongs to {owner}"))
        for found, whole in ((own, self._faults), (reader.ignored, self.ignored)):
            for fault in found:
                path = f"{name}.{fault.path}" if fault.path else name
                whole.append(msgspec.structs.replace(fault, path=path))
        for key, given in reader.values.items():
            below[f"{dotted}.{'.'.join(key)}"] = given.origin
            below.update({f"{dotted}.{inner}": origin for inner, origin in given.below.items()})
        values = {path: given.value for path, given in reader.values.items()}
        if "origin" in tree.__struct_fields__:
            values["origin",] = f"{self._source}:{node.line}"
        item = build(tree, values)
        problem = getattr(item, "problem", "") if not own else ""
        if problem:
            self._fault(node.line, (name,), problem)
        return item

    def _short_item(
        self, node: Scalar, read: Callable[[str], msgspec.Struct], name: str, dotted: str, below: dict[str, str]
    ) -> msgspec.Struct | None:
        if node.faulty:
            return None
        try:
            item = read(node.text)
        except ValueError as error:
            self._fault(node.line, (name,), str(error))
            return None
        if isinstance(item, ListenerConfig):
            item = msgspec.structs.replace(item, addr=locate_service(item.addr, dirname(self._source)))
        origin = f"{self._source}:{node.line}"
        set_there = (leaf for leaf in keys_of(type(item)).leaves if leaf.value_in(item) != leaf.default)
        below.update({f"{dotted}.{leaf.dotted}": origin for leaf in set_there})
        return item

    def _fault(self, line: int, path: Path, problem: str) -> None:
        self._faults.append(Fault(self._source, line, ".".join(path), problem))
