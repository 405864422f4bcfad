"""Opens and checks the services that a fleet's operator asks for, within the customer's targets.

Nothing in an instruction is trusted. Start with :mod:`pico.agent.managed.limits`, which every connection passes.
"""
