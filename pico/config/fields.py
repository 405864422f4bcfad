"""Settings of a configuration: their descriptions and names, and their values as text."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterator, Mapping
from math import inf
from typing import Annotated, get_args, get_origin, get_type_hints

import msgspec

from pico.base.former_names import SETTINGS as FORMER_NAMES
from pico.base.secret_patterns import MASK
from pico.config.addresses import without_secrets
from pico.config.kinds import Kind, check_quotes
from pico.config.text import bare, encode_secret, format_duration, format_size, quoted, typed

#: Secrets that can be in use at the same time; rotation needs two.
MAX_SECRETS = 16

#: Matches a list in brackets, whose items may contain brackets too.
_LIST = re.compile(r"\[((?:[^\[\]]|\[[^\[\]]*\])*)\]")

#: Kinds with an empty default that stands for no value.
_OPTIONAL = (Kind.ADDRESS, Kind.ENDPOINT, Kind.WEBHOOK)

Path = tuple[str, ...]
Tree = type[msgspec.Struct]


class Traits(msgspec.Struct, frozen=True):
    """The optional constraints and properties of a setting.

    :ivar aliases: alternative dotted paths, valid in files, variables and flags.
    :ivar least: the minimum value, in seconds or bytes if it has a unit; for secrets, the minimum length in bytes.
    :ivar most: the maximum value.
    :ivar required: whether the setting must be present in its section.
    :ivar excludes: a setting of the same section that cannot be combined with this setting.
    :ivar items: for a list of sections, the type of each item.
    :ivar short_form: parses an item from a single string. Without it, only a file can set the list.
    :ivar unique: whether the value must differ between the items of a list.
    :ivar filled: whether an empty list is an error, because it would remove a restriction.
    """

    aliases: tuple[str, ...] = ()
    least: float = 0
    most: float = inf
    required: bool = False
    excludes: str = ""
    items: Tree | None = None
    short_form: Callable[[str], msgspec.Struct] | None = None
    unique: bool = False
    filled: bool = False


class Setting(Traits, frozen=True, kw_only=True):
    """The description of a field, from the arguments of :class:`typing.Annotated`: kind, help and traits."""

    kind: Kind
    help: str


class Leaf(msgspec.Struct, frozen=True):
    """One setting in a configuration, which is a tree of nested sections.

    :ivar secret: for settings that name the file of a secret, the path of that secret.
    """

    path: Path
    setting: Setting
    default: object
    secret: Path = ()

    @property
    def dotted(self) -> str:
        return ".".join(self.path)

    @property
    def former_paths(self) -> tuple[Path, ...]:
        """The setting's former paths, which are still accepted but not documented."""
        former = FORMER_NAMES.get(self.dotted)
        return (tuple(former.split(".")),) if former else ()

    @property
    def paths(self) -> tuple[Path, ...]:
        """All names under which this setting is accepted, each as a tuple of YAML keys: the current name, its aliases
        and its former names.
        """
        return (self.path, *(tuple(alias.split(".")) for alias in self.setting.aliases), *self.former_paths)

    @property
    def flag(self) -> str:
        """The setting's command-line flag. Listeners can only be given in their short form, with ``--endpoints``."""
        return flag_of(self.paths[-1] if self.setting.kind is Kind.LISTENERS else self.path)

    @property
    def variable(self) -> str:
        return variable_of(self.path)

    def value_in(self, config: object) -> object:
        """Return the value of this setting in a configuration."""
        return functools.reduce(getattr, self.path, config)


def flag_of(path: Path) -> str:
    return "--" + ".".join(path).replace("_", "-")


def variable_of(path: Path) -> str:
    return "PICO_" + "__".join(path).upper()


@functools.cache
def sections(tree: Tree) -> Mapping[str, Tree]:
    """Return the fields of a configuration class that are nested sections rather than single settings."""
    return {name: hint for name, hint in get_type_hints(tree).items() if _is_tree(hint)}


def leaves(tree: Tree, prefix: Path = ()) -> Iterator[Leaf]:
    """Yield all settings of a configuration class and its nested sections, in order.

    Each setting that can be read from a file is followed by its ``…_file`` setting, which has no struct field.
    """
    hints = get_type_hints(tree, include_extras=True)
    for field in _fields_of(tree):
        hint = hints[field.name]
        path = (*prefix, field.name)
        if _is_tree(hint):
            yield from leaves(hint, path)
        elif get_origin(hint) is Annotated:
            kind, text, *traits = get_args(hint)[1:]
            setting = Setting(kind=kind, help=text, **(msgspec.structs.asdict(traits[0]) if traits else {}))
            yield Leaf(path, setting, field.default)
            if setting.kind.in_file:
                file = Setting(kind=Kind.PATH, help=f"File that contains {'.'.join(path)}.")
                yield Leaf((*prefix, field.name + "_file"), file, "", path)


@functools.cache
def _fields_of(tree: Tree) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Return the fields of a configuration class. The result is cached, because each call of msgspec's function leaves
    reference cycles behind.
    """
    return msgspec.structs.fields(tree)


def _is_tree(hint: object) -> bool:
    return isinstance(hint, type) and issubclass(hint, msgspec.Struct)


def parse_value(leaf: Leaf, text: str) -> object:
    """Read the value of a setting.

    :raises ValueError: with what is allowed; the message never contains a secret.
    """
    kind = leaf.setting.kind
    read_item = leaf.setting.short_form
    if kind in (Kind.BOOL, Kind.COUNT, Kind.SIZE, Kind.BANDWIDTH) and leaf.default is None and not text:
        return None
    is_list = read_item is not None or (kind.several and not kind.secret)
    if kind in _OPTIONAL and not text and leaf.default == "" and not leaf.setting.required:
        return text
    if not kind.secret:
        check_quotes(text)
    try:
        value = kind.parse(_without_brackets(text) if is_list else text)
        if read_item is not None and isinstance(value, tuple):
            value = tuple(map(read_item, value))
    except ValueError as error:
        meant = typed(text)
        if kind.secret or meant == bare(text):
            raise
        raise ValueError(f"{error}; did you mean {meant}?") from None
    if isinstance(value, int | float) and value < leaf.setting.least:
        raise ValueError(f"{quoted(text)} is too small; must be at least {format_number(kind, leaf.setting.least)}")
    if isinstance(value, int | float) and value > leaf.setting.most:
        raise ValueError(f"{quoted(text)} is too large; must be at most {format_number(kind, leaf.setting.most)}")
    if kind is Kind.SECRETS and isinstance(value, tuple):
        _check_secrets(value, int(leaf.setting.least))
    return value


def format_value(leaf: Leaf, value: object) -> object:
    """Return a value as text, number, boolean or list of texts for YAML and JSON. Secrets are hidden."""
    kind = leaf.setting.kind
    if kind is Kind.SECRETS and isinstance(value, tuple):
        return [MASK for _ in value]
    if kind.secret:
        return MASK if value else ""
    if kind is Kind.KEY_SET:
        return without_secrets(str(value))
    if kind is Kind.URLS and isinstance(value, tuple):
        urls = [without_secrets(str(url)) for url in value]
        return urls[0] if len(urls) == 1 else urls
    if isinstance(value, bool):
        return value
    if value is None:
        return ""
    if isinstance(value, int | float):
        return format_number(kind, value)
    if isinstance(value, tuple):
        return [str(each) for each in value]
    return str(value)


def format_default(leaf: Leaf) -> str:
    """Return the default for help texts and the manual; empty if there is none."""
    default = format_value(leaf, leaf.default)
    if isinstance(default, list):
        return ", ".join(default)
    return str(default).lower() if isinstance(default, bool) else str(default)


def format_number(kind: Kind, value: float) -> str | int:
    """Return a number with the unit of its kind."""
    if kind is Kind.DURATION:
        return format_duration(value)
    if kind in (Kind.SIZE, Kind.BANDWIDTH):
        return format_size(int(value))
    # Factors are text, so that no YAML parser changes the number.
    if kind is Kind.FACTOR:
        return f"{value:.9f}".rstrip("0").rstrip(".")
    return int(value)


def _without_brackets(text: str) -> str:
    """Convert a YAML-style list such as ``["a", b]``, as found in an environment variable, into ``a,b``. Any other text
    is returned unchanged.
    """
    found = _LIST.fullmatch(text.strip())
    # Otherwise it may be an address such as [::1].
    if found is None or set(found[1]).isdisjoint(",'\""):
        return text
    return ",".join(map(bare, found[1].split(",")))


def _check_secrets(secrets: tuple[str, ...], least: int) -> None:
    for number, secret in enumerate(secrets, 1):
        size = len(encode_secret(secret))
        if size < least:
            which = "the secret" if len(secrets) == 1 else f"secret {number}"
            raise ValueError(f"{which} has {size} bytes; must have at least {least} (openssl rand -hex 32 makes one)")
    if len(secrets) > MAX_SECRETS:
        raise ValueError(f"{len(secrets)} secrets are too many; must be at most {MAX_SECRETS}")
