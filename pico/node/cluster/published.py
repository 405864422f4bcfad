"""What a node publishes with gossip: the format of its keys and values. Pure.

Later versions may publish more: unknown keys, and further words of a value, are ignored.

========================== ==============================================================================
key                        value
========================== ==============================================================================
``proxy_addr``             ``host:port`` for clients
``admin_addr``             ``host:port`` for operators
``version``                Pico's version
``status``                 ``leaving`` while the node drains or stops; otherwise ``active`` or missing
``process``                if the node is one of several processes that have the same address: a tag that they share,
                           and the process's own ports for the others, TCP and UDP
``database``               the ID of the fleet's database, its highest count of changes, and the ID of the database that
                           this node reaches; see :mod:`pico.node.fleet.membership.ledger`
``/`` tenant NUL endpoint  the endpoint's number of tunnels, their load, the machine of an agent, what its
                           service speaks, if that is not HTTP, the port that it got for clients, the owner of an
                           endpoint without a tenant, and ``rules`` if its agents have access rules. If they only need
                           the addresses of clients, ``rules open``: earlier versions send addresses only for ``rules``.
                           The ninth word lists sticky and standby agents; see :mod:`pico.node.cluster.replicas`
                           The tenth is ``callers`` if its agents log verified clients. The value of a private endpoint
                           begins with ``private:`` and an agent's ID, so that earlier versions ignore the endpoint
``!`` tenant NUL endpoint  ``down`` if an agent of the endpoint keeps a tunnel to say that its service is down
``=`` tenant NUL session   when the session was ended and when it would have expired, in seconds since the epoch
``#`` tenant NUL endpoint  when the endpoint last had access rules and until when it stays protected
``~`` tenant NUL subject   the time before which the subject's tokens were issued that are revoked, and ``stored`` if
                           the node has written the revocation to its state directory
``^`` tenant NUL name      the lowest valid generation of a joined agent, when that expires, and ``stored`` as above
``<`` tenant NUL agent ID  the same for the lowest valid revision; see :mod:`pico.node.fleet.membership.removals`
``-`` session              when an ended session would have expired, for earlier versions, which know no ``=``. A
                           leading zero marks the copy of a ``=`` key
========================== ==============================================================================
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterator

import attrs

from pico.base.names import CLIENTS, MAX_MACHINE, MAX_NAME, OWNER_DIGITS, PROTOCOLS, EndpointKey, TenantId
from pico.node.cluster.replicas import Replicas, read_replicas, write_replicas
from pico.node.facts import MAX_AGENT_FACTS, NEVER, FactKey, FactKind, Period
from pico.node.gossip.versioned_map import Change
from pico.node.tokens.revocations import MAX_REVOCATIONS, Subject

#: The maximum length of a :class:`NodeProperty` value in bytes.
MAX_PROPERTY = 255

#: The maximum number of endpoints that a node publishes.
MAX_ENDPOINTS = 99_000

#: The maximum number of facts (see :mod:`pico.node.facts`) that a node publishes, not counting revocations.
#: Each takes up to two keys.
MAX_PUBLISHED_FACTS = 25_000

#: The maximum number of keys of a node. Earlier versions publish up to 100,000, and accept twice as many. Nodes
#: that were separated may have accepted different revocations, so there is room for more than the limit.
MAX_KEYS = 1000 + MAX_ENDPOINTS + 2 * MAX_PUBLISHED_FACTS + 3 * MAX_REVOCATIONS + 2 * MAX_AGENT_FACTS

#: The maximum total size of a node's keys and values in bytes.
MAX_PUBLISHED = 64 * 1024 * 1024


#: The largest number accepted from another node, and the digits of a time.
_MAX_NUMBER = 2**31 - 1
_MAX_DIGITS = 12
_MACHINE = re.compile(rb"[!-~]{1,%d}" % MAX_MACHINE)
_OWNER = re.compile(rb"[0-9a-f]{%d}" % OWNER_DIGITS)
_SESSION = re.compile(rb"-([A-Za-z0-9_-]{1,64})")
_PROTOCOLS = {protocol.encode(): protocol for protocol in (*PROTOCOLS, CLIENTS)}

#: The value of :attr:`Served.private` if the endpoint is private only because of an agent that is not at the node.
BY_OTHERS = "-"

_PRIVATE = re.compile(rb"private:([!-~]{1,64}) ")

#: The key prefix for endpoints whose service is down.
_DOWN = b"!"

#: How the keys of facts begin. One byte leaves room for the longest names.
_PREFIXES = {
    FactKind.ENDED_SESSION: b"=",
    FactKind.PROTECTED_ENDPOINT: b"#",
    FactKind.REVOKED_SUBJECT: b"~",
    FactKind.REMOVED_AGENT: b"^",
    FactKind.RESTRICTED_AGENT: b"<",
}
_KINDS = {prefix: kind for kind, prefix in _PREFIXES.items()}

#: Values of :attr:`NodeProperty.STATUS`.
LEAVING = "leaving"
ACTIVE = "active"


class NodeProperty(enum.Enum):
    """The gossip keys under which a node publishes its own properties, such as its addresses, version and status."""

    PROXY_ADDR = b"proxy_addr"
    ADMIN_ADDR = b"admin_addr"
    VERSION = b"version"
    STATUS = b"status"
    PROCESS = b"process"
    DATABASE = b"database"
    #: The fingerprints of the cluster secrets that the node accepts, beginning with the one that it signs with.
    SECRETS = b"secrets"
    #: The releases that other nodes can copy; see :mod:`pico.node.fleet.releases.copies`.
    RELEASES = b"releases"
    #: The last backup; see :mod:`pico.node.server.backups`.
    BACKUP = b"backup"
    #: Tells the previous processes of a node that an operator has drained it. They are all leaving in any case.
    DRAINED = b"drained"


_PROPERTIES = {each.value: each for each in NodeProperty}


@attrs.frozen
class Served:
    """The information that a node publishes about an endpoint that it serves.

    :ivar tunnels: the number of the endpoint's tunnels at the node; at least one.
    :ivar load: the rounded number of requests and other streams in these tunnels.
    :ivar machine: the machine on which one of the agents runs; empty if the node does not publish it.
    :ivar protocol: the service's protocol, one of :data:`pico.base.names.PROTOCOLS` or ``CLIENTS``; empty for HTTP.
    :ivar public_port: the port on which all nodes accept the endpoint's clients; 0 if it has no port.
    :ivar owner: see :attr:`pico.node.interfaces.Identity.owner`; empty if the endpoint has a tenant.
    :ivar rules: whether the endpoint's agents enforce access rules. If so, agents without rules are not counted.
    :ivar addresses: whether an agent without access rules needs the addresses of clients.
    :ivar replicas: the tunnels by name, if any agent is sticky or a standby.
    :ivar callers: whether all agents speak HTTP and log the clients that a node has verified.
    :ivar private: empty for a public endpoint; otherwise the ID of a private agent at the node, or :data:`BY_OTHERS`.
    """

    tunnels: int
    load: int
    machine: str = ""
    protocol: str = ""
    public_port: int = 0
    owner: str = ""
    rules: bool = False
    addresses: bool = False
    replicas: Replicas = ()
    callers: bool = False
    private: str = ""


@attrs.frozen
class DownEndpoint:
    """The gossip key which says that an agent reports the endpoint's service as down."""

    key: EndpointKey


class UnknownGossipKey(ValueError):
    """Another node has published a gossip key or value that this version of Pico cannot parse."""


def may_be_published(key: EndpointKey) -> bool:
    """Return whether an endpoint's tenant and name can be encoded in a gossip key."""
    tenant = key.tenant.encode("utf-8", "replace")
    endpoint = key.endpoint.encode("utf-8", "replace")
    return len(tenant) <= MAX_NAME and 0 < len(endpoint) <= MAX_NAME and b"\0" not in tenant + endpoint


def write_key(key: EndpointKey) -> bytes:
    """Return the gossip key under which a node announces that it serves an endpoint: ``/``, the tenant, a NUL byte and
    the name. :func:`may_be_published` must be true for the endpoint.
    """
    return b"/%b\0%b" % (key.tenant.encode(), key.endpoint.encode())


def write_down_key(key: EndpointKey) -> bytes:
    """Return the gossip key under which a node announces that an endpoint's service is down."""
    return _DOWN + write_key(key)[1:]


def read_key(data: bytes) -> NodeProperty | EndpointKey | FactKey | DownEndpoint:
    """Parse a gossip key into what it refers to: a property of the node, a served endpoint, a cluster-wide record such
    as a logout, or an endpoint whose service is down.

    :raises UnknownGossipKey: this version does not know the format.
    """
    if data in _PROPERTIES:
        return _PROPERTIES[data]
    session = _SESSION.fullmatch(data)
    if session is not None:
        return FactKey(FactKind.ENDED_SESSION, None, session[1].decode("ascii"))
    tenant, separator, endpoint = data[1:].partition(b"\0")
    kind = data[:1]
    is_known = (kind in _KINDS and separator) or (kind in (b"/", _DOWN) and endpoint)
    if not is_known or b"\0" in endpoint or max(len(tenant), len(endpoint)) > MAX_NAME:
        raise UnknownGossipKey
    try:
        key = EndpointKey(TenantId(tenant.decode()), endpoint.decode())
    except UnicodeDecodeError:
        raise UnknownGossipKey from None
    if kind in _KINDS:
        if _KINDS[kind].is_ordered and Subject(key.tenant, key.endpoint).problem:
            raise UnknownGossipKey
        return FactKey(_KINDS[kind], key.tenant, key.endpoint)
    return key if kind == b"/" else DownEndpoint(key)


def write_served(served: Served) -> bytes:
    """Encode how this node serves an endpoint (tunnels, load, protocol and so on) as a gossip value of space-separated
    fields.
    """
    # Always two words, which may be empty.
    if served.rules:
        rules = "rules "
    elif served.addresses:
        rules = "rules open"
    else:
        rules = " "
    port = served.public_port or ""
    replicas = write_replicas(served.replicas)
    words = [served.tunnels, served.load, served.machine, served.protocol, port, served.owner, rules, replicas]
    words = [*([f"private:{served.private}"] if served.private else []), *words, "callers" if served.callers else ""]
    return " ".join(map(str, words)).rstrip().encode()


def read_served(value: bytes) -> Served:
    """Parse the gossip value that says how another node serves an endpoint: its tunnels, load, protocol and so on.

    :raises UnknownGossipKey: the number of tunnels or the load is invalid.
    """
    # Values are short: gossip limits them.
    private = _PRIVATE.match(value)
    words = [*value[private.end() if private else 0 :].split(b" "), *[b""] * 9]
    tunnels, load, machine, protocol, port, owner, rules, is_open, replicas, callers, *_ = words
    if not (tunnels.isdigit() and load.isdigit()) or not 0 < int(tunnels) <= _MAX_NUMBER or int(load) > _MAX_NUMBER:
        raise UnknownGossipKey
    return Served(
        int(tunnels),
        int(load),
        machine.decode("ascii") if _MACHINE.fullmatch(machine) else "",
        _PROTOCOLS.get(protocol, ""),
        int(port) if port.isdigit() and int(port) < 65_536 else 0,
        owner.decode("ascii") if _OWNER.fullmatch(owner) else "",
        rules == b"rules" and is_open != b"open",
        rules == b"rules" and is_open == b"open",
        read_replicas(replicas),
        callers == b"callers",
        private[1].decode("ascii") if private else "",
    )


def read_property(value: bytes) -> str:
    """Decode the gossip value of a node's property, such as its version or proxy address.

    :raises UnknownGossipKey: it is not a short line of printable ASCII, which may safely be shown in a terminal.
    """
    text = value.decode("ascii", "replace")
    if len(value) > MAX_PROPERTY or not text.isascii() or not text.isprintable():
        raise UnknownGossipKey
    return text


def write_fact(key: FactKey, period: Period | None, stored: bool) -> Iterator[Change]:
    """Yield the gossip keys and values that publish a fact, or that withdraw it if ``period`` is ``None``."""
    if key.tenant is not None and may_be_published(EndpointKey(TenantId(key.tenant), key.name or "*")):
        name = b"%b%b\0%b" % (_PREFIXES[key.kind], key.tenant.encode(), key.name.encode())
        times = [b"%d" % each for each in period or ()][: 1 if key.kind is FactKind.REVOKED_SUBJECT else 2]
        value = b" ".join(times)
        if stored:
            value += b" stored"
        yield name, value if times else None
    former = b"-" + key.name.encode("ascii", "replace")
    if key.kind is FactKind.ENDED_SESSION and _SESSION.fullmatch(former):
        mark = b"" if key.tenant is None else b"0"
        yield former, b"%b%d" % (mark, period.expires) if period is not None else None


def read_period(key: FactKey, value: bytes) -> Period | None:
    """Decode when a cluster-wide record, such as a logout, was made and when it expires. The time of recording is 0 if
    an earlier version of Pico has published the record.

    :return: ``None`` for a copy that is only meant for earlier versions.
    :raises UnknownGossipKey: the value does not consist of times.
    """
    is_revocation = key.kind is FactKind.REVOKED_SUBJECT
    count = 1 if is_revocation else 2
    times = [b"0", value] if key.tenant is None else value.split(b" ")[:count]
    if (len(times) < 2 and not is_revocation) or not all(each.isdigit() and len(each) <= _MAX_DIGITS for each in times):
        raise UnknownGossipKey
    if is_revocation:
        return Period(int(times[0]), NEVER)
    if key.tenant is None and value.startswith(b"0"):
        return None
    return Period(*map(int, times))


def is_stored(value: bytes) -> bool:
    """Return whether the value of a fact says that the node has written the fact to its state directory."""
    return b"stored" in value.split(b" ")
