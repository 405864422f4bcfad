"""A gossip protocol that replicates key-value pairs among the members of a cluster and detects failed members.

The package does not interpret the keys. It imports ``pico.errors`` and ``pico.net``, and only
:mod:`~pico.node.gossip.udp` and :mod:`~pico.node.gossip.push_pull` perform I/O. Start reading at
:class:`pico.node.gossip.member.Member`; :class:`pico.node.gossip.udp.Gossip` runs a member on a UDP port.
``docs/internals/gossip.md`` describes the design, and :mod:`~pico.node.gossip.messages` and
:mod:`~pico.node.gossip.sessions` describe the wire format.
"""
