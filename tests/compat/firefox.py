"""Controls the system's Firefox through its Marionette port. Playwright can only control its own, patched build."""

from __future__ import annotations

import json
import socket
from typing import Any

from tests.executables import tool
from tests.system.case import Testbed
from tests.system.processes import DEADLINE, free_port


class Firefox:
    """A headless Firefox with a new profile. It stops with the testbed."""

    def __init__(self, testbed: Testbed) -> None:
        port = free_port()
        profile = testbed.directory / f"firefox-{port}"
        profile.mkdir()
        # All names lead to the loopback interface, so nothing leaves this machine.
        preferences = f'user_pref("marionette.port", {port}); user_pref("network.dns.forceResolve", "127.0.0.1");'
        (profile / "user.js").write_text(preferences)
        command = [tool("firefox-esr"), "--headless", "--marionette", "--no-remote", "--profile", str(profile)]
        program = testbed.start("firefox", command, environment={"HOME": str(profile)})
        program.wait_for_log(f"Listening on port {port}")
        with socket.create_connection(("127.0.0.1", port), 2 * DEADLINE) as connection:
            self._stream = connection.makefile("rwb")
        self._receive()
        self._call("WebDriver:NewSession")

    def close(self) -> None:
        self._call("Marionette:Quit")
        self._stream.close()

    def type(self, url: str) -> None:
        """Open an address as if the user had typed it."""
        self._call("WebDriver:Navigate", url=url)

    def reload(self) -> None:
        self._call("WebDriver:Refresh")

    def go_back(self) -> None:
        self._call("WebDriver:Back")

    def go_forward(self) -> None:
        self._call("WebDriver:Forward")

    def evaluate(self, expression: str) -> Any:
        """Return the value of an expression in the page, or the result of its promise."""
        return self._call("WebDriver:ExecuteScript", script=f"return {expression}", args=[])["value"]

    def _call(self, command: str, **parameters: object) -> Any:
        message = json.dumps([0, 1, command, parameters]).encode()
        self._stream.write(b"%d:%b" % (len(message), message))
        self._stream.flush()
        _, _, error, result = self._receive()
        assert error is None, error
        return result

    def _receive(self) -> Any:
        length = b""
        while (byte := self._stream.read(1)).isdigit():
            length += byte
        return json.loads(self._stream.read(int(length)))
