"""A blocking client for the admin port, and the flags with which commands find that port."""

from __future__ import annotations

import http.client
import json
import os
import ssl
from collections.abc import Mapping
from email.utils import parsedate_to_datetime
from functools import partial
from urllib.parse import quote, urlencode, urlsplit

import attrs
import click

from pico.base.account import account_name
from pico.base.names import ACCOUNT_HEADER, TOKEN_HEADERS
from pico.cli.command import Command, Decorated, option
from pico.cli.options import SettingsCommand, TreeOption, options_of, settings_in, warn
from pico.config.addresses import NodeURL, complete_url
from pico.config.connect import OperatorConfig
from pico.config.keys import PROFILE, keys_of
from pico.config.load import load
from pico.config.text import format_duration
from pico.dialing.settings import read_profiles, read_secret
from pico.errors import PicoError
from pico.net.blocking_tls import advice_for, describe_tls_error, make_context, settings_of
from pico.net.tls_advice import UNKNOWN_ISSUER, with_advice
from pico.runtime.terminal import printable
from pico.wire.jwt import is_for_several_tenants
from pico.wire.staff import ROOT

#: The usual admin port.
ADMIN_PORT = 8002

#: Timeout for a response, in seconds.
TIMEOUT = 15.0

#: The only route whose response is plain text instead of JSON.
METRICS = "/metrics"

#: The routes of the health checks.
_PROBES = ("/health", "/ready")

#: Maximum size of a response, far above that of any node.
MAX_ANSWER = 64 * 1024 * 1024

#: The maximum number of characters that are shown of a node's error message.
_MAX_ERROR = 300

_IS_IT = "is this the admin port of a node?"
_CHECK_URL = "check that a node is running and that this is its admin port, or choose another with --server.url"
_NOT_FOR_STAFF = (
    "this command needs an admin port, which signing in as staff does not open; run it on a node's machine, or choose "
    "an admin port with --server.url"
)


@attrs.frozen
class AdminURL:
    """The URL of an admin port.

    :ivar path: prefix for all routes, without a trailing slash.
    :ivar token: the bearer token to send with each request; empty for none.
    :ivar tls: the TLS context for ``https``; ``None`` to trust the system's certificate authorities.
    :ivar advice: what to do if the admin port cannot be reached.
    """

    secure: bool
    host: str
    port: int | None
    path: str
    token: str = attrs.field(default="", repr=False)
    tls: ssl.SSLContext | None = None
    advice: str = _CHECK_URL

    @property
    def is_for_staff(self) -> bool:
        """Whether this is the login host instead, which serves only the fleet's API."""
        return self.path == ROOT

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        port = f":{self.port}" if self.port is not None else ""
        return f"{'https' if self.secure else 'http'}://{host}{port}{self.path}"


def parse_admin_url(text: str) -> AdminURL:
    """Parse a URL without a query string, or ``host[:port]``; see :func:`~pico.config.addresses.complete_url`.

    :raises ValueError: the text has neither form.
    """
    try:
        parts = urlsplit(complete_url(text, ADMIN_PORT))
        host = parts.hostname
        port = parts.port
    except ValueError as error:
        raise ValueError(f"{error}; write a URL such as http://localhost:8002") from None
    if parts.scheme not in ("http", "https") or not host:
        raise ValueError(f"{text!r} is not a URL such as http://localhost:8002")
    if parts.username is not None or parts.query or parts.fragment:
        raise ValueError("only scheme, host, port and path are allowed, as in http://localhost:8002")
    if not text.isascii() or not text.isprintable() or " " in text:
        raise ValueError(f"{text!r} contains characters that must be encoded")
    return AdminURL(parts.scheme == "https", host, port, parts.path.rstrip("/"))


def admin_flags(command: Decorated) -> Decorated:
    """Add the flag ``--forward``, which makes the node forward the request to another node."""
    return option(
        "--forward",
        metavar="ID",
        help="Forward the request from the contacted node to the node with this ID. [default: none]",
    )(command)


def connection_options() -> list[TreeOption]:
    """Make the flags for the connection to an admin port."""
    return options_of((*keys_of(OperatorConfig).leaves, PROFILE), section="Connection to the node")


class AdminCommand(SettingsCommand, Command):
    """A command that accepts the flags for connecting to an admin port, and receives the result as the parameter
    ``url``.

    The flags can also precede the command, if the command belongs to a group that accepts them.
    """

    #: Whether the command also works at the login host, to which the profile of a member of staff leads.
    is_for_staff = False

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[arg-type]  # passed on to click
        own = {flag for param in self.params for flag in param.opts}
        for param in connection_options():
            # A command's own flag, such as --url of "pico fleet invite", takes the place of a short alias.
            param.opts = [flag for flag in param.opts if flag not in own]
            self.params.append(param)

    def invoke(self, ctx: click.Context) -> object:
        ctx.params["url"] = find_admin_port({**(ctx.obj or {}), **settings_in(ctx.params)}, for_staff=self.is_for_staff)
        return super().invoke(ctx)


def find_admin_port(flags: Mapping[str, str], *, for_staff: bool = False) -> AdminURL:
    """Return the admin port's URL, token and TLS context, as given by flags, environment variables and the profile.

    :param for_staff: whether to use a profile that leads to the login host, which serves only the fleet's API.
    :raises ConfigError: a setting cannot be used.
    """
    variables = keys_of(OperatorConfig).by_variable
    environment = {name: text for name, text in os.environ.items() if name in variables}
    settings = dict(flags)
    profile = settings.pop(PROFILE.dotted, os.environ.get(PROFILE.variable, ""))
    read = partial(
        load, OperatorConfig, environment=environment, flags=settings, checks={"server.url": parse_admin_url}
    )
    loaded = read(profiles=read_profiles(profile, os.environ), read_secret=read_secret)
    advice = _CHECK_URL
    if loaded.config.server.url.endswith(ROOT) and not for_staff:
        loaded = read(read_secret=read_secret)
        advice = _NOT_FOR_STAFF
    server = loaded.config.server
    url = parse_admin_url(server.url)
    warn(loaded.warnings)
    if url.secure and server.tls.insecure_skip_verify:
        warn(["server.tls.insecure_skip_verify: anyone on the network path can alter requests and steal the token"])
    tls = make_context(server.tls, "server.tls") if url.secure else None
    return attrs.evolve(url, token=server.token, tls=tls, advice=advice)


def route(*names: str, **arguments: object) -> str:
    """Build a URL path from segments and a query string from keyword arguments, omitting arguments that are
    ``None``.
    """
    path = "".join("/" + quote(name, safe="") for name in names)
    query = urlencode({name: str(value) for name, value in arguments.items() if value is not None})
    return f"{path}?{query}" if query else path


@attrs.frozen
class Reply:
    """A node's response.

    :ivar now: the time at the node, in seconds since the epoch, if the response has a Date header.
    """

    value: object
    now: float | None = None


class RequestRefused(PicoError):
    """A node has responded with an error.

    :ivar answer: the response's JSON object; empty if it has none.
    """

    def __init__(self, where: str, status: int, value: object) -> None:
        self.status = status
        self.answer: Mapping[str, object] = value if isinstance(value, Mapping) else {}
        self.reason = _refusal(status, self.answer)
        super().__init__(f"{where}: {self.reason}")


def fetch(url: AdminURL, path: str, timeout: float, method: str = "GET", content: object = None) -> Reply:
    """Request JSON, or the text of the metrics, from an admin port.

    :param timeout: the timeout for connecting and for each read, in seconds.
    :param content: is sent as JSON, unless it is ``None``.
    :raises PicoError: the request failed.
    """
    # Browsers resolve these names themselves, but glibc does not.
    is_below_localhost = url.host.endswith(".localhost") and not url.secure
    connection: http.client.HTTPConnection
    way = ""
    if url.secure:
        connection, way = _secure_connection(url, timeout)
    else:
        host = "localhost" if is_below_localhost else url.host
        connection = http.client.HTTPConnection(host, url.port, timeout=timeout)
    try:
        headers = {"Accept": "application/json", "Connection": "close"}
        if url.token:
            name = TOKEN_HEADERS[0].decode() if is_for_several_tenants(url.token) else "Authorization"
            headers[name] = f"Bearer {url.token}"
        if is_below_localhost:
            headers["Host"] = urlsplit(str(url)).netloc
        if method != "GET":
            headers[ACCOUNT_HEADER] = quote(account_name())
        if content is not None:
            headers["Content-Type"] = "application/json"
        connection.request(method, url.path + path, None if content is None else json.dumps(content), headers)
        with connection.getresponse() as response:
            body = response.read(MAX_ANSWER + 1)
            if response.length and len(body) <= MAX_ANSWER:
                # read() with a limit does not check this.
                raise http.client.IncompleteRead(body, response.length)
    except (OSError, http.client.HTTPException) as error:
        problem = _tls_problem(error, url.tls) if isinstance(error, ssl.SSLError) else ""
        if url.is_for_staff:
            problem = problem.replace("--server.tls.", "pico login --connect.tls.")
        advice = "check the address, and that a node is running" if url.is_for_staff else url.advice
        raise PicoError(f"cannot reach {url}{way}: {problem or f'{_reason(error, timeout)}; {advice}'}") from None
    finally:
        connection.close()
    if len(body) > MAX_ANSWER:
        raise PicoError(f"{url}{path}: the response is larger than {MAX_ANSWER} bytes; {_IS_IT}")
    try:
        # Piko's health checks have no body.
        is_text = response.status == 200 and (path == METRICS or (path in _PROBES and not body))
        value: object = body.decode() if is_text else json.loads(body)
    except (ValueError, RecursionError):
        if response.status == 200:
            raise PicoError(f"{url}{path}: the response is not JSON; {_IS_IT}") from None
        value = None
    if response.status not in (200, 201):
        raise RequestRefused(f"{url}{path}", response.status, value)
    return Reply(value, _date(response.getheader("Date", "")))


def _secure_connection(url: AdminURL, timeout: float) -> tuple[http.client.HTTPSConnection, str]:
    """Return a connection that is not open yet, and the words for messages if it leads through ``HTTPS_PROXY``."""
    from pico.net.find_proxy import find_proxy  # Commands on a node's machine do not need its HTTP parser.

    port = url.port or http.client.HTTPS_PORT
    proxy = find_proxy(NodeURL(True, url.host, port), "", os.environ)
    if proxy is None:
        return http.client.HTTPSConnection(url.host, port, timeout=timeout, context=url.tls), ""
    if proxy.address.scheme != "http":
        raise PicoError(f"HTTPS_PROXY: this command needs a proxy with http://; or list {url.host} in NO_PROXY")
    connection = http.client.HTTPSConnection(proxy.address.host, proxy.address.port, timeout=timeout, context=url.tls)
    headers = {"Proxy-Authorization": proxy.credentials.decode()} if proxy.credentials else {}
    connection.set_tunnel(url.host, port, headers)
    return connection, f" through the proxy {proxy.address}"


def _reason(error: Exception, timeout: float) -> str:
    if isinstance(error, TimeoutError):
        return f"no response within {format_duration(timeout)}"
    if isinstance(error, OSError):
        return str(error.strerror or error).lower()
    if isinstance(error, http.client.IncompleteRead):
        return "the response is incomplete"
    return "the response is not HTTP"


def _tls_problem(error: ssl.SSLError, context: ssl.SSLContext | None) -> str:
    """Describe a TLS error and what to do about it. Return an empty string if the error is not recognized."""
    tls = settings_of(context)
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = advice_for(error, tls, "server.tls")
        if error.verify_code in UNKNOWN_ISSUER and not tls.root_cas:
            advice = "name its authority with --server.tls.root-cas"
        problem = error.verify_message.rstrip(".")
        return f"its certificate is not trusted: {problem[:1].lower()}{problem[1:]}; {advice}"
    reason = error.reason or ""
    if reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST"):
        return "the port has no TLS; use http:// in --server.url"
    if "ALERT" in reason:
        problem = f"it refuses the connection: {describe_tls_error(error)}"
        if reason.endswith(("CERTIFICATE_REQUIRED", "HANDSHAKE_FAILURE")) and not tls.cert:
            return f"{problem}; if it asks for a client certificate, use --server.tls.cert and --server.tls.key"
        return with_advice(problem, tls, "server.tls")
    return ""


def _refusal(status: int, found: Mapping[str, object]) -> str:
    """Describe a response with an error status, using the node's error message if there is one."""
    if status == 503 and found.get("status") == "not ready":
        if "endpoints" in found:
            return "not ready: the agent is stopping, or not all endpoints are connected; its log gives the reason"
        return "not ready: the node is starting, draining or stopping; its log gives the reason"
    error = found.get("error")
    detail = found.get("detail")
    text = printable(": ".join(each[:_MAX_ERROR] for each in (error, detail) if isinstance(each, str)))
    if status == 400 and ("needs TLS" in text or error == "invalid request"):
        return text
    if status in (401, 403, 404, 409, 502, 503, 504) and isinstance(detail, str):
        return text
    return f"status {status}{f' ({text})' if text else ''}; {_IS_IT}"


def _date(text: str) -> float | None:
    try:
        return parsedate_to_datetime(text).timestamp()
    except (ValueError, TypeError, OverflowError):
        return None
