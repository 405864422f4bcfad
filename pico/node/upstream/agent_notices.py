"""Reads the text messages that agents send over their tunnels: a new token, or how their service is."""

from __future__ import annotations

from collections.abc import Callable

from twisted.logger import Logger

from pico.base.names import SERVICE_DOWN
from pico.node.upstream.registry import Registry
from pico.node.upstream.tunnel import TunnelUpstream
from pico.tunnel.handshake import shown
from pico.wire.check_in import SERVICE_FAILS, SERVICE_WORKS
from pico.wire.fleet import MAX_SIZE, NEW_TOKEN, TOKEN_PART

#: A notice about a service is truncated to this many bytes.
MAX_NOTICE = 300

_log = Logger(namespace="upstream")


class AgentNotices:
    """Handles the text messages from all agents of a node. Unknown messages are ignored."""

    def __init__(
        self,
        registry: Registry,
        on_token: Callable[[TunnelUpstream, bytes], None],
        on_service: Callable[[TunnelUpstream], None],
    ) -> None:
        """:param on_token: is called with a tunnel and its new, unverified ``Authorization``.
        :param on_service: is called with a tunnel whose service has another state.
        """
        self._registry = registry
        self._on_token = on_token
        self._on_service = on_service
        #: The beginning of the new token that each agent is sending.
        self._new_tokens: dict[TunnelUpstream, bytes] = {}

    def received(self, upstream: TunnelUpstream, text: bytes) -> None:
        if upstream.session is None:
            return
        if text.startswith((TOKEN_PART.encode(), NEW_TOKEN.encode())):
            token = (self._new_tokens.pop(upstream, b"") + text.partition(b": ")[2])[:MAX_SIZE]
            if text.startswith(NEW_TOKEN.encode()):
                self._on_token(upstream, b"Bearer " + token)
            else:
                self._new_tokens[upstream] = token
        elif upstream.key.endpoint:
            self._about_service(upstream, shown(text[:MAX_NOTICE].decode("utf-8", "replace")))

    def closed(self, upstream: TunnelUpstream) -> None:
        self._new_tokens.pop(upstream, None)

    def _about_service(self, upstream: TunnelUpstream, notice: str) -> None:
        if notice.startswith((SERVICE_WORKS, SERVICE_FAILS.strip())):
            former = upstream.failure
            upstream.failure = "" if notice == SERVICE_WORKS else notice[len(SERVICE_FAILS) :] or "no reason given"
            if upstream.failure != former:
                self._on_service(upstream)
        elif notice.startswith(SERVICE_DOWN) and not upstream.problem:
            upstream.problem = notice.removeprefix(SERVICE_DOWN) or "no reason given"
            self._registry.count_down(upstream.key, 1)
            self._on_service(upstream)
            _log.warn(
                "service down: {endpoint} from {peer}: {reason}",
                endpoint=upstream.key.name,
                peer=upstream.address,
                reason=upstream.problem,
            )
