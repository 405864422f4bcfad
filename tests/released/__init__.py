"""Tests the compatibility promises (``docs/explanation/compatibility.md``) against records of earlier releases.

``make record`` writes the records: ``surface.py`` lists the public names, and ``recording.py`` creates the files in
``samples``. ``state``, ``pico.yaml`` and ``hello`` come from a version before the first release.
"""
