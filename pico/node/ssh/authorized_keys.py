"""Parses the keys that may log in, in the format of OpenSSH's ``authorized_keys`` (sshd(8)), without any I/O.

Lines, quotes and options are read as sshd reads them. Options for features that Pico does not offer, such as terminals
and ``permitopen``, have no effect. An unknown option makes its line invalid, because ignoring a restriction would let
the key do more than the operator intended.

Three options are Pico's own: ``tenant="acme"`` names the tenant whose endpoints the key may serve, ``ports`` lets these
endpoints get public TCP ports, and ``connect="acme/db"`` lets the key connect to an endpoint instead.
``command="…"`` holds the arguments that a client would write after the host.

Public keys in the format of RFC 4716, which PuTTY saves, are read as keys without options.
"""

from __future__ import annotations

import binascii
import re
import struct
import unicodedata
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from ipaddress import ip_address, ip_network
from math import inf
from typing import Final

import attrs

from pico.base.log.text import expression_of
from pico.base.names import EndpointKey, TenantId, is_tenant, split_name
from pico.config.addresses import is_ip
from pico.config.doubts import doubt_endpoint, doubt_tenant
from pico.config.kinds import Kind
from pico.config.text import quoted
from pico.errors import ConfigError
from pico.node.ssh.arguments import parse_arguments

_RSA: Final = "ssh-rsa"
_TYPES: Final = (
    "ssh-ed25519",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    _RSA,
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
)

#: The prefixes of all key type names, including types that are not supported.
_ANY_TYPE: Final = ("ssh-", "ecdsa-", "sk-")

#: Shorter RSA keys are refused, as for tokens.
_MIN_RSA_BITS: Final = 2048

#: Matches an option with or without a value. Within quotes, a backslash escapes only a quote.
_OPTION: Final = re.compile(r'([A-Za-z][A-Za-z0-9-]*)(="(?:\\"|\\(?!")|[^"\\])*")?(?=[, \t])')

#: The options that take a value, and the flags, which take none and may begin with "no-". Most have no effect.
_WITH_VALUE: Final = (
    "command",
    "connect",
    "environment",
    "expiry-time",
    "from",
    "permitlisten",
    "permitopen",
    "tenant",
    "tunnel",
)
_FLAGS: Final = (
    "agent-forwarding",
    "port-forwarding",
    "ports",
    "pty",
    "restrict",
    "touch-required",
    "user-rc",
    "x11-forwarding",
)

#: Matches an option that restricts a key, to detect it in a comment or on its own line, where it has no effect.
_RESTRICTION: Final = re.compile(r"(?:^|[\s,])(command|connect|expiry-time|from|permitlisten|tenant)=", re.IGNORECASE)

#: Match the first and the last line of a multi-line key: RFC 4716, PEM, or PuTTY's private key format.
_BLOCK_BEGIN: Final = re.compile(r"---- ?-?BEGIN .*|PuTTY-User-Key-File-.*")
_BLOCK_END: Final = re.compile(r"---- ?-?END .*|Private-MAC:.*")
_RFC_4716: Final = "---- BEGIN SSH2 PUBLIC KEY ----"

_LISTEN: Final = re.compile(r"(?:(.+):)?([1-9][0-9]{0,4}|\*)")

_TIMES: Final = {8: "%Y%m%d", 12: "%Y%m%d%H%M", 14: "%Y%m%d%H%M%S"}


@attrs.frozen
class AuthorizedKey:
    """One entry of ``authorized_keys``: a public key and its permissions.

    :ivar blob: the key in the format of RFC 4253 section 6.6.
    :ivar comment: the text after the key, often its owner's name. It is ignored when entries are compared.
    :ivar tenant: the tenant whose endpoints the key may serve; empty for the default tenant.
    :ivar listens: the endpoint patterns from ``permitlisten``, each with a port (0 = any); ``None`` for all endpoints.
    :ivar clients: the address patterns from which the key may log in; empty for all addresses.
    :ivar expires: the expiry in seconds since the epoch; ``None`` if the key never expires.
    :ivar command: the arguments that apply to every client with this key; empty if the client chooses them.
    :ivar ports: whether the key's endpoints may get public TCP ports.
    :ivar needs_touch: whether a security key (FIDO) must confirm that its owner has touched it.
    :ivar connects: the tenants and endpoint patterns from ``connect``.
    :ivar line: the number of the entry's line. It is ignored when entries are compared.
    """

    blob: bytes
    comment: str = attrs.field(default="", eq=False)
    tenant: str = ""
    listens: tuple[tuple[str, int], ...] | None = None
    clients: tuple[str, ...] = ()
    expires: float | None = None
    command: str = attrs.field(default="", repr=False)
    ports: bool = False
    needs_touch: bool = True
    connects: tuple[EndpointKey, ...] = ()
    line: int = attrs.field(default=0, eq=False)

    def allows(self, endpoint: str, port: int = 0) -> bool:
        """Return whether the key may serve an endpoint.

        :param port: the remote port in the client's forwarding request; 0 to ignore the port.
        """
        return self.listens is None or any(
            _matches(pattern, endpoint) for pattern, allowed in self.listens if 0 in (allowed, port) or allowed == port
        )

    def accepts(self, address: str) -> bool:
        """Whether the key may log in from an address. A pattern after ``!`` excludes addresses."""
        matching = [pattern for pattern in self.clients if _contains(pattern.removeprefix("!"), address)]
        return not self.clients or (bool(matching) and not any(pattern.startswith("!") for pattern in matching))


def _matches(pattern: str, text: str) -> bool:
    """Compare with a pattern of ssh_config(5), in which ``*`` is any text, and ``?`` any character."""
    return re.fullmatch(expression_of(pattern.lower()).replace(r"\?", "."), text.lower(), re.DOTALL) is not None


def _contains(pattern: str, address: str) -> bool:
    if "/" not in pattern:
        return _matches(pattern, address)
    return is_ip(address) and ip_address(address) in ip_network(pattern)


def parse_keys(text: str) -> tuple[Sequence[AuthorizedKey], Sequence[str]]:
    """Parse the text of an ``authorized_keys`` file.

    :return: the valid keys, and an error message for each line that cannot be used.
    """
    keys: list[AuthorizedKey] = []
    problems: list[str] = []
    after_options = False
    for number, lines in _entries(text):
        try:
            if _BLOCK_BEGIN.fullmatch(lines[0]):
                key = _parse_block(lines)
            else:
                key = _parse_line(lines[0])
            if after_options:
                raise ValueError("the previous line has options without a key; write options and key on one line")
            if key.command and any(_hides_command(earlier, key) for earlier in keys):
                keys = [each for each in keys if each.blob != key.blob]
                raise ValueError("an earlier line has the same key without this command, and would win; remove one")
            keys.append(attrs.evolve(key, line=number))
        except ValueError as error:
            problems.append(f"line {number}: {error}")
        after_options = bool(_RESTRICTION.search(lines[0])) and "AAAA" not in lines[0]
    return keys, problems


def find_doubts(keys: Sequence[AuthorizedKey]) -> Iterator[str]:
    """Yield a warning for each valid entry that is never used, or whose ``connect`` probably matches nothing."""
    earlier: dict[bytes, list[AuthorizedKey]] = {}
    for key in keys:
        winner = next((each for each in earlier.get(key.blob, ()) if _hides(each, key)), None)
        if winner is not None and winner != key:
            yield f"line {key.line}: has no effect, because line {winner.line} has the same key; merge their options"
        earlier.setdefault(key.blob, []).append(key)
        for each in key.connects:
            if doubt := _doubt_connect(each):
                yield f"line {key.line}: connect: {doubt}"


def _hides(earlier: AuthorizedKey, later: AuthorizedKey) -> bool:
    """Return whether an earlier entry for a key applies wherever and whenever a later entry would."""
    return earlier.clients in ((), later.clients) and (earlier.expires or inf) >= (later.expires or inf)


def _doubt_connect(key: EndpointKey) -> str:
    name, _, tenant = key.endpoint.rpartition(".")
    if name and not key.tenant:
        return f'{quoted(key.endpoint)} is an endpoint without a tenant; for a tenant\'s, write "{tenant}/{name}"'
    if doubt := doubt_tenant(key.tenant):
        return f"{doubt}; name each tenant, or use a token for all tenants"
    return doubt_endpoint(key.endpoint)


def _hides_command(earlier: AuthorizedKey, later: AuthorizedKey) -> bool:
    """Whether an earlier line accepts the same key from everywhere, so that the later line's command does not apply."""
    return earlier.blob == later.blob and not earlier.clients and earlier.command != later.command


def _entries(text: str) -> Iterator[tuple[int, Sequence[str]]]:
    """Split an ``authorized_keys`` file into its keys, and yield the first line number and the lines of each. Comments
    and blank lines are left out.
    """
    block: list[str] = []
    first = 0
    # Unlike splitlines, this finds no second line inside a comment.
    for number, line in enumerate(re.split(r"\r\n|\r|\n", text), 1):
        # Files that were concatenated have byte order marks in the middle.
        line = line.strip(" \t\ufeff\u00a0\u200b")
        if not line or line.startswith("#"):
            continue
        if block and any(kind + " AAAA" in line for kind in _TYPES):
            yield first, block  # its last line is missing
            block = []
        first = first if block else number
        block.append(line)
        if not _BLOCK_BEGIN.fullmatch(block[0]) or _BLOCK_END.fullmatch(line):
            yield first, block
            block = []
    if block:
        yield first, block


def _parse_block(lines: Sequence[str]) -> AuthorizedKey:
    """Read a key that takes several lines. No message repeats the lines, because the key may be private."""
    if "PRIVATE" in lines[0] or lines[0].startswith("PuTTY"):
        raise ValueError("this is a private key; remove it, and add the public key from the .pub file instead")
    if lines[0] != _RFC_4716:
        raise ValueError("this key is in the PEM format; convert it with ssh-keygen -i -m PKCS8 -f FILE")
    if not _BLOCK_END.fullmatch(lines[-1]):
        raise ValueError("the line ---- END SSH2 PUBLIC KEY ---- is missing; copy the whole file")
    # A backslash continues a header in the next line (RFC 4716 section 3.3).
    inner = "\n".join(lines[1:-1]).replace("\\\n", "").split("\n")
    headers = {name.lower(): value.strip() for name, colon, value in (each.partition(":") for each in inner) if colon}
    encoded = "".join(each for each in inner if ":" not in each)
    try:
        kind = _split(b64decode(encoded, validate=True))[0].decode("ascii")
    except (ValueError, struct.error):
        raise ValueError("the key in PuTTY's format (RFC 4716) is damaged; copy the whole file") from None
    comment = headers.get("comment", "").removeprefix('"').removesuffix('"')
    return _parse_key(f"{kind} {encoded} {comment}", {})


def _parse_line(line: str) -> AuthorizedKey:
    if "\0" in line:
        raise ValueError("the line is UTF-16 without a byte order mark; save the whole file as UTF-8")
    options: dict[str, list[str]] = {}
    pos = 0
    more = not line.startswith(_ANY_TYPE)
    while more:
        option = _OPTION.match(line, pos)
        if option is None:
            raise ValueError(_explain_options(line[pos:]))
        name = option[1].lower()
        value = option[2]
        _check_option(name, value is not None)
        # The last one of contrary options counts.
        options[name] = values = options.pop(name, [])
        values.append(unicodedata.normalize("NFC", (value or "")[2:-1].replace('\\"', '"')))
        more = line[option.end()] == ","
        pos = option.end() + 1
    key = _parse_key(line[pos:], options)
    last = _last_of(options, "restrict", "port-forwarding", "no-port-forwarding")
    forbids_forwarding = last == "no-port-forwarding" or (last == "restrict" and key.listens is None)
    if forbids_forwarding:
        raise ValueError(f'with {last}, the key can serve no endpoint; write restrict,permitlisten="shop-*:80"')
    return key


def _last_of(options: Mapping[str, object], *names: str) -> str:
    """Return whichever of the mutually exclusive option ``names`` comes last in the options of an ``authorized_keys``
    line; empty if the line has none of them.
    """
    return next((name for name in reversed(list(options)) if name in names), "")


def _explain_options(rest: str) -> str:
    """Explain why the rest of a line is not an option. Values are left out, because a command may hold a secret."""
    name, equals, value = rest.partition("=")
    if rest.startswith("AAAA"):
        return "the type of the key is missing, or the line was wrapped; copy the whole line of the .pub file"
    if equals and value.startswith(tuple("\u201c\u201d\u201e\u2018'")):
        return f'the value of {quoted(name)} is in the wrong quotes; write OPTION="VALUE" with straight double quotes'
    return f'{quoted(name)} is not valid; write OPTION,OPTION="VALUE" without spaces between them, then the key'


def _check_option(name: str, has_value: bool) -> None:
    """Raise ValueError if an option is unknown, or has a missing or unexpected value."""
    if name not in _WITH_VALUE and name.removeprefix("no-") not in _FLAGS:
        raise ValueError(f"the option {quoted(name)} is not supported, and may be there to restrict the key; remove it")
    if has_value is not (name in _WITH_VALUE):
        raise ValueError(f'write {name}="VALUE"' if not has_value else f"the option {name} has no value; remove it")


def _parse_key(text: str, options: Mapping[str, Sequence[str]]) -> AuthorizedKey:
    kind, encoded, comment = [*text.split(maxsplit=2), "", "", ""][:3]
    if kind not in _TYPES:
        raise ValueError(f"{quoted(kind)} is not a supported type of key; must be one of {', '.join(_TYPES)}")
    try:
        blob = b64decode(encoded, validate=True)
        fields = _split(blob)
    except (binascii.Error, struct.error):
        blob = b""
        fields = [b""]
    if fields[0] != kind.encode():
        raise ValueError(f"the key after {kind} is damaged; copy the whole line of the .pub file")
    if kind == _RSA and int.from_bytes(fields[-1], "big").bit_length() < _MIN_RSA_BITS:
        raise ValueError(f"the RSA key is too short; must have at least {_MIN_RSA_BITS} bits")
    misplaced = _RESTRICTION.search(comment)
    if misplaced is not None:
        raise ValueError(f"the option {misplaced[1]} is after the key, where it has no effect; move it before the key")
    tenant = _parse_tenant(options.get("tenant", ()))
    listens = options.get("permitlisten", ())
    return AuthorizedKey(
        blob,
        comment.strip(),
        tenant=tenant,
        listens=tuple(map(_parse_listen, listens)) if listens or "connect" in options else None,
        connects=tuple(_parse_connect(each, tenant) for value in options.get("connect", ()) for each in _names(value)),
        clients=tuple(_parse_client(each) for value in options.get("from", ()) for each in value.split(",")),
        expires=min(map(_parse_time, options.get("expiry-time", ())), default=None),
        command=_parse_command(options.get("command", ())),
        ports=_last_of(options, "ports", "no-ports") == "ports",
        needs_touch=_last_of(options, "touch-required", "no-touch-required") != "no-touch-required",
    )


def _split(blob: bytes) -> list[bytes]:
    """Split an SSH public key blob into its length-prefixed fields (RFC 4251 section 5)."""
    fields: list[bytes] = []
    pos = 0
    while pos < len(blob) or not fields:
        (size,) = struct.unpack_from("!I", blob, pos)
        fields.append(struct.unpack_from(f"{size}s", blob, pos + 4)[0])
        pos += 4 + size
    return fields


def _parse_tenant(values: Sequence[str]) -> str:
    if len(values) > 1:
        raise ValueError("a key has only one tenant; write a line for each")
    return str(Kind.TENANT.parse(values[0])) if values else ""


def _names(value: str) -> list[str]:
    """Split the value of ``connect`` at its commas, except for a comma in the name of its only tenant."""
    if value.count("/") == 1 and "," in value.partition("/")[0]:
        return [value]
    return [each.strip() for each in value.split(",")] if "," in value else [value]


def _parse_connect(text: str, tenant: str) -> EndpointKey:
    """Parse the value of ``connect``: ``TENANT/ENDPOINT``, or an endpoint of the key's own tenant."""
    key = split_name(text)
    if not (key.endpoint and is_tenant(key.endpoint) and is_tenant(key.tenant)) or text.startswith("/"):
        raise ValueError(f'connect={quoted(text)} is not valid; write connect="acme/db", once for each endpoint')
    return EndpointKey(key.tenant or TenantId(tenant), key.endpoint)


def _parse_command(values: Sequence[str]) -> str:
    if not values:
        return ""
    if len(values) > 1 or not values[0].strip():
        raise ValueError('write one command that is not empty, such as command="http --allow 10.0.0.0/8"')
    try:
        parse_arguments(values[0])
    except ConfigError as error:
        raise ValueError(f"command: {error}") from None
    return values[0]


def _parse_listen(text: str) -> tuple[str, int]:
    """Parse the value of ``permitlisten``, which is ``ENDPOINT:PORT`` or ``PORT``."""
    found = _LISTEN.fullmatch(text)
    port = 0 if found is None or found[2] == "*" else int(found[2])
    if found is None or port > 65_535:
        raise ValueError(f'permitlisten={quoted(text)} is not valid; write permitlisten="shop-*:80"')
    return found[1] or "*", port


def _parse_client(text: str) -> str:
    """Parse one pattern of the ``from`` option: an address with wildcards, or a network."""
    pattern = text.strip()
    try:
        if "/" in pattern:
            ip_network(pattern.removeprefix("!"))
    except ValueError as error:
        raise ValueError(f"from: {error}") from None
    return pattern


def _parse_time(text: str) -> float:
    """Parse the value of ``expiry-time``, which is local time unless it ends in ``Z``."""
    digits = text.upper().removesuffix("Z").removesuffix("UTC")
    try:
        if not digits.isdigit():
            raise ValueError
        time = datetime.strptime(digits, _TIMES[len(digits)])
    except (KeyError, ValueError):
        raise ValueError(
            f'expiry-time={quoted(text)} is not valid; write expiry-time="YYYYMMDD" or "YYYYMMDDHHMMZ"'
        ) from None
    return (time if digits == text else time.replace(tzinfo=UTC)).timestamp()
