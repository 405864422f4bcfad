"""Applies :mod:`pico.access` in an agent: builds the gates of its endpoints, and asks its owner to approve visitors.

Start reading at :mod:`pico.agent.access.gates`, which is imported only if an endpoint has access rules.
"""
