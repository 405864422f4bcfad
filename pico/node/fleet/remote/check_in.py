"""The database's side of a check-in: it stores the agent's report, and finds the agent's instructions.

A restored backup may list services that were closed since, and lack services that were opened since. So after a
restore, the agent's own copy of its instructions decides, at its next check-in:

- If the agent's copy is at least as new as the database's, the database adopts it, without the operators' names.
- Otherwise the services stay that both have, because a request that never reached the agent may have been taken back.
- Services that were requested after the restore stay, and those whose closing the nodes remember never do.

Without a restore or a damaged row, an agent's copy adds nothing. If it claims to be newer, the services stay that both
have.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from pico.base.names import OWN_NAME
from pico.errors import RequestError
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.absences import DAMPING_INTERVAL
from pico.node.fleet.history.events import record_events
from pico.node.fleet.membership.records import AgentRecord
from pico.node.fleet.membership.removals import Removals
from pico.node.fleet.remote.instructions import (
    Stored,
    check_before,
    check_size,
    has_check_before_update,
    instruct,
    last_restore,
    read_instructions,
    read_invitation_services,
    read_report,
    read_stored,
    service_event,
    unexpired,
    write_report,
    write_stored,
)
from pico.node.fleet.remote.timed_targets import record_timed_targets
from pico.node.tokens.verify import Endpoints
from pico.wire.check_in import CHECK_LIFETIME, REFUSED, Instructions, ManagedService, Report


def check_in(
    removals: Removals,
    on_report: Callable[[Transaction, AgentRecord, Report], None],
    transaction: Transaction,
    agent: AgentRecord,
    report: Report,
    is_new: bool,
) -> Instructions | None:
    """Store a report if it has changed, and return the instructions for a process that follows them.

    :param on_report: may change the instructions before they are returned.
    """
    _store_report(transaction, agent, report)
    if is_new or (report.revision == 0 and read_stored(transaction, agent.id) is None):
        # The second case is an agent that has joined through a node of 0.2.0.
        _give_first_services(transaction, agent)
    if report.revision is not None:
        record_timed_targets(transaction, agent, report)
        _undo_restore(removals, transaction, agent, report.revision, [each.service for each in report.services])
    on_report(transaction, agent, report)
    if report.revision is None:
        return None
    instructions = read_instructions(transaction, agent.id)
    if transaction.now >= instructions.now + CHECK_LIFETIME:
        instructions = replace(instructions, check=None)
    if _is_check_due(instructions, report):
        instructions = replace(instructions, update=None)
    return replace(instructions, now=transaction.now)


def _is_check_due(instructions: Instructions, report: Report) -> bool:
    """Return whether an update has to wait for its check, which the former version could otherwise not finish."""
    request = instructions.update
    if request is None or not has_check_before_update(instructions):
        return False
    has_begun = report.update is not None and report.update.attempt == request.attempt
    has_answered = report.diagnosis is not None and report.diagnosis.id == check_before(request.attempt).id
    return not (has_begun or has_answered)


def _store_report(transaction: Transaction, agent: AgentRecord, report: Report) -> None:
    problems = len(transaction.problems)
    former = read_report(transaction, agent.id)
    is_damaged = len(transaction.problems) > problems
    del transaction.problems[problems:]  # The new report repairs it.
    if report.revision is None:
        # Another process with the same identity may follow instructions. A new revision makes it report again.
        report = replace(former, url=report.url, update=report.update)
        if former.update is not None and not former.update.unable and report.update != former.update:
            instruct(transaction, agent)
    if report == former and not is_damaged:
        return
    write_report(transaction, agent, report)
    refused = [each for each in report.services if each.state == REFUSED and each not in former.services]
    if not refused:
        return
    # The owner's changes of targets cause events too, but an agent must not be able to flood the receivers.
    instructions = read_instructions(transaction, agent.id)
    recent = "SELECT 1 FROM events WHERE agent = ? AND type = 'service.refused' AND recorded > ? LIMIT 1"
    is_answer = (former.revision or 0) < instructions.revision == report.revision
    if is_answer or not transaction.execute(recent, agent.id, transaction.now - DAMPING_INTERVAL):
        requested = {each.id: each for each in instructions.services}
        events = [
            service_event("service.refused", agent, requested[each.service.id], "", transaction.now, each.problem)
            for each in refused
            if each.service.id in requested
        ]
        record_events(transaction, events)


def _give_first_services(transaction: Transaction, agent: AgentRecord) -> None:
    """Give an agent the services of its invitation, or else those of the agent whose machine it replaces."""
    services: Sequence[ManagedService] = [
        replace(
            each,
            endpoint=each.endpoint.replace(OWN_NAME, agent.name),
            expires=each.expires and int(agent.joined) + each.expires,
        )
        for each in read_invitation_services(transaction, agent.invitation)
    ]
    for (former,) in transaction.execute(
        "SELECT replaces FROM invitations WHERE id = ? AND replaces <> ''", agent.invitation
    ):
        stored = read_stored(transaction, former) or Stored()
        # After a restore, only the former machine could have confirmed its services.
        restore = last_restore(transaction)
        inherited = [each for each in stored.instructions.services if _is_trusted(stored, each, restore)]
        services = services or [
            replace(each, since=0) for each in inherited if each.endpoint in Endpoints(agent.endpoints)
        ]
    if services := unexpired(services, transaction.now):
        instruct(transaction, agent, services=services, by=services[0].by)


def _is_trusted(stored: Stored, service: ManagedService, restore: int) -> bool:
    return max(stored.trusted, service.since) >= restore


def _undo_restore(
    removals: Removals, transaction: Transaction, agent: AgentRecord, revision: int, own: Sequence[ManagedService]
) -> None:
    """Compare the database's instructions with the agent's copy, if the database may have lost changes.

    :param revision: the revision of the agent's copy, and ``own`` its services.
    """
    restore = last_restore(transaction)
    problems = len(transaction.problems)
    stored = read_stored(transaction, agent.id) or Stored(trusted=restore)
    is_damaged = len(transaction.problems) > problems
    listed = stored.instructions.services
    known = stored.instructions.revision
    if revision <= known and stored.trusted >= restore:
        return
    reported = {each.id for each in own}
    requested = {each.id: each for each in listed}
    if revision < known:
        own = [each for each in listed if each.id in reported or _is_trusted(stored, each, restore)]
    elif stored.trusted >= restore and not is_damaged:
        own = [each for each in listed if each.id in reported]
    else:
        own = [requested.get(each.id) or replace(each, by="") for each in own]
    services = {
        each.endpoint: each
        for each in unexpired(own, transaction.now)
        if removals.closing_of(agent.tenant, agent.id, each.endpoint) <= each.since
    }
    kept = tuple(services.values())
    try:
        check_size(kept)
    except RequestError:
        kept = ()  # No node has given the agent such a list.
    if revision > known or kept != listed:
        instruct(transaction, agent, services=kept, by="", revision=revision)
    with transaction.uncounted():
        stored = read_stored(transaction, agent.id) or stored
        write_stored(transaction, agent, replace(stored, trusted=transaction.changes))
