"""Lists everything that users can use: what must stay when Pico changes.

``make record`` adds what is new to the record. It removes nothing: to break a promise, delete its line by hand, where a
review sees it.
"""

from __future__ import annotations

import ast
import inspect
import json
import re
from collections.abc import Callable, Iterator, Mapping
from importlib import import_module
from pathlib import Path
from textwrap import dedent

import attrs
import click
from prometheus_client.parser import text_string_to_metric_families

from dev.generate.metrics import agent_metrics, node_metrics
from pico.base.former_names import ARGUMENTS, CLIENT, METRICS, TESTING
from pico.cli.options import TreeOption
from pico.client.strings import ClientParser, ServerParser
from pico.config.fields import Leaf, flag_of, variable_of
from pico.config.keys import PROGRAMS, keys_of
from pico.config.kinds import Kind
from pico.config.server import Admin, ServerConfig
from pico.node.admin.routes import ROUTES as ADMIN_ROUTES
from tests.unit.cli.invoking import commands
from tests.unit.node.server.network import ADMIN, PROXY, Network, Service, request_bytes

RECORD = Path(__file__).with_name("surface.json")

#: Those that the manual names.
MODULES = (
    "pico",
    "pico.aio",
    "pico.client",
    "pico.errors",
    "pico.jupyter",
    "pico.net.turn",
    "pico.pytest_plugin",
    "pico.testing",
    "pico.testing.nodes",
)

_FORMER_NAMES = {"pico.client": CLIENT, "pico.testing": TESTING}

#: Every documented route of the admin port, except the profile, which takes seconds. Some also have arguments.
ROUTES = (
    "GET /status/upstream/tunnels?endpoint=e&limit=1&after=0",
    *(
        f"{route.method} {route.path.replace('*', 'local')}"
        for route in ADMIN_ROUTES
        if route.summary and route.path != "/debug/profile"
    ),
    "GET /status/cluster/nodes?forward=local",
    "GET /status/cluster/nodes/unknown",
)

#: Labels whose values are words of Pico's own.
_WORDS = {"direction", "outcome", "reason", "result", "verdict"}


@attrs.define
class Surface:
    """What a version offers, and what it needs.

    :ivar offers: none of it may disappear.
    :ivar needs: what users must give to a command, function or section, and what an object of theirs must have. If
        something needs more than before, what they have written fails.
    """

    offers: set[str] = attrs.field(factory=set)
    needs: dict[str, set[str]] = attrs.field(factory=dict)

    def broken_by(self, other: Surface) -> list[str]:
        """Return what worked with this version and does not with another one."""
        gone = [f"gone: {each}" for each in self.offers - other.offers]
        needed = [
            f"{owner} needs {each} now"
            for owner, needs in self.needs.items()
            for each in other.needs.get(owner, set()) - needs
        ]
        return sorted([*gone, *needed])


def read_record() -> Surface:
    saved = json.loads(RECORD.read_text(encoding="utf-8"))
    return Surface(set(saved["offers"]), {owner: set(needs.split()) for owner, needs in saved["needs"].items()})


def write_record(surface: Surface) -> None:
    needs = {owner: " ".join(sorted(needs)) for owner, needs in sorted(surface.needs.items())}
    text = json.dumps({"offers": sorted(surface.offers), "needs": needs}, indent=0, ensure_ascii=False)
    RECORD.write_text(f"{text}\n", encoding="utf-8")


def collect() -> Surface:
    """Return the surface of this version."""
    surface = Surface()
    for add in (_add_commands, _add_settings, _add_metrics, _add_routes, _add_names):
        add(surface)
    return surface


def _add_commands(surface: Surface) -> None:
    for path, command in commands():
        name = " ".join(("pico", *path))
        surface.offers.add(name)
        arguments = [param for param in command.params if isinstance(param, click.Argument)]
        surface.needs[name] = {f"argument-{n}" for n, each in enumerate(arguments, 1) if each.required}
        surface.offers |= {f"{name} argument-{number}" for number in range(1, len(arguments) + 1)}
        settings = {param.leaf.dotted: param for param in command.params if isinstance(param, TreeOption)}
        known: set[str] = set()
        for program in PROGRAMS:
            flags = {leaf.dotted for leaf in keys_of(program.tree).leaves if leaf.setting.kind is not Kind.LISTENERS}
            flags -= {each for each in flags if each.startswith("gateway.")}  # Only one command has them.
            if flags <= settings.keys():
                surface.offers.add(f"{name}: all flags of {program.name}")
                known |= {flag_of(path) for dotted in flags for path in settings[dotted].leaf.paths}
        for param in command.params:
            if isinstance(param, click.Option):
                value = "" if param.is_flag else " VALUE"
                surface.offers |= {f"{name} {flag}{value}" for flag in param.opts if flag not in known}
            if isinstance(param.type, click.Choice):
                surface.offers |= {f"{name} {param.opts[0]} {choice}" for choice in param.type.choices}


def _add_settings(surface: Surface) -> None:
    def add(leaf: Leaf, above: str) -> None:
        names = {f"{above}{'.'.join(path)}" for path in leaf.paths}
        surface.offers.update(names, (f"{above}{leaf.dotted}: {each}" for each in leaf.setting.kind.choices))
        if leaf.setting.items is not None:
            for name in names:
                below = keys_of(leaf.setting.items).leaves
                surface.needs[name] = {each.dotted for each in below if each.setting.required}
                for each in below:
                    add(each, f"{name}[].")

    for program in PROGRAMS:
        keys = keys_of(program.tree)
        paths = [path for leaf in keys.leaves for path in leaf.paths]
        surface.offers |= {f"{program.name}: {name(path)}" for path in paths for name in (flag_of, variable_of)}
        for leaf in (*keys.leaves, *keys.lists.values()):
            add(leaf, f"{program.name}: ")


def _add_metrics(surface: Surface) -> None:
    for each in (*node_metrics(), *agent_metrics()):
        for name in {each.name, METRICS.get(each.name, each.name)}:
            surface.offers |= {f"{each.kind} {name}", *(f"{name}{{{label}}}" for label in each.labels)}


def _add_routes(surface: Surface) -> None:
    net = Network()
    net.start_node(ServerConfig(admin=Admin(allow_control_from=("0.0.0.0/0",))))
    net.agent(Service())
    for family in text_string_to_metric_families(net.admin("/metrics").body.decode()):
        for sample in family.samples:
            words = {label: value for label, value in sample.labels.items() if label in _WORDS}
            surface.offers |= {f'{sample.name}{{{label}="{value}"}}' for label, value in words.items()}
    for route in ROUTES:
        response = net.request(request_bytes(*route.split(), "Connection: close"), ADMIN)
        surface.offers.add(f"{route}: {response.status}")
        if b"application/json" in response.head:
            surface.offers |= {f"{route}: {path}" for path in _fields(json.loads(response.body))}
    for name, lines in (("without an endpoint", ()), ("to an unknown endpoint", ("x-pico-endpoint: unknown",))):
        response = net.request(request_bytes("GET", "/", *lines), PROXY)
        text = f"request {name}: {response.status}"
        surface.offers |= {text, *(f"{text} {path}" for path in _fields(json.loads(response.body)))}
    _add_description(surface, json.loads(net.admin("/fleet/openapi.json").body))


def _add_description(surface: Surface, description: dict) -> None:
    """Add the fleet's routes, with their parameters and the fields of their bodies."""

    def fields(schema: dict, path: str) -> Iterator[str]:
        schema = description["components"]["schemas"].get(schema.get("$ref", "").rpartition("/")[2], schema)
        if "type" in schema:
            yield f"{path} {schema['type']}"
        yield from (f"{path} = {value}" for value in schema.get("enum", ()))
        below = [(f"{path}.{name}", each) for name, each in schema.get("properties", {}).items()]
        below += [(f"{path}[]", schema["items"])] if "items" in schema else []
        for name, each in [*below, *((path, each) for each in schema.get("anyOf", ()))]:
            yield from fields(each, name)

    for path, methods in description["paths"].items():
        for method, operation in methods.items():
            route = f"{method.upper()} {path}"
            status = min(operation["responses"])
            parts = {f"{each['in']} {each['name']}": each["schema"] for each in operation["parameters"]}
            for name, message in (("body", operation.get("requestBody")), (status, operation["responses"][status])):
                parts |= {name: message["content"]["application/json"]["schema"]} if message else {}
            surface.offers.add(f"{route}: {operation['operationId']}")
            surface.offers |= {f"{route}: {each}" for name, schema in parts.items() for each in fields(schema, name)}
            body = description["components"]["schemas"].get(
                parts.get("body", {}).get("$ref", "").rpartition("/")[2], {}
            )
            surface.needs[route] = set(body.get("required", ()))


def _fields(value: object, path: str = "") -> Iterator[str]:
    """Return the paths of all fields in JSON, with the type of their value. Names of endpoints are data."""
    if isinstance(value, dict):
        for key, below in value.items():
            yield from _fields(below, f"{path}.{'*' if key in ('e', 'unknown') else key}".removeprefix("."))
    elif isinstance(value, list):
        for below in value:
            yield from _fields(below, f"{path}[]")
    else:
        yield f"{path} {type(value).__name__}"


def _add_names(surface: Surface) -> None:
    for name in MODULES:
        module = import_module(name)
        own = (each for each, value in vars(module).items() if getattr(value, "__module__", "") == name)
        names = {*getattr(module, "__all__", own), *_FORMER_NAMES.get(name, ())}
        for each in names:
            if not each.startswith("_"):
                _add_object(surface, f"{name}.{each}", getattr(module, each))
    for what, parser in (("listen", ServerParser), ("connect", ClientParser)):
        options = re.findall(r":(\w+)=", parser.__doc__ or "")
        surface.offers |= {f"pico:NAME:{option}= ({what})" for option in options}


def _add_object(surface: Surface, name: str, what: object) -> None:
    surface.offers.add(name)
    if isinstance(what, type):
        interface = bool(getattr(what, "_is_protocol", False))
        members = _members(what)
        if interface:
            surface.needs[name] = set(members)
        elif not issubclass(what, BaseException):
            _add_call(surface, name, what)
        surface.offers |= {
            f"{name} is caught as {each.__name__}" for each in what.__mro__ if issubclass(each, Exception)
        }
        for member, value in members.items():
            surface.offers.add(f"{name}.{member}")
            if callable(value):
                _add_call(surface, f"{name}.{member}", value, interface=interface)
    elif callable(what):
        _add_call(surface, name, what)


def _members(cls: type) -> Mapping[str, object]:
    """Return the public attributes and methods of Pico's own classes, with those that ``__init__`` sets."""
    found: dict[str, object] = {}
    for owner in cls.__mro__:
        if owner.__module__.startswith("pico."):
            found.update({name: None for name in _assigned(owner) if name not in found})
            found.update({name: value for name, value in vars(owner).items() if name not in found})
    return {name: value for name, value in found.items() if not name.startswith("_")}


def _assigned(cls: type) -> Iterator[str]:
    construct = vars(cls).get("__init__")
    if not inspect.isfunction(construct) or "attrs" in construct.__code__.co_filename:
        return
    for node in ast.walk(ast.parse(dedent(inspect.getsource(construct)))):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and isinstance(node.value, ast.Name):
            yield node.attr


def _add_call(surface: Surface, name: str, what: Callable[..., object], *, interface: bool = False) -> None:
    """:param interface: whether Pico calls this, and users write it."""
    try:
        parameters = [each for each in inspect.signature(what).parameters.values() if each.name != "self"]
    except ValueError:
        return
    required = {each.name for each in parameters if interface or each.default is inspect.Parameter.empty}
    surface.needs[name] = {each.name for each in parameters if each.name in required and "VAR" not in each.kind.name}
    for number, each in enumerate(parameters, 1):
        surface.offers.add(f"{name}({each.name})")
        if each.kind.name.startswith("POSITIONAL"):
            surface.offers.add(f"{name}({each.name}) at {number}")
    surface.offers |= {f"{name}({former})" for former in ARGUMENTS.get(f"{name.rpartition('.')[2]}.__init__", ())}


def extend_record() -> None:
    """Add the surface of this version to the record."""
    now, before = collect(), read_record() if RECORD.exists() else Surface()
    write_record(Surface(before.offers | now.offers, {**now.needs, **before.needs}))


if __name__ == "__main__":
    extend_record()
