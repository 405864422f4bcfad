"""Makes the default ports of commands other than ``pico server`` explicit, so that a test can replace them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

#: By command: the flag and its alternatives, and the default.
_DEFAULTS: Mapping[str, Sequence[tuple[Sequence[str], str]]] = {
    "agent": (
        (("connect.url", "server.url", "url"), "http://localhost:8001"),
        (("server.bind-addr",), ":5000"),
    ),
    "run": ((("connect.url", "server.url", "url"), "http://localhost:8001"),),
    "forward": ((("connect.url", "url"), "http://localhost:8000"),),
    "forward gateway": ((("connect.url", "url"), "http://localhost:8000"), (("gateway.port",), "7000")),
    "demo": (
        (("proxy-port",), "8000"),
        (("upstream-port",), "8001"),
        (("admin-port",), "8002"),
        (("gossip-port",), "8003"),
        (("tcp-port",), "8004"),
        (("service-port",), "4000"),
    ),
    "health": ((("server.url", "url"), "http://localhost:8002"),),
    "status": ((("server.url", "url"), "http://localhost:8002"),),
    "drain": ((("server.url", "url"), "http://localhost:8002"),),
    "undrain": ((("server.url", "url"), "http://localhost:8002"),),
    "fleet": ((("server.url",), "http://localhost:8002"),),
    "token list": ((("server.url", "url"), "http://localhost:8002"),),
    "token revoke": ((("server.url", "url"), "http://localhost:8002"),),
}


def default_flags(arguments: Sequence[str], settings_of: Callable[[str], Mapping[str, object]]) -> list[str]:
    """Return flags for the ports that a command line leaves at their defaults.

    :param arguments: without the leading ``pico``.
    :param settings_of: reads a configuration file.
    """
    if not arguments or {"-h", "--help"} & set(arguments):
        return []
    given = {argument.removeprefix("--").partition("=")[0] for argument in arguments if argument.startswith("--")}
    settings = settings_of(_value("--config.path", arguments)) if "config.path" in given else {}
    return [
        f"--{names[0]}={default}"
        for names, default in _DEFAULTS.get(" ".join(arguments[:2])) or _DEFAULTS.get(arguments[0], ())
        if not given & set(names) and not any(_has(settings, name) for name in names)
    ]


def _value(flag: str, arguments: Sequence[str]) -> str:
    for index, argument in enumerate(arguments):
        name, equals, value = argument.partition("=")
        if name == flag:
            return value if equals else arguments[index + 1]
    return ""


def _has(settings: Mapping[str, object], name: str) -> bool:
    at: object = settings
    for key in name.replace("-", "_").split("."):
        if not isinstance(at, Mapping) or key not in at:
            return False
        at = at[key]
    return True
