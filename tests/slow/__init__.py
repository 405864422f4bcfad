"""Large tables, simulations and long stories of whole nodes in memory: ``make test-slow``.

The folders mirror the packages of ``pico``. The tests use the harnesses of :mod:`tests.unit`.
"""
