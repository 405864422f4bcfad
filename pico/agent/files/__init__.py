"""Serves a directory as the service of an endpoint or a route, read-only.

The server runs inside the agent, behind a socket pair, so logs, the inspector and health checks treat it like any other
service. Start reading at :mod:`pico.agent.files.folder`, which decides what a path may reach. ``private`` recognizes
the agent's own files, ``conditions`` and ``media_types`` choose headers, ``responses`` creates the responses, and
``server`` sends them.
"""
