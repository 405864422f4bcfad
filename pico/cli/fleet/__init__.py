"""The commands ``pico fleet`` and ``pico database``, which use the fleet's API.

Start reading at :mod:`pico.cli.fleet.group`. To start quickly, these modules import only the API's model and its
sentences from :mod:`pico.node`. A command that needs more imports that when it runs.
"""
