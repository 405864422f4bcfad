"""The functions that most asyncio programs need: :func:`listen`, which serves an endpoint, and :func:`connect`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import attrs

from pico.aio.dialer import NodeClient, open_connection
from pico.aio.endpoint import Listener
from pico.base.names import split_name
from pico.config.access import given_rules


def listen(
    endpoint: str,
    *,
    server: str = "",
    token: str | Callable[[], str | Awaitable[str]] = "",
    tenant: str = "",
    profile: str = "",
    grace: float = 30.0,
    allow: str | None = None,
    login: str | None = None,
    password: str | None = None,
) -> Listener:
    """Return a listener that serves an endpoint. Settings that are not passed come from the environment
    (``PICO_CONNECT__URL`` …) and the user's profile, as for ``pico agent``.

    :param server: address of a node: host, host:port or URL.
    :param token: the token with which this program authenticates, or a function that returns the newest token. The
        function is called for each connection to a node, and before a token expires.
    :param profile: the name of a profile that ``pico login`` has saved.
    :param grace: the seconds that open connections get to finish when the listener closes.
    :param allow: the addresses and networks to allow, separated by commas; other clients need ``login`` or
        ``password``.
    :param login: the accounts to allow after a login, such as ``ada@example.com,*@example.org``.
    :param password: a password with which visitors get access.
    :raises pico.errors.ConfigError: a setting cannot be used.
    """
    rules = given_rules(allow=allow, login=login, password=password)
    if rules:
        from pico.aio.protected import ProtectedListener  # loads Twisted

        return ProtectedListener(
            endpoint, rules, grace=grace, server=server, token=token, tenant=tenant, profile=profile
        )
    # These modules are imported late, because they would double the import time of the package.
    from pico.aio.settings import agent_settings
    from pico.dialing.settings import load_agent

    given = token if isinstance(token, str) else ""
    loaded = load_agent(server=server, token=given, tenant=tenant, profile=profile, identity=token is given)
    if loaded.config.connect.identity and token is given:
        from pico.aio.fleet import FleetListener

        return FleetListener(endpoint, loaded.config.connect, grace=grace)
    settings = agent_settings(loaded)
    return Listener(endpoint, settings if token is given else attrs.evolve(settings, token=token), grace=grace)


async def connect(
    endpoint: str, *, server: str = "", token: str = "", tenant: str = "", profile: str = ""
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to the service of an endpoint. Settings that are not passed come from the environment and the user's
    profile, as for ``pico forward``.

    :param endpoint: its name, or ``TENANT/ENDPOINT``.
    :param server: the address of a node's proxy port: host, host:port or URL.
    :param token: the token to send, if the node requires clients to authenticate.
    :raises DialError: the node or the service cannot be reached; the message gives the reason.
    :raises pico.errors.ConfigError: a setting cannot be used.
    """
    # These modules are imported late, because they would double the import time of the package.
    from pico.aio.settings import agent_settings
    from pico.config.addresses import PROXY_PORT
    from pico.dialing.bound_name import BoundName
    from pico.dialing.settings import load_forward
    from pico.tunnel.handshake import DialError

    key = split_name(endpoint)
    settings = agent_settings(load_forward(server=server, token=token, tenant=tenant, profile=profile), PROXY_PORT)
    client = NodeClient(attrs.evolve(settings, tenant=key.tenant or settings.tenant))
    try:
        return await open_connection(client, key.endpoint)
    except DialError as refusal:
        name = BoundName(endpoint, settings.tenant)
        current_token = await client.token.get()
        name.tenant_for(current_token)
        if not name.read_as_host(refusal):
            raise
    client.settings = attrs.evolve(settings, tenant=name.tenant_for(current_token))
    return await open_connection(client, name.endpoint)
