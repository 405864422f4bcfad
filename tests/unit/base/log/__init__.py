"""Tests for :mod:`pico.base.log`."""
