"""The tests of single packages. These folders mirror those of ``pico``, and ``dev`` mirrors the maintainers' tools."""
