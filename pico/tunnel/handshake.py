"""How a connection to a node becomes a WebSocket: the request and the response. Pure."""

from __future__ import annotations

import html
import json
import re
from math import ceil

import attrs

from pico.base.names import (
    CAPABILITIES_HEADER,
    GO_AWAY,
    OTHER_PROTOCOL,
    PROTOCOLS,
    REFUSED_HEADER,
    TOKEN_HEADERS,
    tenant_header_value,
)
from pico.config.addresses import NodeURL
from pico.errors import PicoError, RemoteProtocolError
from pico.net.http.headers import header_value
from pico.wire.backoff import retry_after
from pico.wire.events import Failed
from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import Data, EndOfMessage, Event, HTTP1Limits, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.jwt import is_for_several_tenants
from pico.wire.websocket.handshake import PROTOCOL, check_response, request_lines

#: Capabilities beyond Piko's protocol that this side implements. The request offers them, and the node's 101 names the
#: ones that both sides will use. A Piko server names none.
OFFERED = frozenset({GO_AWAY})

#: Paths for tunnels and for connections to TCP services; the endpoint follows. Piko's servers know only
#: these, Pico's nodes also those with their own name.
TUNNEL_PATH = "/piko/v1/upstream/"
TCP_PATH = "/_piko/v1/tcp/"

#: The path for a forwarder's shared connection.
SHARED_PATH = "/_pico/v1/shared"

#: The header of a node's 101 with its ID.
NODE = b"x-pico-node"

#: The header with the seconds of silence after which an agent pings, and the default of that interval.
KEEPALIVE_HEADER = b"x-pico-keepalive"
USUAL_KEEPALIVE = 5.0

#: Is part of the reason for a refusal that has none of a node's errors.
NOT_A_NODE = "something other than a node has answered"

_HOST = re.compile(r"[a-z0-9.-]+")

#: Bytes of a refusal's body that are read, and characters of its error that are shown.
MAX_REFUSAL = 1024
_MAX_SHOWN = 200

#: The characters of another program's page that are quoted, and the length above which a word may be a secret.
_MAX_QUOTED = 120
_MAX_WORD = 24

_LIMITS = HTTP1Limits(header_bytes=65_536, headers=100)


#: What is wrong with a text that :func:`is_valid_header_value` refuses.
NOT_IN_HEADER = "must be visible ASCII characters, without spaces around them"


class DialError(PicoError):
    """A node cannot be reached, or refuses the connection.

    :ivar status: the status of the node's HTTP response; ``None`` if there was no response.
    :ivar retry_after: the seconds to wait before trying again, if the node asked for a delay.
    :ivar verdict: the value of :data:`pico.base.names.REFUSED_HEADER`; empty if the response has no such header.
    """

    def __init__(self, reason: str, status: int | None = None, retry_after: float = 0.0, verdict: str = "") -> None:
        super().__init__(reason)
        self.verdict = verdict
        self.status = status
        self.retry_after = retry_after

    @property
    def is_from_node(self) -> bool:
        """See :attr:`Refused.is_from_node`."""
        return Refused(str(self), self.status).is_from_node

    @property
    def is_for_other_protocol(self) -> bool:
        """Whether the endpoint exists, but speaks another protocol. Nodes of version 0.4.0 say so only in the text."""
        if self.verdict:
            return self.verdict == OTHER_PROTOCOL
        return "speaks another protocol" in str(self)


class Unreachable(DialError):
    """No connection to a node can be established, or the node does not respond in time."""


class Stalled(Unreachable):
    """An address has accepted the TCP connection, but the TLS handshake or the proxy's response has timed out."""

    def __init__(self, reason: str, address: str) -> None:
        super().__init__(
            f"{reason}, although {address} accepts the connection; the network may drop large packets (MTU), which "
            "pico doctor agent tests"
        )


def is_valid_header_value(text: str) -> bool:
    """Whether a text can be the value of a header. Anything else could add another header."""
    return text.isascii() and text.isprintable() and text == text.strip()


def head_lines(
    url: NodeURL, offered: frozenset[str], *, token: str, tenant: str, version: str, machine: str, agent: str = ""
) -> list[bytes]:
    """Return the header lines of the upgrade request to a node, except for the WebSocket headers. Headers with empty
    values are omitted.
    """
    lines = [b"Host: " + url.authority, offer(offered)]
    if token:
        name = TOKEN_HEADERS[0] if is_for_several_tenants(token) else b"Authorization"
        lines.append(name + b": Bearer " + token.encode("ascii"))
    if tenant:
        lines.append(b"x-piko-tenant-id: " + tenant_header_value(tenant).encode("ascii"))
    if version:
        lines.append(b"User-Agent: pico/" + version.encode("ascii"))
        lines.append(b"x-pico-version: " + version.encode("ascii"))
    if agent:
        lines.append(b"x-pico-agent: " + agent.encode("ascii"))
    if machine:
        lines.append(b"x-pico-machine: " + machine.encode("ascii"))
    return lines


def keepalive_lines(interval: float) -> list[bytes]:
    """Return the header line that asks a node to ping as rarely as the agent does; none for the default interval."""
    return [b"%b: %d" % (KEEPALIVE_HEADER, ceil(interval))] if interval > USUAL_KEEPALIVE else []


def offer(capabilities: frozenset[str] = OFFERED) -> bytes:
    """Return the header line that tells the node which optional protocol features (capabilities) this side supports."""
    return CAPABILITIES_HEADER + b": " + ", ".join(sorted(capabilities)).encode("ascii")


def agreed(value: bytes, offered: frozenset[str] = OFFERED) -> frozenset[str]:
    """Return the optional protocol features (capabilities) that both sides support: those in ``offered`` that the
    node's response header ``value`` also names.
    """
    return offered & {word.strip() for word in value.decode("latin-1").lower().split(",")}


def error_message(body: bytes, *, with_detail: bool = False) -> str:
    """Return the ``error`` field of a node's JSON error response, made safe to print; empty if there is no such field.

    :param with_detail: whether to append the ``detail`` field, if there is one.
    """
    try:
        found = json.loads(body)
        error = found["error"]
        detail = found.get("detail") if with_detail else None
    except (ValueError, KeyError, TypeError, RecursionError):
        return ""
    if not isinstance(error, str):
        return ""
    return shown(f"{error}: {detail}" if isinstance(detail, str) else error)


def shown(text: str) -> str:
    """Return untrusted text truncated and with unprintable characters replaced by spaces, so that it is safe to
    print.
    """
    return "".join(char if char.isprintable() else " " for char in text[:_MAX_SHOWN]).strip()


def describe_page(head: ResponseHead, body: bytes) -> str:
    """Describe a response that does not come from a node, such as the page of a web filter or a login portal."""
    page = body[:MAX_REFUSAL].decode("utf-8", "replace")
    title = re.search(r"(?i)<title[^<>]*>([^<]+)", page)
    if title:
        text = title[1]
    else:
        text = re.sub(r"(?is)<(script|style).*?(</\1|$)|<[^<>]*>?", " ", page).replace(">", " ")
    # A page may repeat the request, whose token and query string are secret.
    words = ["..." if len(word) > _MAX_WORD or "=" in word else word for word in html.unescape(text).split()]
    said = shown(" ".join(words)[:_MAX_QUOTED]) if not header_value(head.headers, b"content-encoding") else ""
    target = re.match(rb"(https?://)(?:[^/?#]*@)?([\w.:\[\]-]+)", header_value(head.headers, b"location"))
    details = [f"redirects to {shown(b''.join(target.groups()).decode())}"] if target else []
    details += [f'says "{said}"'] if said else []
    return f"{NOT_A_NODE}, such as a proxy, a web filter or a login portal" + (
        f"; it {' and '.join(details)}" if details else ""
    )


@attrs.frozen
class ProxyAddress:
    """How clients reach an endpoint, as the node reports it in the tunnel handshake.

    :ivar port: the node's port for clients; 0 if unknown.
    :ivar secure: whether the port uses TLS.
    :ivar host: the endpoint's hostname; empty if clients use the node's own host and name the endpoint in a header.
    :ivar needs: ``token`` if clients need a token; ``host`` if only other hosts lead to the endpoint.
    :ivar protocol: if the port is only for this endpoint, the protocol that its clients speak, such as ``tcp``.
    :ivar login: whether the node can log visitors in.
    :ivar private: ``yes`` if the endpoint can have device addresses (hostnames that contain a secret key);
        ``certificate`` if only a certificate for them is missing; empty if the node does not support them.
    """

    port: int = 0
    secure: bool = False
    host: str = ""
    needs: str = ""
    protocol: str = ""
    login: bool = False
    private: str = ""


def _proxy_address(head: ResponseHead) -> ProxyAddress:
    port, scheme, host, needs, login, private = (
        header_value(head.headers, b"x-pico-proxy-" + name).decode("latin-1")
        for name in (b"port", b"scheme", b"host", b"needs", b"login", b"private")
    )
    return ProxyAddress(
        int(port) if re.fullmatch("[0-9]{1,5}", port) and int(port) < 65_536 else 0,
        scheme == "https",
        # It is shown as a part of a command.
        host if _HOST.fullmatch(host) else "",
        needs,
        scheme if scheme in PROTOCOLS else "",
        login == "yes",
        private,
    )


@attrs.frozen
class Accepted:
    """The node accepted the tunnel; the connection is a WebSocket now.

    :ivar node: the node's ID; empty for a Piko server.
    """

    node: str
    capabilities: frozenset[str]
    proxy: ProxyAddress = attrs.field(factory=ProxyAddress)


@attrs.frozen
class Refused:
    """The result of a handshake in which the node did not accept the tunnel.

    :ivar status: the status of the HTTP response; ``None`` if there was no valid response.
    :ivar retry_after: the seconds to wait before trying again, if the node asked for a delay.
    :ivar verdict: see :class:`DialError`.
    """

    reason: str
    status: int | None = None
    retry_after: float = 0.0
    verdict: str = ""

    @property
    def is_from_node(self) -> bool:
        """Whether a node has refused, so that the network is not at fault."""
        return self.status is not None and NOT_A_NODE not in self.reason

    def error(self, url: NodeURL) -> DialError:
        """Return the exception that reports this refusal by the node at ``url``."""
        reason = self.reason if self.status is not None else f"{url.text}: {self.reason}"
        kind = Unreachable if self is STALLED else DialError
        return kind(reason, self.status, self.retry_after, self.verdict)


#: The result of a request to which no response has arrived in time.
STALLED = Refused("it did not respond in time")


class Upgrade:
    """The client side of one WebSocket handshake with a node, without I/O. Send :attr:`request`, then pass the received
    bytes to :meth:`receive_data` until it returns the result.
    """

    def __init__(
        self,
        target: bytes,
        lines: list[bytes],
        key: bytes,
        cache: HeaderCache,
        offered: frozenset[str] = OFFERED,
        *,
        with_detail: bool = False,
    ) -> None:
        """:param lines: header lines, including Host, but not those of the WebSocket.
        :param key: see :func:`pico.wire.websocket.handshake.make_key`.
        :param with_detail: whether to add the details of any refusal to its reason. Those of refused tokens always are.
        """
        self._with_detail = with_detail
        self._key = key
        self._offered = offered
        self._core = ClientConnection(cache, _LIMITS)
        #: The head of the node's response, once it has arrived.
        self.head: ResponseHead | None = None
        self._body = b""
        self._leftover = b""
        head = self._core.send_request(b"GET", target, [*lines, *request_lines(key)], upgrade=PROTOCOL)
        self.request = head + self._core.send_end()

    def receive_data(self, data: bytes) -> Accepted | Refused | None:
        """Process received bytes.

        :return: ``None`` if there is no outcome yet.
        """
        return self._outcome(self._core.receive_data(data))

    def receive_eof(self) -> Refused:
        """Return the refusal that results when the node closes the connection during the handshake."""
        outcome = self._outcome(self._core.receive_eof()) if self.head is not None else None
        if isinstance(outcome, Refused):
            return outcome
        return Refused("it closed the connection without a response")

    def give_up(self) -> Refused:
        """Return the refusal that results when the handshake times out."""
        return self._refused(self.head) if self.head is not None else STALLED

    def take_leftover(self) -> bytes:
        """Return and clear the bytes that arrived after a successful handshake response, which are the first WebSocket
        data.
        """
        leftover = self._leftover
        self._leftover = b""
        return leftover

    def _outcome(self, events: list[Event]) -> Accepted | Refused | None:
        for event in events:
            if isinstance(event, ResponseHead):
                if event.status == 101:
                    self.head = event
                    return self._accepted(event)
                if not event.informational:
                    self.head = event
            elif isinstance(event, Data):
                self._body += event.data[: MAX_REFUSAL - len(self._body)]
            elif isinstance(event, Failed) and self.head is None:
                return Refused(f"it does not speak HTTP: {event.error.reason}")
            if self.head is not None and (isinstance(event, EndOfMessage | Failed) or len(self._body) == MAX_REFUSAL):
                return self._refused(self.head)
        return None

    def _accepted(self, head: ResponseHead) -> Accepted | Refused:
        try:
            check_response(head, self._key)
        except RemoteProtocolError as error:
            return Refused(error.reason)
        self._leftover = self._core.take_leftover()
        return Accepted(
            shown(header_value(head.headers, NODE).decode("latin-1")),
            agreed(header_value(head.headers, CAPABILITIES_HEADER), self._offered),
            _proxy_address(head),
        )

    def _refused(self, head: ResponseHead) -> Refused:
        kind = header_value(head.headers, b"content-type").lower()
        is_json = kind.startswith(b"application/json") or (not kind and self._body.startswith(b"{"))
        # Only the detail says why a token was refused.
        error = error_message(self._body, with_detail=self._with_detail or head.status == 401) if is_json else ""
        message = error or shown(head.reason.decode("latin-1")) or "refused"
        location = header_value(head.headers, b"location")
        is_typical_of_filters = head.status < 300 or head.status in (403, 511)
        # A node's error may be too long to be parsed.
        may_be_node = is_json and (b'"error"' in self._body or not is_typical_of_filters)
        if 300 <= head.status < 400 and self._is_own_https(location):
            message += "; use https://"
        elif not may_be_node and (self._body or location or is_typical_of_filters):
            message += f"; {describe_page(head, self._body)}"
        wait = retry_after(head.status, header_value(head.headers, b"retry-after"))
        verdict = header_value(head.headers, REFUSED_HEADER).decode("latin-1")
        return Refused(f"{head.status}: {message}", head.status, wait, verdict)

    def _is_own_https(self, location: bytes) -> bool:
        """Whether a redirect leads to the requested host with TLS. A portal redirects to a host of its own."""
        host = re.search(rb"(?i)\r\nhost: (\[.*?\]|[^:\r]*)", self.request)
        return host is not None and bool(re.match(rb"(?i)https://%b([:/]|$)" % re.escape(host[1]), location))
