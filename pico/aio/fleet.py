"""The asyncio listener of a program that has joined a fleet, and the requests with which any command joins one."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

from pico.aio.dialer import NodeClient
from pico.aio.endpoint import Listener
from pico.aio.settings import dial_settings
from pico.aio.tunnel import AsyncioTunnel
from pico.config.addresses import NodeURL
from pico.config.connect import Connect
from pico.dialing.joined_agent import JoinedAgent, JoinLog, try_with_token
from pico.dialing.post import Post
from pico.net.attempts import AddressOrder, DialAttempt
from pico.tunnel.handshake import Accepted, Refused
from pico.wire.fleet import RENEW, RENEW_NOW, token_notices

_log = logging.getLogger("pico")

_Opened = TypeVar("_Opened", bound=asyncio.Protocol)


async def send(connect: Connect, path: str, body: bytes, order: AddressOrder | None = None) -> bytes:
    """Implement :data:`pico.dialing.joined_agent.Send`.

    :param order: what earlier requests have found out about the nodes' addresses.
    """
    client = NodeClient(dial_settings(connect), order)

    async def post(url: NodeURL, attempt: DialAttempt) -> bytes:
        outcome, transport = await client.exchange(url, Post(url, path, body), attempt)
        transport.abort()
        if isinstance(outcome, Refused):
            raise outcome.error(url)
        return outcome.body

    return await client.try_each(post)


def make_joined_agent(connect: Connect, reports: JoinLog | None = None) -> JoinedAgent:
    """Create the object that joins a fleet and renews the agent's token, for use on asyncio."""
    return JoinedAgent(connect, partial(send, order=AddressOrder()), time.monotonic, reports)


class FleetClient(NodeClient):
    """Opens connections with the token of a joined agent, at the fleet's current address."""

    def __init__(self, joined: JoinedAgent) -> None:
        super().__init__(dial_settings(joined.connect))
        self._connect = joined.connect
        self._joined = joined
        self._planned = asyncio.Event()
        self._renewed = asyncio.Event()
        self._is_renewing = False

    def renew_now(self) -> None:
        """Renew the token, because a node has asked for that."""
        self._joined.plan.renew_now(time.monotonic())
        self._planned.set()

    def tunnel_connected(self) -> None:
        """Repeat a refused renewal soon."""
        self._joined.plan.tunnel_connected(time.monotonic())
        self._planned.set()

    async def watch(self, renewed: Callable[[], None]) -> None:
        """Make all renewals. Tunnels only wait for this task, so a cancelled attempt does not cancel a renewal."""
        joined = self._joined
        told = self._joined.identity.token
        while True:
            self._planned.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(joined.plan.deadline - time.monotonic()):
                    await self._planned.wait()
            if time.monotonic() >= joined.plan.deadline:
                self._is_renewing = True
                await joined.refresh()
                self._is_renewing = False
                done = self._renewed
                self._renewed = asyncio.Event()
                done.set()
                if joined.identity.token != told:
                    told = joined.identity.token
                    renewed()

    async def request(
        self,
        path: str,
        offered: frozenset[str],
        start: Callable[[Accepted, NodeURL], _Opened],
        *,
        with_detail: bool = False,
        lines: Sequence[bytes] = (),
    ) -> _Opened:
        return await try_with_token(
            self._token, lambda token: self._upgrade(token, path, offered | {RENEW}, start, with_detail, lines)
        )

    async def _token(self, refused: str = "") -> str:
        joined = self._joined
        must_renew = joined.must_renew(refused)
        self._planned.set()
        if must_renew or (self._is_renewing and joined.identity.token in ("", refused)):
            await self._renewed.wait()
        if joined.connect is not self._connect:
            self.settings = dial_settings(joined.connect)
            self._connect = joined.connect
            self._tls = None
        return joined.token(refused)


class FleetListener(Listener):
    """A listener that sends each new token over its open tunnels, instead of replacing them."""

    def __init__(self, endpoint: str, connect: Connect, *, grace: float) -> None:
        """:raises pico.errors.ConfigError: the identity cannot be used."""
        super().__init__(endpoint, dial_settings(connect), grace=grace, joined=True)
        self._joined = make_joined_agent(connect, JoinLog(_log.info, _log.warning))
        self._joined.check_invitation()
        self._client = self._fleet = FleetClient(self._joined)
        self._moves = 0
        #: Whether the token has changed since the last attempt to connect began.
        self._is_outdated = False

    def _token_renewed(self) -> None:
        self._is_outdated = True
        for tunnel in (*self._draining, *filter(None, [self._tunnel])):
            self._extend(tunnel)
        has_moved = self._moves != self._joined.moves
        self._moves = self._joined.moves
        if has_moved or self._plan.is_waiting_to_reconnect:
            super()._token_renewed()

    async def _dial(self) -> None:
        self._is_outdated = False
        await super()._dial()
        if self._is_outdated and self._tunnel is not None:
            self._extend(self._tunnel)

    def _extend(self, tunnel: AsyncioTunnel) -> None:
        if RENEW in tunnel.accepted.capabilities:
            for notice in token_notices(self._joined.identity.token):
                tunnel.notify(notice)

    def _open(self, accepted: Accepted, url: NodeURL) -> AsyncioTunnel:
        tunnel = super()._open(accepted, url)
        tunnel.handlers[RENEW_NOW] = self._fleet.renew_now
        self._fleet.tunnel_connected()
        return tunnel
