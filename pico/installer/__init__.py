"""``pico service``: installs an agent, a forwarder or a node as a service of systemd or Windows.

Start reading at :func:`pico.installer.install.install`. :mod:`pico.installer.units` generates the unit files
without I/O, and :mod:`pico.installer.systemd` talks to the service manager. :mod:`pico.installer.fleets`
describes the installations that the line from ``pico fleet invite`` creates. The package may import
:mod:`pico.agent` and what lies below it.
"""
