"""The fleet's console: a list of agents, a page for each agent, and a form that invites an agent.

The pages are scripts that call the fleet's API with the viewer's own rights, so they decide nothing. Start reading at
:class:`pico.node.admin.console.mount.ConsoleMount` and ``main.js``.
"""
