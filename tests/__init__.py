"""Pico's tests. ``make test`` runs those that need no other programs."""

import atexit
import gc

# As in Pico's own processes. With the default, a fifth of the time goes to looking for garbage in imported modules.
gc.set_threshold(50_000, 20, 50)
# Otherwise, Python spends up to ten seconds after the last test on freeing memory.
atexit.register(gc.freeze)
