"""Updates a standalone agent to releases that one of its update keys has signed.

The installed program runs the agent as its child (:mod:`.launcher`). That child downloads a version (:mod:`.updater`),
and asks the launcher to try it. Start reading at :mod:`.contract`. ``docs/internals/updates.md`` gives the reasons.
"""
