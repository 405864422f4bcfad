"""What a program gives to an agent besides its configuration: an event loop, observers and options for dialling."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import attrs
from twisted.internet.interfaces import IReactorTCP, IReactorTime

from pico.agent.events import AgentEvent
from pico.base.metrics import Metrics
from pico.dialing.dialer import LocalNode
from pico.dialing.token import RenewingToken
from pico.net.deadlines import Deadlines

if TYPE_CHECKING:
    from pico.agent.inspector.service import Inspector


@attrs.frozen
class Runtime:
    """The event loop, clocks and other facilities of the program that an agent runs in.

    :ivar clock: normally the reactor.
    :ivar deadlines: the program's shared timer, if it runs more than this agent.
    """

    reactor: IReactorTCP
    clock: IReactorTime
    deadlines: Deadlines = attrs.Factory(lambda self: Deadlines(self.clock), takes_self=True)
    metrics: Metrics = attrs.Factory(Metrics)
    rng: random.Random = attrs.Factory(random.Random)
    time_of_day: Callable[[], float] = time.time


@attrs.frozen
class Observers:
    """The parts of the program that want to know what an agent does.

    :ivar requests: whether ``on_event`` also gets an event for each request.
    :ivar inspector: records all requests, and runs as long as the agent.
    """

    on_event: Callable[[AgentEvent], None] = lambda event: None
    requests: bool = True
    inspector: Inspector | None = None


@attrs.frozen(kw_only=True)
class DialOptions:
    """What an agent needs to connect to nodes, besides the ``connect`` section of its configuration.

    :ivar environment: may name an HTTP proxy; see :func:`pico.net.find_proxy.find_proxy`.
    :ivar token: replaces ``connect.token``.
    :ivar token_file: the file that ``connect.token`` was read from. It is read again while the agent runs.
    :ivar machine: a name for this machine, which other agents of the same endpoints are told.
    :ivar node: a node in the same process, to use instead of the network.
    """

    environment: Mapping[str, str] = attrs.Factory(dict)
    token: RenewingToken | None = None
    token_file: str = ""
    machine: str = ""
    node: LocalNode | None = None
