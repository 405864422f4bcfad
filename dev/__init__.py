"""The maintainers' tools, which ``dev/README.md`` describes. Their tests are in ``tests/repository/dev``.

They are not installed with Pico, and may use the helpers of ``tests`` that start processes.
"""
