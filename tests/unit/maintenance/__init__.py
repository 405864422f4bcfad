"""Tests of :mod:`pico.maintenance`."""
