"""Names of settings: which exist, and what an unknown name probably means."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping

import msgspec

from pico.config.agent import AgentConfig
from pico.config.faults import did_you_mean, nearest
from pico.config.fields import Leaf, Path, Setting, Tree, flag_of, leaves, variable_of
from pico.config.forward import ForwardConfig
from pico.config.kinds import Kind
from pico.config.listener import ListenerConfig
from pico.config.server import ServerConfig

_OWN_LINKS = (
    "nodes use their own links, not this port; remove it, and protect links with cluster.secret_keys and cluster.tls"
)

_CLIENT_PORT = "a node's port for clients is proxy.bind_addr"

#: Settings of Piko that Pico lacks or has renamed, by tree and dotted path. An entry covers everything below its path.
REMOVED_SETTINGS: Mapping[Tree, Mapping[str, str]] = {
    ServerConfig: {
        "auth": "renamed to upstream.auth, without token_ in its keys",
        "proxy.tls.client": _OWN_LINKS,
        "upstream.tls.client": _OWN_LINKS,
        "admin.tls.client": _OWN_LINKS,
        "gossip": "renamed to cluster.gossip",
        "proxy.gateway_timeout": "renamed to proxy.timeout",
        "port": _CLIENT_PORT,
        "server": f"{_CLIENT_PORT}; server.graceful_shutdown_timeout was renamed to grace_period, and the other keys "
        "belong to an agent",
    },
    AgentConfig: {
        "server.heartbeat_interval": "renamed to connect.keepalive_interval",
        "server.heartbeat_timeout": "renamed to connect.keepalive_timeout",
        "server.port": f"an agent's own port is server.bind_addr; {_CLIENT_PORT}",
        "forwarder": "forwarder.timeout is now the timeout of each listener",
    },
    ListenerConfig: {
        "path": "to send a path to another service, add it to the endpoint's first listener, as in "
        "routes: [{path: /api/*, addr: 8080}]",
    },
}

#: Settings of Piko that change nothing in Pico, by tree and dotted path, some with a value. A file may contain them.
IGNORED_SETTINGS: Mapping[Tree, Mapping[str, str]] = {
    ServerConfig: {
        "usage": "Pico sends no usage reports",
        "admin.auth.disable_disconnect_on_expiry": "each request is checked",
    },
    ListenerConfig: {
        "http_client.keep_alive_timeout": "Pico does not probe connections to a service",
        "http_client.disable_compression": "Pico never compresses bodies",
        "http_client.max_idle_conns: -1": "Pico always limits idle connections",
    },
}

#: Names of Piko's features that Pico lacks. A file may contain them if they are empty.
OPTIONAL_SETTINGS = frozenset({"auth", "client", "tls"})


#: An error message lists the valid keys of a section if there are at most this many.
_FEW = 7


class Program(msgspec.Struct, frozen=True):
    """A program that has its own configuration.

    :ivar name: the subcommand, such as ``server`` in ``pico server``.
    :ivar what: the program's name in messages, such as ``a node``.
    """

    name: str
    what: str
    tree: Tree


SERVER = Program("server", "a node", ServerConfig)
AGENT = Program("agent", "an agent", AgentConfig)
FORWARD = Program("forward", "a forwarder", ForwardConfig)
PROGRAMS = (SERVER, AGENT, FORWARD)


def detect_program(*sources: Iterable[str]) -> Program:
    """Return whether a configuration is for a node, an agent or a forwarder, judging by which program knows most of its
    keys.

    :param sources: the top-level keys that each source, such as the flags or a file, sets. The first source with a
        clear majority decides; the default is a node.
    """
    known = {each: {path[0] for leaf in leaves(each.tree) for path in leaf.paths} for each in PROGRAMS}
    for roots in sources:
        names = set(roots)
        # Of those that know most names, an agent comes before a forwarder.
        server, *others = (len(names & known[each]) for each in PROGRAMS)
        if max(others) != server:
            return max(PROGRAMS, key=lambda each: len(names & known[each]))
    return SERVER


#: Settings that locate the file. They exist as flags and variables only.
FILE_LEAVES = (
    Leaf(("config", "path"), Setting(kind=Kind.PATH, help="YAML configuration file."), ""),
    Leaf(
        ("config", "expand_env"),
        Setting(kind=Kind.BOOL, help="Expand $VAR, ${VAR} and ${VAR:default} in the file; write $$ for a literal $."),
        False,
    ),
)


#: Which profile to use; see :mod:`pico.config.load`. Only commands that connect to a node have it.
PROFILE = Leaf(
    ("profile",),
    Setting(kind=Kind.TEXT, help="Profile with the address and token of a node, as saved by pico login."),
    "default",
)


class Keys:
    """An index of all settings of a program's configuration, by path and by environment variable.

    :ivar by_path: includes aliases, as do ``by_variable`` and ``lists``.
    :ivar lists: lists of sections that only a file can set. They are not among the others.
    :ivar sections: the paths of all sections.
    """

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        every = tuple(leaves(tree))
        self.leaves = tuple(leaf for leaf in every if leaf.setting.kind is not Kind.SECTIONS)
        self.lists = {path: leaf for leaf in every if leaf.setting.kind is Kind.SECTIONS for path in leaf.paths}
        self.by_path: dict[Path, Leaf] = {path: leaf for leaf in self.leaves for path in leaf.paths}
        self.sections = {path[:length] for path in self.by_path for length in range(1, len(path))}
        self.by_variable = {variable_of(path): leaf for path, leaf in self.by_path.items()}

    def __contains__(self, path: Path) -> bool:
        return path in self.by_path or path in self.sections or path in self.lists

    def why_ignored(self, path: Path, text: str = "") -> str:
        """Return why a key in a file is ignored, or an empty string if it is not ignored.

        :param text: the key's value, if the value is a scalar.
        """
        reasons = IGNORED_SETTINGS.get(self._tree, {})
        dotted = ".".join(path)
        return reasons.get(dotted) or reasons.get(f"{dotted}: {text}", "")

    def suggest(self, path: Path) -> Path:
        """Return the setting or section that an unknown path probably means, or an empty path."""
        known = [*self.by_path, *self.sections, *self.lists]
        sibling = nearest(path[-1], [each[-1] for each in known if each[:-1] == path[:-1]])
        if sibling:
            return (*path[:-1], sibling)
        # In another section, or written like a flag.
        own = [*(leaf.path for leaf in self.leaves), *self.sections]
        elsewhere = [each for each in own if each[-1] == path[-1].replace("-", "_")]
        if len(elsewhere) == 1:
            return elsewhere[0]
        near = nearest(".".join(path), [".".join(each) for each in known if len(each) > 1])
        return tuple(near.split(".")) if near else ()

    def unknown(self, path: Path, what: str = "key") -> str:
        """Return the message for an unknown key or flag."""
        reason = self._reason(path)
        if reason:
            return f"unknown {what}: {reason}"
        split = tuple(".".join(path).replace("-", "_").split("."))
        if len(split) > len(path) and split in self:
            return f"unknown {what}; write {split[-1]} below {': '.join(split[:-1])}:"
        meant = self.suggest(path)
        if not meant:
            names = list(dict.fromkeys(leaf.dotted for leaf in (*self.leaves, *self.lists.values())))
            few = what == "key" and len(names) <= _FEW
            return f"unknown {what}" + (f"; must be {', '.join(names[:-1])} or {names[-1]}" if few else "")
        return f"unknown {what}; did you mean {meant[-1] if meant[:-1] == path[:-1] else '.'.join(meant)}?"

    def unknown_variable(self, name: str) -> str:
        """Return the message for an unknown environment variable."""
        reason = self._reason(tuple(name.removeprefix("PICO_").lower().split("__")))
        if reason:
            return f"unknown environment variable {name}: {reason}"
        known = [*self.by_variable, *(leaf.variable for leaf in FILE_LEAVES)]
        return f"unknown environment variable {name}{did_you_mean(name, known)}"

    def explain_flag(self, flag: str) -> str:
        """Explain why a flag does not exist here if it belongs to Piko or to Pico's other program (node or agent).
        Return an empty string for any other flag.
        """
        path = tuple(flag.removeprefix("--").partition("=")[0].replace("-", "_").split("."))
        reason = self._reason(path)
        return f"{flag_of(path)}: {reason}" if reason else ""

    def _reason(self, path: Path) -> str:
        if path in self.lists:
            return "only the configuration file can set this"
        removed = {**REMOVED_SETTINGS.get(self._tree, {}), **IGNORED_SETTINGS.get(self._tree, {})}
        for length in range(1, len(path) + 1):
            if path[:length] not in self and ".".join(path[:length]) in removed:
                return removed[".".join(path[:length])]
        own = next((program for program in PROGRAMS if program.tree is self._tree), None)
        for other in PROGRAMS:
            if own is not None and other is not own and path in keys_of(other.tree) and path not in self:
                return f"this is a setting of {other.what} (pico {other.name}), not of {own.what}"
        return ""


@functools.cache
def keys_of(tree: Tree) -> Keys:
    """Return the index by which the settings of a configuration class are looked up by name."""
    return Keys(tree)


class SourcedValue(msgspec.Struct, frozen=True):
    """The value of a setting, and where it was set.

    :ivar source: the file, variable or flag.
    :ivar line: the line in the file; 0 for variables and flags.
    :ivar below: for listeners, the origin of each of their settings, by dotted path.
    """

    value: object
    source: str
    line: int = 0
    below: Mapping[str, str] = {}

    @property
    def origin(self) -> str:
        return f"{self.source}:{self.line}" if self.line else self.source


Values = dict[Path, SourcedValue]
