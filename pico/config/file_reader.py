"""Read settings from a configuration file, which :mod:`pico.config.yaml` has parsed into the classes of this module."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from pico.config.access import EndpointRules
from pico.config.addresses import dirname, join, locate_service
from pico.config.faults import Fault
from pico.config.fields import Leaf, Path, Tree, parse_value
from pico.config.keys import OPTIONAL_SETTINGS, Keys, SourcedValue, Values, keys_of
from pico.config.kinds import Kind
from pico.config.listener import ListenerConfig
from pico.config.secret_files import SecretFiles
from pico.config.sources import build, check_values, complete_protocol, conflicts
from pico.config.text import is_blank, quoted

#: The error message for an empty key that protects a port.
EMPTY_KEY = "must not be empty; set a key, or remove the setting"

_RULES_WITHOUT_ENDPOINT = (
    "these rules name no endpoint; in the file of an agent, indent access under its listener; in the file of a node, "
    "put the rules under the name of an endpoint"
)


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


def _port_in_short(item: Node) -> Node:
    """Convert the item ``- 5432: acme/db`` of a list of ports into its short form, and return other items unchanged."""
    if isinstance(item, Section) and len(item.items) == 1 and next(iter(item.items))[-1:].isdigit():
        return _words_of(item, "/").items[0]
    return item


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
            alternative = "" if leaf.setting.required else ", or remove the setting"
            self._fault(line, path, f"must not be empty; add {what}{alternative}")
            self.faulty.add(leaf.path)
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
        elif kind in (Kind.CLIENT_PORTS, Kind.FORWARDS) and isinstance(node, Listing):
            node = Listing([*map(_port_in_short, node.items)], node.line)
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
        elif kind is Kind.TENANTS and isinstance(node, Listing):
            # Each item is one exact name, which may be "all" or contain a comma.
            one = msgspec.structs.replace(leaf, setting=msgspec.structs.replace(leaf.setting, kind=Kind.TENANT))
            names = tuple(self._parse(one, path, each) for each in node.items)
            self.values[leaf.path] = SourcedValue(names, self._source, line)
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
        if leaf.setting.kind not in (Kind.PATH, Kind.PATHS, Kind.DIRECTORY):
            return value
        return self._locate(value)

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
            name = f"{'.'.join(path)}[{index}]"
            dotted = f"{leaf.dotted}[{index}]"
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
            if given is None:
                continue
            claimed = given.value if isinstance(given.value, tuple) else (given.value,)
            for value in claimed:
                owner = taken.setdefault((leaf.path, value), name)
                if owner != name:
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
