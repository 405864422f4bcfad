"""The routes under ``/fleet`` on the admin port, which ``pico fleet`` and operators' own programs use.

Start with ``routes``, which serves and describes the routes, and with ``callers``, which authenticates their clients.
"""
