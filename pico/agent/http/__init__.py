"""Forwards the HTTP requests of an endpoint to its services, and applies its routes, filters and compression.

Start reading at :class:`pico.agent.http.listener.AgentListener`, which every request passes. The package uses the
connections that it is given; :mod:`pico.agent.local` opens them.
"""
