"""Everything that runs only in an agent, the program that stands beside a service and forwards requests to it.

For each endpoint, the agent keeps tunnels to nodes (:mod:`pico.dialing`), and sends the requests that arrive on
their streams to the local service (:mod:`pico.agent.http`, :mod:`pico.agent.raw`). The package never imports
:mod:`pico.node`. Start reading at :func:`pico.agent.assembly.make_agent`.
"""
