"""Serves a table of typed routes under ``/fleet`` on the admin port, and generates its OpenAPI description.

The types in the table validate each request and describe it, so the API and its description cannot differ.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

import attrs
import msgspec
from twisted.internet.defer import Deferred

from pico import __version__
from pico.errors import RemoteProtocolError, RequestError
from pico.net.http.responses import Response
from pico.net.pages.routes import MAX_FORM, json_page
from pico.net.pages.site import PageRequest
from pico.node.fleet.api.callers import APICaller, Callers, KeyNeeded
from pico.node.fleet.membership.ledger import DatabaseProblem
from pico.node.fleet.model import PATTERN_RULES, Arguments, CallerDetails, GrantDetails, Problem

PREFIX: Final = "/fleet"
DESCRIPTION: Final = f"{PREFIX}/openapi.json"


_ERRORS: Final = {
    400: "The request is not valid.",
    401: "The credentials are missing, or do not have the required right.",
    403: "The token's tenant, endpoints or rights do not cover the request, or a web page has sent it.",
    404: "There is no such record.",
    409: "The request conflicts with the fleet's records or with the node's settings.",
    413: "The body is too large.",
    503: "The database cannot be used right now.",
}


class NameConflict(RemoteProtocolError):
    """A client has asked for an error in place of a warning about a name.

    :ivar name: the endpoint or the tenant that exists already.
    """

    def __init__(self, reason: str, detail: str, name: str) -> None:
        super().__init__(409, reason, detail)
        self.name = name


@attrs.frozen
class APIRoute:
    """One route of the API.

    :ivar path: the path, in which ``{name}`` stands for the field ``name`` of ``arguments``.
    :ivar handle: takes the :class:`APICaller`, the arguments and, if the route has one, the body. Its name is the ID of
        the operation, and the first paragraph of its docstring is the summary.
    :ivar result: the type that ``handle`` returns.
    :ivar arguments: the type of the parameters in the path and the query string.
    :ivar headers: the fields of ``arguments`` that come from headers instead, with the names of these headers.
    :ivar right: the right that a token needs, unless the method is GET.
    :ivar admits_clients: whether the right ``connect`` reaches ``handle`` too, which then decides what it permits.
    """

    method: str
    path: str
    handle: Callable[..., Awaitable[object]]
    result: Any
    arguments: type[Arguments] = Arguments
    body: type[Arguments] | None = None
    status: int = 200
    headers: Mapping[str, str] = attrs.field(factory=dict)
    right: str = "fleet"
    admits_clients: bool = False

    def match(self, path: str) -> dict[str, str] | None:
        """Return the parameters in a path, or ``None`` if the path is not this route's."""
        found = re.fullmatch(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", self.path), path)
        return {name: unquote(value) for name, value in found.groupdict().items()} if found else None


async def show_caller(caller: APICaller, _: Arguments) -> CallerDetails:
    """Show who the client is, and what it may do."""
    grants = []
    for grant in caller.grants:
        names = None if grant.tenants.names is None else sorted(grant.tenants.names)
        grants.append(GrantDetails(names, grant.tenants.untenanted, list(grant.patterns), sorted(grant.rights)))
    return CallerDetails(caller.subject, grants)


class API:
    """Responds to all requests under :data:`PREFIX`."""

    def __init__(self, callers: Callers, routes: Sequence[APIRoute]) -> None:
        self.routes = [APIRoute("GET", f"{PREFIX}/me", show_caller, CallerDetails), *routes]
        self._callers = callers

    def __call__(self, request: PageRequest, caller: APICaller | None = None) -> Deferred[Response]:
        """:param caller: the client, if another port has authenticated it."""
        return Deferred.fromCoroutine(self._respond(request, caller))

    async def _respond(self, request: PageRequest, caller: APICaller | None) -> Response:
        method = "GET" if request.method == "HEAD" else request.method
        if (method, request.path) == ("GET", DESCRIPTION):
            return json_page(describe(self.routes))
        routes = {route.method: route for route in self.routes if route.match(request.path) is not None}
        if not routes:
            return json_page(Problem("not found", f"{DESCRIPTION} lists the routes"), 404)
        if method not in routes:
            refusal = json_page(Problem("method not allowed", f"use {' or '.join(routes)}"), 405)
            return attrs.evolve(refusal, lines=(*refusal.lines, b"Allow: " + ", ".join(routes).encode()))
        route = routes[method]
        try:
            rights = (route.right, "connect") if route.admits_clients else (route.right,)
            caller = caller or self._callers.identify(request, changes=method != "GET", rights=rights)
            caller = caller if method == "GET" else caller.needing(*rights)
            if not caller.usable and route.handle is not show_caller:
                lack = "no rule in login.staff gives you" if caller.is_staff else "the token does not have"
                right = "status" if method == "GET" else route.right
                raise RemoteProtocolError(403, "not permitted", f"{lack} the right {right}")
            return json_page(await route.handle(caller, *_parse(route, request)), route.status)
        except RequestError as error:
            key_file = error.key_file if isinstance(error, KeyNeeded) else ""
            is_private = isinstance(error, DatabaseProblem) and not (caller and caller.has_all_tenants)
            detail = "try again later, or ask the node's operator" if is_private else error.detail
            name = error.name if isinstance(error, NameConflict) else ""
            return json_page(Problem(error.reason, detail, key_file, name), error.code)


def _parse(route: APIRoute, request: PageRequest) -> list[Arguments]:
    if len(request.body) >= MAX_FORM:
        raise RemoteProtocolError(413, "body too large", f"it must have fewer than {MAX_FORM} bytes")
    query = request.target.decode("ascii", "replace").partition("?")[2]
    pairs = [*parse_qsl(query, keep_blank_values=True), *(route.match(request.path) or {}).items()]
    headers = [(name, request.header(header.lower())) for name, header in route.headers.items()]
    lists = {field.name for field in msgspec.inspect.type_info(route.arguments).fields if _is_list(field.type)}  # type: ignore[attr-defined]  # of a struct
    values: dict[str, object] = {name: [value for key, value in pairs if key == name] for name in lists}
    try:
        if route.headers.keys() & dict(pairs):
            raise ValueError(f"send {' and '.join(route.headers.values())} as a header")
        for name, value in [*pairs, *headers]:
            if name in values and name not in lists:
                raise ValueError(f"the parameter {name[:100]!r} is repeated")
            values.setdefault(name, value)
        parsed = [msgspec.convert(values, route.arguments, strict=False)]
        if route.body is not None:
            parsed.append(
                msgspec.convert(msgspec.json.Decoder(float_hook=_read_number).decode(request.body), route.body)
            )
        elif request.body.strip():
            raise ValueError("this route takes no body")
    except (ValueError, RecursionError) as error:
        raise RemoteProtocolError(400, "invalid request", _explain(str(error), route)) from None
    return parsed


def _explain(error: str, route: APIRoute) -> str:
    """Turn an error of msgspec into a sentence that begins with the field, and shows no regular expression."""
    problem, _, path = error.partition(" - at `")
    field = path.removeprefix("key` in `").strip("`$.").replace("[...]", "")
    rule = PATTERN_RULES.get(problem.partition(" matching regex ")[2])
    subject = "each name " if path.startswith("key") else ""
    text = f"{subject}must be {rule}" if rule else problem
    where = f"{route.headers.get(field, field)}: " if field else ""
    return f"{where}{text}"[:300] + ("" if rule else f"; {DESCRIPTION} describes the route")


def _read_number(text: str) -> float:
    """Read a JSON number with a fraction or an exponent. In JSON Schema, ``60.0`` is an integer."""
    number = float(text)
    return int(number) if number.is_integer() else number


def _is_list(kind: msgspec.inspect.Type) -> bool:
    return isinstance(kind.type if isinstance(kind, msgspec.inspect.Metadata) else kind, msgspec.inspect.ListType)


def describe(routes: Sequence[APIRoute]) -> object:
    """Return the OpenAPI description of a table of routes."""
    types = list(dict.fromkeys([Problem, *(each for route in routes for each in (route.result, route.body) if each)]))
    references, components = msgspec.json.schema_components(types, ref_template="#/components/schemas/{name}")
    content = {kind: {"application/json": {"schema": each}} for kind, each in zip(types, references, strict=True)}
    paths: dict[str, dict[str, object]] = {}
    for route in routes:
        responses = {route.status: ("Success.", route.result), **{each: (_ERRORS[each], Problem) for each in _ERRORS}}
        paths.setdefault(route.path, {})[route.method.lower()] = {
            "operationId": route.handle.__name__,
            "summary": " ".join((route.handle.__doc__ or "").partition("\n\n")[0].split()),
            "parameters": _parameters(route),
            **({"requestBody": {"required": True, "content": content[route.body]}} if route.body else {}),
            "responses": {
                str(status): {"description": text, "content": content[kind]}
                for status, (text, kind) in responses.items()
            },
        }
    description = {
        "openapi": "3.1.0",
        "info": {"title": "Pico's fleet", "version": __version__},
        "security": [{"token": []}],
        "paths": paths,
        "components": {"schemas": components, "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
    }
    text = msgspec.json.encode(description).replace(b'\\\\Z"', b'$"')
    # Without a format, generated clients for Go, Java and C# have 32 bits.
    return msgspec.Raw(text.replace(b'"type":"integer"', b'"type":"integer","format":"int64"'))


def _parameters(route: APIRoute) -> list[object]:
    _, components = msgspec.json.schema_components([route.arguments])
    parameters: list[object] = []
    for name, schema in components[route.arguments.__name__]["properties"].items():
        if f"{{{name}}}" in route.path:
            parameters.append({"name": name, "in": "path", "required": True, "schema": schema})
        elif name in route.headers:
            parameters.append({"name": route.headers[name], "in": "header", "schema": schema})
        else:
            parameters.append({"name": name, "in": "query", "schema": schema})
    return parameters
