"""The part of a node that keeps the fleet's history: which agents are online, their events, usage and clients."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import Final, Literal

from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.logger import Logger

from pico.config.server import ServerConfig
from pico.config.text import format_time
from pico.errors import RequestError
from pico.net.waiters import background
from pico.node.admin.agent_problems import find_problems
from pico.node.fleet.database.runner import MAX_DURATION
from pico.node.fleet.database.transaction import ALL_TENANTS, Transaction
from pico.node.fleet.history import usage
from pico.node.fleet.history.connections import ConnectionRecorder, find_excess, forget_old_connections
from pico.node.fleet.history.delivery import Courier, give_up_old_deliveries
from pico.node.fleet.history.events import forget_old_events, record_expiring_token, record_failed_renewal
from pico.node.fleet.history.messages import CheckedReceiver, make_destinations
from pico.node.fleet.history.presence import HEARTBEAT, Presence
from pico.node.fleet.history.sightings import Sightings, TunnelDetails, Who
from pico.node.fleet.model import DatabaseHealth
from pico.node.interfaces import SeenToken
from pico.node.server.certificates import Certificates
from pico.node.server.fleet import FleetPart
from pico.node.server.part import Part
from pico.node.server.proxy import ProxyPart
from pico.node.server.shared import Node
from pico.node.server.upstream import UpstreamPart
from pico.node.tokens.expiring import find_expiring, name_of
from pico.node.tokens.revocations import Subject
from pico.node.upstream.tunnel import TunnelUpstream
from pico.wire.check_in import CHECK_IN, SERVICE_STATE

_log: Final = Logger(namespace="fleet")

#: Seconds for which changes of tunnels are collected before they are written.
_BATCHING: Final = 1.0

#: Seconds between two deletions of old rows.
_TIDY_INTERVAL: Final = 3600.0

#: Seconds for which a stopping node waits for the database.
_LAST_WRITE: Final = 3.0

#: The number of unwritten connections below which they are saved in ``state_dir`` after each failed write. Saving more
#: takes too long to do it that often, so it waits for the next collection.
_FEW_ROWS: Final = 1000

#: The maximum length of the name of an agent that has not joined.
_MAX_NAME: Final = 100


#: Seconds between two searches for tokens that are about to expire.
_TOKEN_INTERVAL = 60.0


class HistoryPart(Part):
    """Writes presence, usage and connections to the fleet's database, and delivers events.

    A node without a database only counts, and forgets the counts at the end of each day.

    :ivar problems: finds the problems of a tenant's agents, or of all agents, for the dashboard.
    """

    def __init__(
        self, node: Node, fleet: FleetPart, certificates: Certificates, upstream: UpstreamPart, proxy_part: ProxyPart
    ) -> None:
        """:raises pico.errors.ConfigError: a receiver of events cannot be used."""
        config = node.config
        self._node = node
        self._ledger = ledger = fleet.ledger
        self._certificates = certificates
        self._collect_usage = proxy_part.port.collect_usage
        self._sightings = Sightings(partial(_details, node=node.id))
        self._presence = Presence(ledger, self._sightings, node.id, self._peers, node.clock, config.fleet.offline_after)
        self._usage = usage.UsageRecorder(ledger, config.state_dir, node.time_of_day)
        self._connections = ConnectionRecorder(
            proxy_part.private_uses, ledger, self._presence.id, config.state_dir, node.time_of_day, self._write_soon
        )
        self._retention = config.fleet.connection_retention
        self._outboxes = (self._usage.outbox, self._connections.outbox)
        self._couriers: dict[str, Courier] = {}
        #: A live view of the receivers of events.
        self.couriers = self._couriers.values()
        self._use_destinations(make_destinations(config.notify))
        #: Keeps this part's writes from overlapping.
        self._writing = DeferredLock()
        self._write_timer = node.deadlines.watch(self._write_due)
        self._usage_timer = node.deadlines.watch(self._usage_due)
        self._next_write = 0.0
        self._next_tidy = node.clock.seconds() + _TIDY_INTERVAL / 10
        self._is_running = False
        #: The names and expiry times of the certificates whose failed renewal has been recorded.
        self._failed_renewals: set[tuple[str, str]] = set()
        #: The tokens whose coming expiry has been recorded.
        self._expiring: set[SeenToken] = set()
        self._next_token_check = 0.0
        self._identities = (upstream.port.open_tunnels.identities, proxy_part.authorizer.identities)
        self._proxy_part = proxy_part
        node.metrics.gauges(
            "pico_token_expiry_timestamp_seconds",
            "When a token expires that was issued for two weeks or longer, is in use, and is about to end.",
            ["token"],
            lambda: {(name_of(each),): each.expires or 0.0 for each in reversed(self._expiring_tokens())}.items(),
        )
        upstream.port.open_tunnels.changed.subscribe(self._tunnel_changed)
        self.problems = partial(find_problems, ledger)
        node.metrics.gauges(
            "pico_notify_failing_receivers",
            "Receivers to which this node could not deliver an event. Only nodes with receivers have this metric.",
            [],
            lambda: [((), sum(bool(each.problem) for each in self._couriers.values()))] if self._couriers else [],
        )

    def _expiring_tokens(self) -> list[SeenToken]:
        revocations = self._node.revocations
        listed = frozenset(self._proxy_part.config.revoked_tokens)

        def is_revoked(token: SeenToken) -> bool:
            is_listed = token.subject in listed or token.id in listed
            return is_listed or revocations.covers(Subject(token.tenant, token.subject), token.issued)

        def connected() -> Iterator[SeenToken | None]:
            return (identity.token for identities in self._identities for identity in identities())

        # Joined agents have no time of issue, and staff sign in again by themselves.
        issued = (each for each in self._node.seen_tokens if each.issued is not None and not each.names)
        return find_expiring([each for each in issued if not is_revoked(each)], self._node.time_of_day(), connected)

    def _peers(self) -> list[str]:
        return [entry.peer.id for entry in self._node.table.entries if entry.serves]

    def _tunnel_changed(self, tunnel: TunnelUpstream) -> None:
        now = self._node.clock.seconds()
        if tunnel.session is None:
            self._sightings.tunnel_closed(tunnel, now)
        else:
            self._sightings.tunnel_changed(tunnel, _who(tunnel), now)
        self._write_soon()

    def _write_soon(self) -> None:
        if self._is_running and self._node.clock.seconds() + _BATCHING < self._next_write:
            self._write_in(_BATCHING)

    def _use_destinations(self, destinations: Sequence[CheckedReceiver]) -> None:
        node = self._node
        former = dict(self._couriers)
        self._couriers.clear()
        for each in destinations:
            courier = former.pop(each.id, None) or Courier(
                each, self._ledger, node.reactor, node.clock, node.time_of_day
            )
            courier.destination = each
            self._couriers[each.id] = courier
        for courier in former.values():
            courier.stop()

    # Writing

    def _write_in(self, seconds: float) -> None:
        self._next_write = self._node.clock.seconds() + seconds
        self._write_timer.set(seconds)

    def _write_due(self) -> None:
        self._write_in(min(HEARTBEAT, self._presence.offline_after / 2))
        if self._ledger.keeps_records and not self._writing.locked:
            background(self._locked_write(), _log, "writing to the database")

    def _usage_due(self) -> None:
        self._usage_timer.set(usage.INTERVAL)
        behind = [outbox for outbox in self._outboxes if outbox.unwritten]
        self._collect()
        for outbox in behind:
            outbox.spool()
        self._write_due()

    def _collect(self) -> None:
        self._usage.add(self._collect_usage())
        self._connections.collect()

    def _locked_write(self, *, is_last: bool = False) -> Deferred[None]:
        return self._writing.run(lambda: Deferred.fromCoroutine(self._write(is_last)))

    async def _write(self, is_last: bool) -> None:
        # The ledger reports each failure, and the next call makes up for it. One failure does not stop the other steps.
        with suppress(RequestError):
            while await self._presence.report(is_last=is_last):
                pass
        with suppress(RequestError):
            await self._usage.outbox.write()
        try:
            await self._connections.outbox.write()
            self._connections.count_held()
        except RequestError:
            if len(self._connections.outbox.unwritten) < _FEW_ROWS:
                self._connections.outbox.spool()
        if self._is_running and self._ledger.health is not DatabaseHealth.UNREACHABLE:
            for courier in self._couriers.values():
                courier.wake()
            for step in (self._record_failed_renewals, self._record_expiring_tokens, self._tidy):
                with suppress(RequestError):
                    await step()

    async def _record_failed_renewals(self) -> None:
        issued = self._certificates.issued
        if issued is not None and issued.problems():
            listed = self._certificates.listed()
        else:
            listed = ()
        failed = {(each.name, each.expires): each.problem for each in listed if each.problem and each.expires}
        self._failed_renewals &= failed.keys()
        for name, expires in sorted(failed.keys() - self._failed_renewals):
            problem = failed[name, expires]
            await self._ledger.record(partial(record_failed_renewal, name=name, expires=expires, problem=problem))
            self._failed_renewals.add((name, expires))

    async def _record_expiring_tokens(self) -> None:
        now = self._node.clock.seconds()
        if now < self._next_token_check:
            return
        self._next_token_check = now + _TOKEN_INTERVAL
        found = self._expiring_tokens()
        self._expiring &= set(found)
        for token in [each for each in found if each not in self._expiring]:
            expires = format_time(token.expires or 0.0)
            await self._ledger.record(
                partial(record_expiring_token, tenant=token.tenant, name=name_of(token), expires=expires)
            )
            self._expiring.add(token)

    async def _tidy(self) -> None:
        now = self._node.clock.seconds()
        if now >= self._next_tidy:
            self._next_tidy = now + _TIDY_INTERVAL / 60
            has_more, given_up = await self._ledger.record(_delete_old_rows)
            excess = await self._ledger.read(ALL_TENANTS, find_excess, timeout=MAX_DURATION)
            has_more |= await self._ledger.record(partial(forget_old_connections, self._retention, excess))
            self._next_tidy = now if has_more else now + _TIDY_INTERVAL
            if given_up:
                _log.warn(
                    "gave up {count} deliveries of events after three days; 'pico fleet events' still lists the events",
                    count=given_up,
                )

    async def flush(self) -> None:
        """Write what this process knows, so that a route reads it from the database.

        :raises RequestError: the node has no database that it shares with the other nodes.
        """
        await self._create_database()
        if not self._is_running or self._writing.locked or self._ledger.health is DatabaseHealth.UNREACHABLE:
            return
        self._collect()
        if any(outbox.unwritten for outbox in self._outboxes) or self._sightings.has_news:
            # A client that disconnects must not cancel the write.
            written: Deferred[None] = Deferred()
            background(self._locked_write().addBoth(_fire, written), _log, "writing to the database")
            await written

    def forget_usage(self, tenant: str, erased: float) -> None:
        """Drop the usage of an erased tenant that this process has not written yet."""
        self._collect()
        self._usage.forget_tenant(tenant, erased)

    async def _create_database(self) -> None:
        """Create the default database of a single node, unless it exists."""
        self._ledger.check_shared()
        if not self._ledger.is_used:
            if self._node.config.cluster.join:
                detail = "the nodes of a cluster need a common database; set database.url on every node"
                raise RequestError(409, "no shared database", detail)
            await self._ledger.change(ALL_TENANTS, lambda transaction: None, create=True)

    # Part

    async def start(self) -> None:
        self._is_running = True
        self._usage_timer.set(usage.INTERVAL)
        self._write_in(_BATCHING)
        self._usage.forget_old_files()
        self._connections.outbox.forget_files(lambda row: row.seen < self._node.time_of_day() - self._retention)
        self._start_notifying()

    def _start_notifying(self) -> None:
        async def create() -> None:
            try:
                await self._create_database()
            except RequestError as error:
                _log.warn("notify: there will be no events: {problem}", problem=error.detail)

        if self._is_running and self._couriers and not self._ledger.is_used:
            background(Deferred.fromCoroutine(create()), _log, "creating the database")

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        destinations = make_destinations(config.notify)

        def commit() -> None:
            self._presence.offline_after = config.fleet.offline_after
            self._retention = config.fleet.connection_retention
            self._use_destinations(destinations)
            self._start_notifying()

        return commit

    async def close(self) -> None:
        was_running = self._is_running
        self._is_running = False
        if not was_running:
            return
        self._write_timer.cancel()
        self._usage_timer.cancel()
        for courier in self._couriers.values():
            courier.stop()
        if self._ledger.keeps_records:
            self._usage.add(self._collect_usage())
            self._connections.close_all()
            for outbox in self._outboxes:
                outbox.spool()
            with suppress(TimedOut):
                await self._locked_write(is_last=True).addTimeout(_LAST_WRITE, self._node.clock)


def _fire(result: object, deferred: Deferred[None]) -> object:
    if not deferred.called:
        deferred.callback(None)
    return result


def _delete_old_rows(transaction: Transaction) -> tuple[bool, int]:
    """Return whether more rows are old, and the number of deliveries that were given up."""
    usage.forget_old_usage(transaction)
    return forget_old_events(transaction), give_up_old_deliveries(transaction)


def _who(tunnel: TunnelUpstream) -> Who:
    """Identify a tunnel's agent. The tunnels of a guest are grouped by its process, or else by its address."""
    agent = tunnel.agent
    identity = tunnel.agent.identity
    tenant = tunnel.key.tenant
    if identity is not None and identity.joined is not None:
        return Who(identity.subject, True, tenant, identity.joined.name)
    subject = identity.subject if identity is not None else ""
    details = _details(tunnel, "")
    name = "".join(filter(str.isprintable, (subject or details.host or details.address)[:_MAX_NAME]))
    source = ascii((tenant, subject, name, agent.id or details.address))
    return Who(f"guest-{sha256(source.encode()).hexdigest()[:20]}", False, tenant, name)


def _details(tunnel: TunnelUpstream, node: str) -> TunnelDetails:
    agent = tunnel.agent
    address = tunnel.address.rpartition(":")[0].strip("[]")
    if tunnel.stall_check is not None:
        # The agent runs within this node, so what it says about its machine is not about the SSH client's.
        return TunnelDetails(tunnel.key.endpoint, node, address, version="ssh", problem=tunnel.problem)
    rtt = tunnel.session.rtt if tunnel.session is not None else None
    return TunnelDetails(
        endpoint=tunnel.key.endpoint,
        node=node,
        address=address,
        host=agent.host,
        system=agent.system,
        version="piko" if agent.is_piko else agent.version,
        boot=agent.boot,
        problem=tunnel.problem or tunnel.failure or "",
        rtt_ms=None if rtt is None else round(rtt * 1000, 1),
        seen=_seen(tunnel),
        follows=CHECK_IN in tunnel.capabilities,
    )


def _seen(tunnel: TunnelUpstream) -> Literal["", "nothing", "success", "failure"]:
    if tunnel.problem or SERVICE_STATE not in tunnel.capabilities:
        return ""
    if tunnel.failure is None:
        return "nothing"
    return "failure" if tunnel.failure else "success"
