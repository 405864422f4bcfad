"""Valid values for every setting."""

from __future__ import annotations

import functools
from collections.abc import Iterable

from pico.config.fields import Leaf, Path
from pico.config.kinds import Kind

_KEY = "-----BEGIN PUBLIC KEY-----MCowBQYDK2VwAyEA{}-----END PUBLIC KEY-----"
_SSH_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI" + "{0}" * 43

#: Three different values of each kind; none is a default.
SAMPLES: dict[Kind, tuple[str, str, str]] = {
    Kind.TEXT: ("one", "two", "three"),
    Kind.NAME: ("one", "two", "three"),
    Kind.HEADER: ("one", "two", "three"),
    Kind.SECRET: ("one", "two", "three"),
    Kind.PUBLIC_KEY: (
        _KEY.format("1gLNv85U4+izRgGWVO4leAgiKivkk3JVg0xFgHsXCK4="),
        _KEY.format("iGfBNRPGggNLGYa//2VwdII5MDlszQjM9+bhtLSdjfM="),
        _KEY.format("u6Ap4UPCvuBa9C1lLV8Mop22S+Dt1SFZuu9sDAkLCww="),
    ),
    Kind.KEY_SET: ("https://one/keys", "http://two:1002/a", "file:///three"),
    Kind.SECRETS: ("one" * 9, "one" * 9 + "," + "two" * 9, "three" * 9),
    Kind.FACTOR: ("11", "1.5", "12.25"),
    Kind.SEEDS: ("one", "one:1001,[::1]:1002", "10.0.0.1"),
    Kind.TOKEN: ("one", "two", "three"),
    Kind.HOST: ("one", "two:1002", "[::1]:1003"),
    Kind.PROXY: ("one:1001", "http://user:word@two", "https://[::1]:1003"),
    Kind.PATH: ("/one", "/two", "/three"),
    Kind.COUNT: ("1001", "1002", "1003"),
    Kind.DURATION: ("1001s", "1002s", "1003s"),
    Kind.SIZE: ("1001KiB", "1002KiB", "1003KiB"),
    Kind.BANDWIDTH: ("1001KiB", "1002KiB", "1003KiB"),
    Kind.ADDRESS: (":1001", "127.0.0.1:1002", "[::1]:1003"),
    Kind.ADVERTISE: ("one:1001", "127.0.0.1:1002", "[::1]:1003"),
    Kind.URLS: ("http://one:1001", "https://two,http://three/a,b", "ws://[::1]:1003/path"),
    Kind.SERVICE: ("1001", "two:1002", "http://[::1]:1003/path"),
    Kind.ENDPOINT: ("one", "two", "three"),
    Kind.LEVEL: ("debug", "warn", "error"),
    Kind.CHALLENGE: ("http-01", "dns-01", "dns-persist-01"),
    Kind.SHARING: ("always", "never", "auto"),
    Kind.WORDS: ("one", "one,two", "three"),
    Kind.DIRECTORY: ("/one", "/two", "/three"),
    Kind.PATHS: ("a.pem", "b.pem,c.pem", "d.pem"),
    Kind.DOMAIN: ("one.example", "two.example", "three.example"),
    Kind.PUBLIC_URL: ("https://*.one.example", "http://*.two.example:1002", "https://*.three.example"),
    Kind.OWN_DOMAINS: ("one.example", "one.example,two.example", "three.example"),
    Kind.DOMAINS: ("*.one.example", "*.one.example,two.example=two", "three.example=three"),
    Kind.PUBLIC_KEY_HASHES: (
        "sha256//1gLNv85U4+izRgGWVO4leAgiKivkk3JVg0xFgHsXCK4=",
        "sha256//iGfBNRPGggNLGYa//2VwdII5MDlszQjM9+bhtLSdjfM=,sha256//u6Ap4UPCvuBa9C1lLV8Mop22S+Dt1SFZuu9sDAkLCww=",
        "sha256//u6Ap4UPCvuBa9C1lLV8Mop22S+Dt1SFZuu9sDAkLCww=",
    ),
    Kind.UPDATE_KEYS: (
        _SSH_KEY.format("A"),
        f"{_SSH_KEY.format('B')} one,{_SSH_KEY.format('C')}",
        _SSH_KEY.format("D"),
    ),
    Kind.HOURS: ("1:00-2:00", "22:00-04:30", "00:00-23:59"),
    Kind.NETWORKS: ("10.0.0.0/8", "10.0.0.0/8,::1", "fd00::/8"),
    Kind.CLIENTS: ("10.0.0.0/8", "10.0.0.1,::1", "all"),
    Kind.TARGETS: ("one", "two:1002,1003,10.0.0.0/8", "[::1]:1003"),
    Kind.PORT: ("1001", "1002-1003", "65535"),
    Kind.CLIENT_PORTS: ("1001/one", "1002/two,1003-1004", "1005"),
    Kind.LOCAL: ("1001", "localhost:1002", "0.0.0.0:1003"),
    Kind.INSPECTOR: ("4041", "0.0.0.0:4042", "none"),
    Kind.FORWARDS: ("1001/one", "localhost:1002/two,[::1]:1003/three", "1004/four"),
    Kind.LISTENERS: ("one/1001", "two/localhost:1002", "three/http://h:1003/p"),
}


def samples(leaf: Leaf) -> tuple[str, str, str]:
    """Return three values for a setting. Neighbours differ, and the first is not the default."""
    kind = leaf.setting.kind
    if kind is Kind.BOOL:
        other = "false" if leaf.default else "true"
        return other, "true" if leaf.default else "false", other
    if kind is Kind.COUNT and leaf.setting.most < 1001:
        return "11", "12", "13"
    if kind is Kind.FACTOR and leaf.setting.most <= 1:
        return "0.3", "0.5", "1"
    if kind is Kind.FORMAT:
        return "json", "text", "json"
    if leaf.dotted == "database.url":
        return "sqlite:///one", "none", "sqlite:///three"
    return SAMPLES[kind]


def compatible(leaves: Iterable[Leaf]) -> list[list[Leaf]]:
    """Return two groups of settings that can all be combined."""
    every = list(leaves)
    excluded = {(*leaf.path[:-1], leaf.setting.excludes) for leaf in every if leaf.setting.excludes}
    return [
        [leaf for leaf in every if not leaf.setting.excludes],
        [leaf for leaf in every if leaf.path not in excluded],
    ]


def yaml_of(settings: Iterable[tuple[Path, str]]) -> tuple[str, dict[Path, int]]:
    """Write a YAML file with settings in the order of their sections.

    :return: the text, and the line of each setting.
    """
    lines: list[str] = []
    found: dict[Path, int] = {}
    above: Path = ()
    for path, text in settings:
        shared = 0
        while shared < len(path) - 1 and above[shared : shared + 1] == path[shared : shared + 1]:
            shared += 1
        for depth in range(shared, len(path)):
            value = f" '{text}'" if depth == len(path) - 1 else ""
            lines.append(f"{'  ' * depth}{path[depth]}:{value}")
        found[path] = len(lines)
        above = path
    return "".join(f"{line}\n" for line in lines), found


def value_at(config: object, path: Path) -> object:
    return functools.reduce(getattr, path, config)
