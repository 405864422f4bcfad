"""The fleet: agents that join with an invitation, keep an identity, and get their tokens from the nodes.

Three rules hold throughout the package. No request of a client uses the database. Records that need a transaction live
in the database. If a node cannot tell whether an agent is known, it responds with 503.

Each of the packages ``database``, ``membership``, ``history``, ``remote``, ``releases`` and ``api`` may import those
before it, the API's types in ``model``, and ``pico.node.tokens`` and what lies below it. ``docs/internals/fleet.md``
explains how they work together.
"""
