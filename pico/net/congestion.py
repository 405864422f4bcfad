"""Tunes the socket of a tunnel: its TCP congestion control algorithm and keep-alive.

A tunnel carries all requests on one TCP connection. CUBIC, the default of most systems, takes every lost packet for
congestion, so a line that loses one packet in a hundred slows the whole tunnel to a fraction of its rate. BBR measures
the line instead. Only Linux lets a program choose.
"""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress
from typing import Protocol

from pico.config.addresses import is_local

BBR = "bbr"

#: The seconds of silence after which :func:`pico.net.transport.keep_alive` makes the kernel send a probe.
_TCP_PROBES_AFTER = 60

#: The size of the buffer for an algorithm's name (``TCP_CA_NAME_MAX``).
_NAME_BYTES = 16

#: The fields ``tcpi_rtt`` and ``tcpi_rttvar`` of Linux's ``tcp_info``, in microseconds.
_ROUND_TRIP = struct.Struct("=68xII")


class ConnectedSocket(Protocol):
    """The methods that the sockets of Twisted's and asyncio's transports share."""

    def getpeername(self) -> object: ...

    def getsockopt(self, level: int, option: int, size: int, /) -> bytes: ...

    def setsockopt(self, level: int, option: int, value: bytes, /) -> None: ...


def prefer_bbr(connected: ConnectedSocket | None) -> None:
    """Switch a socket to BBR if the system allows it. A connection within this machine is left alone, because it loses
    no packets, and BBR would only cost CPU time.
    """
    option: int | None = getattr(socket, "TCP_CONGESTION", None)
    if connected is None or option is None:
        return
    with suppress(OSError):  # BBR is missing or not allowed, or the connection has ended.
        peer = connected.getpeername()
        if isinstance(peer, tuple) and not is_local(peer[0]):
            connected.setsockopt(socket.IPPROTO_TCP, option, BBR.encode())


def rely_on_pings(connected: ConnectedSocket | None, interval: float) -> None:
    """Turn off TCP keep-alive for a tunnel whose own pings are so rare that the kernel's probes would add traffic.

    :param interval: the seconds of silence before a ping; 0 for never.
    """
    if connected is not None and interval >= _TCP_PROBES_AFTER:
        with suppress(OSError):  # The connection has ended.
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, bytes(4))


def round_trip_of(connected: ConnectedSocket | None) -> float:
    """Return the seconds that a round trip may take by the kernel's recent measurements; 0 if they are unknown."""
    if connected is None or sys.platform != "linux":
        return 0.0
    try:
        mean, deviation = _ROUND_TRIP.unpack(
            connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _ROUND_TRIP.size)
        )
    except (OSError, struct.error):
        return 0.0
    return float(mean + deviation) / 1e6


def algorithm_for_tunnels(*, bbr: bool) -> str | None:
    """Return the algorithm that this process's tunnels get, or ``None`` if the system does not say.

    :param bbr: whether tunnels ask for BBR.
    """
    option: int | None = getattr(socket, "TCP_CONGESTION", None)
    if option is None:
        return None
    try:
        with socket.socket() as trial:
            if bbr:
                with suppress(OSError):
                    trial.setsockopt(socket.IPPROTO_TCP, option, BBR.encode())
            return trial.getsockopt(socket.IPPROTO_TCP, option, _NAME_BYTES).rstrip(b"\0").decode("ascii", "replace")
    except OSError:
        return None
