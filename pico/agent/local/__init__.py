"""Connects to the local service of an endpoint, and checks that it works.

Start reading at :mod:`pico.agent.local.connector`. The service may listen on a port or a Unix socket, or run inside the
agent's own program.
"""
