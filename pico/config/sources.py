"""Read settings from flags and the environment, check the values of any source, and build a configuration of them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TypeVar

import msgspec

from pico.config.addresses import parse_service_of, protocol_in
from pico.config.faults import Fault
from pico.config.fields import Leaf, Path, Tree, parse_value, sections
from pico.config.keys import SourcedValue, Values, keys_of
from pico.errors import ConfigError

Config = TypeVar("Config", bound=msgspec.Struct)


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
    addr = values.get(("addr",))
    protocol = values.get(("protocol",))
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
