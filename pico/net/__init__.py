"""Networking on Twisted that nodes and agents share: transports, ports, timers, TLS and HTTP connections.

The package knows nothing about tunnels or endpoints, and may import :mod:`pico.wire`, :mod:`pico.config` and
:mod:`pico.base`. Start reading at :mod:`pico.net.listening` and :mod:`pico.net.connecting`, and at
:mod:`pico.net.splice`, which joins two connections. :mod:`pico.net.http` forwards HTTP requests.
"""
