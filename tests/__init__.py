"""Pico's tests. ``CONTRIBUTING.md`` describes their tiers, and ``trial tests.unit`` runs the quick tier."""

import atexit
import gc

from tests.home import use_empty_home

use_empty_home()

# As in Pico's own processes. With the default, a fifth of the time goes to looking for garbage in imported modules.
gc.set_threshold(50_000, 20, 50)
# Otherwise, Python spends up to ten seconds after the last test on freeing memory.
atexit.register(gc.freeze)
