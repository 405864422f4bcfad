"""Keeps each visitor of an endpoint with sticky agents on one agent, by means of a cookie.

The cookie consists of a random value and a hash of that value with the agent's name. Every node knows the names, and
finds the agent by trying each name. So nodes need no shared key or table, and the cookies of two visitors do not show
whether they have the same agent. A cookie only narrows the selector's choice, so a forged cookie gains nothing.

If a visitor's agent is missing, it may be reconnecting, or gossip may not have announced it yet. The request then waits
briefly before the visitor moves to another agent.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Sequence
from hashlib import blake2s
from typing import Final, Literal, NamedTuple

from pico.access.shared_caches import private_lines
from pico.base.names import EndpointKey
from pico.net.deadlines import Deadlines
from pico.net.http.client import Backend, FailureKind
from pico.net.http.exchange import Exchange, Stage
from pico.node.cluster.replicas import sticky_agent_of
from pico.node.proxy.pending import GONE

#: Seconds for which requests wait for a missing agent after the endpoint's agents have changed.
RECONNECT_TIMEOUT: Final = 3.0

#: Seconds for which a request waits for an unknown agent otherwise. Gossip needs less to announce a new agent.
ANNOUNCE_TIMEOUT: Final = 0.5

#: The maximum number of waiting requests. The visitors of further requests move at once.
MAX_WAITING: Final = 4096

_CHECK_INTERVAL: Final = 0.05

#: Other hosts of the same domain can add cookies of the same name, so several are tried.
_MAX_COOKIES: Final = 4

#: Pages of other sites may use an endpoint too, but browsers allow that only over TLS. A browser that blocks
#: third-party cookies keeps only the partitioned copy. Other browsers need the first copy, which frames share with tabs
#: as they share the service's own cookies.
_SECURE_SCOPES: Final = (b"Secure; SameSite=None", b"Secure; SameSite=None; Partitioned")
_PLAIN_SCOPES: Final = (b"SameSite=Lax",)

_NONCE_DIGITS: Final = 12
_COOKIE_DIGITS: Final = _NONCE_DIGITS + 16


class _Agents(NamedTuple):
    """The sticky agents of an endpoint, the time at which that set last changed, and the name of the cookie."""

    names: frozenset[str]
    changed_at: float
    cookie: bytes


class StickyVisitors:
    """Routes the requests of visitors who have a cookie, and gives the other visitors a cookie.

    :ivar endpoints: the endpoints that have sticky agents at any node, or had some within :data:`RECONNECT_TIMEOUT`.
    :ivar waiting: the requests that wait for their agent, each with the time at which its visitor moves.
    """

    def __init__(
        self, choose: Callable[[EndpointKey, Sequence[object], str], Backend | None], deadlines: Deadlines
    ) -> None:
        """:param choose: chooses an upstream of the named agent, or of any agent if the name is empty; see
        :meth:`pico.node.upstream.registry.Selector.choose_agent`.
        """
        self._choose = choose
        self._deadlines = deadlines
        self._sweep_deadline = deadlines.watch(self._sweep)
        self._unserved: set[EndpointKey] = set()
        self.endpoints: dict[EndpointKey, _Agents] = {}
        self.waiting: dict[Exchange, float] = {}

    def update(self, key: EndpointKey, replicas: Iterable[str]) -> None:
        """Record the replica names of an endpoint's tunnels at all nodes."""
        names = frozenset(map(sticky_agent_of, replicas)) - {""}
        former = self.endpoints.get(key)
        if names == (former.names if former is not None else frozenset()):
            return
        # Several endpoints may share a host.
        cookie = b"pico-sticky-" + blake2s(key.name.encode(), digest_size=4).hexdigest().encode()
        self.endpoints[key] = _Agents(names, self._deadlines.now, cookie)
        if not names:
            if not self._unserved:
                self._sweep_deadline.set(RECONNECT_TIMEOUT)
            self._unserved.add(key)

    def stop(self) -> None:
        self._sweep_deadline.cancel()

    def route(self, exchange: Exchange, failure: FailureKind | None = None) -> Backend | Literal[Stage.PENDING] | None:
        """Choose an upstream of the visitor's agent, or let the request wait for that agent.

        :param failure: why the previous attempt has failed, if there was one.
        :return: ``None`` if the request may go to any agent.
        """
        cookies = self._cookies_of(exchange)
        if not cookies:
            return None
        agent = self._agent_of(exchange, cookies)
        upstream = self._choose(exchange.endpoint, exchange.tried, agent) if agent else None
        if upstream is not None or exchange.declined or (failure is not None and failure not in GONE):
            return upstream
        if agent and (failure is None or not self.is_at_own_agent(exchange)):
            return None  # The agent may not serve the request, for example because it is a standby.
        return Stage.PENDING if self._wait(exchange, was_lost=bool(agent)) else None

    def is_at_own_agent(self, exchange: Exchange) -> bool:
        """Return whether a request was last sent to the agent that its cookie names."""
        agent = _agent_behind(exchange)
        return bool(agent) and any(_names(cookie, agent) for cookie in self._cookies_of(exchange))

    def timed_out(self, exchange: Exchange) -> bool:
        """Look for the agent of a waiting request again, and move the visitor if the time is over.

        :return: false if the time is over and the endpoint has no agent, so that the caller has to handle the request.
        """
        key = exchange.endpoint
        now = self._deadlines.now
        agent = self._agent_of(exchange, self._cookies_of(exchange))
        upstream = self._choose_again(exchange, agent) if agent else None
        if upstream is None and now < self.waiting[exchange]:
            exchange.set_deadline(_CHECK_INTERVAL)
            return True
        del self.waiting[exchange]
        upstream = upstream or self._choose(key, exchange.tried, "") or self._choose(key, (), "")
        if upstream is None:
            return False
        exchange.resume(upstream)
        return True

    def response_lines(self, exchange: Exchange, lines: list[bytes], *, secure: bool) -> list[bytes]:
        """Return a response's header lines, with a new cookie if the visitor has none for the responding agent."""
        agents = self.endpoints.get(exchange.endpoint)
        if agents is None or not (agent := _agent_behind(exchange)) or self.is_at_own_agent(exchange):
            return lines
        value = _cookie_for(os.urandom(_NONCE_DIGITS // 2).hex().encode(), agent)
        cookie = b"Set-Cookie: %b=%b; Path=/; HttpOnly; " % (agents.cookie, value)
        return [*private_lines(lines), *(cookie + scope for scope in (_SECURE_SCOPES if secure else _PLAIN_SCOPES))]

    def _choose_again(self, exchange: Exchange, agent: str) -> Backend | None:
        """Choose where to retry a request for a sticky agent. If only one attempt has failed, the same node may be
        chosen again, because the agent may have reconnected to that node since.
        """
        upstream = self._choose(exchange.endpoint, exchange.tried, agent)
        if upstream is not None or len(exchange.tried) != 1:
            return upstream
        upstream = self._choose(exchange.endpoint, (), agent)
        if upstream is not None and not upstream.is_avoided(self._deadlines.now):
            return upstream
        return None

    def take_over(self, request: object) -> bool:
        """Let a request that has waited for any agent of its endpoint go on waiting for its own agent."""
        if not isinstance(request, Exchange) or not self._cookies_of(request):
            return False
        return bool(self.endpoints[request.endpoint].names) and self._wait(request, was_lost=False)

    def _wait(self, exchange: Exchange, *, was_lost: bool) -> bool:
        if len(self.waiting) >= MAX_WAITING:
            return False
        now = self._deadlines.now
        since = now if was_lost else self.endpoints[exchange.endpoint].changed_at
        self.waiting[exchange] = max(since + RECONNECT_TIMEOUT, now + ANNOUNCE_TIMEOUT)
        exchange.set_deadline(_CHECK_INTERVAL)
        return True

    def _cookies_of(self, exchange: Exchange) -> Collection[bytes]:
        agents = self.endpoints.get(exchange.endpoint)
        if agents is None:
            return ()
        lines = (header.value for header in exchange.head.headers if header.name == b"cookie")
        before, *after_names = b";".join(lines).split(agents.cookie + b"=", _MAX_COOKIES)
        cookies = []
        for each in after_names:
            value = each.partition(b";")[0].strip()
            if before[-1:] in b"; " and len(value) == _COOKIE_DIGITS:
                cookies.append(value)
            before = each
        return cookies

    def _agent_of(self, exchange: Exchange, cookies: Collection[bytes]) -> str:
        """Return the known agent that one of the cookies names; empty if there is none."""
        names = self.endpoints[exchange.endpoint].names if cookies else ()
        return next((agent for cookie in cookies for agent in names if _names(cookie, agent)), "")

    def _sweep(self) -> None:
        for key in list(self._unserved):
            agents = self.endpoints[key]
            if agents.names or self._deadlines.now >= agents.changed_at + RECONNECT_TIMEOUT:
                self._unserved.remove(key)
                if not agents.names:
                    del self.endpoints[key]
        self._sweep_deadline.set(RECONNECT_TIMEOUT if self._unserved else 0)


def _agent_behind(exchange: Exchange) -> str:
    return sticky_agent_of(getattr(exchange.backend, "replica", ""))


def _cookie_for(nonce: bytes, agent: str) -> bytes:
    return nonce + blake2s(nonce, key=agent.encode(), digest_size=8).hexdigest().encode()


def _names(cookie: bytes, agent: str) -> bool:
    return cookie == _cookie_for(cookie[:_NONCE_DIGITS], agent)
