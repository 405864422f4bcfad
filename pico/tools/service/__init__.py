"""``pico service``: installs the agent or the node of the current installation as a systemd service.

Start reading at :func:`pico.tools.service.install.install`. :mod:`pico.tools.service.units` generates the unit files
without I/O, and :mod:`pico.tools.service.systemd` talks to the service manager. :mod:`pico.tools.service.fleets`
describes the installations that the line from ``pico fleet invite`` creates.
"""
