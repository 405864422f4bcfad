"""Puts the name that a fleet has given an agent into its endpoints, so that one command works on all devices."""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase

from msgspec.structs import replace

from pico.base.names import OWN_NAME, is_host
from pico.config.listener import ListenerConfig
from pico.dialing.identity import Identity


def default_endpoint(identity: Identity, generated: str) -> str:
    """Return the endpoint for a service that the user has not named: the agent's own name if the fleet permits that,
    unless it also permits the generated name, which keeps several services of one machine apart.
    """

    def permits(endpoint: str) -> bool:
        return any(fnmatchcase(endpoint, pattern) for pattern in identity.endpoints)

    if permits(identity.name) and not permits(generated):
        return OWN_NAME
    return generated


def with_own_name(
    listeners: Sequence[ListenerConfig], identity: Identity, *, unnamed: bool = False
) -> tuple[ListenerConfig, ...]:
    """Return the listeners with the agent's name in place of ``{name}``; unchanged if the agent has not joined.

    :param unnamed: whether the endpoints' names were generated.
    """
    if not is_host(identity.name):
        return tuple(listeners)
    names = [default_endpoint(identity, each.endpoint_id) if unnamed else each.endpoint_id for each in listeners]
    return tuple(
        replace(each, endpoint_id=name.replace(OWN_NAME, identity.name))
        for each, name in zip(listeners, names, strict=True)
    )
