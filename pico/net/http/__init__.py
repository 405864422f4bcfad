"""What all versions of HTTP have in common: the exchange that carries a request from one connection to another.

Imports the events of :mod:`pico.wire.http1`, :mod:`pico.net` and what every package may; it knows nothing of tunnels or
agents. Start with :class:`pico.net.http.exchange.Exchange` (one request and its response) and the interface
:class:`pico.net.http.exchange.Intermediary` (where a request goes and what is sent when it fails). An exchange stands
between a :class:`pico.net.http.server.HTTPServerProtocol`, which receives requests, and a
:class:`pico.net.http.client.HTTPClientProtocol`, which sends them. :mod:`pico.net.http1` and :mod:`pico.net.http2` have
one of each.
"""
