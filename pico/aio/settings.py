"""Converts a loaded configuration into the settings of the asyncio dialer."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf

from pico.aio.dialer import DialSettings
from pico.config.addresses import UPSTREAM_PORT, parse_node_url
from pico.config.agent import AgentConfig
from pico.config.connect import Connect, NodeConnection
from pico.config.forward import ForwardConfig
from pico.config.load import Loaded
from pico.dialing.core import FILE_INTERVAL
from pico.dialing.settings import TOKEN_FILE, TokenCommand, read_token_file
from pico.net.attempts import check_segment_size
from pico.net.blocking_tls import make_context
from pico.net.find_proxy import find_proxy

_log = logging.getLogger("pico")


def agent_settings(loaded: Loaded[AgentConfig] | Loaded[ForwardConfig], port: int = UPSTREAM_PORT) -> DialSettings:
    """Return the asyncio dialer's settings (node URLs, token and TLS) from a loaded agent or forwarder configuration.

    :param port: the default port for URLs that have no port.
    """
    return dial_settings(loaded.config.connect, port, loaded.files.get(TOKEN_FILE, ""))


def dial_settings(connect: NodeConnection, port: int = UPSTREAM_PORT, token_file: str = "") -> DialSettings:
    """Build the dialer's settings from the ``connect`` section of a configuration.

    :param port: the default port for URLs that have no port.
    :param token_file: the file from which the token was read, which is read again periodically.
    """
    if isinstance(connect, Connect):
        keepalive = (connect.keepalive_interval, connect.keepalive_timeout)
    else:
        keepalive = (0.0, 0.0)
    check_segment_size(connect.max_segment_size)
    urls = [parse_node_url(url, port) for url in connect.url]
    for url in urls:
        if (connect.token or connect.token_command) and not url.is_private:
            _log.warning("the token is not encrypted on its way to %s; use https://", url.text)
    return DialSettings(
        urls,
        _token(connect, token_file),
        connect.tenant_id,
        connect.timeout,
        keepalive,
        tls=partial(make_context, connect.tls, "connect.tls"),
        find_proxy=lambda url: find_proxy(url, connect.proxy_url, os.environ),
        token_interval=FILE_INTERVAL if token_file else inf,
        tls_settings=connect.tls,
        pacing=isinstance(connect, Connect) and connect.pacing,
        bbr=isinstance(connect, Connect) and connect.bbr,
        segment_size=connect.max_segment_size,
    )


def _token(connect: NodeConnection, file: str) -> str | Callable[[], str | Awaitable[str]]:
    if connect.token_command:
        return TokenCommand(connect.token_command, asyncio.sleep).run
    return (lambda: read_token_file(file)) if file else connect.token
