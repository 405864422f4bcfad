"""Checks which package imports which. ``docs/internals/architecture.md`` explains the rules."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Sequence
from graphlib import TopologicalSorter
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.repository.source import SOURCE, syntax_nodes

#: The parts of a package, from the bottom up. A part may import the parts on lower levels, and itself. ``*`` stands for
#: the parts that are not named.
LEVELS: dict[str, list[set[str]]] = {
    "pico": [
        {"errors"},
        {"base"},
        {"wire", "config"},
        {"net"},
        {"tunnel"},
        {"access", "dialing"},
        {"agent"},
        {"client", "forwarder", "installer", "node"},
        {"aio", "testing"},
        {"jupyter", "pytest_plugin", "demo", "maintenance", "tools"},
        {"runtime"},
        {"cli"},
        {"__main__"},
    ],
    "pico.node": [
        {"grants"},
        {"interfaces", "facts", "fair_table", "parent"},
        {"tokens", "gossip"},
        {"cluster"},
        {"upstream", "acme", "login", "fleet"},
        {"proxy", "admin"},
        {"ssh", "staff"},
        {"server"},
    ],
    "pico.node.fleet": [
        {"model", "operator_key"},
        {"database", "sentences"},
        {"membership"},
        {"history"},
        {"remote"},
        {"releases"},
        {"api"},
    ],
    "pico.agent": [
        {"apps", "check_in", "events", "inspector", "mcp"},
        {"http", "raw", "update"},
        {"access", "local"},
        {"files", "options"},
        {"endpoints"},
        {"docker", "managed", "port"},
        {"service"},
        {"assembly"},
    ],
    "pico.base": [{"*"}, {"log", "metrics", "renamed"}],
}

#: Packages without I/O.
PURE = ("pico.wire", "pico.config")

#: What those packages may import of Pico.
PURE_IMPORTS = ("pico.errors", "pico.base.former_names", "pico.base.names", "pico.base.secret_patterns")

#: Packages that do no I/O except in these modules.
SHELLS = {
    "pico.access": {"gate", "store"},
    "pico.access.authenticators": {"forward_auth", "make", "password"},
    "pico.agent.docker": {"engine", "machine", "watcher"},
    "pico.node.acme": {
        "account",
        "account_files",
        "authority",
        "copies",
        "dns",
        "peers",
        "retirement",
        "service",
        "store",
    },
    "pico.node.gossip": {"push_pull", "udp"},
    "pico.node.login": {"github", "pages", "provider", "sessions"},
    "pico.node.parent": {"messages", "processes", "reloads", "run"},
    "pico.node.tokens": {"audit", "authorized_connections", "key_set", "keys", "verifier"},
}

#: Packages whose functions may import: what only one command needs is loaded when it runs.
LATE_IMPORTS = {"cli", "runtime", "pytest_plugin"}

#: Modules that import a package only if the configuration needs it, or where Ctrl-C is already handled.
CONDITIONAL_IMPORTS = {
    "pico/agent/assembly.py",
    "pico/agent/endpoints/factory.py",
    "pico/access/authenticators/forward_auth.py",
    "pico/aio/listener.py",
    "pico/tunnel/endpoint.py",
    "pico/client/functions.py",
    "pico/dialing/settings.py",
    "pico/client/strings.py",
    "pico/config/load.py",
    "pico/node/server/conflicts.py",
    "pico/client/embedded.py",
    "pico/net/blocking_tls.py",
    "pico/net/process.py",
    "pico/node/fleet/database/connection.py",
    "pico/node/server/client_listeners.py",
    "pico/node/server/logins.py",
    "pico/node/server/node.py",
    "pico/node/server/proxy.py",
    "pico/node/server/own_keys.py",
    "pico/node/server/verifiers.py",
    "pico/node/ssh/transport.py",
    "pico/__main__.py",
    "pico/installer/install.py",
    "pico/wire/websocket/connection.py",
}

#: Packages that re-export names.
FACADES = {"aio", "client", "testing"}


def _modules() -> Sequence[tuple[str, Path, Sequence[ast.AST]]]:
    return [(path.relative_to(SOURCE).with_suffix("").parts[0], path, nodes) for path, nodes in syntax_nodes().items()]


def _name_of(path: Path) -> str:
    return ".".join(("pico", *path.relative_to(SOURCE).with_suffix("").parts))


def _is_in(name: str, *packages: str) -> bool:
    return any(f"{name}.".startswith(f"{package}.") for package in packages)


def _imports(nodes: Sequence[ast.AST]) -> Iterator[tuple[str, ast.stmt]]:
    for node in nodes:
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield alias.name, node
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            if node.module == "pico":
                for alias in node.names:
                    yield f"pico.{alias.name}", node
            else:
                yield node.module, node


def _own_imports() -> Iterator[tuple[str, str]]:
    """Return each module of Pico with each name that it imports from Pico."""
    for _, path, nodes in _modules():
        if path == SOURCE / "__init__.py":
            continue  # It only names what programs use most.
        for name, node in _imports(nodes):
            if _is_in(name, "pico") and not name.startswith("pico.__"):
                is_package = isinstance(node, ast.ImportFrom) and name in LEVELS
                for each in [f"{name}.{alias.name}" for alias in node.names] if is_package else [name]:
                    yield _name_of(path), each


def _level(package: str, name: str) -> tuple[str, int]:
    """Return the part of a package that a name is in, and its level."""
    part = name.removeprefix(f"{package}.").partition(".")[0]
    heights = {each: number for number, line in enumerate(LEVELS[package]) for each in line}
    part = part if part in heights else "*"
    assert part in heights, f"{name} has no level in {package}"
    return part, heights[part]


class ImportTests(SynchronousTestCase):
    def test_imports_point_down(self) -> None:
        wrong = []
        for module, name in _own_imports():
            for package in LEVELS:
                if _is_in(module, package) and _is_in(name, package):
                    (own, own_level), (other, other_level) = _level(package, module), _level(package, name)
                    if own != other and own_level <= other_level:
                        wrong.append((module, name))
        self.assertEqual(wrong, [])

    def test_agent_and_sdks_never_import_the_node(self) -> None:
        agents = ("pico.agent", "pico.client", "pico.aio", "pico.forwarder", "pico.installer", "pico.jupyter")
        found = [pair for pair in _own_imports() if _is_in(pair[0], *agents) and _is_in(pair[1], "pico.node")]
        self.assertEqual(found, [])

    def test_node_imports_the_agent_only_for_ssh_clients(self) -> None:
        found = {
            module.rpartition(".")[0]
            for module, name in _own_imports()
            if _is_in(module, "pico.node") and _is_in(name, "pico.agent", "pico.dialing")
        }
        self.assertEqual(found, {"pico.node.ssh"})

    def test_only_commands_know_the_command_line(self) -> None:
        found = {package for package, _, nodes in _modules() for name, _ in _imports(nodes) if _is_in(name, "click")}
        self.assertEqual(found, {"cli"})

    def test_packages_without_io_import_only_names_and_errors(self) -> None:
        found = [
            (module, name)
            for module, name in _own_imports()
            if _is_in(module, *PURE) and not _is_in(name, *PURE, *PURE_IMPORTS)
        ]
        self.assertEqual(found, [])

    def test_modules_do_not_import_each_other_in_a_cycle_not_even_for_types(self) -> None:
        graph = {}
        for _, path, nodes in _modules():
            module = _name_of(path).removesuffix(".__init__")
            graph[module] = {name for name, _ in _imports(nodes) if name.startswith("pico.")} - {module}
        TopologicalSorter(graph).prepare()  # raises CycleError, which names the modules

    def test_pure_modules_import_no_twisted_clock_or_environment(self) -> None:
        forbidden = {"twisted", "zope", "time", "os", "socket", "asyncio", "secrets", "threading"}
        wrong = []
        for _, path, nodes in _modules():
            package = _name_of(path).rpartition(".")[0]
            if _is_in(package, *PURE) or (package in SHELLS and path.stem not in SHELLS[package]):
                names = [name for name, _ in _imports(nodes) if name.split(".")[0] in forbidden]
                wrong += [f"{path}: {name}" for name in names]
        self.assertEqual(wrong, [])

    def test_reactor_is_passed_in_and_not_imported(self) -> None:
        wrong = []
        for package, path, nodes in _modules():
            if package in LATE_IMPORTS or path.name == "functions.py":
                continue
            for node in nodes:
                if isinstance(node, ast.ImportFrom) and node.module == "twisted.internet":
                    wrong += [f"{path}:{node.lineno}" for alias in node.names if alias.name == "reactor"]
        self.assertEqual(wrong, [])

    def test_imports_are_absolute_and_at_the_top(self) -> None:
        wrong = []
        for package, path, nodes in _modules():
            for node in nodes:
                if isinstance(node, ast.ImportFrom) and node.level:
                    wrong.append(f"{path}:{node.lineno}: relative")
                late = package in LATE_IMPORTS or str(path.relative_to(SOURCE.parent)) in CONDITIONAL_IMPORTS
                if not late and isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                    wrong += [
                        f"{path}:{inner.lineno}: within a function"
                        for inner in ast.walk(node)
                        if isinstance(inner, ast.Import | ast.ImportFrom)
                    ]
        self.assertEqual(wrong, [])

    def test_packages_hold_only_a_docstring(self) -> None:
        wrong = []
        for package, path, nodes in _modules():
            if path.name != "__init__.py" or package in FACADES or path.parent == SOURCE:
                continue
            if len(nodes[0].body) != 1 or ast.get_docstring(nodes[0]) is None:
                wrong.append(str(path))
        self.assertEqual(wrong, [])

    def test_every_module_has_a_docstring(self) -> None:
        self.assertEqual([str(path) for _, path, nodes in _modules() if not ast.get_docstring(nodes[0])], [])
