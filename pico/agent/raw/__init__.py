"""Forwards the streams of TCP, TLS and UDP endpoints to their services, without interpreting the data.

Start reading at :mod:`pico.agent.raw.tcp`.
"""
