"""Tests for :mod:`pico.dialing.token`."""

from __future__ import annotations

import contextlib
import socket
import sys
import time
from functools import partial

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import SynchronousTestCase

from pico.config.connect import Connect
from pico.dialing.core import TOKEN_TIMEOUT
from pico.dialing.settings import TokenCommand
from pico.dialing.token import RenewingToken, make_token
from pico.errors import ConfigError, PicoError
from tests.log_events import keep_log_events
from tests.unit.dialing.unsigned_tokens import NOW, token


class RenewingTokenTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.log = keep_log_events(self)
        #: Seconds for which the machine was suspended.
        self.suspended = 0.0
        self.newest: str | Deferred[str] | Exception = ""
        #: When the token was read, and when the tunnels were told of a new one.
        self.reads: list[float] = []
        self.renewals: list[float] = []

    def read(self) -> str | Deferred[str]:
        self.reads.append(self.clock.seconds())
        if isinstance(self.newest, Exception):
            raise self.newest
        return self.newest

    def make(self, text: str = "", interval: float = float("inf"), clock_error: float = 0.0) -> RenewingToken:
        made = RenewingToken(
            self.read,
            clock=self.clock,
            text=text,
            interval=interval,
            advice="write a new one",
            time_of_day=lambda: NOW + clock_error + self.clock.seconds() + self.suspended,
        )
        made.watch(self.renewed)
        self.addCleanup(made.unwatch, self.renewed)
        return made

    def renewed(self) -> None:
        self.renewals.append(self.clock.seconds())

    def get(self, made: RenewingToken, refused: str = "") -> str:
        return self.successResultOf(Deferred.fromCoroutine(made.get(refused)))

    def pass_time(self, seconds: float) -> None:
        self.clock.pump([1] * round(seconds))

    def test_token_is_read_once_for_all_tunnels(self) -> None:
        made = self.make()
        self.newest = answer = Deferred[str]()
        waiting = [Deferred.fromCoroutine(made.get()) for _ in range(2)]
        answer.callback(token("a"))
        self.assertEqual([self.successResultOf(each) for each in waiting], [token("a")] * 2)
        self.assertEqual(self.get(made), token("a"))
        self.assertEqual((self.reads, self.renewals), ([0], []))

    def test_token_is_replaced_when_a_fifth_of_its_lifetime_is_left(self) -> None:
        for clock_error in (0, -3600):
            self.setUp()
            self.newest = token("a", 100, issued=0)
            made = self.make(clock_error=clock_error)
            self.get(made)
            self.newest = token("b", 180, issued=80)
            self.pass_time(79)
            self.assertEqual((self.reads, self.renewals), ([0], []))
            self.pass_time(2)
            self.assertEqual((self.reads, self.renewals), ([0, 80], [80]), clock_error)
            self.assertEqual(self.get(made), token("b", 180, issued=80))

    def test_token_ages_while_the_machine_is_suspended(self) -> None:
        made = self.make(token("a", 1000))
        self.newest = token("b", 10_000)
        self.suspended = 790
        # The tunnels were lost, and are connected again.
        self.assertEqual(self.get(made), token("a", 1000))
        self.pass_time(13)
        self.assertEqual(self.renewals, [10])
        self.newest = token("c")
        self.suspended = 20_000
        self.assertEqual(self.get(made), token("c"))

    def test_expiry_is_announced_once_if_there_is_no_new_token(self) -> None:
        self.newest = old = token("a", 1000)
        made = self.make(old)
        self.pass_time(890)
        self.assertEqual(self.log.messages("client"), [])
        self.newest = PicoError("cannot read it")
        self.pass_time(100)
        (message,) = self.log.messages("client")
        self.assertRegex(
            message, r"^warn: the token expires in 1m\d+s, and there is no new one: cannot read it; write a new"
        )
        self.assertEqual(self.get(made), old)
        self.newest = token("b", 2000)
        self.pass_time(10)
        self.assertEqual(len(self.renewals), 1)

    def test_file_is_read_in_intervals(self) -> None:
        self.newest = token("a")
        self.make(token("a"), interval=5)
        self.pass_time(11)
        self.assertEqual((self.reads, self.renewals), ([5, 10], []))
        # It may be empty while it is written.
        self.newest = ""
        self.pass_time(5)
        self.newest = token("b")
        self.pass_time(5)
        self.assertEqual(self.renewals, [20])

    def test_refused_token_is_read_again(self) -> None:
        made = self.make(token("a"))
        self.newest = token("b")
        self.assertEqual(self.get(made, refused="another"), token("a"))
        self.assertEqual(self.get(made, refused=token("a")), token("b"))
        # The tunnel that has asked is still connecting.
        self.assertEqual(self.renewals, [])
        self.clock.advance(0)
        self.assertEqual(self.renewals, [0])

    def test_failure_is_explained(self) -> None:
        made = self.make()
        for newest, reason in (
            (PicoError("no such program"), "no such program"),
            ("", "it is empty"),
            ("a\r\nb", "must be visible ASCII characters, without spaces around them"),
            (ZeroDivisionError("secret"), "ZeroDivisionError"),
        ):
            self.newest = newest
            self.clock.advance(5)
            failure = self.failureResultOf(Deferred.fromCoroutine(made.get()), PicoError)
            self.assertEqual(str(failure.value), f"cannot get a token: {reason}")
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_many_tunnels_that_are_refused_do_not_read_again_and_again(self) -> None:
        self.newest = token("a")
        made = self.make()
        for _ in range(10):
            self.assertEqual(self.get(made, refused=token("a")), token("a"))
        self.assertEqual(self.reads, [0])

    def test_answer_that_takes_long_is_not_awaited(self) -> None:
        made = self.make()
        self.newest = Deferred[str]()
        waiting = Deferred.fromCoroutine(made.get())
        self.clock.advance(TOKEN_TIMEOUT)
        error = self.failureResultOf(waiting, PicoError).value
        self.assertEqual(str(error), "cannot get a token: no answer within 30s")

    def test_nothing_is_read_while_no_tunnel_uses_the_token(self) -> None:
        made = self.make(token("a"), interval=5)
        self.newest = answer = Deferred[str]()
        self.pass_time(5)
        made.unwatch(self.renewed)
        self.assertTrue(answer.called)
        self.pass_time(100)
        self.assertEqual(self.reads, [5])
        self.assertEqual(self.clock.getDelayedCalls(), [])


def python(code: str) -> str:
    """Return a command that runs on every system."""
    return f"'{sys.executable}' -I -S -c 'import os, subprocess, sys; {code}'"


class TokenCommandTests(SynchronousTestCase):
    def run_command(self, command: str) -> Deferred[str]:
        self.clock = Clock()
        return Deferred.fromCoroutine(TokenCommand(command, partial(deferLater, self.clock)).run())

    def finish(self, running: Deferred[str]) -> None:
        """Let the process run until it ends. The clock keeps pace with it, so that no timeout comes early."""
        began = time.monotonic() - self.clock.seconds()
        while not running.called:
            self.clock.advance(max(time.monotonic() - began - self.clock.seconds(), 0))

    def test_output_is_the_token(self) -> None:
        background = 'subprocess.Popen([sys.executable, "-c", "import time; time.sleep(30)"])'
        running = self.run_command(python(f'print(chr(34) + "a.b.c" + chr(34), flush=True); {background}'))
        self.finish(running)
        self.assertEqual(self.successResultOf(running), "a.b.c")

    def test_agent_runs_the_command_when_it_needs_a_token(self) -> None:
        self.clock = Clock()
        token = make_token(
            Connect(token_command=python('print("a.b.c")')), "", clock=self.clock, time_of_day=lambda: 0.0
        )
        assert isinstance(token, RenewingToken)
        running = Deferred.fromCoroutine(token.get())
        self.finish(running)
        self.assertEqual(self.successResultOf(running), "a.b.c")

    def test_failure_is_explained(self) -> None:
        for command, reason in (
            ("/no/program x", "^cannot run /no/program: .*(no such file or directory|not f[io]u?nd)"),
            (python('print("secret"); sys.exit("not logged in")'), " failed with status 1: not logged in$"),
            (python("sys.exit(3)"), " failed with status 3$"),
        ):
            running = self.run_command(command)
            self.finish(running)
            self.assertRegex(str(self.failureResultOf(running, PicoError).value), reason)

    def test_program_that_does_not_end_is_killed(self) -> None:
        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        port = server.getsockname()[1]
        running = self.run_command(python(f'import socket; socket.create_connection(("127.0.0.1", {port})).recv(1)'))
        connection = self.enterContext(server.accept()[0])
        running.cancel()
        self.failureResultOf(running, CancelledError)
        with contextlib.suppress(ConnectionResetError):
            self.assertEqual(connection.recv(1), b"")
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_malformed_command_is_refused(self) -> None:
        for command in ("'a", " "):
            with self.assertRaisesRegex(ConfigError, "connect.token_command: "):
                TokenCommand(command, partial(deferLater, Clock()))
