"""The parent's event loop, which handles sockets, signals and notifications and carries out
:mod:`pico.node.parent.plan`.
"""

from __future__ import annotations

import array
import json
import os
import select
import signal
import socket
import struct
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib.util import find_spec
from math import inf

import attrs

from pico.base.systemd import fields_of, notify, parse_descriptors, parse_supervision, take_variables
from pico.node.parent import processes
from pico.node.parent.messages import (
    AFTER_0_4,
    FAILURE,
    FORMER_PROTECTION,
    GOSSIP,
    PARENT,
    PROTECTION,
    RELOAD_WARNINGS,
    RELOADED,
    TEXT,
    Briefing,
)
from pico.node.parent.plan import REPLACED, Do, Plan, Reloaded, Step
from pico.node.parent.reloads import Outcome, has_terminal, may_ask, socket_of

if sys.platform == "linux":
    from pico.node.parent.processes import Kept

assert sys.platform == "linux"  # see pico.cli.nodes.server

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGCHLD)

#: The kernel's SCM_CREDENTIALS: process, user and group of a sender (unix(7)).
_CREDENTIALS = 2
_CREDENTIALS_SIZE = 12

#: The largest notification, and the descriptors that may come with it.
_MAX_MESSAGE = 65_536
_MAX_DESCRIPTORS = 16

#: The number of notifications or reload requests that are handled before signals and timers are checked. Any local user
#: can send them.
_AT_ONCE = 1000


@attrs.define
class _Process:
    """A child process of the parent.

    :ivar program: the fingerprint of the installation when the process started; see :func:`_installed`.
    :ivar sockets: the process's listening sockets, which the parent holds for its successor.
    :ivar gossip: the port through which the successor joins the cluster.
    :ivar failure: the reason why the process is exiting.
    :ivar silent_at: when the process's watchdog expires.
    :ivar reads: whether the process was just retired, and therefore reloads the configuration without a SIGHUP.
    :ivar is_after_0_4: whether the process has announced :data:`~pico.node.parent.messages.AFTER_0_4`.
    """

    number: int
    pid: int
    program: Sequence[str]
    sockets: list[Kept]
    gossip: str = ""
    failure: str = ""
    silent_at: float = inf
    reads: bool = False
    is_after_0_4: bool = False


@attrs.frozen
class _State:
    """The state that survives when the parent re-executes itself. Fields added by a later version need a default.

    :ivar program: the fingerprint of the installation that the serving process runs.
    :ivar variables: the environment variables of systemd's protocols.
    :ivar notifications: the file descriptor of the socket on which child processes send notifications.
    :ivar reloads: the file descriptor of the socket for ``pico reload``.
    :ivar is_asked: whether a reload has been requested and not started yet.
    :ivar waiting: the file descriptors of the connections that wait for the result of the replacement.
    """

    secret: str
    program: Sequence[str]
    variables: Mapping[str, str]
    stops_with_terminal: bool
    notifications: int
    reloads: int
    serving: int
    processes: Sequence[tuple[int, int, str]]
    sockets: Sequence[tuple[str, int]]
    is_asked: bool
    waiting: Sequence[int] = ()


def become_parent() -> None:
    """Turn this process, which has read the configuration, into the supervisor (parent) that runs the node as a child
    process. This function does not return.
    """
    processes.execute({**os.environ, PARENT: ""}, [each.number for each in parse_descriptors(os.environ, os.getpid())])


def run() -> int:
    """Run the parent. Return its exit status."""
    text = os.environ.pop(PARENT)
    parent = Parent(_read_state(int(text)) if text else _first_state())
    return parent.run()


def _first_state() -> _State:
    variables = take_variables(os.environ)
    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notifications.bind("")  # the system chooses an abstract name
    reloads = socket.socket(socket.AF_UNIX)
    reloads.bind(socket_of(os.getpid()))
    reloads.listen()
    return _State(
        secret=os.urandom(32).hex(),
        program=(),
        variables=variables,
        stops_with_terminal=signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN and has_terminal(),
        notifications=notifications.detach(),
        reloads=reloads.detach(),
        serving=0,
        processes=[],
        sockets=[(each.name, each.number) for each in parse_descriptors(variables, os.getpid())],
        is_asked=False,
    )


def _execute_with(state: _State) -> None:
    """Execute the parent's program again, and pass the state and all of its file descriptors on."""
    with open(processes.create_memory_file(), "w", encoding="ascii") as file:
        json.dump(attrs.asdict(state), file)
        file.flush()
        listening = [number for _, number in state.sockets]
        inherited = [file.fileno(), state.notifications, state.reloads, *state.waiting, *listening]
        processes.execute({**os.environ, PARENT: str(file.fileno())}, inherited)


def _read_state(number: int) -> _State:
    with open(number, encoding="ascii") as file:
        file.seek(0)
        found = json.load(file)
    # Another version may have written it.
    known = {field.name for field in attrs.fields(_State)}
    return _State(**{name: value for name, value in found.items() if name in known})


def _installed() -> list[str]:
    """Return a fingerprint of the installed files of Pico, its sibling packages and Python. An upgrade changes it."""
    spec = find_spec("pico")
    package = os.path.dirname((spec.origin if spec is not None else None) or "")
    above = os.path.dirname(package)
    paths = [os.path.join(package, "__init__.py"), os.path.realpath(sys.executable)]
    if os.path.basename(above) in ("site-packages", "dist-packages"):
        paths.append(above)
    return [_describe(path) for path in paths]


def _describe(path: str) -> str:
    try:
        found = os.stat(path)
    except OSError:
        return "missing"
    return f"{found.st_dev}-{found.st_ino}-{found.st_mtime_ns}"


class Parent:
    """The supervisor, which reports events to a :class:`Plan` and carries out the steps that it returns."""

    def __init__(self, state: _State) -> None:
        self._state = state
        self._is_asked = state.is_asked
        self._sockets = [Kept(name, number) for name, number in state.sockets]
        self._processes = {
            number: _Process(number, pid, state.program, self._sockets if number == state.serving else [], gossip)
            for number, pid, gossip in state.processes
        }
        self._plan = Plan(state.serving, [number for number in self._processes if number != state.serving])
        self._notifications = socket.socket(fileno=state.notifications)
        self._reloads = socket.socket(fileno=state.reloads)
        self._waiting = [socket.socket(fileno=number) for number in state.waiting]
        for each in (self._notifications, self._reloads, *self._waiting):
            each.set_inheritable(False)
            each.setblocking(False)
        for kept in self._sockets:
            os.set_inheritable(kept.number, False)
        self._notifications.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        supervision = parse_supervision(state.variables, os.getpid())
        self._supervisor = supervision.address
        self._watchdog = supervision.watchdog
        self._ping_at = 0.0 if self._watchdog else inf
        self._wake, self._woken = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._notice = ""
        self._status: int | None = None

    def run(self) -> int:
        """Run until the last process has ended, and return the exit status."""
        processes.raise_limit()
        signal.set_wakeup_fd(self._woken, warn_on_full_buffer=False)
        for each in _SIGNALS:
            signal.signal(each, lambda number, frame: None)
        # Blocked while the parent was executed again.
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        if not self._state.serving:
            self._do(self._plan.start())
        self._reap()
        self._answer_replacement()
        self._accept_reloads()  # SIGHUP may have arrived during the replacement
        while self._status is None:
            self._wait()
            self._receive()
            for number in self._take_signals():
                self._handle_signal(number)
            self._check_time()
            self._accept_reloads()
        return self._status if self._status >= 0 else 128 - self._status

    def _wait(self) -> None:
        poll = select.poll()
        poll.register(self._wake, select.POLLIN)
        poll.register(self._notifications, select.POLLIN)
        if self._plan.is_idle:
            poll.register(self._reloads, select.POLLIN)
        at = min(self._plan.deadline, self._ping_at, *(each.silent_at for each in self._processes.values()), inf)
        poll.poll(None if at == inf else max(0.0, at - time.monotonic()) * 1000 + 1)

    def _take_signals(self) -> Iterator[int]:
        """Yield the numbers of the received signals. Later signals stay in the wakeup pipe for :meth:`_execute`."""
        while True:
            try:
                yield os.read(self._wake, 1)[0]
            except BlockingIOError:
                return

    def _handle_signal(self, number: int) -> None:
        if number == signal.SIGCHLD:
            self._reap()
        elif number == signal.SIGUSR1:
            for each in self._processes.values():
                os.kill(each.pid, signal.SIGUSR1)
        elif number == signal.SIGHUP and not (self._state.stops_with_terminal and not has_terminal()):
            self._is_asked = True
        elif not (number == signal.SIGHUP and self._plan.is_stopping):  # a closed terminal and its shell both send it
            self._stop()

    def _check_time(self) -> None:
        now = time.monotonic()
        if now >= self._ping_at:
            self._ping_at = now + self._watchdog / 2
            self._notify(WATCHDOG="1")
        if now >= self._plan.deadline:
            self._do(self._plan.handle_timer(now))
        for each in self._processes.values():
            if now >= each.silent_at:
                each.failure = f"it did not respond for {self._watchdog:g}s"
                each.silent_at = inf
                os.kill(each.pid, signal.SIGKILL)

    # Reloads

    def _accept_reloads(self) -> None:
        for _ in range(_AT_ONCE if self._plan.is_idle else 0):
            try:
                connection, _ = self._reloads.accept()
            except OSError:
                break
            if may_ask(connection):
                self._waiting.append(connection)
                self._is_asked = True
            else:
                connection.close()
        if self._is_asked and self._plan.is_idle:
            self._is_asked = False
            serving = self._processes.get(self._plan.serving)
            is_new = serving is not None and list(serving.program) != _installed()
            self._do(self._plan.reload(is_new, time.monotonic()))

    def _report(self, applied: bool, text: str) -> None:
        """Report the result of a reload to its requesters. After a success, make the draining processes reload too."""
        if applied:
            self._reload_retired()
        elif not self._waiting:
            _say(f"reload failed: {text}")
        self._answer(Outcome(applied, text))

    def _reload_retired(self) -> None:
        """Make the draining processes reload, because they may have connections of tokens that are revoked now."""
        for each in self._processes.values():
            if each.number != self._plan.serving and not each.reads:
                os.kill(each.pid, signal.SIGHUP)
            each.reads = False

    def _answer_replacement(self) -> None:
        """Answer the requests that have waited while the parent was executed again."""
        if self._plan.serving:
            self._answer(Outcome(True, REPLACED))
        else:
            self._answer(Outcome(False, "the new process has ended right after it took over; see the node's log"))

    def _answer(self, outcome: Outcome) -> None:
        warnings = os.environ.pop(RELOAD_WARNINGS, "")
        if outcome.applied:
            outcome = Outcome(True, outcome.text + warnings)
        for connection in self._waiting:
            with connection:
                try:
                    connection.send(outcome.encode())
                except OSError:
                    pass  # it does not wait any more
        self._waiting.clear()

    # Steps

    def _do(self, steps: Sequence[Step]) -> None:
        for step in steps:
            if step.do is Do.START:
                self._start(step.number)
            elif step.do is Do.RETIRE:
                self._retire(self._processes[step.number])
            elif step.do in _SIGNAL_OF:
                os.kill(self._processes[step.number].pid, _SIGNAL_OF[step.do])
            elif step.do in (Do.CONFIRM, Do.REFUSE):
                self._report(step.do is Do.CONFIRM, step.text)
            elif step.do is Do.SAY:
                _say(step.text)
            elif step.do is Do.EXECUTE:
                self._execute()
            else:
                self._status = step.number

    def _start(self, number: int) -> None:
        program = _installed()  # files that change later count as new
        environment = dict(os.environ)
        others = [each.gossip for each in self._processes.values() if each.gossip]
        address = "@" + self._notifications.getsockname()[1:].decode("ascii")
        join = others[-1] if others else ""
        replaces = bool(self._plan.serving)
        Briefing(address, os.getpid(), self._state.secret, join, self._notice, replaces).add_to(environment)
        self._notice = ""
        environment["NOTIFY_SOCKET"] = address
        environment[AFTER_0_4] = "1"
        if self._watchdog:
            environment["WATCHDOG_USEC"] = str(round(self._watchdog * 1e6))
        processes.let_others_bind(self._sockets, True)
        try:
            pid = processes.start(environment, self._sockets)
        except OSError as error:
            # A failed start must not stop the process that is serving.
            _say(f"cannot start a process: {error}")
            self._do(self._plan.ended(number, 1, f"cannot start a process: {error}", time.monotonic()))
            return
        self._processes[number] = _Process(number, pid, program, list(self._sockets))

    def _retire(self, previous: _Process) -> None:
        previous.sockets = []
        previous.reads = True
        # Close the sockets that the successor does not use, because no process would accept from them.
        self._keep(self._processes[self._plan.serving].sockets)
        os.kill(previous.pid, signal.SIGUSR2)

    def _keep(self, sockets: list[Kept]) -> None:
        """Keep these sockets for the next process, and release the others."""
        before = self._sockets
        self._sockets = sockets
        self._release(before)

    def _release(self, sockets: Iterable[Kept]) -> None:
        """Close these sockets, unless a process still uses them or they are kept for the next process."""
        used = set(self._sockets).union(*(each.sockets for each in self._processes.values()))
        for each in set(sockets) - used:
            os.close(each.number)

    def _stop(self) -> None:
        if not self._plan.is_stopping:
            self._notify(STOPPING="1")
            self._answer(Outcome(False, "the node stops"))
        # Once the process has closed its ports, clients are refused.
        for each in self._processes.values():
            before = each.sockets
            each.sockets = []
            self._release(before)
        self._keep([])
        self._do(self._plan.stop())

    def _execute(self) -> None:
        """Complete a replacement by becoming the parent of the version that now serves."""
        self._reload_retired()
        serving = self._processes[self._plan.serving]
        if not serving.is_after_0_4:
            # After a downgrade, this parent stays, because it is the more reliable one.
            self._answer_replacement()
            return
        state = attrs.evolve(
            self._state,
            program=serving.program,
            serving=serving.number,
            processes=[(each.number, each.pid, each.gossip) for each in self._processes.values()],
            sockets=[(each.name, each.number) for each in self._sockets],
            is_asked=self._is_asked,
            waiting=[each.fileno() for each in self._waiting],
        )
        try:
            with processes.blocked_signals():
                # The next program has another wakeup pipe, but inherits pending signals.
                for number in self._take_signals():
                    signal.raise_signal(number)
                _execute_with(state)
        except Exception as error:  # Whatever the reason is, ending the parent would end the node.
            text = f"a new process serves, but its parent keeps the previous program until the next restart: {error}"
            _say(text)
            self._answer(Outcome(False, text))

    # Processes

    def _reap(self) -> None:
        self._receive()  # what they said before they ended
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if not pid:
                return
            ended = next((each for each in self._processes.values() if each.pid == pid), None)
            if ended is not None:
                self._ended(ended, os.waitstatus_to_exitcode(status))

    def _ended(self, process: _Process, status: int) -> None:
        del self._processes[process.number]
        self._release(process.sockets)
        if process.number == self._plan.serving:
            reason = process.failure or (f"signal {-status}" if status < 0 else f"status {status}")
            self._notice = f"the previous process of this node has ended: {reason}"
        self._do(self._plan.ended(process.number, status, process.failure, time.monotonic()))
        if self._plan.is_idle:
            processes.let_others_bind(self._sockets, False)

    def _receive(self) -> None:
        """Read and handle pending notifications from child processes."""
        space = socket.CMSG_SPACE(_CREDENTIALS_SIZE) + socket.CMSG_SPACE(_MAX_DESCRIPTORS * 4)
        for _ in range(_AT_ONCE):
            try:
                message, ancillary, _, _ = self._notifications.recvmsg(_MAX_MESSAGE, space, socket.MSG_CMSG_CLOEXEC)
            except BlockingIOError:
                return
            sender = 0
            descriptors = array.array("i")
            for _, kind, data in ancillary:
                if kind == _CREDENTIALS:
                    sender = struct.unpack("3i", data)[0]
                elif kind == socket.SCM_RIGHTS:
                    descriptors.frombytes(data[: len(data) - len(data) % 4])
            process = next((each for each in self._processes.values() if each.pid == sender), None)
            fields = fields_of(message)
            if process is not None and "FDSTORE" in fields:
                process.sockets += [Kept(fields.get("FDNAME", ""), number) for number in descriptors]
                continue
            for number in descriptors:
                os.close(number)
            if process is not None:
                self._notified(process, fields)

    def _notified(self, process: _Process, fields: Mapping[str, str]) -> None:
        now = time.monotonic()
        process.gossip = fields.get(GOSSIP, process.gossip)
        process.failure = fields.get(FAILURE, process.failure)
        if AFTER_0_4 in fields:
            process.is_after_0_4 = True
        if PROTECTION in fields:
            os.environ[FORMER_PROTECTION] = fields[PROTECTION]  # which also survives the parent's re-execution
        if "WATCHDOG" in fields and self._watchdog:
            process.silent_at = now + self._watchdog
        if "FDSTOREREMOVE" in fields:
            self._forget(process, fields.get("FDNAME", ""))
        if "READY" in fields:
            processes.let_others_bind(process.sockets, False)
            is_first = not self._plan.serving
            if is_first and not self._plan.is_stopping:
                self._keep(process.sockets)
            self._notify(**{"STATUS": fields.get("STATUS", ""), **({"READY": "1"} if is_first else {})})
            self._do(self._plan.ready(process.number, now))
        elif "STATUS" in fields and process.number == self._plan.serving:
            self._notify(STATUS=fields["STATUS"])
        if RELOADED in fields:
            result = Reloaded(fields[RELOADED])
            if result is Reloaded.NEEDS_START:
                os.environ[RELOAD_WARNINGS] = fields.get(TEXT, "")  # which survives the parent's re-execution
            self._do(self._plan.reloaded(process.number, result, fields.get(TEXT, ""), now))

    def _forget(self, process: _Process, name: str) -> None:
        """Remove a socket that a process no longer needs."""
        unused = [each for each in process.sockets if each.name == name]
        for each in unused:
            process.sockets.remove(each)
        self._release(unused)

    def _notify(self, **fields: str) -> None:
        if self._supervisor:
            try:
                notify(self._supervisor, fields)
            except OSError as error:
                _say(f"cannot notify the supervisor: {error}")


_SIGNAL_OF = {
    Do.RELOAD: signal.SIGHUP,
    Do.STOP: signal.SIGTERM,
    Do.CUT: signal.SIGINT,
    Do.KILL: signal.SIGKILL,
}


def _say(text: str) -> None:
    sys.stderr.write(f"pico: {text}\n")
