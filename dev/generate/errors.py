"""Finds the texts of all error responses in the code, to check that the manual explains them.

They are the texts of failed requests, and those in calls that create errors or responses, in tuples, and in functions
that return a fault. They may be constants. Values filled in at run time are shown as ``…``.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path

import attrs
from twisted.web import http

from pico.agent.http import listener
from pico.node.proxy import responses

ROOT = Path(__file__).parents[2]

#: Ports, and the modules of ``pico`` that contain their error texts.
_MODULES = {
    "Proxy port": ("node/proxy/*.py", "node/login/pages.py", "net/http/*.py", "net/http1/*.py"),
    "Proxy port, invalid HTTP/1.1": ("wire/http1/*.py",),
    "Upstream port": ("node/upstream/*.py", "wire/websocket/handshake.py"),
    "Tokens, on the proxy and upstream ports": ("node/tokens/*.py", "access/**/*.py", "wire/jwt.py"),
    "Agent": ("agent/files/responses.py", "agent/http/*.py", "agent/raw/*.py", "agent/mcp/*.py"),
    "Admin port, and that of an agent": ("node/admin/*.py", "net/*.py"),
}

#: Functions and classes that take a status and texts.
_REFUSING = {
    "RemoteProtocolError",
    "RequestError",
    "Refusal",
    "TokenExpired",
    "TokenRevoked",
    "UnknownKey",
    "refusal",
    "_refuse",
    "client_failed",
    "error_response",
    "error_page",
    "make_answer",
    "make_error",
    "request_malformed",
}

#: Those that take texts, with the status that they have unless a keyword argument gives another.
_DEFAULT_STATUSES = {"Challenge": 401, "_challenge": 401, "Unavailable": 503}

#: An error in responses from services. Clients get a 502 with ``upstream unreachable`` instead.
_OF_RESPONSES = (502, "status line too long")


@attrs.frozen(order=True)
class ErrorText:
    status: int
    error: str
    detail: str = ""


@cache
def texts() -> dict[str, list[ErrorText]]:
    """Return all error texts by port."""
    found: dict[str, list[ErrorText]] = {}
    for port, patterns in _MODULES.items():
        paths = [path for pattern in patterns for path in (ROOT / "pico").glob(pattern)]
        found[port] = sorted({text for path in paths for text in _texts_of(path)})
    found["Proxy port"] += [ErrorText(each.status, each.error, each.detail) for each in responses.FAILURES.values()]
    found["Agent"] += [
        ErrorText(each.status, each.error, f"the service {each.description}") for each in listener.FAILURES.values()
    ]
    return found


def _texts_of(path: Path) -> Iterator[ErrorText]:
    of_responses = path.parent.parent.name == "wire"
    constants = _constants(path)
    for function in ast.walk(_parse(path)):
        if not isinstance(function, ast.FunctionDef | ast.Module):
            continue
        reading = _Reading(function, constants)
        for text in reading.texts():
            if not (of_responses and (text.status in _OF_RESPONSES or text.error in _OF_RESPONSES)):
                yield text


@cache
def _parse(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"))


@cache
def _constants(path: Path) -> dict[str, ast.expr]:
    """Return the values of the constants that a module defines or imports."""
    found: dict[str, ast.expr] = {}
    for node in _parse(path).body:
        if isinstance(node, ast.Assign):
            found[_name(node.targets[0])] = node.value
        elif isinstance(node, ast.AnnAssign) and node.value is not None:
            found[_name(node.target)] = node.value
        elif isinstance(node, ast.ImportFrom):
            module = ROOT / f"{(node.module or '').replace('.', '/')}.py"
            names = {each.name for each in node.names}
            if module.exists():
                found |= {name: value for name, value in _constants(module).items() if name in names}
    return found


class _Reading:
    """The error texts in a function, or in the top level of a module."""

    def __init__(self, function: ast.FunctionDef | ast.Module, constants: Mapping[str, ast.expr]) -> None:
        self._function = function
        self._nodes = list(_walk(function))
        assigned: dict[str, list[ast.expr]] = {}
        for node in self._nodes:
            if isinstance(node, ast.Assign):
                assigned.setdefault(_name(node.targets[0]), []).append(node.value)
        self._values = {name: [value] for name, value in constants.items()} | assigned

    def texts(self) -> Iterator[ErrorText]:
        for node in self._nodes:
            if isinstance(node, ast.Call) and _name(node.func) in _REFUSING:
                yield from self._wordings(node.args)
            elif isinstance(node, ast.Call) and _name(node.func) in _DEFAULT_STATUSES:
                status = [each.value for each in node.keywords if each.arg == "status"]
                default = ast.Constant(_DEFAULT_STATUSES[_name(node.func)])
                yield from self._wordings([*(status or [default]), *node.args])
            elif isinstance(node, ast.Tuple):
                if any(_constant_status(each) for each in node.elts):
                    yield from self._wordings(node.elts)
            elif isinstance(node, ast.Assign) and _name(node.targets[0]) == "host_fault":
                yield from (ErrorText(400, text) for text in self._strings(node.value) if text)
            elif isinstance(node, ast.Return) and node.value is not None and self._names_a_fault():
                yield from (ErrorText(400, text) for text in self._strings(node.value))

    def _names_a_fault(self) -> bool:
        return isinstance(self._function, ast.FunctionDef) and self._function.name == "_fault"

    def _wordings(self, arguments: Sequence[ast.expr]) -> Iterator[ErrorText]:
        """Yield each combination of a status and up to two texts."""
        status = next((found for found in map(_status, arguments) if found), 0)
        worded = [found for found in map(self._strings, arguments) if found]
        if status and worded:
            detail = next((text for text in (worded[1] if len(worded) > 1 else ()) if text), "")
            yield from (ErrorText(status, error, detail) for error in worded[0] if error)

    def _strings(self, node: ast.expr) -> list[str]:
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            return [node.value]
        if isinstance(node, ast.JoinedStr):
            return ["".join(str(each.value) if isinstance(each, ast.Constant) else "…" for each in node.values)]
        if isinstance(node, ast.IfExp):
            return [*self._strings(node.body), *self._strings(node.orelse)]
        if isinstance(node, ast.Name) and node.id in self._values:
            values = [value for value in self._values[node.id] if not isinstance(value, ast.Name)]
            if len(values) > 1:  # Of several assignments, the nearest one above comes first.
                values = [value for value in reversed(values) if value.lineno < node.lineno]
            return [text for value in values for text in self._strings(value)]
        return []


def _walk(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes of a function or module, without nested functions."""
    for each in ast.iter_child_nodes(node):
        if not isinstance(each, ast.FunctionDef):
            yield each
            yield from _walk(each)


def _status(node: ast.expr) -> int:
    """Return the status that an expression stands for: a constant, or the default of a variable with that name."""
    if isinstance(node, ast.Call):
        return 431 if _name(node.func) == "_too_large" else 0
    return _constant_status(node) or (400 if _name(node).lstrip("_") == "status" else 0)


def _constant_status(node: ast.expr) -> int:
    if isinstance(node, ast.Constant) and isinstance(node.value, int) and 400 <= node.value < 600:
        return node.value
    if isinstance(node, ast.Attribute) and _name(node.value) == "http":
        value = getattr(http, node.attr)
        return value if isinstance(value, int) else 0
    return 0


def _name(node: ast.expr) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""
