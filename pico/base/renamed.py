"""Decorators that let the SDK's classes accept the former names in :mod:`pico.base.former_names`.

Help texts and type checkers show only the current names.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from operator import attrgetter
from typing import ParamSpec, TypeVar

from pico.base.former_names import ARGUMENTS, ATTRIBUTES, DIAL_SETTINGS
from pico.base.names import PROTOCOLS

_P = ParamSpec("_P")
_T = TypeVar("_T")


def accept_former_attributes(cls: type[_T]) -> type[_T]:
    """Add read-only aliases to a class for the former names of its attributes and methods."""
    for former, present in ATTRIBUTES[cls.__name__].items():
        setattr(cls, former, property(attrgetter(present)))
    return cls


def accept_former_arguments(function: Callable[_P, _T]) -> Callable[_P, _T]:
    """Let a function accept the former names of its arguments."""
    names = ARGUMENTS[function.__qualname__]

    @functools.wraps(function)
    def accept(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        renamed = {names.get(name, name): value for name, value in kwargs.items()}
        return function(*args, **renamed)  # type: ignore[arg-type]  # the names cannot be checked

    return accept


def accept_former_order(settings: type[_T]) -> type[_T]:
    """Let :class:`pico.client.DialSettings` accept its arguments in their former order, which had no protocol."""
    construct = settings.__init__

    @functools.wraps(construct)
    def accept(self: _T, *args: object, **kwargs: object) -> None:
        # The fifth to seventh were version, tunnel and tls. They are protocol, version and machine.
        if len(args) > 4 and not (args[4] in ("", *PROTOCOLS) and all(isinstance(each, str) for each in args[5:7])):
            kwargs.update(zip(DIAL_SETTINGS, args[4:], strict=False))
            args = args[:4]
        construct(self, *args, **kwargs)

    setattr(settings, "__init__", accept)  # noqa: B010 - mypy accepts no assignment
    return settings


def accept_proxy_port(make_address: Callable[[int], object]) -> Callable[[type[_T]], type[_T]]:
    """Let :class:`pico.client.Tunnel` accept its former argument ``proxy_port``, whose position was before ``url``.

    :param make_address: converts the port into the value of the argument ``proxy``.
    """

    def decorate(tunnel: type[_T]) -> type[_T]:
        construct = tunnel.__init__

        @functools.wraps(construct)
        def accept(self: _T, *args: object, proxy_port: int | None = None, **kwargs: object) -> None:
            if len(args) > 3 and isinstance(args[3], int):
                proxy_port = args[3]
                args = (*args[:3], *args[4:])
            if proxy_port is not None:
                kwargs["proxy"] = make_address(proxy_port)
            construct(self, *args, **kwargs)

        setattr(tunnel, "__init__", accept)  # noqa: B010 - mypy accepts no assignment
        return tunnel

    return decorate
