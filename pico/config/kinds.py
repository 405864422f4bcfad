"""Kinds of settings: what a value may be, and the function that reads it."""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Sequence
from ipaddress import ip_network
from typing import Annotated

from pico.base.names import MAX_NAME, PROTOCOLS, TENANT_RULE, is_tenant
from pico.config.addresses import (
    is_ip,
    parse_address,
    parse_local,
    parse_proxy,
    parse_public_url,
    parse_service,
    parse_service_of,
    protocol_in,
    without_secrets,
)
from pico.config.conditions import parse_method, parse_rule_path, parse_url_path
from pico.config.faults import did_you_mean
from pico.config.passwords import parse_password
from pico.config.targets import split_targets
from pico.config.text import (
    bare,
    in_curly_quotes,
    is_blank,
    is_text,
    looks_like_variable,
    parse_bandwidth,
    parse_duration,
    parse_size,
    quoted,
    token_in,
)

#: All clients, in access rules.
EVERYONE = "everyone"

#: All tenants, in the rules for staff. Within a list, it is the name of a tenant.
ALL = "all"

#: Anything larger is a typing error.
MAX_COUNT = 2**31 - 1

_COUNT = re.compile("(-?)([0-9]+)")
_PORT = re.compile("[0-9]{1,5}")
_FACTOR = re.compile(r"[0-9]{1,9}(\.[0-9]{0,9})?|\.[0-9]{1,9}")
_PUBLIC_KEY_HASH = re.compile("sha256//[A-Za-z0-9+/]{43}=")
_UPDATE_KEY = re.compile(r"(?:sk-)?(?:ssh-ed25519|ecdsa-sha2-nistp256)(?:@openssh\.com)? +AAAA[\w+/]{64,}=*(?: .*)?")
#: A comma separates two keys only before a key's type, because a key's comment may have commas.
_BETWEEN_KEYS = re.compile(r"\n|,(?=\s*(?:sk-|ssh-|ecdsa-))")
_HOURS = re.compile("([01]?[0-9]|2[0-3]):([0-5][0-9]) *- *([01]?[0-9]|2[0-3]|24(?=:00)):([0-5][0-9])")
_NAME = re.compile(r"[A-Za-z0-9._~-]*")
_MAX_NAME = 255
#: A URL may contain commas, too, but not in its host.
_NEXT_URL = re.compile(r",(?=\s*\w+://)")
_HOSTS = re.compile(r"\s*(?:\w+://)?[^/?#@]*(?=[/?#]|$)")
_HEADER_NAME = re.compile("[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_LDAP_ATTRIBUTE = re.compile(r"\s*[A-Za-z]+=[^@]*\Z")
_LDAP_GROUP = re.compile(r"\s*group:\s*[A-Za-z]+=")
_RATE = re.compile("([1-9][0-9]{0,8}) */ *([smh])")

#: Headers that belong to a connection or to Pico.
_FIXED_HEADERS = re.compile(
    "(?i)connection|content-length|host|keep-alive|proxy-.*|te|trailer|transfer-encoding|upgrade|x-pi[ck]o-.*"
)


def parse_word_list(text: str) -> tuple[str, ...]:
    """Split a comma-separated list into its items."""
    return tuple(word.strip() for word in text.split(",") if word.strip())


def parse_bool(text: str) -> bool:
    """Read ``true`` or ``false``, or YAML's synonyms ``yes``, ``no``, ``on`` and ``off``.

    :raises ValueError: for any other text.
    """
    lower = text.strip().lower()
    if lower not in ("true", "false", "yes", "no", "on", "off"):
        raise ValueError(f"{quoted(text)} is not a boolean; must be true or false")
    return lower in ("true", "yes", "on")


def parse_endpoint(name: str) -> str:
    """Validate an endpoint name, and strip surrounding spaces, which a header cannot carry.

    :raises ValueError: the name is not valid.
    """
    name = name.strip()
    check_quotes(name)
    if not name or not name.isprintable() or "/" in name:
        rule = f"must be 1 to {MAX_NAME} printable characters without a slash"
        raise ValueError(f"{quoted(name)} is not a valid endpoint name; {rule}")
    if len(name.encode("utf-8")) > MAX_NAME:
        raise ValueError(f"{quoted(name)} is not a valid endpoint name; must be at most {MAX_NAME} bytes in UTF-8")
    return name


def parse_full_name(name: str) -> str:
    """Validate ``ENDPOINT`` or ``TENANT/ENDPOINT``.

    :raises ValueError: the name is not valid.
    """
    tenant, slash, endpoint = name.partition("/")  # Not stripped, because " acme" is another tenant than "acme".
    if slash and not (tenant and is_tenant(tenant)):
        raise ValueError(f"{quoted(name)} is not TENANT/ENDPOINT, such as acme/db; a tenant is {TENANT_RULE}")
    return f"{tenant}/{parse_endpoint(endpoint)}" if slash else parse_endpoint(name)


def parse_port(text: str) -> str:
    """Read a port, or a range from the first to the last one.

    :raises ValueError: for any other text.
    """
    first, dash, last = (part.strip() for part in text.partition("-"))
    if not dash:
        last = first
    if not (_PORT.fullmatch(first) and _PORT.fullmatch(last) and 0 < int(first) <= int(last) < 65_536):
        raise ValueError(f"{quoted(text)} is not a port from 1 to 65535, or a range such as 20000-20099")
    if int(first) < int(last):
        return f"{int(first)}-{int(last)}"
    return str(int(first))


def check_quotes(text: str) -> None:
    """Raise :class:`ValueError` if a value is enclosed in curly quotes, which would become part of the value."""
    if in_curly_quotes(text):
        raise ValueError(f"{quoted(text)} is in curly quotes, which are part of the value; write {bare(text)}")


def _parse_count(text: str) -> int:
    number = _COUNT.fullmatch(text.strip())
    if number is None:
        raise ValueError(f"{quoted(text)} is not a whole number")
    if not number[1] and (len(number[2]) > 20 or int(number[2]) > MAX_COUNT):
        raise ValueError(f"{quoted(text)} is too large; must be at most {MAX_COUNT}")
    # No setting accepts negative numbers, so -1 stands for all of them.
    return -1 if number[1] else int(number[2])


def _parse_factor(text: str) -> float:
    if _FACTOR.fullmatch(text.strip()) is None:
        raise ValueError(f"{quoted(text)} is not a number such as 2 or 1.5")
    return float(text)


def _parse_bind_address(text: str) -> str:
    if _PORT.fullmatch(text):
        parse_address(f":{text}")  # which may be no port, either
        raise ValueError(f"{quoted(text)} has no port; did you mean :{text}?")
    parse_address(text)
    return text


def _parse_advertised(text: str) -> str:
    if not parse_address(text).port:
        raise ValueError(f"{quoted(text)} needs a port; write host:port, or leave it empty")
    return text


def _parse_key_set(text: str) -> str:
    """Parse the URL of a JSON Web Key Set. Its query string may contain a secret."""
    if text.startswith("file:///"):
        return text
    name = quoted(without_secrets(text))
    if not text.startswith(("https://", "http://")) or not text.isascii() or not text.isprintable() or " " in text:
        raise ValueError(f"{name} is not valid; write https://issuer/path or file:///path")
    parse_service(text.partition("?")[0])
    return text


def _parse_name(text: str) -> str:
    if not _NAME.fullmatch(text) or len(text) > _MAX_NAME:
        raise ValueError(f"{quoted(text)} must be at most {_MAX_NAME} letters, digits and . _ ~ -")
    return text


def _parse_header(text: str, name: str = "") -> str:
    """Validate a header value, so that it cannot inject another header.

    :param name: the text that replaces a secret value in the error message.
    """
    if not (text.isascii() and (not text or text.isprintable()) and text == text.strip()):
        raise ValueError(f"{name or quoted(text)} must be visible ASCII characters without surrounding spaces")
    return text


def _parse_token(text: str) -> str:
    text = token_in(text)
    if "\n" in text:
        raise ValueError("the value has several lines that do not form one token; keep only the token")
    if text.lower().startswith("bearer "):
        raise ValueError("the value must be the token alone, without Bearer")
    return _parse_header(text, "the value")


def _parse_tenant(text: str) -> str:
    if not text or not is_tenant(text):
        raise ValueError(f"{quoted(text)} is not a valid tenant; must be {TENANT_RULE}")
    if text != text.strip():
        raise ValueError(f"{quoted(text)} is not a valid tenant; remove the spaces around it")
    return text


def _parse_tenants(text: str) -> str | tuple[str, ...]:
    return ALL if text == ALL else tuple(map(_parse_tenant, parse_word_list(text)))


def _parse_public_key(text: str) -> str:
    if "PRIVATE KEY-----" in text:
        raise ValueError("this is a private key; use the public one, and keep this one off the node")
    # Programs that read variables from a file often leave its escape sequences alone.
    return bare(text).replace("\\n", "\n")


def _refuse_variable(secret: str) -> str:
    if looks_like_variable(secret):
        raise ValueError(
            "the secret looks like a variable that was not expanded; write ${NAME} in a configuration file and start "
            "with --config.expand-env, or set the secret itself"
        )
    return secret


def _parse_secret(text: str) -> str:
    if text and is_blank(text):
        raise ValueError("the secret has only spaces or quotes; set a key, or remove the setting")
    return _refuse_variable(text)


def _parse_secrets(text: str) -> tuple[str, ...]:
    if not is_text(text):
        raise ValueError("the secret must be text (openssl rand -hex 32 makes one)")
    # In a file, each secret may be on a line of its own.
    return tuple(map(_refuse_variable, _refuse_variable(text).replace(",", " ").split()))


def _parse_signing_secrets(text: str) -> tuple[str, ...]:
    """Parse webhook signing secrets, one per line."""
    found = tuple(filter(None, map(bare, text.splitlines())))
    if text and not found:
        raise ValueError("the secret has only spaces or quotes; set a key, or remove the setting")
    return tuple(map(_refuse_variable, found))


def _parse_urls(text: str) -> tuple[str, ...]:
    return tuple(url.strip() for part in _NEXT_URL.split(text) for url in _split_hosts(part))


def _split_hosts(text: str) -> list[str]:
    """Split a comma-separated list of URLs only at the commas between hosts, not at those in a path: ``a,b/path,x``
    becomes ``a`` and ``b/path,x``.
    """
    found = _HOSTS.match(text)
    end = found.end() if found else 0
    hosts = text[:end].split(",")
    return [*hosts[:-1], hosts[-1] + text[end:]]


def parse_hours(text: str) -> tuple[int, int]:
    """Read a part of the day such as ``22:00-04:30``, and return its start and its end in minutes after midnight.

    :raises ValueError: for any other text.
    """
    found = _HOURS.fullmatch(text.strip())
    start, end = (int(found[number]) * 60 + int(found[number + 1]) if found else 0 for number in (1, 3))
    if start == end:
        raise ValueError(f"{quoted(text)} is not a part of the day; write two different times, as in 22:00-04:30")
    if end - start == 24 * 60:
        raise ValueError(f"{quoted(text)} is the whole day, which is the default; leave the setting out")
    return start, end


def _parse_update_keys(text: str) -> tuple[str, ...]:
    return tuple(_parse_update_key(key) for each in _BETWEEN_KEYS.split(text) if (key := each.strip(", \t\r")))


def _parse_update_key(text: str) -> str:
    if not _UPDATE_KEY.fullmatch(text):
        # The text may be a private key.
        raise ValueError(
            'must be the line in the .pub file of an Ed25519 or hardware key, in quotes: "ssh-ed25519 AAAA..."'
        )
    if len(re.findall(r"AAAA[\w+/]{20,}", text)) > 1:
        raise ValueError(
            "has two keys on one line, so the second would be a comment; repeat the flag for each key, or write a "
            'list: ["ssh-ed25519 AAAA...", "ssh-ed25519 AAAA..."]'
        )
    return text


def _parse_public_key_hash(word: str) -> str:
    if not _PUBLIC_KEY_HASH.fullmatch(word):
        raise ValueError(
            f"{quoted(word)} is not the hash of a public key; must be sha256// and 44 characters in base64, as for curl"
        )
    return word


def _parse_network(word: str) -> str:
    """Read an address or a network. An IPv6 address may be in brackets, as it is with a port."""
    address, slash, bits = word.partition("/")
    if address.startswith("[") and address.endswith("]") and ":" in address:
        address = address[1:-1]
    try:
        ip_network(address + slash + bits, strict=False)
    except ValueError:
        raise ValueError(f"{quoted(word)} is not an IP address or a network such as 10.0.0.0/8") from None
    return address + slash + bits


def _parse_client(word: str) -> str:
    try:
        return word if word in ("private", "all") else _parse_network(word)
    except ValueError:
        raise ValueError(
            f"{quoted(word)} is not an address or a network such as 10.0.0.0/8; may also be private or all"
        ) from None


def _parse_visitors(text: str) -> tuple[str, ...]:
    """Parse who may visit an endpoint: ``everyone``, or a list of IP addresses and networks."""
    words = parse_word_list(text)
    if EVERYONE in words:
        if len(words) > 1:
            raise ValueError(f"{EVERYONE} includes all others; remove it, or the addresses beside it")
        return words
    try:
        return tuple(map(_parse_network, words))
    except ValueError as error:
        raise ValueError(f"{error}; may also be {EVERYONE}") from None


def _parse_accounts(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list of accounts, in which a group may be a distinguished name of LDAP."""
    words: list[str] = []
    for word in text.split(","):
        is_in_name = bool(words) and _LDAP_GROUP.match(words[-1]) is not None
        if is_in_name and (_LDAP_ATTRIBUTE.match(word) or words[-1].endswith("\\")):
            words[-1] += f",{word}"
        else:
            words.append(word)
    return tuple(_parse_account(word.strip()) for word in words if word.strip())


def _parse_account(word: str) -> str:
    """Parse an email address, ``*@DOMAIN`` or ``group:NAME``."""
    name, at, domain = word.removeprefix("*").partition("@")
    group = word.removeprefix("group:")
    if group != word and group:
        return f"group:{group.lstrip()}"
    if not at or bool(name) is word.startswith("*") or not domain.strip(".") or set(domain) & set("@*"):
        raise ValueError(f"{quoted(word)} is not an account such as ada@example.com, *@example.org or group:NAME")
    return word


def _parse_check(text: str) -> str:
    """Parse the URL of a forward authentication service. Its query string may contain a secret."""
    if not text.startswith(("https://", "http://")) or not text.isascii() or not text.isprintable() or " " in text:
        raise ValueError(f"{quoted(without_secrets(text))} is not a URL such as http://localhost:9091/api/authz")
    parse_service(text.partition("?")[0])
    return text


def _parse_checked_path(text: str) -> str:
    if re.fullmatch(r"/[\x21-\x7e]*", text) is None:
        raise ValueError(f"{quoted(text)} must be a path without spaces, such as /ready")
    return text


def _parse_status(word: str) -> str:
    found = re.fullmatch("([2-5][0-9]{2})(?:-([2-5][0-9]{2}))?", word)
    if found is None or found[1] > (found[2] or found[1]):
        raise ValueError(f"{quoted(word)} is not a status code from 200 to 599, or a range such as 200-299")
    return word


def _parse_header_name(word: str) -> str:
    name = word.strip()
    if not _HEADER_NAME.fullmatch(name):
        raise ValueError(f"{quoted(name)} is not the name of a header, such as X-Robots-Tag")
    if _FIXED_HEADERS.fullmatch(name):
        raise ValueError(f"{name} cannot be changed{'; use host_header' if name.lower() == 'host' else ''}")
    return name


def _parse_header_line(text: str) -> tuple[str, ...]:
    """Read one header. Its value may contain commas, so only a file can set several."""
    name, colon, value = text.partition(":")
    if not colon:
        raise ValueError(f"{quoted(text)} is not a header; write NAME: VALUE")
    return (f"{_parse_header_name(name)}: {_parse_header(value.strip())}",)


def _is_scheme_of_pages(scheme: str) -> bool:
    """Return whether pages can have a URL scheme. Apps and browser extensions choose their own schemes."""
    is_mistake = scheme in ("ws", "wss", "ftp", "file") or re.fullmatch("h+t*p*s*", scheme) is not None
    return scheme in ("http", "https") or (re.fullmatch("[a-z][a-z0-9+.-]*", scheme) is not None and not is_mistake)


def _parse_origin(word: str) -> str:
    """Validate a CORS origin such as ``https://app.example.com`` or ``tauri://localhost``, or ``*`` for all."""
    scheme, _, authority = word.partition("://")
    if word != "*":
        try:
            address = parse_address(authority if ":" in authority else f"{authority}:1")
        except ValueError:
            address = None
        if not _is_scheme_of_pages(scheme) or address is None or not address.host or "/" in authority:
            raise ValueError(f"{quoted(word)} is not an origin such as https://app.example.com, or *")
    return word.lower()


def _parse_target(text: str) -> str:
    """Read where a redirect leads to: a path, or a URL."""
    path = text.removesuffix("/*")
    if not text.isascii() or not text.isprintable() or " " in text or "*" in path:
        raise ValueError(f"{quoted(text)} must be visible ASCII, with a star only at its end")
    if text.startswith("//") or not text.startswith(("/", "https://", "http://")):
        raise ValueError(f"{quoted(text)} is not a path such as /new, or a URL")
    return text


def parse_rate(text: str) -> tuple[int, int]:
    """Parse a rate such as ``100/m``.

    :return: the number of requests, and the period in seconds.
    :raises ValueError: for any other text.
    """
    found = _RATE.fullmatch(text.strip())
    if found is None:
        raise ValueError(f"{quoted(text)} is not a rate such as 10/s, 100/m or 1000/h")
    return int(found[1]), {"s": 1, "m": 60, "h": 3600}[found[2]]


def _parse_domain(word: str) -> str:
    """Validate and normalize a rule that routes hostnames to endpoints: ``HOST=ENDPOINT``, or ``*.DOMAIN`` or ``*``
    with an optional ``=ENDPOINT``.
    """
    pattern, equals, endpoint = (part.strip() for part in word.partition("="))
    host = pattern.removeprefix("*.").removesuffix(".")
    if equals:
        parse_endpoint(endpoint)
    elif host == pattern.removesuffix(".") != "*":
        raise ValueError(f"{quoted(word)} needs an endpoint; write {host}=ENDPOINT, or *.{host} for all names below it")
    if pattern != "*":
        below = pattern.startswith("*.")
        try:
            host = parse_address(f"{host}:1").host.lower()
        except ValueError:
            host = ""
        if not host or is_ip(host) or not (below or "." in host):
            raise ValueError(f"{quoted(pattern)} is not a domain; write app.example.com or *.example.com")
        pattern = f"*.{host}" if below else host
    return f"{pattern}={endpoint}" if equals else pattern


def _parse_own_domain(text: str) -> str:
    text = text.strip()
    if is_ip(text) and ":" not in text:
        raise ValueError(
            f"{quoted(text)} is an IP address, but endpoints need hostnames; use your own domain, or a name from a "
            f"wildcard DNS service, such as {text.replace('.', '-')}.sslip.io"
        )
    try:
        return _parse_domain(f"*.{text}").removeprefix("*.")
    except ValueError:
        raise ValueError(f"{quoted(text)} is not a domain; write it like example.com") from None


def _parse_seed(word: str) -> str:
    """Parse the address of a node through which to join a cluster: a host with an optional port. An IPv6 address with a
    port must be in brackets.
    """
    inner = word[1:-1] if word.startswith("[") and word.endswith("]") else word
    if inner.count(":") > 1 and is_ip(inner):
        return word
    address = parse_address(word if ":" in word else f"{word}:1")
    if not address.host or not address.port:
        raise ValueError(f"{quoted(word)} needs a host and a valid port; write host, host:port, or [::1]:8003")
    return str(address) if ":" in word else address.host


def _parse_seeds(text: str) -> tuple[str, ...]:
    if "," not in text and len(text.split()) > 1:
        raise ValueError(f"{quoted(text)}: separate hosts by commas, as in {','.join(text.split())}")
    return tuple(map(_parse_seed, parse_word_list(text)))


def _as_written(check: Callable[[str], object]) -> Callable[[str], str]:
    """Return a parser that validates its text with ``check``, which raises if the text is invalid, and returns the text
    unchanged.
    """

    def parse(text: str) -> str:
        check(text)
        return text

    return parse


def _parse_inspector(text: str) -> str:
    """Parse the listen address of the inspector. A bare port means localhost."""
    return text if text in ("", "none") else str(parse_local(text))


def _optional(parse: Callable[[str], str]) -> Callable[[str], str]:
    """Wrap a parser so that it also accepts an empty string."""
    return lambda text: parse(text) if text else text


def _each(parse: Callable[[str], str]) -> Callable[[str], tuple[str, ...]]:
    """Return a parser that applies ``parse`` to each item of a comma-separated list."""
    return lambda text: tuple(map(parse, parse_word_list(text)))


def _parse_file(text: str) -> str:
    if any(char < " " for char in text):
        # In a YAML file, "C:\\new" contains a line break.
        raise ValueError(f"{quoted(text)} is no path; write one with \\ without quotes")
    return text


def _one_of(*choices: str, **synonyms: str) -> tuple[str, Callable[[str], str], Sequence[str]]:
    """For a setting that must be one of ``choices``, return a description such as ``a, b or c``, a case-insensitive
    parser, and the choices.

    :param synonyms: other words that are accepted, each with the choice that it means.
    """
    description = f"{', '.join(choices[:-1])} or {choices[-1]}"

    def parse(text: str) -> str:
        choice = text.strip().lower()
        choice = synonyms.get(choice, choice)
        if choice not in choices:
            raise ValueError(f"{quoted(text)} is not valid; must be {description}{did_you_mean(text, choices)}")
        return choice

    return description, parse, choices


class Kind(enum.Enum):
    """The syntax of a value.

    :ivar text: describes it in the reference.
    :ivar parse: reads a value. It raises :class:`ValueError` with what is allowed, and never shows a secret.
    :ivar choices: all values, if there are only a few.
    """

    TEXT = "text", str
    NAME = "name", _parse_name
    HEADER = "visible ASCII", _parse_header
    SECRET = "secret", _parse_secret
    PASSWORD = "secret, or its Argon2id hash", parse_password
    SECRETS = "list of secrets", _parse_secrets
    SIGNING_SECRETS = "secrets", _parse_signing_secrets
    TOKEN = "secret, visible ASCII", _parse_token
    PUBLIC_KEY = "PEM text", _parse_public_key
    KEY_SET = "https:// or file:// URL", _optional(_parse_key_set)
    PATH = "file", _parse_file
    PATHS = "list of files", parse_word_list
    DIRECTORY = "directory", str
    BOOL = "boolean", parse_bool
    COUNT = "number", _parse_count
    FACTOR = "decimal", _parse_factor
    DURATION = "duration", parse_duration
    SIZE = "size", parse_size
    BANDWIDTH = "size", parse_bandwidth
    ADDRESS = "address", _parse_bind_address
    ADVERTISE = "host:port", _optional(_parse_advertised)
    HOST = "host or host:port", _optional(_parse_seed)
    PROXY = "URL, kept secret", _optional(_as_written(parse_proxy))
    URLS = "one or more URLs", _parse_urls
    SERVICE = (
        "port, host:port, URL, folder or unix:PATH",
        _as_written(lambda text: parse_service_of(protocol_in(text), text)),
    )
    ENDPOINT = "endpoint name", parse_endpoint
    FULL_NAME = "ENDPOINT or TENANT/ENDPOINT", parse_full_name
    PROTOCOL = _one_of("http", *PROTOCOLS)
    LEVEL = _one_of("debug", "info", "warn", "error", warning="warn")
    FORMAT = _one_of("text", "json")
    SHARING = _one_of("auto", "always", "never")
    CHALLENGE = _one_of("auto", "http-01", "tls-alpn-01", "dns-01", "dns-persist-01")
    WORDS = "list", parse_word_list
    PUBLIC_KEY_HASHES = "list of sha256//…", _each(_parse_public_key_hash)
    UPDATE_KEYS = "list of public SSH keys", _parse_update_keys
    HOURS = "hours such as 22:00-04:30", _optional(_as_written(parse_hours))
    NETWORKS = "addresses, networks", _each(_parse_network)
    TARGETS = "hosts, addresses, networks, with or without ports", split_targets
    DOMAIN = "domain", _optional(_parse_own_domain)
    OWN_DOMAINS = "domains", _each(_parse_own_domain)
    DOMAINS = "*.DOMAIN, HOST=ENDPOINT", _each(_parse_domain)
    PUBLIC_URL = "URL such as https://*.example.com", _optional(_as_written(parse_public_url))
    SEEDS = "hosts, with or without ports", _parse_seeds
    TENANT = "name without a slash", _parse_tenant
    TENANTS = "all, or a list of tenants", _parse_tenants
    PORT = "port, or range such as 20000-20099", parse_port
    LOCAL = "port, or host:port", _as_written(parse_local)
    INSPECTOR = "port, host:port or none", _parse_inspector
    CLIENTS = "addresses, networks, private or all", _each(_parse_client)
    VISITORS = "everyone, or addresses, networks", _parse_visitors
    ACCOUNTS = "email addresses, *@DOMAIN, group:NAME", _parse_accounts
    CHECK = "URL", _optional(_parse_check)
    WEBHOOK = _one_of("github", "shopify", "slack", "standard", "stripe", "twilio")
    URL_PATHS = "paths; /static/* for all below", _each(parse_rule_path)
    URL_PATH = "path; /static/* for all below", parse_url_path
    ROUTE_PATH = "path; /api/* for all below", parse_rule_path
    METHODS = "HTTP methods", _each(parse_method)
    CHECKED_PATH = "path", _optional(_parse_checked_path)
    STATUSES = "status codes, ranges such as 200-299", _each(_parse_status)
    TARGET = "path or URL", _parse_target
    HEADERS = "list of NAME: VALUE", _parse_header_line
    HEADER_NAMES = "headers", _each(_parse_header_name)
    ORIGINS = "origins such as https://app.example.com, or *", _each(_parse_origin)
    RATE = "number/s, /m or /h", _optional(_as_written(parse_rate))
    COUNTED = _one_of("address", "endpoint")
    COMPRESSION = _one_of("auto", "all", "off")
    # Lists of sections, of which each setting says how to read the short form.
    LISTENERS = "listeners", parse_word_list
    SECTIONS = "sections", parse_word_list
    CLIENT_PORTS = "PORT/ENDPOINT, ranges, sections", parse_word_list
    FORWARDS = "ADDR/ENDPOINT, sections", parse_word_list

    def __init__(self, text: str, parse: Callable[[str], object], choices: Sequence[str] = ()) -> None:
        self.text = text
        self.parse = parse
        self.choices = choices

    @property
    def secret(self) -> bool:
        """Whether values must never be shown."""
        return self in (Kind.SECRET, Kind.PASSWORD, Kind.SECRETS, Kind.SIGNING_SECRETS, Kind.TOKEN, Kind.PROXY)

    @property
    def in_file(self) -> bool:
        """Whether a value can also be read from a file that another setting names."""
        return self.secret or self is Kind.PUBLIC_KEY

    @property
    def protects(self) -> bool:
        """Whether the value is a credential, so that an empty value would disable authentication."""
        return self in (Kind.SECRET, Kind.PASSWORD, Kind.PUBLIC_KEY, Kind.KEY_SET, Kind.SECRETS, Kind.SIGNING_SECRETS)

    @property
    def several(self) -> bool:
        """Whether a value is a list of words."""
        lists = (Kind.WORDS, Kind.PATHS, Kind.NETWORKS, Kind.DOMAINS, Kind.SEEDS, Kind.SECRETS, Kind.URLS)
        others = (Kind.PUBLIC_KEY_HASHES, Kind.CLIENTS, Kind.VISITORS, Kind.ACCOUNTS, Kind.URL_PATHS, Kind.TARGETS)
        more = (Kind.HEADERS, Kind.HEADER_NAMES, Kind.ORIGINS, Kind.SIGNING_SECRETS, Kind.METHODS, Kind.STATUSES)
        return self in lists or self in others or self in more or self in (Kind.UPDATE_KEYS, Kind.OWN_DOMAINS)


#: Types of the most common kinds. ``Annotated[Duration, "What it is for."]`` describes a setting.
Bool = Annotated[bool, Kind.BOOL]
Count = Annotated[int, Kind.COUNT]
Duration = Annotated[float, Kind.DURATION]
Endpoint = Annotated[str, Kind.ENDPOINT]
Factor = Annotated[float, Kind.FACTOR]
File = Annotated[str, Kind.PATH]
Header = Annotated[str, Kind.HEADER]
ListenAddress = Annotated[str, Kind.ADDRESS]
Name = Annotated[str, Kind.NAME]
Networks = Annotated[tuple[str, ...], Kind.NETWORKS]
OwnAddress = Annotated[str, Kind.ADVERTISE]
Size = Annotated[int, Kind.SIZE]
Text = Annotated[str, Kind.TEXT]
Token = Annotated[str, Kind.TOKEN]
URLs = Annotated[tuple[str, ...], Kind.URLS]
Words = Annotated[tuple[str, ...], Kind.WORDS]
