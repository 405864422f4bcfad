"""Which agents belong to the fleet, and what they may serve.

Tunnels are authorized by signed tokens (``tokens``), and removals reach the nodes as facts (``removals``), so neither
needs the database. All transactions go through ``ledger``, which notices a restored backup. Start with ``joining``.
"""
