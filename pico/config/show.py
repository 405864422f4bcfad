"""Show a configuration with the origin of every value, and generate the reference of all settings."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from math import inf

import msgspec
import yaml

from pico.config.access import AccessRule
from pico.config.auth import Auth, KeySet
from pico.config.fields import Leaf, Path, Tree, format_default, format_number, format_value, leaves, sections
from pico.config.forward import ForwardedPort
from pico.config.keys import AGENT, FILE_LEAVES, FORWARD, SERVER, keys_of
from pico.config.kinds import Kind
from pico.config.listener import ListenerConfig, Redirect, RouteConfig
from pico.config.load import Loaded
from pico.config.login import StaffRule
from pico.config.notify import Receiver
from pico.config.proxy import ClientPort, ProtectedEndpoint
from pico.config.sections import TLS, AccessLog, ClientTLS, Log
from pico.config.tenants import Tenant

#: Text that needs no quotes in any version of YAML.
_PLAIN = re.compile(r"[A-Za-z0-9_./][A-Za-z0-9_./%+-]*(?:://[A-Za-z0-9_./%+:-]+)?")
_NOTHING = ("null", "Null", "NULL")

#: Rightmost column for comments, unless a line is longer.
_COLUMN = 56


class EffectiveValue(msgspec.Struct, frozen=True):
    value: object
    origin: str


Settings = dict[str, "EffectiveValue | Settings | list[Settings]"]


def show_json(loaded: Loaded[msgspec.Struct]) -> dict[str, object]:
    """Return all settings as nested objects; each has a ``value`` and an ``origin``."""
    shown: dict[str, object] = msgspec.to_builtins(_settings(loaded))
    return shown


def show_yaml(loaded: Loaded[msgspec.Struct]) -> str:
    """Return all settings as a valid YAML file, with each origin in a comment."""
    lines = list(_lines(_settings(loaded)))
    column = min(_COLUMN, max(len(text) for text, origin in lines if origin) + 2)
    return "".join(f"{text:{column}}  # {origin}\n" if origin else f"{text}\n" for text, origin in lines)


def _settings(loaded: Loaded[msgspec.Struct]) -> Settings:
    return _section(loaded, loaded.config, "", "default")


def _section(loaded: Loaded[msgspec.Struct], config: msgspec.Struct, above: str, whole: str) -> Settings:
    """Return the settings of a section with their origins.

    :param above: the prefix of the settings' dotted paths.
    :param whole: the origin to report for values that were set through the short form of a list item.
    """
    shown: Settings = {}
    keys = keys_of(type(config))
    for leaf in [*keys.leaves, *dict.fromkeys(keys.lists.values())]:
        dotted = above + leaf.dotted
        changed = not leaf.secret and leaf.value_in(config) != leaf.default
        origin = loaded.origins.get(dotted, whole if changed else "default")
        if leaf.secret:
            if dotted in loaded.files:
                _put(shown, leaf.path, EffectiveValue(loaded.files[dotted], origin))
        elif leaf.setting.items is not None:
            items = leaf.value_in(config)
            assert isinstance(items, tuple)
            found = [_section(loaded, each, f"{dotted}[{n}].", origin) for n, each in enumerate(items)]
            if found or not leaf.setting.filled:
                _put(shown, leaf.path, found or EffectiveValue([], origin))
        elif leaf.setting.filled and not leaf.value_in(config):
            continue  # A file must not set it to an empty value.
        elif not (leaf.setting.kind.in_file and f"{dotted}_file" in loaded.files):
            _put(shown, leaf.path, EffectiveValue(format_value(leaf, leaf.value_in(config)), origin))
    return shown


def _put(section: Settings, path: Path, node: EffectiveValue | Settings | list[Settings]) -> None:
    for key in path[:-1]:
        below = section.setdefault(key, {})
        assert isinstance(below, dict)
        section = below
    section[path[-1]] = node


def _lines(section: Settings, indent: str = "", bullet: str = "") -> Iterator[tuple[str, str]]:
    """Return lines of YAML, each with the origin of its value or an empty string.

    :param bullet: begins the first line, if the section is an item of a list.
    """
    for number, (key, node) in enumerate(section.items()):
        start = f"{indent}{' ' * len(bullet) if number else bullet}{key}:"
        if isinstance(node, EffectiveValue):
            yield f"{start} {_yaml(node.value)}", node.origin
            continue
        yield start, ""
        if isinstance(node, dict):
            yield from _lines(node, indent + " " * len(bullet) + "  ")
        else:
            for item in node:
                yield from _lines(item, indent + "  ", "- ")


def _yaml(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list):
        return "[" + ", ".join(_yaml(each) for each in value) + "]"
    text = str(value)
    if _PLAIN.fullmatch(text) and text not in _NOTHING:
        return text
    return yaml.safe_dump(text, default_style='"', allow_unicode=True, width=1_000_000).strip()


_INTRODUCTION = """\
# Configuration

This page lists all settings of `pico server` (and `twistd pico`), `pico agent` and `pico forward`. You can give each
setting in a file, as a flag, or as an environment variable:

| file | flag | variable |
|---|---|---|
| `proxy: {http: {idle_timeout: 5m}}` | `--proxy.http.idle-timeout 5m` | `PICO_PROXY__HTTP__IDLE_TIMEOUT=5m` |

Flags override variables, and variables override the file. `etc/pico.yaml` and `etc/agent.yaml` in the source are
annotated examples. `pico config check FILE` finds all errors, and `pico config show` prints every value in effect with
its origin. [Concepts](explanation/concepts.md) defines the terms node, agent, endpoint, listener, tunnel, stream and
tenant.

- **Durations** need a unit: `500ms`, `10s`, `1m30s`, `2 hours`. **Sizes** may have a unit: `65536`, `64KiB`, `1MB`.
- **Lists** are `[a, b]` in a file, and `a,b` in flags and variables. You can also repeat the flag.
- **Booleans** are `true` or `false`. A flag without a value turns a setting on, and `=false` turns it off.
- **Names** consist of letters, digits and `. _ ~ -`.
- **Addresses** without a host, such as `:8000`, mean all interfaces, IPv4 and IPv6. Put IPv6 addresses in brackets:
  `[::1]:8000`. Port 0 picks a free port.
- **Relative paths** in a configuration file start at the directory of that file.
- **Variables in a file** are expanded if you pass `--config.expand-env`. A variable that is unset and has no default is
  an error. Write a default as `${VAR:default}`, not as a shell's `${VAR:-default}`. You do not need to put quotes
  around a variable.
- **YAML**: unknown and duplicate keys are errors. `NO` and `12:34` are strings. Anchors, aliases and merge keys work.
- An unknown `PICO_…` variable is only a warning, because Kubernetes sets such variables for a service named `pico`.

## Secrets in files

Where the tables say "or file", you can append `_file` to the setting's name and give the path of a file that contains
the value: `connect.token_file`, `--connect.token-file` or `PICO_CONNECT__TOKEN_FILE`. That keeps secrets out of command
lines and environments.

- Pico ignores the characters that editors and shells put around a token or key in a file or variable: a byte order
  mark, spaces, quotes and line endings. If a signing key has such characters, nodes accept a token whether its issuer
  used the key with or without them. Only in `cluster.secret_keys` are these characters not ignored: there they are part
  of the secret, and Pico logs a warning.
- An HMAC key can consist of any bytes. In YAML, write a binary key as `!!binary`, followed by the key in base64.
- An empty file counts as unset, so a systemd unit or a container can name a secret's file even if the secret is not
  used. The keys that protect a port (`…auth`) are an exception: for these keys, an empty file or variable is an error.
- Pico warns if every user of the machine can read a secret's file. It is an error to set both a secret and its `_file`
  setting in the same source, such as the configuration file.
"""

_TENANTS = """\
A list of sections with the keys below. The list can be set only in the configuration file. `upstream.tenants` is
another name for this setting. See the [guide to tenants](howto/tenants.md).
"""

_OAUTH = """\
A list of sections with the keys below. The list can be set only in the configuration file. See [how users log in to an
MCP server](howto/mcp.md#let-users-log-in).
"""

_ACCESS = """\
A list of rules with the keys below. The list can be set only in the configuration file. The keys `path`, `method` and
`address` are conditions that select the requests which a rule matches. The first matching rule wins. If no rule
matches, the request is denied. See the [guide to access rules](howto/access-rules.md).
"""

_ROUTES = """\
A list of sections with these keys. The first match wins, and other requests go to the listener's `addr`. A route
inherits none of these settings from its listener. See the [guide to routes](howto/route-by-path.md).
"""

_REDIRECTS = """\
A list of sections with the keys below. The list can be set only in the configuration file. The first match wins. See
the [guide to redirects](howto/route-by-path.md).
"""

_NODE_ACCESS = """\
A section that maps the name of an endpoint, or a pattern such as `*-internal`, to a list of access rules. The rules
have the same [keys as an agent's rules](#access-of-a-listener), except for `ask`. If several names or patterns match an
endpoint, the first match wins. `tenants[].access` has the same form, and applies to the tenant's endpoints in addition
to `access`. See the [guide to the operator's rules](howto/access-rules.md#rules-of-the-operator).
"""

_CLIENT_PORTS = """\
Each item has one of three forms: `PORT/ENDPOINT`; a port or range without an endpoint, from which the node assigns
ports to agents; or a section with the keys below. `{5432: my-postgres}` is the same as `[5432/my-postgres]`.
`10.0.0.1:5432/my-postgres` listens on that address only. See the [guide to TCP and UDP
services](howto/expose-a-database.md).
"""

_FORWARDS = """\
Each item is `ADDR/ENDPOINT`, or a section with these keys. `{5432: my-postgres}` is the same as `[5432/my-postgres]`.
"""

_LISTENERS = """\
Each item is `ENDPOINT/ADDR`, or a section with these keys. `pico agent http` accepts the optional keys as flags, such
as `--response-timeout`.
"""

#: Sections that occur several times, and the headings under which they are described once.
_SHARED: Mapping[Tree, str] = {
    Log: "Logging",
    AccessLog: "Access logs",
    Auth: "Tokens that a port requires",
    KeySet: "Keys of an issuer",
    TLS: "TLS of a port",
    ClientTLS: "TLS of a client",
}


def reference() -> str:
    """Generate the Markdown reference of all settings, which is published as ``docs/configuration.md``."""
    return "\n".join(_parts())


def _parts() -> Iterator[str]:
    yield _INTRODUCTION
    yield "## Configuration file\n"
    yield _table((leaf.flag, leaf) for leaf in FILE_LEAVES)  # they can't be in the file
    yield "## The node: `pico server`, `twistd pico`\n"
    yield from _tree(SERVER.tree)
    yield "### `proxy.tcp_ports` and `proxy.udp_ports`\n"
    yield _CLIENT_PORTS
    yield from _keys(ClientPort)
    yield "### `proxy.oauth`\n"
    yield _OAUTH
    yield from _keys(ProtectedEndpoint)
    yield "### `tenants`\n"
    yield _TENANTS
    yield from _keys(Tenant)
    yield "### `access`\n"
    yield _NODE_ACCESS
    yield "### `login.staff`\n"
    yield "Each entry is a [rule for staff](staff.md#rules), and can be set only in the configuration file.\n"
    yield from _keys(StaffRule)
    yield "### `notify`\n"
    yield "Each entry is a [receiver of the fleet's events](fleet-events.md#receivers).\n"
    yield from _keys(Receiver)
    yield "## The agent: `pico agent`\n"
    yield from _tree(AGENT.tree)
    yield "### An agent's `listeners`\n"
    yield _LISTENERS
    yield from _keys(ListenerConfig)
    yield "### `access` of a listener\n"
    yield _ACCESS
    yield from _keys(AccessRule)
    yield "### `routes` of a listener\n"
    yield _ROUTES
    yield from _keys(RouteConfig)
    yield "### `redirects` of a listener\n"
    yield _REDIRECTS
    yield from _keys(Redirect)
    yield "## The forwarder: `pico forward`\n"
    yield from _tree(FORWARD.tree, like=AGENT.tree)
    yield "### A forwarder's `ports`\n"
    yield _FORWARDS
    yield from _keys(ForwardedPort)
    yield "## Sections that occur several times\n"
    for tree, title in _SHARED.items():
        yield f"### {title}\n"
        yield from _keys(tree)


def _tree(tree: Tree, like: Tree | None = None) -> Iterator[str]:
    """Yield the text of the configuration reference for the sections of one program.

    :param like: a program that is described before. Settings that are the same there are only named.
    """
    known = {leaf.path: leaf for leaf in leaves(like)} if like is not None else {}
    below = {name: section for name, section in sections(tree).items() if section not in _SHARED}
    for name, section in below.items():
        yield f"### `{name}`\n"
        yield f"{_summary(section)}\n"
        yield from _keys(section, (name,), known=known)
    yield "### Top level\n"
    yield from _keys(tree, without=below)


def _summary(tree: Tree) -> str:
    return " ".join((tree.__doc__ or "").split())


def _table(named: Iterable[tuple[str, Leaf]]) -> str:
    """Return a Markdown table with the type, default and help text of settings. Settings that differ only in their
    names share a row.
    """
    rows: dict[str, list[str]] = {}
    for name, leaf in named:
        rows.setdefault(f"{_value(leaf)} | {_help(leaf)}", []).append(f"`{name}`")
    lines = [f"| {', '.join(names)} | {text} |" for text, names in rows.items()]
    return "\n".join(["| setting | value | default | description |", "|---|---|---|---|", *lines]) + "\n"


def _keys(tree: Tree, above: Path = (), without: Container[str] = (), known: Mapping[Path, Leaf] = {}) -> Iterator[str]:
    """Yield the Markdown that documents one configuration section: links to subsections that are described elsewhere,
    and a table of all other settings.

    :param tree: the class of the section.
    :param above: the keys that lead to the section in a configuration file.
    :param without: names of subsections to leave out.
    :param known: the agent's settings by path. A setting that is the same there gets a link instead of a row.
    """
    shared = {path: base for path, base in _shared(tree, above) if path[0] not in without}
    if shared:
        links = (f"[`{'.'.join(path)}`](#{_anchor(_SHARED[base])})" for path, base in shared.items())
        yield f"See also {', '.join(links)}.\n"
    described = {(*path, *leaf.path): leaf for path, base in shared.items() for leaf in leaves(base)}
    own = [
        leaf
        for leaf in leaves(tree, above)
        if leaf.path[0] not in without
        and not leaf.secret
        and not _same(leaf, described.get(leaf.path))
        and leaf.setting.kind is not Kind.SECTIONS
    ]
    same = [f"`{leaf.dotted}`" for leaf in own if _same(leaf, known.get(leaf.path))]
    if same:
        yield f"These settings are the same as [for an agent](#{above[0]}): {', '.join(same)}.\n"
    yield _table((leaf.dotted, leaf) for leaf in own if not _same(leaf, known.get(leaf.path)))


def _same(leaf: Leaf, other: Leaf | None) -> bool:
    return other is not None and (leaf.setting, leaf.default) == (other.setting, other.default)


def _anchor(title: str) -> str:
    return title.lower().replace(" ", "-")


def _shared(tree: Tree, above: Path) -> Iterator[tuple[Path, Tree]]:
    """Find the subsections that the reference documents only once (the classes in ``_SHARED``), and yield the path and
    the shared base class of each.
    """
    for name, section in sections(tree).items():
        base = next((each for each in _SHARED if issubclass(section, each)), None)
        if base is not None:
            yield (*above, name), base
        else:
            yield from _shared(section, (*above, name))


def _value(leaf: Leaf) -> str:
    """Return two cells of a Markdown table for a setting: the type of its value, and its default or ``required``."""
    kind = leaf.setting.kind
    default = format_default(leaf)
    if leaf.setting.required:
        default = "required"
    elif default:
        default = f"`{default}`"
    return f"{kind.text}{' or file' if kind.in_file else ''} | {default}"


def _help(leaf: Leaf) -> str:
    text = leaf.setting.help.replace("|", "\\|")
    aliases = [path for path in leaf.paths if path not in (leaf.path, *leaf.former_paths)]
    if aliases:
        text += " Can also be written as " + ", ".join(f"`{'.'.join(path)}`" for path in aliases) + "."
    if leaf.setting.excludes:
        text += f" Cannot be combined with `{leaf.setting.excludes}`."
    if leaf.setting.least > 1:  # where 0 is allowed, the text says what it means
        unit = " bytes each" if leaf.setting.kind is Kind.SECRETS else ""
        text += f" The minimum is {format_number(leaf.setting.kind, leaf.setting.least)}{unit}."
    if leaf.setting.most < inf:
        text += f" The maximum is {format_number(leaf.setting.kind, leaf.setting.most)}."
    return text
