"""Managing agents from a desk: their instructions, their reports, and the check-in that exchanges the two.

The node that changes an instruction need not hold the agent's tunnel, so the instruction travels through the database:

1. A route, such as :meth:`pico.node.fleet.api.services.Services.expose`, calls :func:`.instructions.instruct`. That
   stores a new revision, and raises the database's count of changes.
2. Each node learns the count, from its own transaction or by gossip, in ``FleetPart._database_changed`` of
   :mod:`pico.node.server.fleet`. That calls :meth:`.announcer.Announcer.database_changed`.
3. The announcer reads which revisions have changed, and sends each to its agent as a notice in the tunnel.
4. At the agent, :meth:`pico.agent.check_in.CheckIn.revision_announced` starts a check-in, which is a request
   for a new token. The node answers it with the instructions, in :func:`.check_in.check_in`.
5. :meth:`pico.agent.check_in.CheckIn.granted` passes them to each handler, such as
   :meth:`pico.agent.managed.services.ManagedServices.follow`. The next check-in reports the result.

:mod:`pico.wire.check_in` has the messages.
"""
