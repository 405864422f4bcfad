"""What the fleet's agents have done: their presence, events and usage. None of these records grants access.

Start with ``presence``, which records events, and continue with ``delivery``, which sends them to receivers.
"""
