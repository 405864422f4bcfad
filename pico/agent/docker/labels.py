"""Parses the labels of one container, which are untrusted input.

Only the keys in :data:`LABELS` are accepted. No label names an address, a file, a folder, a socket or a route: the
address of the service always comes from the engine, and the password from the folder that the operator has configured.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final, TypeVar, cast

import attrs

from pico.base.names import is_host
from pico.config.access import simple_rules
from pico.config.faults import did_you_mean
from pico.config.kinds import EVERYONE, Kind, parse_bool, parse_word_list
from pico.config.listener import HealthConfig
from pico.config.text import parse_duration, quoted

ENDPOINT: Final = "pico.endpoint"

#: All keys that a container may use.
LABELS: Final = (
    ENDPOINT,
    "pico.port",
    "pico.allow",
    "pico.login",
    "pico.password",
    "pico.host_header",
    "pico.sticky",
    "pico.standby",
    "pico.health.path",
    "pico.health.status",
    "pico.health.interval",
)

#: The maximum length of a label's value, in characters.
MAX_VALUE: Final = 4096

#: The shortest interval between health checks, in seconds, so that a label cannot keep the agent busy.
MIN_INTERVAL: Final = 1.0

#: Keys that are meant for Pico. Ignoring a misspelled key such as ``Pico.allow`` would leave an endpoint open.
_OURS: Final = re.compile(r"(?i)[\W_]*pico[\W_]")

_Value = TypeVar("_Value")

_parse_host = cast("Callable[[str], str]", Kind.HOST.parse)
_parse_path = cast("Callable[[str], str]", Kind.CHECKED_PATH.parse)
_parse_statuses = cast("Callable[[str], tuple[str, ...]]", Kind.STATUSES.parse)


@attrs.frozen
class AccessLabels:
    """The access rules that a container asks for. The order of addresses and accounts is not significant."""

    allow: frozenset[str] = frozenset()
    login: frozenset[str] = frozenset()
    password: bool = False

    @property
    def restricts(self) -> bool:
        """Whether the rules deny any client."""
        return bool(self.password or self.login or self.allow - {EVERYONE})


@attrs.frozen
class ServiceLabels:
    """How the agent reaches the service in a container.

    :ivar port: 0 if the labels choose no port.
    """

    port: int
    host_header: str
    health: HealthConfig
    sticky: bool = False
    standby: bool = False


def own_keys(labels: Mapping[str, str]) -> list[str]:
    """Return the sorted names of the Docker labels that are meant for Pico, such as ``pico.port``, whether or not they
    are valid.
    """
    return sorted(key for key in labels if _OURS.match(key))


def endpoint_of(labels: Mapping[str, str]) -> str:
    """Return the endpoint that a container names. The name is also safe as the name of a file.

    :raises ValueError: the label is missing or invalid.
    """
    name = labels.get(ENDPOINT, "")
    if not is_host(name):
        raise ValueError(f"{ENDPOINT}: {quoted(name)} is not valid; use lowercase letters, digits, - and _, as in shop")
    return name


def access_of(labels: Mapping[str, str]) -> AccessLabels:
    """Return the access rules that a container asks for.

    :raises ValueError: a rule is invalid, or a key is unknown and could therefore be a misspelled rule.
    """
    for key in own_keys(labels):
        if key not in LABELS:
            advice = did_you_mean(key, LABELS) or f"; must be one of {', '.join(LABELS)}"
            raise ValueError(f"unknown label {quoted(key)}{advice}")
    allow, login = (_read(labels, key, str, "") for key in ("pico.allow", "pico.login"))
    password = _read(labels, "pico.password", _parse_password_switch, False)
    rules = simple_rules(allow, "placeholder" if password else "", login, origin="pico.")
    return AccessLabels(
        frozenset(client for rule in rules for client in rule.allow), frozenset(parse_word_list(login)), password
    )


def service_of(labels: Mapping[str, str]) -> ServiceLabels:
    """Return the settings for the service in a container.

    :raises ValueError: a label is invalid.
    """
    health = HealthConfig(
        path=_read(labels, "pico.health.path", _parse_path, ""),
        status=_read(labels, "pico.health.status", _parse_statuses, ()),
        interval=_read(labels, "pico.health.interval", _parse_interval, 0.0),
    )
    if health.status and not health.path:
        raise ValueError("pico.health.status needs a path to request; set pico.health.path, such as /")
    host_header = _read(labels, "pico.host_header", _parse_host, "")
    sticky, standby = (_read(labels, key, parse_bool, False) for key in ("pico.sticky", "pico.standby"))
    return ServiceLabels(_read(labels, "pico.port", _parse_port, 0), host_header, health, sticky, standby)


def _read(labels: Mapping[str, str], key: str, parse: Callable[[str], _Value], default: _Value) -> _Value:
    """Parse one label. An empty value is an error, because that is what Compose makes of an unset variable."""
    if key not in labels:
        return default
    text = labels[key]
    if not text.strip():
        raise ValueError(f"{key}: the value is empty; set a value, or remove the label")
    if len(text) > MAX_VALUE or not text.isprintable():
        raise ValueError(f"{key}: the value must be one line of at most {MAX_VALUE} printable characters")
    try:
        return parse(text)
    except ValueError as error:
        raise ValueError(f"{key}: {error}") from None


def _parse_password_switch(text: str) -> bool:
    try:
        return parse_bool(text)
    except ValueError:
        # The message leaves out the value, which is probably a password.
        raise ValueError("must be true or false; the password itself belongs in docker.password_dir") from None


def _parse_port(text: str) -> int:
    if re.fullmatch("[0-9]{1,5}", text) is None or not 0 < int(text) < 65_536:
        raise ValueError(f"{quoted(text)} is not a port from 1 to 65535")
    return int(text)


def _parse_interval(text: str) -> float:
    seconds = parse_duration(text)
    if seconds < MIN_INTERVAL:
        raise ValueError(f"{quoted(text)} is too short; must be at least 1s")
    return seconds
