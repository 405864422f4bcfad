"""``pico forward`` and its gateway: the program on a client's machine that makes endpoints reachable at local ports.

The forwarder adds its token to whatever its local clients send. Start reading at
:class:`pico.forwarder.ports.Forwarder`, which runs fixed ports, and then at :mod:`pico.forwarder.gateway`, which
serves all endpoints of a token at one port. The package may import :mod:`pico.dialing`, and forwards HTTP with classes
of :mod:`pico.agent.http`.
"""
