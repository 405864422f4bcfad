"""An emulated line between two network namespaces, with the delay, rates, queue and loss of a real one.

Each namespace has a TUN device, and a process of this module carries the packets between the two, so the kernel's TCP
behaves as on a network. That needs root and iproute2, and reaches about 200 Mbit/s.
"""

from __future__ import annotations

import fcntl
import json
import os
import random
import select
import signal
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import attrs

#: The addresses of the two ends: the node and the visitors, and the agent and its service.
CLOUD = "10.78.0.1"
HOME = "10.78.0.2"

#: A packet is dropped if it would wait longer than this many seconds.
QUEUE_SECONDS = 0.1

_TUNSETIFF = 0x400454CA
_TUN_WITHOUT_HEADER = 0x1001


@attrs.frozen
class Line:
    """The properties of a line.

    :ivar up: bits per second from the home to the cloud; ``down`` is the other direction.
    :ivar rtt: the round-trip time of the idle line, in seconds.
    :ivar loss: the share of packets that are lost, in each direction.
    """

    up: float
    down: float
    rtt: float
    loss: float = 0.0


@attrs.frozen
class Link:
    """A running line.

    :ivar cloud: the name of a network namespace, like ``home``.
    :ivar pid: the process that carries the packets. SIGUSR1 makes it slow the line to a tenth.
    """

    cloud: str
    home: str
    pid: int


@contextmanager
def open_link(line: Line) -> Iterator[Link]:
    names = [f"pico-{side}-{os.getpid()}" for side in ("cloud", "home")]
    with ExitStack() as stack:
        devices = [stack.enter_context(_end(*each)) for each in zip(names, (CLOUD, HOME), (HOME, CLOUD), strict=True)]
        command = [sys.executable, __file__, json.dumps(attrs.asdict(line)), *map(str, devices)]
        carrier = stack.enter_context(subprocess.Popen(command, pass_fds=devices))
        stack.callback(carrier.kill)
        yield Link(names[0], names[1], carrier.pid)


@contextmanager
def _end(namespace: str, address: str, peer: str) -> Iterator[int]:
    """Create a namespace with a TUN device, and yield the device's file descriptor."""
    subprocess.run(["ip", "netns", "add", namespace], check=True)
    try:
        with open("/dev/net/tun", "r+b", buffering=0) as tun:
            device = f"pico{os.getpid()}"
            fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH", device.encode(), _TUN_WITHOUT_HEADER))
            subprocess.run(["ip", "link", "set", device, "netns", namespace], check=True)
            for command in (
                "link set lo up",
                f"address add {address} peer {peer} dev {device}",
                f"link set {device} up txqueuelen 5000",
                f"route replace {peer} dev {device} congctl cubic",  # the default of most machines
            ):
                subprocess.run(["ip", "-netns", namespace, *command.split()], check=True)
            yield tun.fileno()
    finally:
        subprocess.run(["ip", "netns", "delete", namespace], check=False)


class _Direction:
    """One direction of a line: a queue, a bottleneck and a delay."""

    def __init__(self, source: int, target: int, rate: float, line: Line) -> None:
        self.source = source
        self.rate = rate
        self.packets: deque[tuple[float, bytes]] = deque()
        self._target = target
        self._line = line
        self._busy_until = 0.0
        os.set_blocking(source, False)

    def receive(self, now: float) -> None:
        with suppress(BlockingIOError):
            while packet := os.read(self.source, 2048):
                if self._busy_until <= now + QUEUE_SECONDS and random.random() >= self._line.loss:
                    self._busy_until = max(self._busy_until, now) + len(packet) * 8 / self.rate
                    self.packets.append((self._busy_until + self._line.rtt / 2, packet))

    def deliver(self, now: float) -> None:
        while self.packets and self.packets[0][0] <= now:
            os.write(self._target, self.packets.popleft()[1])


def carry(line: Line, cloud: int, home: int) -> None:
    """Carry packets between two TUN devices until the parent process has gone."""
    directions = _Direction(cloud, home, line.down, line), _Direction(home, cloud, line.up, line)

    def slow_down(*_: object) -> None:
        for direction in directions:
            direction.rate /= 10

    signal.signal(signal.SIGUSR1, slow_down)
    os.nice(-10)
    parent = os.getppid()
    while os.getppid() == parent:
        now = time.monotonic()
        due = min((each.packets[0][0] for each in directions if each.packets), default=now + 1)
        readable, _, _ = select.select([cloud, home], [], [], max(0.0, due - now))
        now = time.monotonic()
        for direction in directions:
            if direction.source in readable:
                direction.receive(now)
            direction.deliver(now)


if __name__ == "__main__":
    carry(Line(**json.loads(sys.argv[1])), int(sys.argv[2]), int(sys.argv[3]))
