"""Which hosts the joined agents dial, so that a node notices when a change of its domain cuts them off."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from pico.config.addresses import parse_node_url
from pico.errors import ConfigError
from pico.node.fleet.database.transaction import Transaction

#: The maximum number of addresses that are counted. Agents report them, and those of the most agents come first.
_MAX_ADDRESSES: Final = 1000

#: Counting takes longer in a larger fleet, so it is repeated after one second for each of this many agents.
_AGENTS_PER_SECOND: Final = 1000

_QUERY: Final = f"""SELECT url, count(*) AS total, sum(coalesce(online, 0)) AS online
    FROM agent_reports JOIN agents ON agents.id = agent_reports.agent
        LEFT JOIN presence ON presence.agent = agents.id
    WHERE removed IS NULL GROUP BY url ORDER BY total DESC LIMIT {_MAX_ADDRESSES}"""

_Address = tuple[str, int]


class DialedHosts:
    """Keeps the numbers in memory, so that a reload never waits for the database."""

    def __init__(self) -> None:
        self._agents = Counter[_Address]()
        self._online = Counter[_Address]()
        self._due = 0.0

    def refresh(self, transaction: Transaction) -> None:
        if transaction.now < self._due:
            return
        agents = Counter[_Address]()
        online = Counter[_Address]()
        for row in transaction.execute(_QUERY):
            with suppress(ConfigError):
                url = parse_node_url(row.url)
                address = (url.host.removesuffix("."), url.port)
                agents[address] += row.total
                online[address] += int(row.online)
        self._agents = agents
        self._online = online
        self._due = transaction.now + agents.total() / _AGENTS_PER_SECOND

    def count(self, host: str, port: int) -> int:
        """Return the number of agents that dial an address."""
        return self._agents[host, port]

    def deserted(self, port: int) -> Mapping[str, int]:
        """Return the hosts through which no agent is online at a port, each with the number of agents that dial it."""
        found = self._agents.most_common()
        return {host: count for (host, own), count in found if own == port and not self._online[host, port]}
