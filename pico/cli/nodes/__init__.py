"""The commands that run a node, or use its admin port through the client in :mod:`pico.cli.admin_client`."""
