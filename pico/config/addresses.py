"""Addresses to listen on, addresses of services, and URLs of a node's ports."""

from __future__ import annotations

import ntpath
import posixpath
import re
from collections.abc import Callable
from ipaddress import IPv6Address, ip_address
from pathlib import PurePath, PureWindowsPath
from urllib.parse import unquote, urlsplit

import attrs

from pico.base.names import PROTOCOLS, UDP
from pico.base.secret_patterns import MASK
from pico.config.text import quoted, typed
from pico.errors import ConfigError

#: Up to the last @, because a password that is not percent-encoded may contain any character.
_USER = re.compile(r"^([a-z][a-z0-9+.-]*:/*)?.*@", re.IGNORECASE | re.DOTALL)
_QUERY = re.compile(r"\?.*", re.DOTALL)


def without_secrets(url: str) -> str:
    """Hide user, password and query of a URL, even if it is malformed."""
    return _QUERY.sub(f"?{MASK}", _USER.sub(rf"\g<1>{MASK}@", url))


_HOST = re.compile(r"[A-Za-z0-9_](?:[A-Za-z0-9._-]*[A-Za-z0-9_])?\.?")
_NUMBERS = re.compile(r"[0-9.]+")


#: Host and port of an address without a scheme.
_BARE = re.compile(r"(\[[^\]]*\]|[^:/?#]+)(:[^/?#]+)?(?=[/?#]|$)")

#: Domain suffixes for which public CAs issue no certificates: RFC 6761, RFC 6762, RFC 8375, ICANN's .internal, and the
#: suffixes of home networks and Kubernetes.
_PRIVATE = ("localhost", "local", "internal", "home.arpa", "lan", "test", "svc")


#: A scheme without its colon or one of its slashes.
_MISSPELLED = re.compile(r"(https?|wss?)(?://|:/?)(?![/0-9])", re.IGNORECASE)


def _check_scheme(text: str) -> None:
    """Refuse a URL whose scheme is misspelled. Otherwise ``http//node`` would be the host ``http``."""
    found = None if "://" in text else _MISSPELLED.match(text)
    if found:
        url = without_secrets(f"{found[1]}://{text[found.end() :]}")
        raise ValueError(f"the scheme is misspelled; did you mean {url}?")


def complete_url(text: str, port: int) -> str:
    """Add the scheme and port that the address of a node may omit.

    A public name such as ``pico.example.com`` means HTTPS, because tokens are sent to it. IP addresses, single-label
    names and names in private networks mean HTTP.

    :param port: the default port for plain HTTP.
    :return: the URL, or the unchanged text if it is already a URL or is not an address.
    :raises ValueError: the scheme is misspelled.
    """
    _check_scheme(text)
    found = None if "://" in text else _BARE.match(text)
    if found is None or found[1].isdecimal():
        return text
    name = found[1].lower().removesuffix(".")
    if "." in name and not is_ip(name) and not name.endswith(tuple(f".{end}" for end in _PRIVATE)):
        return f"https://{text}"
    if found[2]:
        return f"http://{text}"
    return f"http://{found[1]}:{port}{text[found.end() :]}"


@attrs.frozen
class Address:
    """A host and a port.

    :ivar host: empty for all interfaces.
    """

    host: str
    port: int

    @property
    def is_everywhere(self) -> bool:
        """Whether a port with this address listens on all interfaces."""
        return self.host in ("", "0.0.0.0", "::")

    @property
    def local_host(self) -> str:
        """The host at which programs on this machine reach a port with this address."""
        return "localhost" if self.is_everywhere else self.host

    def __str__(self) -> str:
        if ":" in self.host:
            return f"[{self.host}]:{self.port}"
        return f"{self.host}:{self.port}"


def parse_address(text: str) -> Address:
    """Read an address such as ``:8000``, ``host:8000`` or ``[::1]:8000``.

    :raises ValueError: for any other text.
    """
    text = text.strip()
    host, colon, port = text.rpartition(":")
    name = quoted(text)
    if not colon or port.endswith("]"):
        raise ValueError(f"{name} has no port; write host:port, or :port for all interfaces")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if ":" not in host or not is_ip(host):
            raise ValueError(f"{name}: {quoted(host)} is not an IPv6 address")
    elif is_ip(text):
        raise ValueError(f"{name}: put an IPv6 address in brackets and add a port, as in [{text}]:8000")
    elif ":" in host:
        raise ValueError(f"{name}: put an IPv6 address in brackets, as in [{host}]:{port}")
    else:
        host = _host_name(host, name)
    return Address(host, _port(port, name))


def parse_setting(setting: str, value: str) -> Address:
    """Parse the address in a setting.

    :raises ConfigError: it is not valid.
    """
    try:
        return parse_address(value)
    except ValueError as error:
        raise ConfigError(f"{setting}: {error}") from None


def parse_local(text: str) -> Address:
    """Parse a local listen address: a port on localhost, or host:port to let other machines connect.

    :raises ValueError: for any other text.
    """
    text = text.strip()
    if text.startswith(":"):
        raise ValueError(f"{quoted(text)}: write {text[1:]}, or 0.0.0.0{text} to let others connect")
    return parse_address(f"localhost:{text}" if text.isdecimal() else text)


@attrs.frozen
class ServiceAddress:
    """The address of a service.

    :ivar path: prefix for request paths; empty, or with a leading and without a trailing slash.
    :ivar socket: the path of the Unix socket on which the service listens. Then host and port only form a Host header.
    :ivar folder: the path of a directory that the agent serves itself.
    """

    scheme: str
    host: str
    port: int
    path: str = ""
    socket: str = ""
    folder: str = ""

    @property
    def is_on_network(self) -> bool:
        """Whether the service is reached at its host and port."""
        return not (self.socket or self.folder)

    @property
    def protocol(self) -> str:
        """What the service speaks: ``http``, or one of :data:`pico.base.names.PROTOCOLS`."""
        return "http" if self.scheme in _DEFAULT_PORTS else self.scheme

    @property
    def authority(self) -> str:
        """Host and port for a Host header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == _DEFAULT_PORTS.get(self.scheme) else f"{host}:{self.port}"

    def __str__(self) -> str:
        if self.socket:
            return _UNIX + self.socket
        return self.folder or f"{self.scheme}://{self.authority}{self.path}"


_DEFAULT_PORTS = {"http": 80, "https": 443}

_UNIX = "unix:"

#: The start of a folder's path. A bare name is not a folder, because it could be a host whose port was forgotten.
_FOLDER = re.compile(r"(?:\.\.?|~)(?:[/\\]|\Z)|/(?!/)|[A-Za-z]:(?:\\|/(?!/))|file:///")


#: The functions of ``os.path`` that need no disk.
_IS_WINDOWS = isinstance(PurePath(), PureWindowsPath)
dirname: Callable[[str], str] = ntpath.dirname if _IS_WINDOWS else posixpath.dirname
join: Callable[[str, str], str] = ntpath.join if _IS_WINDOWS else posixpath.join


def is_folder(text: str) -> bool:
    """Return whether the address of a service names a directory, as ``./site`` and ``/srv/site`` do."""
    return _FOLDER.match(text.strip()) is not None


def is_socket(text: str) -> bool:
    """Return whether the address of a service names a Unix socket. ``unix:8080`` is a port of the host ``unix``."""
    return re.match(r"unix:(?![0-9]+\Z)", text.strip()) is not None


def locate_service(text: str, directory: str) -> str:
    """Resolve a relative folder (``./site``) or Unix socket (``unix:app.sock``) in a service address against
    ``directory``. Any other address is returned unchanged.
    """
    text = text.strip()
    if directory and is_socket(text):
        return _UNIX + join(directory, text.removeprefix(_UNIX).removeprefix("./"))
    if directory and is_folder(text) and text.startswith("."):
        return join(directory if is_folder(directory) else f"./{directory}", text.removeprefix("./"))
    return text


def _parse_file_service(protocol: str, text: str) -> ServiceAddress:
    """Read the address of a folder or a Unix socket."""
    if not text.isprintable():
        raise ValueError(f"{quoted(text)} contains a control character; write a path with \\ without quotes")
    if is_socket(text):
        path = re.sub("^//(?=/)", "", text.removeprefix(_UNIX))
        if protocol == UDP:
            raise ValueError(f"{quoted(text)} must be a port or host:port, because it speaks udp")
        if not path or path.endswith("/"):
            raise ValueError(f"{quoted(text)} names no socket; write its path, such as unix:/run/app.sock")
        return ServiceAddress(protocol, "localhost", 80, socket=path)
    if protocol != "http":
        raise ValueError(f"{quoted(text)} is a folder, which needs HTTP; for a {protocol} socket, write unix:PATH")
    path = re.sub("^/(?=[A-Za-z]:/)", "", unquote(text.removeprefix("file://"))) if text.startswith("file:") else text
    if not path.strip("/") or "\0" in path:
        raise ValueError(f"{quoted(text)} is not a folder that can be served; name one such as ./site")
    return ServiceAddress("http", "localhost", 80, folder=path)


def protocol_in(text: str) -> str:
    """Return the protocol that the address of a service names, as in ``tcp://localhost:5432``; otherwise ``http``."""
    scheme, found, _ = text.strip().partition("://")
    return scheme if found and scheme in PROTOCOLS else "http"


def parse_service_of(protocol: str, text: str) -> ServiceAddress:
    """Read the address of a service that speaks ``protocol``: a folder, ``unix:PATH``, or a network address as for
    :func:`parse_service`. Since this accepts local paths, the text must come from the owner of the machine.

    :return: an address with the protocol as its scheme, unless that is HTTP.
    :raises ValueError: for any other text, or a URL although the protocol is not HTTP.
    """
    if is_folder(text) or is_socket(text):
        return _parse_file_service(protocol, text.strip())
    if protocol == "http":
        if re.fullmatch(r"(?:[^/]*:)?[0-9]+/", text.strip()):
            text = text.strip().removesuffix("/")  # as at the end of a URL
        if re.fullmatch(r"(?![0-9]+\Z)[\w.][\w./\\ -]*", text.strip()):
            raise ValueError(
                f"{quoted(text.strip())} has no port; write host:port, such as localhost:4000, or ./{text.strip()} if "
                "it is a folder"
            )
        return parse_service(text)
    text = text.strip().removeprefix(f"{protocol}://")
    if "://" in text:
        raise ValueError(f"{quoted(without_secrets(text))} must be a port or host:port, because it speaks {protocol}")
    address = parse_service(text)
    return ServiceAddress(protocol, address.host, address.port)


def parse_service(text: str) -> ServiceAddress:
    """Read ``4000``, ``localhost:4000``, ``[::1]:4000``, ``http://host:4000/path`` or ``https://host``.

    :raises ValueError: for any other text; user, password and query are not in the message.
    """
    text = text.strip()
    if "@" in (text.partition("://")[2] or text).partition("/")[0]:
        # Checked first, because the other messages quote the text.
        raise ValueError("the address of a service must not contain a user or password")
    if text.isdecimal():
        return ServiceAddress("http", "localhost", _port(text, quoted(text), lowest=1))
    _check_scheme(text)
    if "://" not in text:
        if ":" not in text or text.endswith("]"):
            name = quoted(without_secrets(text))
            raise ValueError(f"{name} has no port; write host:port, such as localhost:4000")
        address = parse_address(without_secrets(text))
        if not address.port:
            raise ValueError(f"{quoted(text)}: the port must be a number from 1 to 65535")
        return ServiceAddress("http", address.host or "localhost", address.port)
    name = quoted(without_secrets(text))
    try:
        url = urlsplit(text)
        port = url.port
        host = url.hostname
    except ValueError:
        # Python's message may quote a part of the password.
        raise ValueError(f"{name} is not a URL") from None
    if url.scheme not in _DEFAULT_PORTS:
        raise ValueError(f"{name} must be a port, host:port, or an http or https URL")
    if not host:
        raise ValueError(f"{name} has no host")
    if ":" not in host:  # an IPv6 address, checked by urlsplit
        host = _host_name(host, name)
    if url.query or url.fragment:
        raise ValueError(f"{name}: only scheme, host, port and path are allowed")
    if re.fullmatch(r"[\x21-\x7e]*", url.path) is None:
        raise ValueError(f"{name}: special characters in the path must be percent-encoded")
    if port == 0:
        raise ValueError(f"{name}: the port must be a number from 1 to 65535")
    return ServiceAddress(
        url.scheme,
        host,
        port if port is not None else _DEFAULT_PORTS[url.scheme],
        url.path.rstrip("/"),
    )


def parse_public_url(text: str) -> ServiceAddress:
    """Read the URL of all endpoints, such as ``https://*.example.com``.

    :return: the address without ``*.``.
    :raises ValueError: for any other text.
    """
    scheme, star, domain = text.strip().partition("://*.")
    address = parse_service(f"{scheme}://{domain}") if star else None
    if address is None or address.path or is_ip(address.host):
        raise ValueError(
            f"{quoted(without_secrets(text))} must be like https://*.example.com; * is the endpoint's name"
        )
    return address


def parse_proxy(text: str) -> tuple[ServiceAddress, str]:
    """Parse the URL of an HTTP proxy, such as ``http://user:password@proxy:3128``. The scheme is optional.

    :return: the address, and the undecoded ``user:password`` part.
    :raises ValueError: for any other text. The message never quotes the URL, because any part may be secret.
    """
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        user, _, host = url.netloc.rpartition("@")
        return parse_service(f"{url.scheme}://{host}"), user
    except ValueError:
        raise ValueError("the URL of the proxy is invalid; write http://user:password@host:port") from None


def encode_host(host: str) -> str:
    """Return the IDNA encoding of a hostname.

    :raises UnicodeError: the name is not a valid domain name.
    """
    if typed(host) != host:  # Python's codec accepts typographic dashes
        raise UnicodeError(f"did you mean {typed(host)}?")
    return host.encode("idna").decode("ascii")


def _host_name(host: str, whole: str) -> str:
    """Validate a hostname or IPv4 address, and return it in ASCII (IDNA). An empty host is valid.

    :param whole: the text with which the message of the :class:`ValueError` for an invalid host begins.
    """
    try:
        name = encode_host(host)
    except UnicodeError:
        raise ValueError(f"{whole}: {quoted(host)} is not a hostname") from None
    if name and (_HOST.fullmatch(name) is None or (_NUMBERS.fullmatch(name) and not is_ip(name))):
        raise ValueError(f"{whole}: {quoted(host)} is not a hostname")
    return name


def is_ip(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_local(host: str) -> bool:
    """Return whether a host is ``localhost`` or a loopback address."""
    if not is_ip(host):
        return host == "localhost"
    address = ip_address(host)
    # A port on [::] accepts IPv4, too.
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def is_own_name(host: str) -> bool:
    """Return whether a host is ``localhost``, a name below ``.localhost`` or a loopback address. Browsers treat such
    hosts as secure without TLS.
    """
    return is_local(host) or host.endswith(".localhost")


def _port(text: str, whole: str, lowest: int = 0) -> int:
    if re.fullmatch("[0-9]{1,5}", text) is None or not lowest <= int(text) <= 65535:
        raise ValueError(f"{whole}: the port must be a number from {lowest} to 65535")
    return int(text)


_NODE_PORTS = {**_DEFAULT_PORTS, "ws": 80, "wss": 443}

#: The usual ports for agents and clients.
UPSTREAM_PORT = 8001
PROXY_PORT = 8000

_PORT_NAMES = {UPSTREAM_PORT: "upstream port", PROXY_PORT: "proxy port"}

#: Characters of a request target that need no percent-encoding.
_TARGET = re.compile(r"[!$%&'()*+,\-./0-9:;=?@A-Z_a-z~\[\]]*")
_NAME = re.compile(r"[0-9A-Za-z._~-]+")


@attrs.frozen
class NodeURL:
    """The URL of a node's upstream port.

    :ivar secure: whether to use TLS.
    :ivar path: a prefix for the tunnel's path, without a slash at its end.
    :ivar query: the query string, which is meant for a proxy in front of the node. It may hold a secret.
    """

    secure: bool
    host: str
    port: int
    path: str = ""
    query: str = attrs.field(default="", repr=False)

    @property
    def authority(self) -> bytes:
        """The value of the Host header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        default = 443 if self.secure else 80
        return (host if self.port == default else f"{host}:{self.port}").encode("ascii")

    @property
    def text(self) -> str:
        """The URL without its query, for messages."""
        scheme = "https" if self.secure else "http"
        return f"{scheme}://{self.authority.decode('ascii')}{self.path}"

    @property
    def is_private(self) -> bool:
        """Whether traffic to the node is safe from eavesdropping, because it uses TLS or loopback."""
        return self.secure or is_local(self.host)

    @property
    def advice_if_refused(self) -> str:
        """The advice to show if the node refuses the connection. A node without authentication listens only on
        loopback.
        """
        if is_local(self.host):
            return "start a node there, or correct connect.url"
        if self.port not in _PORT_NAMES:
            return "check the address, and that a node runs there"
        port = "proxy" if self.port == PROXY_PORT else "upstream"
        return f"start a node there; one without {port}.auth or {port}.bind_addr accepts only its own machine"

    def target(self, path: str) -> bytes:
        """The request target for a path of the node."""
        query = f"?{self.query}" if self.query else ""
        return (self.path + path + query).encode("ascii")


def parse_node_url(text: str, usual_port: int = UPSTREAM_PORT) -> NodeURL:
    """Parse an ``http``, ``https``, ``ws`` or ``wss`` URL, possibly with a path and a query. Without a scheme, see
    :func:`~pico.config.addresses.complete_url`.

    :param usual_port: :data:`UPSTREAM_PORT` or :data:`PROXY_PORT`.
    :raises ConfigError: if it is invalid. The message has no user, password or query.
    """
    shown = repr(without_secrets(text))
    try:
        url = urlsplit(complete_url(text, usual_port))
        port = url.port
        host = _host(url.hostname or "")
    except ValueError as error:
        # Python's message may quote a part of a password.
        reason = "" if "@" in text else f": {error}"
        raise ConfigError(f"{shown} is not a URL{reason}") from None
    if url.scheme not in _NODE_PORTS or not host or port == 0:
        raise ConfigError(
            f"{shown}: write the address of a node's {_PORT_NAMES[usual_port]}, such as localhost:{usual_port} or "
            "https://pico.example.com"
        )
    if url.username is not None or url.password is not None:
        raise ConfigError("the node's URL must not hold user and password; use a token")
    # urlsplit drops line ends and tabs.
    if url.fragment or not text.isprintable() or not _TARGET.fullmatch(url.path + url.query):
        raise ConfigError(f"{shown}: must not contain fragments, spaces or characters that need encoding")
    return NodeURL(
        url.scheme in ("https", "wss"),
        host,
        port if port is not None else _NODE_PORTS[url.scheme],
        url.path.rstrip("/"),
        url.query,
    )


def _host(text: str) -> str:
    """Normalise a hostname or address; return an empty string if it is invalid.

    :raises ValueError: for a name that DNS does not allow, or a malformed address.
    """
    if ":" in text:
        if "%" in text:
            raise ValueError("an address with a zone is not supported")
        return str(IPv6Address(text))
    text = encode_host(text)
    return text if _NAME.fullmatch(text) else ""
