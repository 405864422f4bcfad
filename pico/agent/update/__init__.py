"""Updates a standalone agent to releases that one of its update keys has signed."""
