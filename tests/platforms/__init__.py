"""Runs the standalone programs: ``make test-standalone``, ``make test-arm`` and ``make test-windows``.

The tests need root, and use the files that these targets put into ``.clean-root``. Wine and QEMU stand in for Windows
and for ARM hardware. Wine does not enforce access control lists or accounts, and does not restart failed services.
"""
