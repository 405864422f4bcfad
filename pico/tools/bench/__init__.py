"""``pico bench``: generates load for a running node, or compares Pico with nginx.

For load, agents and clients run in one process, on one reactor; start reading at :mod:`pico.tools.bench.run`. The
comparison starts other processes and uses no reactor; start reading at :mod:`pico.tools.bench.comparison`.
"""
