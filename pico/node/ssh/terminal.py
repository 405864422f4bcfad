"""The SSH session that a user sees, which shows links, requests and errors instead of a shell."""

from __future__ import annotations

import time
from typing import Final, Protocol

from twisted.internet.interfaces import IAddress
from twisted.python.failure import Failure

from pico.agent.events import AgentConnected, AgentLost, ConnectionServed, RequestServed
from pico.base.log.text import cut, printable
from pico.net.addresses import format_host_port
from pico.net.http.server import host_of
from pico.node.ssh.channel import Channel, Side
from pico.node.ssh.connection import ChannelUser, Connection
from pico.node.ssh.messages import Fields, number
from pico.tunnel.endpoint import link_to

#: The maximum number of bytes that are queued for a terminal that is not read. Further lines are only counted.
MAX_QUEUED: Final = 65_536

#: Lines are truncated to this many characters.
_MAX_LINE: Final = 1000

#: The bytes that Ctrl-C and Ctrl-D send.
_INTERRUPTS: Final = (b"\x03", b"\x04")

#: The channel requests that are granted although they start nothing.
_ACCEPTED: Final = (b"pty-req", b"window-change", b"env")


class TerminalUser(Protocol):
    """Receives the command and the input from a :class:`Terminal`."""

    def command_received(self, command: str) -> None:
        """Called once with the arguments after the host, which are empty if the client sent none."""

    def interrupted(self) -> None:
        """Called when the user has pressed Ctrl-C."""

    def typed(self, data: bytes, *, lines: bool) -> None:
        """Called with the input that the user has typed.

        :param lines: whether the input is line-buffered, because the client has requested no pseudo-terminal.
        """

    def input_ended(self) -> None:
        """Called when the client's input has ended."""


def describe_link(event: AgentConnected, host: IAddress, tenant: str, password: str) -> str:
    """Return the text that tells the user how visitors reach an endpoint.

    :param host: the node's address, for endpoints without a hostname of their own.
    :param password: the password that visitors need; empty if they need none.
    """
    link = link_to(event.endpoint, f"http://{format_host_port((host_of(host), 80))}", event.proxy, tenant)
    text = f"  {link.url}"
    if link.problem:
        text = f"  {event.endpoint}: {link.problem}"
    elif link.headers:
        text += "  with " + ", ".join(f"{name}: {value}" for name, value in link.headers.items())
    return text + (f"\n  password: {password}" if password else "")


def describe(event: RequestServed | ConnectionServed | AgentLost, now: float) -> str:
    """Format an event as one line for the terminal.

    :param now: the current time in seconds since the epoch.
    """
    at = time.strftime("%H:%M:%S", time.localtime(now))
    if isinstance(event, AgentLost):
        return f"{at}  {event.endpoint} is not reachable: {event.reason}; trying again"
    failure = f"  {event.failure}" if event.failure else ""
    if isinstance(event, RequestServed):
        return (
            f"{at}  {event.status}  {event.method:7} {event.endpoint}{event.target}  {event.duration * 1000:.1f}ms  "
            f"{event.bytes_out}B{failure}"
        )
    return (
        f"{at}  {event.protocol.upper()}  {event.endpoint}  {event.client}  {event.duration:.1f}s  "
        f"{event.bytes_in}B in, {event.bytes_out}B out{failure}"
    )


class Terminal(ChannelUser):
    """A client's session channel, which shows text and receives the user's input.

    :ivar open: whether text can still be written.
    :ivar started: whether the client has sent its ``exec`` or ``shell`` request.
    """

    def __init__(self, connection: Connection, channel: Channel, user: TerminalUser) -> None:
        self.channel = channel
        self._connection = connection
        self._user = user
        #: Whether the client has put its terminal into raw mode, in which a line feed does not return to the margin.
        self._raw = False
        self.started = False
        self._left_out = 0

    @property
    def open(self) -> bool:
        return self.channel.ours is Side.OPEN

    def write(self, text: str) -> None:
        """Show a line. Characters that could control the terminal are escaped."""
        if self.channel.queued > MAX_QUEUED:
            self._left_out += 1
            return
        if self._left_out:
            text = f"({self._left_out} lines were left out)\n{text}"
            self._left_out = 0
        for line in text.split("\n"):
            data = printable(cut(line, _MAX_LINE)) + ("\r\n" if self._raw else "\n")
            self.channel.send(data.encode("utf-8", "replace"))
        self._connection.send_soon(self)

    def exit(self, status: int) -> None:
        """End the session. Most clients then disconnect, and exit with this status."""
        if self.open:
            self._connection.request(self.channel, b"exit-status", number(status))
            self.channel.close()
            self._connection.send_soon(self)

    # ChannelUser

    def request_received(self, request: bytes, fields: Fields) -> bool:
        if request == b"pty-req":
            self._raw = True
        if request in (b"shell", b"exec") and not self.started:
            self.started = True
            self._user.command_received(fields.text() if request == b"exec" else "")
            return True
        if request == b"signal":
            self._user.interrupted()
        return request in _ACCEPTED

    def data_received(self, data: bytes) -> None:
        self._connection.used(self.channel, len(data))
        if self._raw and any(each in data for each in _INTERRUPTS):
            self._user.interrupted()
        else:
            self._user.typed(data, lines=not self._raw)

    def ended(self) -> None:
        self._user.input_ended()

    def closed(self, reason: Failure | None) -> None:
        """Do nothing, because the transport reports when the client has disconnected."""

    def data_sent(self) -> None:
        """Do nothing, because a terminal has no producer to resume."""
