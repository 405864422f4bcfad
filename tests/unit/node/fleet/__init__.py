"""Tests of :mod:`pico.node.fleet`."""
