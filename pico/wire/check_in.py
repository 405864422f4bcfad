"""The report that an agent sends when it renews its token, and the instructions that it gets in return.

This module does no I/O. ``docs/internals/fleet.md`` describes the exchange. Instructions are a desired state, so one
check-in brings any agent up to date. Both sides ignore fields that they do not know, and neither trusts the other: the
agent checks instructions against its own limits, and the node keeps reports as bounded text.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

#: The capability of a process that follows instructions. The node sends it :data:`REVISION` notices. With this
#: capability, a tunnel may be requested without an endpoint; such a *control tunnel* carries only pings and notices.
CHECK_IN: Final = "check-in"

#: The beginning of the notice with the revision of an agent's instructions. A node sends it when a tunnel opens and
#: when the revision changes, and the agent checks in if it has another revision.
REVISION: Final = "revision: "

#: The capability of a tunnel whose endpoint only clients with a token may reach, whatever the agent's token says.
PRIVATE: Final = "private"

#: The request header with :attr:`ManagedService.expires`. The node closes the tunnel at that time, and then refuses it
#: with status 410.
EXPIRES_HEADER: Final = b"x-pico-expires"

#: The request header with :attr:`ManagedService.since`. A node that remembers a later closing of the service refuses
#: the tunnel with status 410, so an agent that has missed the closing cannot keep the service open.
SINCE_HEADER: Final = b"x-pico-since"

#: Ends the path of a tunnel that is private or expires. A node that would ignore either responds with 404.
RESTRICTED_SUFFIX: Final = "/restricted"

#: The capability of a tunnel on which the agent says whether its service was last seen to work, with these notices.
#: The reason follows :data:`SERVICE_FAILS`. Unlike a failed health check, it does not stop requests.
SERVICE_STATE: Final = "service-state"
SERVICE_WORKS: Final = "service works"
SERVICE_FAILS: Final = "service fails: "

#: Two problems that nodes recognize in the reports of all versions: the name of a managed service, which follows, does
#: not resolve; and the port of a UDP service is closed.
NO_ADDRESS: Final = "there is no address for the name"
CLOSED_UDP_PORT: Final = "nothing listens on its port"

#: The maximum number of one agent's managed services, and their maximum size together, as JSON.
MAX_SERVICES: Final = 32
MAX_SERVICES_BYTES: Final = 6800

#: The maximum size of a report as JSON. With it, the request stays within what nodes of 0.2.0 accept.
MAX_REPORT_BYTES: Final = 14_000

#: The maximum number of an agent's targets.
MAX_TARGETS: Final = 64

#: The maximum number of an agent's timed targets. A report also has up to this many former ones.
MAX_TIMED_TARGETS: Final = 8

#: The reasons for which a timed target ends, each with its explanation.
EXPIRED: Final = "expired"
WITHDRAWN: Final = "withdrawn"
CLOCK_CHANGED: Final = "clock"
ENDINGS: Final = {
    EXPIRED: "its time is over",
    WITHDRAWN: "it was withdrawn or replaced",
    CLOCK_CHANGED: "the machine's clock was set back, or cannot be verified",
}

#: The states of a service in a report. A service is *refused* if the agent's limits or listeners forbid it, and has
#: *failed* if it is allowed but has no tunnel.
APPLIED: Final = "applied"
REFUSED: Final = "refused"
FAILED: Final = "failed"

#: The states through which an update passes until it is applied, refused or has failed. An agent is *waiting* for its
#: update window, or to try again after a temporary problem.
WAITING: Final = "waiting"
DOWNLOADING: Final = "downloading"
ON_TRIAL: Final = "on trial"

#: The beginning of the problem of an update that waits for its window.
OUTSIDE_WINDOW: Final = "the update window is"

#: The maximum number of an agent's update keys.
MAX_UPDATE_KEYS: Final = 8

#: Seconds after which an agent no longer gets a request for a check.
CHECK_LIFETIME: Final = 60

MAX_REVISION: Final = 2**53

Text = Annotated[str, msgspec.Meta(max_length=255)]
_Number = Annotated[int, msgspec.Meta(ge=0, le=MAX_REVISION)]


class ManagedService(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A service that an operator has asked an agent to expose.

    :ivar address: a URL with the scheme http, https, tcp or udp, such as ``tcp://10.0.5.7:5432``.
    :ivar expires: when the service closes, in seconds since the epoch on the nodes' clocks; 0 for never.
    :ivar host: the ``Host`` header that an HTTP service gets, as in a listener's setting of that name.
    :ivar own_host: whether an HTTP service gets its own name instead of a ``Host`` that only names a node.
    :ivar timeout: the seconds that an HTTP service may take to begin a response; 0 for the node's timeout.
    :ivar ca: the DER certificates that are trusted for an HTTPS service, instead of the system's.
    :ivar insecure: whether the certificate of an HTTPS service is accepted without verification.
    :ivar legacy_tls: whether an HTTPS service may use obsolete protocol versions and ciphers.
    :ivar max_conns: the maximum number of connections to an HTTP service; 0 for any number.
    :ivar by: the subject of the operator's token.
    :ivar since: the database's count of changes when the service was requested. A later closing has a higher count.
    """

    endpoint: Text
    address: Text
    public: bool = False
    expires: Annotated[int, msgspec.Meta(ge=0, le=10**11)] = 0
    host: Text = ""
    own_host: bool = False
    timeout: _Number = 0
    ca: tuple[bytes, ...] = ()
    insecure: bool = False
    legacy_tls: bool = False
    max_conns: _Number = 0
    by: Text = ""
    since: _Number = 0

    @property
    def id(self) -> tuple[str, int]:
        """Identifies the request in a report. An agent drops the fields of a service that it does not know."""
        return self.endpoint, self.since

    def completed_from(self, known: Iterable[ManagedService]) -> ManagedService:
        """Add the fields that version 0.3.0 drops, if another copy has them. A request never changes."""
        for each in known:
            if (each.id, each.address) == (self.id, self.address):
                kept = {name: getattr(self, name) or getattr(each, name) for name in ("own_host", "timeout", "ca")}
                return msgspec.structs.replace(self, **kept)
        return self


class CheckRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Asks an agent to test its services once.

    :ivar address: a URL like a service's, which is tested instead.
    :ivar endpoint: the only endpoint to test. Agents of 0.3.0 ignore it, and test ``address`` or all services.
    :ivar connect_only: whether to send no request.
    """

    id: Text
    address: Text = ""
    endpoint: Text = ""
    connect_only: bool = False
    by: Text = ""


class UpdateRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Asks an agent to run a version. Without a request, an agent stays on its version, and abandons an update.

    :ivar attempt: an ID. After a refusal or a failure, the agent tries again only when the ID or the version changes.
    """

    version: Text
    attempt: Text
    by: Text = ""


class Instructions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the operators want of an agent.

    :ivar revision: grows with each change. An agent refuses a revision below the one that it has stored.
    :ivar now: the time on the node's clock, which lets an agent with a wrong clock close a service on time.
    :ivar by: the subject of the operator who last changed the services; empty after a restore.
    :ivar node_names: the hostnames by which clients reach the nodes themselves, the usual one first.
    :ivar proxy_port: the port for clients. With this port, any IP address or single label names a node too.
    """

    revision: _Number
    now: float = 0.0
    by: Text = ""
    services: Annotated[tuple[ManagedService, ...], msgspec.Meta(max_length=MAX_SERVICES)] = ()
    check: CheckRequest | None = None
    update: UpdateRequest | None = None
    node_names: Annotated[tuple[Text, ...], msgspec.Meta(max_length=8)] = ()
    proxy_port: _Number = 0


class ServiceReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What has become of a service in an agent's stored instructions.

    :ivar service: the service as the agent got it. After a restore, this is how the database learns it again.
    :ivar state: :data:`APPLIED`, :data:`REFUSED` or :data:`FAILED`.
    :ivar problem: why the service is not applied. For a refusal, it completes a sentence that begins with the agent's
        name, such as ``does not allow 10.0.9.9:445``.
    """

    service: ManagedService
    state: Text
    problem: Text = ""


class CheckResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of testing one address. It has no content of the service.

    :ivar endpoint: empty for the address of a :class:`CheckRequest`.
    :ivar step: the last step that was tried: ``limits``, ``name``, ``connection``, ``tls`` or ``http``.
    :ivar problem: why that step failed; empty if it succeeded.
    :ivar status: the HTTP status; 0 if there is none.
    :ivar last_worked: seconds since the service was last seen to work; ``None`` if the agent has never seen that.
    """

    endpoint: Text = ""
    address: Text
    step: Text
    problem: Text = ""
    status: _Number = 0
    milliseconds: _Number = 0
    last_worked: _Number | None = None


class Diagnosis(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The response to a :class:`CheckRequest`.

    :ivar proxy: the host and port of the proxy through which the agent reaches the nodes; empty without one.
    :ivar clock_error: the seconds by which the agent's clock is ahead of the node's.
    :ivar rtt_ms: the round-trip time of a tunnel.
    :ivar warnings: the agent's most recent warnings, the oldest first.
    :ivar omitted: the number of results that did not fit into the report.
    """

    id: Text
    results: Annotated[tuple[CheckResult, ...], msgspec.Meta(max_length=100)] = ()
    proxy: Text = ""
    clock_error: float = 0.0
    rtt_ms: float | None = None
    warnings: Annotated[tuple[Text, ...], msgspec.Meta(max_length=10)] = ()
    omitted: _Number = 0


class UpdateReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Whether an agent can update itself, and what has become of the latest :class:`UpdateRequest`.

    :ivar unable: why the agent cannot update itself, which completes a sentence that begins with the agent's name,
        such as ``has no update key`` or ``was installed with pip``; empty if it can.
    :ivar keys: the fingerprints of the update keys.
    :ivar installed: the installed version, below which the agent never goes. The running version is in the proof.
    :ivar previous: the only version below the running one to which the agent goes back; empty if there is none.
    :ivar version: the request's version; empty before the first request.
    :ivar attempt: the request's ID.
    :ivar state: :data:`WAITING`, :data:`DOWNLOADING`, :data:`ON_TRIAL`, :data:`APPLIED`, :data:`REFUSED` or
        :data:`FAILED`. An update is refused if nothing of the version has run. An applied update still fails if the
        version keeps crashing.
    :ivar problem: why the update waits, was refused or has failed.
    """

    unable: Text = ""
    keys: Annotated[tuple[Text, ...], msgspec.Meta(max_length=MAX_UPDATE_KEYS)] = ()
    installed: Text = ""
    previous: Text = ""
    version: Text = ""
    attempt: Text = ""
    state: Text = ""
    problem: Text = ""


#: The longest time for which a target can be allowed, in seconds. Its end is reported for as long again.
MAX_TARGET_DURATION: Final = 30 * 86_400


class TimedTarget(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A target that the customer has allowed for a limited time.

    :ivar end: the planned end, in seconds since the epoch on the agent's clock.
    :ivar ended: a key of :data:`ENDINGS`; empty while the target is allowed.
    """

    id: Annotated[str, msgspec.Meta(max_length=32)]
    target: Text
    end: Annotated[int, msgspec.Meta(ge=0, le=10**11)]
    ended: Annotated[str, msgspec.Meta(max_length=32)] = ""


class Report(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What an agent says about itself. The node writes it only when it has changed, so it has nothing that changes by
    itself, such as the time.

    :ivar url: the address that the agent dials.
    :ivar update: sent by every agent, whether or not it follows instructions.
    :ivar revision: the revision of the stored instructions, which is 0 before the first. It is ``None`` if this process
        does not follow instructions, and the node then ignores the fields below.
    :ivar targets: the customer's limits, as the customer wrote them, including present timed targets.
    :ivar takes_requests: whether the agent follows requests for services even while it has no targets, so that its
        owner can approve them.
    :ivar diagnosis: the response to the latest request for a check.
    """

    url: Text = ""
    update: UpdateReport | None = None
    revision: _Number | None = None
    targets: Annotated[tuple[Text, ...], msgspec.Meta(max_length=MAX_TARGETS)] = ()
    services: Annotated[tuple[ServiceReport, ...], msgspec.Meta(max_length=MAX_SERVICES)] = ()
    diagnosis: Diagnosis | None = None
    timed_targets: Annotated[tuple[TimedTarget, ...], msgspec.Meta(max_length=2 * MAX_TIMED_TARGETS)] = ()
    takes_requests: bool = False
