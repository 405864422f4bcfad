"""Checks of the source tree as a whole, and tests of the maintainers' tools: ``make test-slow``."""
