"""Works on a node's files on its own machine: its first configuration, backups, growth and new keys.

Everything here blocks, and runs in a command beside the node. Each operation can be killed at any point and repeated.
Start with :mod:`.local_node`. This package may import the node and the installer.
"""
