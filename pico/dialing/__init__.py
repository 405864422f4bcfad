"""Dials nodes for agents, forwarders and the SDKs: their settings, tokens and identities, and their connections.

Start reading at :class:`pico.dialing.core.TunnelPlan`, which decides when to dial.
:class:`pico.dialing.listener.Listener` carries out these decisions on Twisted, and :mod:`pico.aio` on asyncio.
:mod:`pico.dialing.client_endpoint` connects clients. The package may import :mod:`pico.tunnel` and what lies below it.
"""
