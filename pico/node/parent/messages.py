"""The messages between the parent and its child processes that extend systemd's protocols."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping, MutableMapping, Sequence
from typing import Self

import attrs

from pico.base.systemd import notify

#: The environment variable that makes ``pico`` run as the parent. It holds the file descriptor of the saved state, or
#: is empty at the first start.
PARENT = "_PICO_PARENT"

_PROCESS = "_PICO_PROCESS"

#: The environment variable in which the parent repeats the latest :data:`PROTECTION` to new processes. It is not part
#: of :class:`Briefing`, because a process of an earlier version would reject the unknown field after a downgrade.
FORMER_PROTECTION = "_PICO_PROTECTION"

#: The variable in which the parent keeps the end of its answer to a reload that needs a new process.
RELOAD_WARNINGS = "_PICO_RELOAD_WARNINGS"

#: Versions after 0.4.0 announce themselves with this name: a parent as an environment variable of its children, and a
#: child as a notification field. The parents of earlier versions cannot be relied on to execute themselves again.
AFTER_0_4 = "X_PICO_AFTER_0_4"

#: Additional notification fields: the port through which the next process joins, the reason for exiting, the result of
#: a reload, the reload's message for the operator, and the names of the settings that protect ports and endpoints.
GOSSIP = "X_PICO_GOSSIP"
FAILURE = "X_PICO_FAILURE"
RELOADED = "X_PICO_RELOADED"
TEXT = "X_PICO_TEXT"
PROTECTION = "X_PICO_PROTECTION"


@attrs.frozen
class Briefing:
    """The information that the parent gives a new child process, so that it can take over from the previous process.

    :ivar parent: the address of the parent's notification socket.
    :ivar pid: the parent's process ID.
    :ivar secret: the secret by which the processes of a node recognise each other.
    :ivar join: the port of an earlier process (see :mod:`pico.node.cluster.processes`); empty if there is no such
        process.
    :ivar notice: a message for the child to log; may be empty.
    :ivar replaces: whether another process is serving, and will continue if the new process fails to start.
    """

    parent: str
    pid: int
    secret: str
    join: str = ""
    notice: str = ""
    replaces: bool = False

    def add_to(self, environment: MutableMapping[str, str]) -> None:
        """Store these startup instructions for a child process in its environment, as JSON in one variable."""
        environment[_PROCESS] = json.dumps(attrs.asdict(self))

    def tell(self, fields: Mapping[str, str], descriptors: Sequence[int] = ()) -> None:
        """Send a notification to the parent."""
        # Without a parent, the process is about to end.
        with contextlib.suppress(OSError):
            notify(self.parent, fields, descriptors)

    @classmethod
    def take(cls, environment: MutableMapping[str, str]) -> Self | None:
        """Read the briefing from the environment and remove it, so that subprocesses do not inherit it. Return ``None``
        if this process has no Pico parent.
        """
        text = environment.pop(_PROCESS, None)
        return None if text is None else cls(**json.loads(text))
