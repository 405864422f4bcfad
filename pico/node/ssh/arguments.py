"""Parses the arguments after the host, as in ``ssh -R … example.com password``. This module does no I/O.

The arguments are flags of ``pico agent http``. OpenSSH itself reads options after the host, up to the first argument
without a dash. Flags may therefore be written without dashes, or after ``http``.

This module only splits the arguments and checks their names against an allowlist. The values are read by the same
parser as flags and configuration files. The agent runs inside the node, so no allowed setting names a file, directory,
socket or address to connect to.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from typing import Final

import attrs
from msgspec.structs import replace

from pico.config.access import given_rules, simple_rules
from pico.config.faults import InvalidConfig, did_you_mean
from pico.config.listener import ListenerConfig
from pico.config.load import load
from pico.config.sections import AccessLog
from pico.config.text import quoted
from pico.errors import ConfigError

#: The maximum length of all arguments together, in characters.
MAX_LENGTH: Final = 4096

#: The flags for access control, and whether each takes a value.
_ACCESS: Final = {"allow": True, "ask": False, "login": True, "password": False}

#: Settings of a listener that read no file and connect to nothing, and whether each takes a value.
_SETTINGS: Final = {
    "cors": True,
    "headers.request.remove": True,
    "headers.request.set": True,
    "headers.response.remove": True,
    "headers.response.set": True,
    "host_header": True,
    "http2": False,
    "limits.per": True,
    "limits.requests": True,
    "response_timeout": True,
    "rewrite_host": False,
}

_KNOWN: Final = {**_ACCESS, **_SETTINGS}

#: Flags that add values when they are repeated.
_LISTS: Final = ("allow", "cors", "login", "headers.request.remove", "headers.response.remove")

#: Flags that set one header. A second one would silently replace the first.
_ONCE: Final = ("headers.request.set", "headers.response.set")

#: The errors for flags that take no value but got one. They never quote the value, which is probably a password.
_NO_VALUE: Final = {
    "ask": "ask takes no value; write only ask",
    "password": "password takes no value; write only password, and the server generates one and shows it",
}


@attrs.frozen
class Arguments:
    """The settings that a user wants for the forwarded ports.

    :ivar protocol: ``http`` or ``tcp``.
    :ivar password: whether visitors need a password.
    :ivar ask: whether visitors can request access from the user of the session.
    :ivar settings: the other settings of the listeners, by dotted path. Headers among them may be secret.
    """

    protocol: str = "http"
    allow: str = ""
    login: str = ""
    password: bool = False
    ask: bool = False
    settings: Mapping[str, str] = attrs.field(factory=dict, repr=False)

    def listener(self, endpoint: str, password: str) -> ListenerConfig:
        """Create the configuration of an endpoint.

        :param password: the password for visitors, if the arguments ask for one.
        :raises ConfigError: if a value cannot be used.
        """
        given = {"endpoint_id": endpoint, "addr": "localhost:80", "protocol": self.protocol, **self.settings}
        secret = given_rules(password=password if self.password else None)
        try:
            config = load(ListenerConfig, flags=given).config
            rules = simple_rules(self.allow, login=self.login, ask=self.ask, origin="--", **secret)
        except InvalidConfig as error:
            raise ConfigError("; ".join(_describe(fault.source, fault.problem) for fault in error.faults)) from None
        except ValueError as error:
            raise ConfigError(str(error)) from None
        if self.protocol != "http" and (self.password or self.ask or self.login or config.filters):
            raise ConfigError("password, ask, --login, --cors, --headers and --limits need HTTP; with tcp, use --allow")
        # The node logs the requests already.
        return replace(config, access=rules, access_log=AccessLog(disable=True))


def _describe(flag: str, problem: str) -> str:
    """Return the error message ``FLAG: PROBLEM`` for an invalid argument. For header flags, a generic text replaces the
    problem, because it could quote a secret and may be logged.
    """
    if flag.removeprefix("--") in _ONCE and "cannot be changed" not in problem:
        problem = "the header is not valid; write 'NAME: VALUE' in ASCII, with quotes that reach the server"
    return f"{flag}: {problem}"


def parse_arguments(text: str) -> Arguments:
    """Read the arguments after the host.

    :raises ConfigError: if an argument is unknown, or its value is missing or invalid.
    """
    if len(text) > MAX_LENGTH:
        raise ConfigError(f"the arguments after the host are too long; at most {MAX_LENGTH} characters are allowed")
    try:
        remaining = shlex.split(text)
    except ValueError:
        raise ConfigError("a quotation mark is missing in the arguments after the host") from None
    if remaining and remaining[0] in ("http", "tcp"):
        protocol = remaining.pop(0)
    else:
        protocol = "http"
    found: dict[str, str] = {}
    for name, value in _flags(remaining):
        if name in _ACCESS:
            given_rules(**{f"--{name}": value})
        if name in found and name in _ONCE:
            raise ConfigError(f"--{name} can be given only once; to set several headers, use an agent")
        if name in found and name in _LISTS:
            found[name] = f"{found[name]},{value}"
        else:
            found[name] = value
    arguments = Arguments(
        protocol,
        found.pop("allow", ""),
        found.pop("login", ""),
        found.pop("password", None) is not None,
        found.pop("ask", None) is not None,
        found,
    )
    arguments.listener("example", "example")  # reports invalid values before any port is served
    return arguments


def _flags(remaining: list[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and the value of each flag."""
    previous = ""
    while remaining:
        given, equals, value = remaining.pop(0).partition("=")
        flag = given.removeprefix("--")
        name = flag.replace("-", "_")
        if name not in _KNOWN:
            raise ConfigError(_explain(given, previous))
        if not equals and _KNOWN[name]:
            if not remaining or remaining[0].startswith("--"):
                raise ConfigError(f"--{flag} needs a value")
            value = remaining.pop(0)
        elif not equals:
            value = "true"
        if name in _NO_VALUE and value != "true":
            raise ConfigError(_NO_VALUE[name])
        yield name, value
        previous = name


def _explain(given: str, previous: str) -> str:
    """Explain an unknown argument, without repeating what may be a password or the value of a header."""
    flags = ["--" + name.replace("_", "-") for name in _KNOWN]
    if given.startswith("--"):
        return f"{quoted(given)} is not known here{did_you_mean(given, flags)}"
    if given in ("http", "tcp"):
        return f"{given} must be the first argument after the host"
    if previous == "password":
        return _NO_VALUE[previous]
    if previous in _ONCE:
        return _describe(f"--{previous}", "")
    return (
        f"this server runs no commands such as {quoted(given)}; after the host, write nothing, or who may visit: "
        f"password, ask, http --allow NETWORKS or http --login ACCOUNTS{did_you_mean(given, ['http', 'tcp', *_ACCESS])}"
    )
