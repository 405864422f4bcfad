"""Checks the identity of an agent that has joined a fleet."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence

import attrs
from msgspec.structs import replace

from pico.agent.endpoints.own_name import with_own_name
from pico.aio.fleet import make_joined_agent
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.dialing.node_client import DialSettings
from pico.errors import PicoError
from pico.tools.doctor.finding import Finding, fail, ok, warn
from pico.tools.doctor.remote import check_endpoint
from pico.tunnel.handshake import DialError
from pico.wire.backoff import is_permanent

_SUBJECT = "identity"


class IdentityChecks:
    """Renews an agent's token, and tries the agent's endpoints with the new token. An invitation is never used."""

    def __init__(self, connect: Connect, limit: float) -> None:
        """:param limit: the timeout for each request, in seconds.
        :raises pico.errors.ConfigError: the identity cannot be used.
        """
        self._limit = limit
        self._is_refused = False
        self._joined = make_joined_agent(connect)
        self._joined.check_invitation()
        if self._joined.identity.id:
            self._joined = make_joined_agent(replace(connect, invitation="", timeout=limit))

    def permitted_endpoint(self, word: str) -> str:
        """Return the name of an endpoint that the agent may serve, with ``word`` in place of a wildcard."""
        return next(iter(self._joined.identity.endpoints), "*").replace("*", word)

    def named(self, listeners: Sequence[ListenerConfig]) -> Sequence[ListenerConfig]:
        """Return the listeners with the agent's name in place of ``{name}``."""
        return with_own_name(listeners, self._joined.identity)

    def check_renewal(self) -> Iterator[Finding]:
        joined = self._joined
        if not joined.identity.id:
            yield warn(_SUBJECT, "the agent has not joined yet", "start the agent, or run pico join")
            return
        try:
            asyncio.run(joined.renew())
        except PicoError as error:
            text = f"{joined.identity.full_name} cannot renew its token: {error}"
            if isinstance(error, DialError) and is_permanent(error.status):
                self._is_refused = True
                yield fail(_SUBJECT, text, "ask the node's operator for a new invitation, and run pico join")
            else:
                yield warn(_SUBJECT, text, "the agent keeps trying, and uses its stored token until that expires")
            return
        yield ok(_SUBJECT, f"{joined.identity.full_name} can renew its token")
        if joined.unsaved:
            yield warn(_SUBJECT, joined.unsaved, "make it writable, so that the agent can start without a renewal")

    def check_endpoint(self, node: DialSettings, endpoint: str) -> Iterator[Finding]:
        if (token := self._joined.identity.token) and not self._is_refused:
            yield from check_endpoint(attrs.evolve(node, token=token), endpoint, self._limit)
