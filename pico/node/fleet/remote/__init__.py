"""Managing agents from a desk: their instructions, their reports, and the check-in that exchanges the two.

Start with :mod:`.instructions`. :mod:`pico.wire.check_in` has the messages.
"""
