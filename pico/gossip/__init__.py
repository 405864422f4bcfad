"""Gossip: replicates keys among the members of a cluster, and detects failed members.

It does not depend on what the keys mean. Imports ``pico.errors`` and ``pico.net``. All modules are pure, except
:mod:`~pico.gossip.udp` and :mod:`~pico.gossip.push_pull`. Start reading at
:class:`pico.gossip.member.Member`; :class:`pico.gossip.udp.Gossip` runs one on a UDP port. ``docs/gossip.md`` describes
the design, :mod:`~pico.gossip.messages` and :mod:`~pico.gossip.sessions` the wire format.
"""
