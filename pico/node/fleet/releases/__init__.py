"""Releases of the standalone program: where nodes find them, who may download them, the line that installs one, and the
rollouts that update agents. Nodes only forward files, and each agent checks the signature. Start with :mod:`.store`
for the files, and with :mod:`.progress` for updates.
"""
