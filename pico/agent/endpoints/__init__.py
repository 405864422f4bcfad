"""Creates the endpoints of an agent, replaces them while it runs, and tracks their status.

An endpoint joins tunnels (:mod:`pico.dialing`) to a listener (:mod:`pico.agent.http` or :mod:`pico.agent.raw`).
Start reading at :mod:`pico.agent.endpoints.factory`.
"""
