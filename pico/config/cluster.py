"""The ``cluster`` section of a node's configuration: gossip, and the links between nodes."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
import string
from typing import TYPE_CHECKING, Annotated

import attrs
import msgspec

from pico.base.names import NodeId
from pico.config.fields import Traits
from pico.config.kinds import Bool, Count, Duration, Factor, File, Kind, ListenAddress, Name, OwnAddress, Size

if TYPE_CHECKING:
    from random import Random

#: Port of seeds that name none, unless ``cluster.gossip.bind_addr`` names another.
GOSSIP_PORT = 8003


class Gossip(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the gossip protocol, by which nodes discover each other and share their state."""

    bind_addr: Annotated[
        ListenAddress,
        "Address to listen on for other nodes (UDP and TCP). The default is :8003 if secret_keys or join is set, and "
        "127.0.0.1:8003 otherwise.",
    ] = ""
    advertise_addr: Annotated[
        OwnAddress, "Address at which other nodes reach this node. By default, the node detects its address."
    ] = ""
    interval: Annotated[Duration, "Interval between gossip rounds.", Traits(least=0.01)] = 0.1
    max_packet_size: Annotated[Size, "Maximum size of a gossip datagram.", Traits(least=1200)] = 1400
    max_members: Annotated[
        Count, "Maximum number of nodes in the cluster. Further nodes are ignored.", Traits(least=2)
    ] = 1000


class Links(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the connections that carry requests between nodes."""

    dial_timeout: Annotated[Duration, "Timeout for connecting to another node.", Traits(least=0.001)] = 3.0
    idle_timeout: Annotated[
        Duration,
        "Close a link (a connection that carries requests between two nodes) after this time without traffic.",
        Traits(least=1),
    ] = 300.0
    keepalive_interval: Annotated[Duration, "Probe a link to another node after this much inactivity (0 = never)."] = (
        10.0
    )
    keepalive_timeout: Annotated[
        Duration, "Close a link if a probe is not answered within this time.", Traits(least=0.001)
    ] = 5.0
    handshake_timeout: Annotated[
        Duration, "How long a connecting node may take to authenticate.", Traits(least=0.001)
    ] = 2.0
    max_handshakes: Annotated[
        Count,
        "Maximum number of concurrent handshakes with other nodes. At the limit, the node closes a connection "
        "from the IP address that has the most unfinished handshakes.",
        Traits(least=1),
    ] = 512
    max_links: Annotated[
        Count, "Maximum number of links from other nodes. Nodes that are refused try again later.", Traits(least=1)
    ] = 1024
    max_streams: Annotated[
        Count,
        "Maximum number of streams per link. At the limit, the node closes idle streams. If no stream is idle, "
        "further requests go to another node.",
        Traits(least=1),
    ] = 10_000
    max_window: Annotated[
        Size, "Maximum receive window of a stream. The window starts at 256KiB and grows as needed."
    ] = 4 * 1024 * 1024
    max_buffered: Annotated[
        Size,
        "Maximum amount of data that is buffered per link for slow receivers. Above this limit, the stream with the "
        "most buffered data is reset.",
        Traits(least=262_144),
    ] = 256 * 1024 * 1024


class NodeTLS(msgspec.Struct, frozen=True, kw_only=True):
    """TLS settings for connections between nodes. TLS is used if certificates are derived, or if a certificate is set.
    Changed files are used for new connections.
    """

    derived: Annotated[
        Bool, "Use certificates that are derived from cluster.secret_keys, instead of files. They never expire."
    ] = False

    cert: Annotated[
        File, "Certificate of the node in PEM format. The hostnames in the certificate are not checked."
    ] = ""
    key: Annotated[File, "Private key of the certificate."] = ""
    root_cas: Annotated[File, "PEM file of the CAs that sign the certificates of other nodes."] = ""
    optional: Annotated[Bool, "Also allow connections between nodes without TLS."] = False


@attrs.frozen(repr=False)
class FormerKeys:
    """The keys that a node had before its cluster's secret. Each is empty if there was none, or if it was retired.

    :ivar token: verifies the tokens of ``pico token issue``.
    :ivar fleet: verifies the tokens of joined agents, and the lines that install agents. It is in hexadecimal.
    :ivar visitors: opens the sessions of visitors and staff. It is in hexadecimal.
    :ivar ssh: the SSH host key that stays in use, in OpenSSH's format.
    """

    token: str = ""
    fleet: str = ""
    visitors: str = ""
    ssh: str = ""


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for joining other nodes in a cluster."""

    name: Annotated[Name, "Name of the cluster. Nodes with a different cluster.name cannot join."] = ""
    node_id: Annotated[Name, "Unique name of the node. By default, a name is generated."] = ""
    node_id_prefix: Annotated[Name, "Prefix for a generated node name."] = ""
    join: Annotated[
        tuple[str, ...],
        Kind.SEEDS,
        "Nodes to join. A hostname may resolve to several nodes. If the list is empty, this node waits for other "
        "nodes to join it.",
    ] = ()
    join_timeout: Annotated[Duration, "How long to try to join the cluster.", Traits(least=1)] = 60.0
    abort_if_join_fails: Annotated[
        Bool, "Exit if the node cannot join the cluster. If false, the node runs alone and keeps trying."
    ] = True
    secret_keys: Annotated[
        tuple[str, ...],
        Kind.SECRETS,
        "Secrets that all nodes of the cluster share. A node encrypts with the first secret, and accepts any of the "
        "secrets.",
        Traits(least=16),
    ] = ()
    node_expiry: Annotated[Duration, "Forget unreachable nodes after this time.", Traits(least=1)] = 60.0
    local_preference: Annotated[
        Factor,
        "Prefer an endpoint's tunnel on this node to forwarding requests to another node, until the local tunnel"
        " is this many times as busy as the endpoint's tunnels on the other node.",
        Traits(least=1),
    ] = 2.0
    gossip: Gossip = Gossip()
    links: Links = Links()
    tls: NodeTLS = NodeTLS()

    #: What ``state_dir`` says about earlier keys, and when ``pico keys retire`` last ended them; not settings.
    former_keys: FormerKeys = FormerKeys()
    keys_retired: float = 0.0


def make_node_id(node_id: str, prefix: str, rng: "Random") -> NodeId:
    """Return the node's ID: ``node_id`` if it is set, or else ``prefix`` followed by seven random characters."""
    return NodeId(node_id or prefix + "".join(rng.choices(string.ascii_lowercase + string.digits, k=7)))
