"""The fleet: agents that join with an invitation, keep an identity, and get their tokens from the nodes.

Three rules hold throughout the package. Traffic never depends on the database: tunnels are authorized by signed tokens
(``tokens``), and removals reach the nodes as facts (``removals``). Records that need a transaction live in the database
(``records``). If a node cannot tell whether an agent is known, it responds with 503 (``ledger``).

Start with ``joining`` for the agents' side, and with ``inviting`` for the operators' side. The package may import
``pico.node.tokens`` and what lies below it.
"""
