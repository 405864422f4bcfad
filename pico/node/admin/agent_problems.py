"""Finds the problems of the fleet's agents for the dashboard's overview."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final
from urllib.parse import urlencode

from pico.errors import RequestError
from pico.node.admin.overview import Problem
from pico.node.admin.sessions import AGENTS
from pico.node.fleet.api.summary import COPIED, FAILING, MISSED
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.presence import open_tunnels
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.names import find_shared
from pico.node.fleet.model import DatabaseHealth, full_name

#: The number of agents that are named for each kind of problem.
_NAMED: Final = 3

#: The number of the most recent offline agents whose failed requests do not count as further problems.
_EXPLAINED: Final = 1000

#: Holds for the presence of an agent that was online in a restored backup, and has not connected since.
_IS_RESTORED: Final = """state LIKE '%"restored":true%'"""

#: Seconds after the acceptance of a restore from which such an agent counts as offline like any other.
_MOVING: Final = 2 * 86_400

#: Seconds for which the overview waits for the database.
_TIMEOUT: Final = 2.0


async def find_problems(ledger: Ledger, tenant: str) -> Sequence[Problem]:
    """Return the problems of a tenant's agents, or of all agents if ``tenant`` is empty."""
    if not ledger.is_used:
        return []
    unknown = "the state of the agents is unknown"
    if ledger.health is DatabaseHealth.UNREACHABLE:
        # The node's own problems, which tenants do not see, say more.
        return [Problem(unknown, "the database is unavailable", urgent=False)] if tenant else []
    try:
        return await ledger.read(
            tenant,
            lambda read: [*_absent(read), *_failing(read), *_shared(read), *_copied(read)],
            timeout=_TIMEOUT,
        )
    except RequestError:
        return [Problem(unknown, "the database has not responded", urgent=False)]


def _absent(transaction: Transaction) -> list[Problem]:
    if not transaction.execute("SELECT 1 FROM restores WHERE accepted < 0 OR accepted > ?", transaction.now - _MOVING):
        return _offline(transaction, MISSED)
    return [*_not_back(transaction), *_offline(transaction, f"{MISSED} AND NOT {_IS_RESTORED}")]


def _not_back(transaction: Transaction) -> list[Problem]:
    ((count,),) = transaction.execute(f"SELECT count(*) {MISSED} AND {_IS_RESTORED}")
    what = "1 agent has" if count == 1 else f"{count:,} agents have"
    advice = "point the DNS records at this server, and stop the former server, because agents stay there while it runs"
    return [Problem(f"{what} not connected since the restore", advice)] if count else []


def _offline(transaction: Transaction, missed: str) -> list[Problem]:
    rows = transaction.execute(f"SELECT tenant, name, serves {missed} ORDER BY since DESC LIMIT {_EXPLAINED}")
    if not rows:
        return []
    ((count,),) = transaction.execute(f"SELECT count(*) {missed}")
    names = ", ".join(full_name(row.tenant, row.name) for row in rows[:_NAMED])
    unserved = frozenset(
        full_name(row.tenant, endpoint)
        for row in rows
        for endpoint in transaction.decode(row.serves, list[str], "an agent")
    )
    if count == 1:
        link = "Check its machine and its network, or see the list of agents", AGENTS
        return [Problem(f"agent {names} is offline", "check its machine and its network", link=link, unserved=unserved)]
    what = f"{count:,} agents are offline: {names}"
    if count > _NAMED:
        what += f" and {count - _NAMED:,} more"
    link = "See the list of agents", AGENTS
    return [Problem(what, "'pico fleet list --state offline' lists them", link=link, unserved=unserved)]


def _failing(transaction: Transaction) -> list[Problem]:
    rows = transaction.execute(f"SELECT agent, tenant, name, count(*) OVER () AS total {FAILING} LIMIT {_NAMED}")
    found = []
    for agent, tenant, name, _ in rows:
        problems = {each.endpoint: each.problem for each in open_tunnels(transaction, agent) if each.problem}
        link = "Check it on the agent's page", f"{AGENTS}?{urlencode({'id': agent})}"
        if not problems:
            what = f"a service of agent {full_name(tenant, name)} was down when it was last used"
            found.append(Problem(what, "check it", urgent=False, link=link))
        for endpoint, problem in sorted(problems.items())[:_NAMED]:
            what = f"the service {endpoint} of agent {full_name(tenant, name)} is down: {problem}"
            found.append(Problem(what, "start it", urgent=False, link=link, down=full_name(tenant, endpoint)))
    if rows and (others := rows[0].total - len(rows)):
        what = f"{others:,} more agent{'s have' if others > 1 else ' has'} a failing service"
        link = "See the list of agents", f"{AGENTS}?state=failing"
        found.append(Problem(what, "'pico fleet list --state failing' lists them", urgent=False, link=link))
    return found


def _shared(transaction: Transaction) -> list[Problem]:
    names = sorted({name for names in find_shared(transaction).values() for name in names})
    advice = "give each service its own name, or mark them with 'pico fleet replicas'"
    link = "See the agents", f"{AGENTS}?state=shared"
    return [
        Problem(f"requests to {full_name(*name)} alternate between several agents", advice, urgent=False, link=link)
        for name in names[:_NAMED]
    ]


def _copied(transaction: Transaction) -> list[Problem]:
    rows = transaction.execute(f"SELECT tenant, name {COPIED} LIMIT {_NAMED}")
    names = (full_name(row.tenant, row.name) for row in rows)
    advice = "let each copy join by itself"
    return [Problem(f"agent {name} is connected from several machines", advice, urgent=False) for name in names]
