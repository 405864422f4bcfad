"""The types of the fleet's API: what its clients send, and what they get.

The routes validate requests with these types, and the OpenAPI description is generated from them. So the names and
docstrings of the classes are public. ``pico fleet`` reads the responses with the same types, and starts quickly because
this module imports nothing else of the node.
"""

from __future__ import annotations

import enum
from datetime import UTC, datetime
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, UnsetType

from pico.base.names import MAX_NAME, TENANT_RULE
from pico.wire.check_in import MAX_TARGETS, MAX_UPDATE_KEYS, Text

#: What each pattern of :func:`matching` allows, by the pattern as it appears in the errors of msgspec.
PATTERN_RULES: Final[dict[str, str]] = {}


def matching(pattern: str, rule: str, **constraints: Any) -> msgspec.Meta:
    """Return the constraint that a text matches a pattern. Errors give the rule, which says the same in words."""
    pattern = rf"^{pattern}\Z"  # Python's $ would accept a final line break.
    PATTERN_RULES[repr(pattern)] = rule
    return msgspec.Meta(pattern=pattern, **constraints)


AgentName = Annotated[
    str,
    matching(
        "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?",
        "up to 63 lowercase letters, digits and inner hyphens",
        description="The agent's name, a DNS label.",
    ),
]
TenantName = Annotated[str, matching(r"[^/\x00-\x1f]*", TENANT_RULE, max_length=MAX_NAME)]
PlainText = Annotated[str, matching(r"[^\x00-\x1f]*", "text without control characters", max_length=1000)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=1000, description="The maximum number of items in the response.")]


class Arguments(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The base class of what a client sends, in which unknown names are errors."""


class Problem(msgspec.Struct, omit_defaults=True):
    """The body of every error."""

    error: Annotated[str, msgspec.Meta(description="A fixed text that programs can compare.")]
    detail: Annotated[str, msgspec.Meta(description="What is wrong, and what to do about it.")] = ""
    key_file: Annotated[str, msgspec.Meta(description="The file with which `pico fleet` authenticates locally.")] = ""
    name: Annotated[str, msgspec.Meta(description="With `strict`, the endpoint or tenant that exists already.")] = ""


#: The errors that a client gets in place of warnings, if it asks for that.
SHARED_NAME: Final = "name is shared"
SIMILAR_TENANT: Final = "similar tenant"


class GrantDetails(msgspec.Struct):
    """Some rights on some endpoints of some tenants. A request has to be covered by a single grant."""

    tenants: Annotated[list[str] | None, msgspec.Meta(description="`null` for all tenants.")]
    untenanted: Annotated[bool, msgspec.Meta(description="Whether it covers the agents that have no tenant.")]
    endpoints: list[str]
    rights: list[str]


class CallerDetails(msgspec.Struct):
    """Who the client is, and what it may do."""

    subject: str
    grants: list[GrantDetails]


Time = Annotated[datetime, msgspec.Meta(tz=True)]


def time_of(seconds: float) -> datetime:
    """Convert seconds since the epoch to a time in a response, which has whole seconds."""
    return datetime.fromtimestamp(int(seconds), UTC)


def full_name(tenant: str, name: str) -> str:
    """Return the name by which commands know an agent, such as ``acme/headquarters``."""
    return f"{tenant}/{name}" if tenant else name


# Events and usage

#: The types of events.
EVENT_TYPES: Final = (
    "agent.joined",
    "agent.removed",
    "agent.copied",
    "agent.offline",
    "agent.online",
    "agent.updated",
    "agent.update_failed",
    "rollout.stopped",
    "service.down",
    "service.up",
    "service.exposed",
    "service.unexposed",
    "service.refused",
    "target.allowed",
    "target.ended",
    "certificate.failed",
    "token.expiring",
    "fleet.restored",
)


class EventData(msgspec.Struct, omit_defaults=True):
    """The details of an event. Events about an agent or its services have `agent_id`, `tenant`, `name` and `labels`."""

    agent_id: str | None = None
    tenant: str | None = None
    name: str | None = None
    labels: dict[str, str] | None = None
    offline_since: Annotated[Time, msgspec.Meta(description="For `agent.online`, when the agent left.")] | None = None
    endpoint: str | None = None
    problem: str | None = None
    certificate: str | None = None
    token: Annotated[str, msgspec.Meta(description="The tenant and the subject of a token.")] | None = None
    expires: str | None = None
    address: Annotated[str, msgspec.Meta(description="The address of a managed service.")] | None = None
    public: bool | None = None
    by: Annotated[str, msgspec.Meta(description="The subject of the operator who has made the change.")] | None = None
    version: Annotated[str, msgspec.Meta(description="The version of an update or a rollout.")] | None = None
    rollout: int | None = None
    target: Annotated[str, msgspec.Meta(description="What the customer has allowed for a time.")] | None = None
    reason: Annotated[str, msgspec.Meta(description="Why it has ended: expired, withdrawn or clock.")] | None = None


class Event(msgspec.Struct):
    """An event, which is also the body of a webhook."""

    id: Annotated[str, msgspec.Meta(description="The same for each delivery of the event.")]
    cursor: Annotated[int, msgspec.Meta(description="The value of `after` for reading the events that follow.")]
    type: Annotated[str, msgspec.Meta(description=f"One of {', '.join(EVENT_TYPES)}. Later versions may add types.")]
    timestamp: Annotated[Time, msgspec.Meta(description="When it happened, such as when the last tunnel closed.")]
    data: EventData


class Usage(msgspec.Struct):
    """What the clients of an endpoint have used on one day, in UTC, at all nodes together."""

    day: str
    tenant: str
    endpoint: str
    requests: Annotated[int, msgspec.Meta(description="HTTP requests.")]
    connections: Annotated[int, msgspec.Meta(description="WebSockets, TCP connections and UDP sessions.")]
    bytes_in: Annotated[int, msgspec.Meta(description="Bytes from clients, without HTTP headers.")]
    bytes_out: Annotated[int, msgspec.Meta(description="Bytes to clients, without HTTP headers.")]


#: The pattern of a month, which may be empty.
MONTH: Final = "([0-9]{4}-(0[1-9]|1[0-2]))?"


class EventFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    agent_id: PlainText = ""
    after: Annotated[int, msgspec.Meta(ge=0, le=2**53, description="The cursor after which to continue.")] = 0
    before: Annotated[int, msgspec.Meta(ge=0, le=2**53, description="The cursor before which to end, unless 0.")] = 0
    newest: Annotated[bool, msgspec.Meta(description="Whether to skip all but the last `limit` events.")] = False
    limit: Limit = 100


class EventPage(msgspec.Struct):
    """A page of events, the oldest first."""

    events: list[Event]
    cursor: Annotated[int, msgspec.Meta(description="The value of `after` for the next request, now or later.")]
    more: Annotated[bool, msgspec.Meta(description="Whether further events are waiting.")]
    earlier: Annotated[
        int | None, msgspec.Meta(description="With `newest`, the value of `before` for older events, if there are any.")
    ] = None


class UsageFilter(Arguments, frozen=True):
    month: Annotated[str, matching(MONTH, "a month such as 2026-12", description="By default, the current month.")] = ""
    tenant: TenantName = ""
    endpoint: PlainText = ""
    agent_id: Annotated[PlainText, msgspec.Meta(description="Selects the endpoints that an agent has last served.")] = (
        ""
    )
    after: PlainText = ""
    limit: Limit = 1000


class UsagePage(msgspec.Struct):
    """A page of usage, ordered by day, tenant and endpoint."""

    usage: list[Usage]
    next: Annotated[str | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]


class ReceiverTest(msgspec.Struct):
    """The result of sending a test event to a receiver."""

    receiver: str
    format: str
    problem: Annotated[str, msgspec.Meta(description="Empty if the receiver has accepted the event.")]


class ReceiverTests(msgspec.Struct):
    """The results for all receivers in the node's setting `notify`."""

    receivers: list[ReceiverTest]


# Clients' connections

_Seconds = Annotated[int, msgspec.Meta(ge=0, le=2**53, description="In seconds since the epoch; 0 for no limit.")]


class ClientConnection(msgspec.Struct):
    """A client's connection to a private endpoint, or the sum of its HTTP requests within five minutes."""

    id: str
    started: Time
    ended: Annotated[Time | None, msgspec.Meta(description="`null` while the connection is open.")]
    state: Annotated[
        Literal["open", "closed", "interrupted"],
        msgspec.Meta(description="If the node was lost, `ended` and the bytes are the last that it has reported."),
    ]
    tenant: str
    endpoint: str
    agent: Annotated[str, msgspec.Meta(description="The agent's name; empty if the agent has not joined.")]
    agent_id: str
    subject: Annotated[str, msgspec.Meta(description="The claim `sub` of the client's token.")]
    token_id: Annotated[str, msgspec.Meta(description="The claim `jti` of the client's token.")]
    client: Annotated[str, msgspec.Meta(description="The client's IP address.")]
    protocol: Annotated[str, msgspec.Meta(description="`http`, `upgrade` (such as a WebSocket), `tcp` or `udp`.")]
    requests: Annotated[int, msgspec.Meta(description="The number of requests if the protocol is `http`, else 0.")]
    bytes_in: Annotated[int, msgspec.Meta(description="Bytes from the client, without HTTP headers.")]
    bytes_out: Annotated[int, msgspec.Meta(description="Bytes to the client, without HTTP headers.")]


class ConnectionPage(msgspec.Struct):
    """A page of connections, the newest first."""

    connections: list[ClientConnection]
    next: Annotated[str | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]
    dropped: Annotated[
        int, msgspec.Meta(description="How many of the tenant's connections and requests in that time have no record.")
    ]


class ConnectionFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    agent: PlainText = ""
    agent_id: PlainText = ""
    endpoint: PlainText = ""
    subject: PlainText = ""
    open: Annotated[bool, msgspec.Meta(description="Whether to list only the connections that are open.")] = False
    since: _Seconds = 0
    until: _Seconds = 0
    after: Annotated[str, matching(r"([0-9]{1,12}\.[0-9]{1,20}/[0-9a-f]{24})?", "the field next of a page")] = ""
    limit: Limit = 100


# Managed services

ServiceEndpoint = Annotated[
    str,
    matching(
        r"([A-Za-z0-9]|\{name\})([A-Za-z0-9_.-]|\{name\}){0,99}",
        "up to 100 letters, digits and the characters _ . -, and may contain {name}",
        max_length=100,
    ),
]
ServiceAddressText = Annotated[
    str,
    matching(
        r"(https?|tcp|udp)://[A-Za-z0-9_.:\[\]-]+(/[A-Za-z0-9_.~%/-]*)?",
        "an http, https, tcp or udp URL without user or query, such as tcp://10.0.5.7:5432",
        max_length=200,
    ),
]

ServiceProgress = Literal["requested", "applied", "refused", "failed", "closing", "cannot be managed"]

_STATES: Final = (
    "Only the agent's report moves a service on from `requested` and `closing`. A service is `refused` if the "
    "customer's limits or listeners forbid it, and has `failed` if a node has refused its tunnel."
)


# New fields are unset by default, because the secret of an invitation with an Idempotency-Key depends on all fields.
_Strict = Annotated[
    bool | UnsetType,
    msgspec.Meta(description=f"Whether to refuse with `{SHARED_NAME}` or `{SIMILAR_TENANT}` instead of warning."),
]


class ServiceTerms(Arguments, frozen=True):
    """A service that an agent should expose."""

    address: ServiceAddressText
    public: Annotated[bool, msgspec.Meta(description="Whether clients need no token.")] = False
    expires_in: Annotated[int, msgspec.Meta(ge=1, le=3650 * 86_400, description="In seconds.")] | None = None
    host_header: Annotated[
        str,
        matching(
            r"[A-Za-z0-9_.:\[\]-]{0,100}",
            "a host with an optional port, rewrite or preserve",
            description="The `Host` that an HTTP service gets: `rewrite` for its own address, `preserve` for the "
            "client's. By default, it gets its own address only in place of the node's name.",
        ),
    ] = ""
    response_timeout: Annotated[
        int, msgspec.Meta(ge=0, le=86_400, description="Seconds for an HTTP response to begin; 0 for `proxy.timeout`.")
    ] = 0
    ca: Annotated[str, msgspec.Meta(description="PEM certificates to trust for HTTPS, instead of the system's.")] = ""
    insecure_skip_verify: Annotated[bool, msgspec.Meta(description="Whether to accept any certificate.")] = False
    legacy_tls: Annotated[bool, msgspec.Meta(description="Whether to accept obsolete TLS versions.")] = False
    max_conns: Annotated[int, msgspec.Meta(ge=0, le=10_000, description="Limits connections to an HTTP service.")] = 0
    replica: Annotated[
        bool | UnsetType,
        msgspec.Meta(description="Whether this and the other services with its endpoint are replicas of each other."),
    ] = UNSET
    strict: _Strict = UNSET


class InvitedService(ServiceTerms, frozen=True, kw_only=True):
    """A service with which each agent of an invitation starts. `expires_in` counts from the agent's join."""

    endpoint: ServiceEndpoint


class ServiceStatus(msgspec.Struct, kw_only=True):
    """A service that an operator has requested."""

    endpoint: str
    address: str
    public: bool
    expires: Time | None
    host_header: str
    response_timeout: int = 0
    has_ca: bool = False
    insecure_skip_verify: bool
    legacy_tls: bool
    max_conns: int
    by: Annotated[str, msgspec.Meta(description="The subject of the operator who has requested it.")]
    state: Annotated[ServiceProgress, msgspec.Meta(description=_STATES)]
    problem: str


Installed = Annotated[
    bool, msgspec.Meta(description="Whether the install command was used, so that there is `pico service allow`.")
]

TimedTargets = Annotated[dict[str, Time], msgspec.Meta(description="Those of `targets` that end, each with its end.")]


class ServiceList(msgspec.Struct, kw_only=True):
    """An agent's limits and managed services."""

    online: bool
    managed: Annotated[bool, msgspec.Meta(description="Also true for an agent that has never connected.")]
    targets: Annotated[list[str], msgspec.Meta(description="The addresses that the customer allows.")]
    services: list[ServiceStatus]
    installed: Installed = False
    timed_targets: TimedTargets = {}


#: The maximum number of agents that one request changes.
MAX_AGENTS: Final = 100

_Wait = Annotated[int, msgspec.Meta(ge=0, le=30, description="Seconds to wait for the report of an online agent.")]


class NamedService(Arguments, frozen=True):
    name: AgentName
    endpoint: ServiceEndpoint
    tenant: TenantName = ""
    wait: _Wait = 10


class AgentReference(Arguments, frozen=True):
    """The name and the tenant of an agent."""

    name: AgentName
    tenant: TenantName = ""


class ServiceChange(Arguments, frozen=True):
    """One change for several agents."""

    agents: Annotated[list[AgentReference], msgspec.Meta(min_length=1, max_length=MAX_AGENTS)]
    endpoint: ServiceEndpoint
    expose: Annotated[ServiceTerms | None, msgspec.Meta(description="`null` closes the service.")]
    wait: _Wait = 10


class ServiceOutcome(msgspec.Struct):
    """What has become of a change at one agent."""

    tenant: str
    name: str
    error: Annotated[str, msgspec.Meta(description="Why the change was not made; empty if it was.")] = ""
    detail: str = ""
    online: bool = False
    targets: list[str] = []
    service: Annotated[ServiceStatus | None, msgspec.Meta(description="`null` once the service is closed.")] = None
    installed: Installed = False
    warning: Annotated[str, msgspec.Meta(description="Says that other agents have the endpoint too.")] = ""

    @property
    def is_awaited(self) -> bool:
        return self.online and self.service is not None and self.service.state in ("requested", "closing")


class ServiceOutcomes(msgspec.Struct):
    """The outcome of a change for each agent, in the order of the request."""

    outcomes: list[ServiceOutcome]


class NamedEndpoint(Arguments, frozen=True):
    endpoint: PlainText
    tenant: TenantName = ""


class Replicas(msgspec.Struct):
    """The agents that have an endpoint."""

    tenant: str
    endpoint: str
    agents: list[str]


class CheckTerms(Arguments, frozen=True):
    """What to check."""

    address: Annotated[
        ServiceAddressText | None, msgspec.Meta(description="An address within the targets. By default, all services.")
    ] = None
    endpoint: Annotated[Text, msgspec.Meta(description="The only endpoint to check.")] = ""
    connect_only: Annotated[bool, msgspec.Meta(description="Whether to send no request to an HTTP service.")] = False


# Releases and rollouts

#: The words for each state of an agent's update, in the order in which progress is shown.
UPDATE_STATES: Final = {
    "updated": "updated",
    "applied": "settling",
    "on trial": "on trial",
    "downloading": "downloading",
    "waiting": "waiting",
    "requested": "requested",
    "pending": "pending",
    "offline": "offline",
    "unable": "cannot update",
    "refused": "refused",
    "lost": "lost",
    "failed": "failed",
}

MAX_GROUP: Final = 1000

RolloutState = Literal["choosing", "running", "paused", "stopped", "undone"]


class ReleaseVersion(Arguments, frozen=True):
    version: Annotated[str, msgspec.Meta(max_length=40)]


class ReleaseStatus(msgspec.Struct):
    """What one node has of a release."""

    directory: Annotated[str, msgspec.Meta(description="Where the node keeps releases; empty if not in a directory.")]
    is_remote: Annotated[bool, msgspec.Meta(description="Whether `fleet.releases` is an HTTPS address.")]
    is_cluster: Annotated[bool, msgspec.Meta(description="Whether there are other nodes, which need the same files.")]
    node_version: Annotated[str, msgspec.Meta(description="The version that invitations install by default.")]
    checksum: Annotated[str, msgspec.Meta(description="The SHA-256 of `release.json`; empty if it is unusable.")] = ""
    problem: Annotated[str, msgspec.Meta(description="Why `release.json` is unusable.")] = ""
    signed_by: Annotated[list[str], msgspec.Meta(description="The fingerprints of the keys that have signed it.")] = []


DEFAULT_GROUP: Final = 50
DEFAULT_SETTLE: Final = 600


class RolloutRequest(Arguments, frozen=True):
    """A rollout to start. It chooses the agents that meet all conditions now, and that the token covers."""

    version: Annotated[str, msgspec.Meta(max_length=40, description="A signed release in `fleet.releases`.")]
    tenant: TenantName = ""
    agents: Annotated[list[PlainText], msgspec.Meta(max_length=100, description="`NAME` or `TENANT/NAME`.")] = []
    labels: Annotated[
        list[PlainText], msgspec.Meta(max_length=20, description="`NAME=VALUE`, or `NAME` for any value.")
    ] = []
    percent: Annotated[
        int, msgspec.Meta(ge=1, le=100, description="A larger percentage includes the agents of a smaller one.")
    ] = 100
    group: Annotated[int, msgspec.Meta(ge=1, le=MAX_GROUP, description="How many update at once.")] = DEFAULT_GROUP
    settle: Annotated[
        int, msgspec.Meta(ge=0, le=86_400, description="Seconds for which an agent has to run the new version.")
    ] = DEFAULT_SETTLE


class WayBack(Arguments, frozen=True):
    """A version that agents should leave."""

    version: Annotated[PlainText, msgspec.Meta(min_length=1)]
    tenant: TenantName = ""


class UpdateProblem(msgspec.Struct):
    """An agent that was not updated."""

    agent: str
    state: str
    problem: str


class Rollout(msgspec.Struct, kw_only=True):
    """A rollout and its progress."""

    id: int
    tenant: str
    version: str
    back: Annotated[bool, msgspec.Meta(description="Whether agents go back from `version` to their previous one.")]
    state: Annotated[RolloutState, msgspec.Meta(description="A rollout keeps running for agents that return.")]
    reason: Annotated[str, msgspec.Meta(description="Why the rollout is not running.")]
    by: str
    created: Time
    agents: Annotated[dict[str, int], msgspec.Meta(description="The number of agents in each state of an update.")]
    problems: Annotated[list[UpdateProblem], msgspec.Meta(description="Some of the agents that failed or refused.")]
    delays: Annotated[list[UpdateProblem], msgspec.Meta(description="Some of the agents that wait for a reason.")] = []

    @property
    def title(self) -> str:
        return f"back from {self.version}" if self.back else self.version


class RolloutPage(msgspec.Struct):
    """A page of rollouts, the newest first."""

    rollouts: list[Rollout]
    next: Annotated[int | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]


class RolloutFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    after: Annotated[int, msgspec.Meta(ge=0, le=2**53)] = 0
    limit: Limit = 100


class RolloutID(Arguments, frozen=True):
    id: Annotated[int, msgspec.Meta(ge=0, le=2**53)]


# Invitations

InvitationState = Literal["open", "used", "expired", "withdrawn"]

_ENDPOINT_RULE: Final = "up to 100 letters, digits and the characters _ . - *, and may contain {name}"

#: The bounds keep a token below the size that nodes accept.
EndpointList = Annotated[
    list[Annotated[str, matching(r"([A-Za-z0-9_.*-]|\{name\}){1,100}", _ENDPOINT_RULE, max_length=100)]],
    msgspec.Meta(
        min_length=1,
        max_length=20,
        description="Names and patterns of endpoints. `*` matches any text, and `{name}` is the agent's name.",
    ),
]
LabelName = Annotated[
    str, matching("[A-Za-z0-9][A-Za-z0-9_.-]{0,62}", "a letter or digit, and up to 62 more of these or of _ . -")
]
LabelValue = Annotated[str, msgspec.Meta(max_length=255)]
MAX_LABELS: Final = 20

#: The default and the maximum number of seconds for which an invitation is open.
DEFAULT_LIFETIME: Final = 7 * 86_400
_MAX_LIFETIME: Final = 3650 * 86_400

Reach = Literal["everyone", "token", "rules", "nobody"]


class InstallRequest(Arguments, frozen=True):
    """What the install commands say. The customer can read and change the targets and the keys."""

    release: Annotated[str, msgspec.Meta(max_length=40, description="The version; by default, the node's.")] = ""
    targets: Annotated[
        list[str],
        msgspec.Meta(
            max_length=MAX_TARGETS,
            description="The values of `--target`; by default, `localhost` or those of the replaced agent.",
        ),
    ] = []
    update_keys: Annotated[
        list[str], msgspec.Meta(max_length=MAX_UPDATE_KEYS, description="The public SSH keys for `--update-key`.")
    ] = []


class InstallLines(msgspec.Struct):
    """The commands that install the program, join, and start the service. They contain the invitation."""

    release: str
    linux: Annotated[str | None, msgspec.Meta(description="For a shell; `null` if the release has no such program.")]
    windows: Annotated[str | None, msgspec.Meta(description="For an administrator's PowerShell, or `null`.")]


class InvitationRequest(Arguments, frozen=True):
    """An invitation to create."""

    endpoints: EndpointList
    name: Annotated[
        AgentName | None,
        msgspec.Meta(description="By default, the machine's hostname. Unless used once, it gets a random suffix."),
    ] = None
    tenant: TenantName = ""
    labels: Annotated[dict[LabelName, LabelValue], msgspec.Meta(max_length=MAX_LABELS)] = {}
    ports: Annotated[bool, msgspec.Meta(description="Whether the agent may get public TCP and UDP ports.")] = False
    private: Annotated[bool, msgspec.Meta(description="Whether only clients with a token reach the agent.")] = False
    uses: Annotated[int, msgspec.Meta(ge=1, le=1_000_000, description="How many agents may join.")] = 1
    expires_in: Annotated[int, msgspec.Meta(ge=1, le=_MAX_LIFETIME, description="In seconds.")] = DEFAULT_LIFETIME
    ephemeral: Annotated[bool, msgspec.Meta(description="Whether to forget an agent after a day offline.")] = False
    replace: Annotated[bool, msgspec.Meta(description="Whether to replace the agent that has this name.")] = False
    url: Annotated[
        str,
        matching(
            r"(https?://([A-Za-z0-9.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(:[0-9]{1,5})?(/[A-Za-z0-9_.~/-]{0,99})?)?",
            "an address such as https://pico.example.com",
            description="The address at which the agent reaches the nodes, if they do not know it.",
        ),
    ] = ""
    install: InstallRequest | UnsetType = UNSET
    services: Annotated[
        list[InvitedService] | UnsetType,
        msgspec.Meta(description="The managed services with which each agent starts. They need the right `expose`."),
    ] = UNSET
    replica: Annotated[
        bool | UnsetType,
        msgspec.Meta(description="Whether to mark all services and `endpoints` that have fixed names as replicas."),
    ] = UNSET
    strict: _Strict = UNSET


class Invitation(msgspec.Struct, kw_only=True):
    """An invitation, without its secret."""

    id: str
    state: InvitationState
    tenant: str
    name: str
    endpoints: list[str]
    labels: dict[str, str]
    ports: bool
    ephemeral: bool
    replace: bool
    uses: int
    used: int
    created: Time
    expires: Time
    private: bool = False
    by: Annotated[str, msgspec.Meta(description="The subject of the operator who has created it, if known.")] = ""
    by_tenant: Annotated[str, msgspec.Meta(description="The tenant of that operator's token, if it has one.")] = ""


class CreatedInvitation(Invitation, kw_only=True):
    """An invitation that has just been created."""

    invitation: Annotated[str, msgspec.Meta(description="The argument of `pico join`. It cannot be shown again.")]
    url: str
    reachable_by: Annotated[Reach, msgspec.Meta(description="Who will be able to reach the agent's endpoints.")]
    explanation: str
    install: Annotated[InstallLines | None, msgspec.Meta(description="`null` if the node has no release.")] = None
    warnings: Annotated[list[str], msgspec.Meta(description="About shared names and similar tenants.")] = []


class InvitationPage(msgspec.Struct):
    """A page of invitations, ordered by ID."""

    invitations: list[Invitation]
    next: Annotated[str | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]


class InvitationFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    id: PlainText = ""
    open: Annotated[bool, msgspec.Meta(description="Whether to list only the invitations that can be used.")] = False
    search: Annotated[PlainText, msgspec.Meta(description="Part of `TENANT/NAME`.")] = ""
    by: Annotated[PlainText, msgspec.Meta(description="Part of the field `by`.")] = ""
    after: Annotated[str, matching("[a-z0-9]{0,32}", "the field next of the previous page")] = ""
    limit: Limit = 100


class InvitationID(Arguments, frozen=True):
    id: Annotated[str, matching("[a-z0-9]{1,32}", "the ID of an invitation")]


class Retry(Arguments, frozen=True):
    idempotency_key: Annotated[
        str,
        matching(
            "[ -~]{0,255}",
            "up to 255 characters of printable ASCII",
            description="A request that is repeated with the same key returns the first request's invitation.",
        ),
    ] = ""


# Agents


class AgentFields(msgspec.Struct, kw_only=True):
    id: Annotated[str, msgspec.Meta(description="The subject of the agent's tokens, which is never reused.")]
    tenant: str
    name: str
    endpoints: Annotated[list[str], msgspec.Meta(description="The names and patterns that the agent may serve.")]
    labels: dict[str, str]
    ports: bool
    ephemeral: bool
    host: str
    system: str
    version: str
    private: Annotated[bool, msgspec.Meta(description="Whether only clients with a token can reach the endpoints.")] = (
        False
    )


class Agent(AgentFields, kw_only=True):
    """An agent that has joined the fleet."""

    joined: Time


class AgentUpdate(msgspec.Struct):
    """An agent's part in the latest rollout that has chosen it."""

    rollout: int
    version: str
    state: Annotated[str, msgspec.Meta(description=f"One of {', '.join(UPDATE_STATES)}.")]
    problem: str

    def describe(self) -> str:
        text = f"{self.version}: {UPDATE_STATES.get(self.state, self.state)}"
        return f"{text} ({self.problem})" if self.problem else text


class ListedAgent(AgentFields, kw_only=True):
    """An agent and its state."""

    joined: Annotated[
        Time | None,
        msgspec.Meta(description="`null` for an agent with an ordinary token, which is listed only while connected."),
    ]
    state: Literal["offline", "online"]
    since: Annotated[Time | None, msgspec.Meta(description="When the state began; `null` if it never connected.")]
    address: Annotated[str, msgspec.Meta(description="The IP address from which the agent last connected.")]
    serves: Annotated[list[str], msgspec.Meta(description="The endpoints that the agent serves, or last served.")]
    machines: Annotated[int, msgspec.Meta(description="More than 1 means that the agent's identity was copied.")]
    failing: Annotated[list[str], msgspec.Meta(description="Up to ten endpoints whose service is failing.")] = []
    dials: Annotated[str, msgspec.Meta(description="The address at which the agent last got a token.")] = ""
    update: AgentUpdate | None = None
    refused: Annotated[list[str], msgspec.Meta(description="The managed services that wait for the customer.")] = []
    shared: Annotated[
        list[str], msgspec.Meta(description="The endpoints that other agents have too, without being replicas.")
    ] = []
    hidden: Annotated[bool, msgspec.Meta(description="Whether it has services that the client may not see.")] = False

    @property
    def progress(self) -> str:
        """The agent's version, followed by the update that it has not completed, if any."""
        if self.update is None or self.update.state == "updated":
            return self.version
        return f"{self.version} ({msgspec.structs.replace(self.update, problem='').describe()})"

    @property
    def is_copied(self) -> bool:
        """Whether several machines are connected with the identity of an agent that has joined."""
        return self.machines > 1 and self.joined is not None


class Tunnel(msgspec.Struct):
    """An open tunnel."""

    endpoint: str
    node: str
    address: str
    host: str
    problem: Annotated[str, msgspec.Meta(description="Why the service fails its health check; empty if it does not.")]
    rtt_ms: Annotated[float | None, msgspec.Meta(description="The round-trip time soon after the tunnel opened.")]
    service: Annotated[
        Literal["up", "down", "not checked"], msgspec.Meta(description="What the agent has last seen of the service.")
    ] = "not checked"
    last_error: Annotated[str, msgspec.Meta(description="Why the service is down, with or without a health check.")] = (
        ""
    )


class AgentDetails(ListedAgent, kw_only=True):
    """An agent, its tunnels to all nodes, and its most recent events, the newest first."""

    tunnels: list[Tunnel]
    events: list[Event]
    managed: Annotated[bool, msgspec.Meta(description="Whether operators can expose services within `targets`.")] = (
        False
    )
    targets: list[str] = []
    timed_targets: TimedTargets = {}
    services: list[ServiceStatus] = []
    installed: Installed = False
    hostnames: Annotated[
        dict[str, str], msgspec.Meta(description="Each endpoint's name at the gateway and in SSH; empty if too long.")
    ] = {}
    replicas: Annotated[list[str], msgspec.Meta(description="The endpoints that are marked as replicas.")] = []
    update_keys: Annotated[list[str], msgspec.Meta(description="The fingerprints of the keys that it trusts.")] = []


class AgentPage(msgspec.Struct):
    """A page of agents: the offline agents first, and then ordered by tenant and name."""

    agents: list[ListedAgent]
    next: Annotated[str | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]


class AgentFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    label: Annotated[
        list[PlainText], msgspec.Meta(max_length=20, description="`NAME=VALUE`, or `NAME` for any value.")
    ] = []
    state: Annotated[
        Literal["", "offline", "online", "failing", "refused", "shared", "updating"],
        msgspec.Meta(
            description="`failing` and `refused` are online with such a service, and `shared` has such an endpoint. "
            "`updating` includes failures."
        ),
    ] = ""
    healthy: Annotated[bool, msgspec.Meta(description="Whether to leave out the agents that need attention.")] = False
    dials: Annotated[PlainText, msgspec.Meta(description="Part of the address that the agent dials.")] = ""
    version: PlainText = ""
    search: Annotated[PlainText, msgspec.Meta(description="Part of a name, host, address, endpoint or label.")] = ""
    after: PlainText = ""
    limit: Limit = 100


class AgentID(Arguments, frozen=True):
    id: PlainText


class NamedAgent(Arguments, frozen=True):
    name: AgentName
    tenant: TenantName = ""


class AgentChange(Arguments, frozen=True):
    """New values for some of an agent's fields. Labels that are not named stay, and `null` removes a label."""

    endpoints: EndpointList | UnsetType = UNSET
    labels: Annotated[dict[LabelName, LabelValue | None], msgspec.Meta(max_length=2 * MAX_LABELS)] = {}
    ports: bool | UnsetType = UNSET
    private: bool | UnsetType = UNSET


class Unconfirmed(msgspec.Struct):
    """A node that has not stored a removal."""

    node: str
    reason: str


class RemovalRequest(NamedAgent, frozen=True):
    from_backup: Annotated[
        bool, msgspec.Meta(description="Remove only the machine in a restored backup, and none that has replaced it.")
    ] = False


class Removal(msgspec.Struct):
    """The result of removing an agent."""

    tenant: str
    name: str
    id: Annotated[
        str | None,
        msgspec.Meta(
            description="`null` if the database was not available. The nodes then refuse whichever agent has this "
            "name, and record the removal later. Empty if the name had only invitations."
        ),
    ]
    confirmed: Annotated[list[str], msgspec.Meta(description="The nodes that have stored the removal.")]
    unconfirmed: list[Unconfirmed]
    withdrawn_invitations: Annotated[list[str], msgspec.Meta(description="The open invitations for the name.")] = []
    was_removed: Annotated[bool, msgspec.Meta(description="With `from_backup`, whether nothing was left to do.")] = (
        False
    )


class NamedTenant(Arguments, frozen=True):
    tenant: Annotated[str, matching(r"[^/\x00-\x1f]+", TENANT_RULE, max_length=MAX_NAME)]


class RemainingNames(msgspec.Struct):
    """Names that the nodes keep together with an erased tenant's name, so that old credentials stay refused."""

    kind: Annotated[str, msgspec.Meta(description="The file in `state_dir`, such as `removed-agents`.")]
    names: list[str]
    until: Annotated[Time | None, msgspec.Meta(description="When the last of them expires; `null` for never.")]


class Erasure(msgspec.Struct, kw_only=True):
    """The result of erasing a tenant."""

    tenant: str
    removed_agents: int
    deleted_records: int
    connected_agents: Annotated[int, msgspec.Meta(description="The agents with ordinary tokens, which still work.")]
    confirmed: Annotated[list[str], msgspec.Meta(description="The nodes that have stored the erasure.")]
    unconfirmed: list[Unconfirmed]
    remaining: list[RemainingNames]
    problem: Annotated[str, msgspec.Meta(description="Why SQLite's files may still contain the deleted records.")]


# The fleet as a whole

#: A summary shows all agents with problems up to the first number, and otherwise the second for each kind of problem.
FEW_PROBLEMS: Final = 25
SHOWN_PROBLEMS: Final = 4


class SummaryFilter(Arguments, frozen=True):
    tenant: TenantName = ""


class FleetSummary(msgspec.Struct, kw_only=True):
    """The numbers of listed agents, in total and in each state. An agent can be in several states."""

    agents: int
    tenants: int
    offline: int
    failing: int
    refused: int
    updating: Annotated[int, msgspec.Meta(description="The updates that are in progress.")]
    invited: Annotated[int, msgspec.Meta(description="The open invitations.")]
    shared: int = 0
    attention: Annotated[
        int, msgspec.Meta(description="Those that are offline, fail, refuse, share a name or were copied.")
    ]
    problems: Annotated[
        list[ListedAgent], msgspec.Meta(description=f"Beyond {FEW_PROBLEMS}, only {SHOWN_PROBLEMS} for each reason.")
    ]


class PublicSettings(msgspec.Struct, kw_only=True):
    """The settings that a client needs to invite agents and to reach their services."""

    releases: Annotated[bool, msgspec.Meta(description="Whether the node serves releases.")]
    update_keys: list[str]
    ssh: Annotated[str, msgspec.Meta(description="The host and port of the nodes' SSH server; empty if unknown.")]
    release_keys: Annotated[
        list[str], msgspec.Meta(description="The keys that have signed the release of the install commands.")
    ] = []


class DatabaseHealth(enum.Enum):
    """What a node has last found out about its database. A `failing` database responds, but some work keeps
    failing.
    """

    UNUSED = "unused"
    OK = "ok"
    UNREACHABLE = "unreachable"
    RESTORED = "restored"
    FAILING = "failing"


class BackupStatus(msgspec.Struct):
    """The last complete backup of any node."""

    made: Annotated[datetime | None, msgspec.Meta(description="`null` if no backup is known.")]
    daily: Annotated[bool, msgspec.Meta(description="Whether the nodes expect a backup every day.")]


class DatabaseStatus(msgspec.Struct):
    """What this node has last found out about the database."""

    state: DatabaseHealth
    problem: str
    backup: Annotated[BackupStatus | None, msgspec.Meta(description="Only for clients with all tenants.")] = None


class Acceptance(msgspec.Struct):
    """The result of accepting a restored database."""

    lost_changes: Annotated[
        int, msgspec.Meta(description="The joins, removals and other changes that it lacks; 0 if unknown.")
    ]
    withdrawn_invitations: int
    removed_agents: Annotated[list[str], msgspec.Meta(description="Those whose removal the nodes still remembered.")]
    restricted_agents: Annotated[
        list[str], msgspec.Meta(description="Those that have lost an endpoint or a right again, or are private again.")
    ] = []
    adopted_agents: list[str] = []
    unknown_agents: Annotated[list[str], msgspec.Meta(description="Those that are disconnected until adopted.")] = []
    awaited_agents: Annotated[
        list[str], msgspec.Meta(description="Those that have not presented their token since `pico restore`.")
    ] = []


class TenantFilter(Arguments, frozen=True):
    tenant: TenantName = ""


class UnknownAgent(msgspec.Struct):
    """An agent that has a token of this fleet, but no record."""

    id: str
    tenant: str
    name: str
    state: Annotated[
        Literal["unknown", "waiting", "adopted", "keyless"],
        msgspec.Meta(description="An adoption is waiting until the database is accepted. Keyless agents have none."),
    ]
    endpoints: list[str]
    ports: bool
    private: bool
    seen: datetime
    replaces: Annotated[str, msgspec.Meta(description="The ID of the agent on record that has the same name.")]


class UnknownAgentList(msgspec.Struct):
    agents: list[UnknownAgent]
    lost_endpoints: Annotated[
        dict[str, list[str]],
        msgspec.Meta(description="For agents on record, the endpoints that only their tokens allow, until `accept`."),
    ] = {}


class NodeKeys(msgspec.Struct):
    node: str
    address: Annotated[str, msgspec.Meta(description="Where other nodes reach the node.")]
    secrets: Annotated[
        list[str], msgspec.Meta(description="The fingerprints. The first signs, and versions before 0.5.0 show none.")
    ]


class KeysInUse(msgspec.Struct):
    nodes: Annotated[list[NodeKeys], msgspec.Meta(description="The first is the node that responds.")]
    processes: Annotated[list[int], msgspec.Meta(description="The IDs of its process and of that process's parent.")]
    state_dir: Annotated[str, msgspec.Meta(description="Empty before version 0.6.0, like the fields below.")] = ""
    state_inode: Annotated[str, msgspec.Meta(description="The inode number of that directory.")] = ""
    settings: Annotated[list[str], msgspec.Meta(description="The names of the settings that it has set.")] = []


class RetirementRequest(Arguments, frozen=True):
    rotated: Annotated[datetime, msgspec.Meta(tz=True, description="When the node began to sign with its new key.")]
    since: Annotated[datetime, msgspec.Meta(tz=True, description="Lists the agents that joined later.")] | None = None
    dry_run: bool = False


class Retirement(msgspec.Struct):
    """What ends with the former keys. Each list has at most 1,000 entries."""

    tokens: Annotated[list[str], msgspec.Meta(description="The subjects of the tokens that this node has seen.")]
    lines: Annotated[list[str], msgspec.Meta(description="The open invitations whose install commands fail.")] = []
    withdrawn_invitations: list[str] = []
    agents: Annotated[list[str], msgspec.Meta(description="Those that have joined since the given time.")] = []
