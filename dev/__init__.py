"""The maintainers' tools: benchmarks, generators and the release. The Makefile runs them, and ``tests/unit/dev`` tests
them.

They are not installed with Pico, and may use the helpers of ``tests`` that start processes.
"""
