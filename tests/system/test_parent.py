"""The parent of a node's processes, with a small program instead of a node. ``test_replace.py`` uses real nodes."""

from __future__ import annotations

import os
import resource
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from signal import SIGCONT, SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2
from typing import BinaryIO

from twisted.trial.unittest import SynchronousTestCase

from pico.base.systemd import notify
from pico.node.parent.messages import AFTER_0_4, FAILURE, FORMER_PROTECTION, GOSSIP, PARENT, PROTECTION
from pico.node.parent.plan import REPLACED, Reloaded
from pico.node.parent.reloads import Outcome, socket_of
from pico.runtime.reload_socket import ask
from tests.system.parent_program import Condition
from tests.system.parents import Child, Parent, inode_of
from tests.system.processes import DEADLINE

_ROOT = 0
_USER = 12345

_NOT_STARTED = "nothing has changed, because the new process did not start: "
_NOT_EXECUTED = "a new process serves, but its parent keeps the previous program until the next restart: "
_PREVIOUS_ENDED = "the previous process of this node has ended: "


@contextmanager
def _as_user(user: int) -> Iterator[None]:
    before = os.geteuid()
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(before)


def _is_shared(kept: socket.socket) -> bool:
    return bool(kept.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT))


class ParentTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.resources = ExitStack()
        self.addCleanup(self.resources.close)
        self.parent = Parent(self.resources)

    def assert_inherits(self, child: Child, sockets: dict[str, socket.socket]) -> None:
        """Assert that a process has started with these sockets, and with no other file descriptor."""
        self.assertEqual(child.files, dict(enumerate(map(inode_of, sockets.values()), 3)))
        self.assertEqual(child.environment["LISTEN_FDNAMES"], ":".join(sockets))
        self.assertEqual(child.environment["LISTEN_FDS"], str(len(sockets)))
        self.assertEqual(child.environment["LISTEN_PID"], str(child.pid))


class StartTests(ParentTestCase):
    def test_first_process_starts_in_its_own_group_with_late_signals_blocked_and_no_files(self) -> None:
        child = self.parent.serve()
        self.assertEqual(os.getpgid(child.pid), child.pid)
        self.assertEqual(child.blocked, {SIGHUP, SIGUSR1, SIGUSR2})
        self.assertEqual(child.files, {})
        self.assertEqual(child.briefing.pid, self.parent.pid)
        self.assertFalse(child.briefing.replaces)
        self.assertEqual(child.environment["NOTIFY_SOCKET"], child.briefing.parent)
        self.assertIn(AFTER_0_4, child.environment)
        self.assertNotIn("LISTEN_FDS", child.environment)

    def test_limit_of_open_files_is_raised(self) -> None:
        self.parent.serve()
        soft, hard = resource.prlimit(self.parent.pid, resource.RLIMIT_NOFILE)
        self.assertEqual(soft, hard)

    def test_successor_learns_how_to_join_and_what_is_protected_also_after_the_parent_was_executed_again(self) -> None:
        first = self.parent.serve()
        _, second = self.parent.begin_replacement()
        second.tell({GOSSIP: "7002", PROTECTION: "auth.agents"})
        second.ready()
        _, third = self.parent.begin_replacement()
        self.assertEqual(third.briefing.join, "7002")
        self.assertEqual(third.briefing.secret, first.briefing.secret)
        self.assertTrue(third.briefing.replaces)
        self.assertEqual(third.environment[FORMER_PROTECTION], "auth.agents")

    def test_process_that_is_killed_is_started_again_with_its_sockets(self) -> None:
        first = self.parent.serve()
        kept = first.store("tcp/a")
        first.kill()
        second = self.parent.next_child()
        self.assertEqual(second.briefing.notice, _PREVIOUS_ENDED + "signal 9")
        self.assert_inherits(second, {"tcp/a": kept})

    def test_node_goes_on_if_no_other_process_can_be_forked(self) -> None:
        child = self.parent.serve()
        self.parent.arrange(Condition.FORK_FAILS)
        self.parent.send_signal(SIGHUP)
        child.reloaded(Reloaded.NEEDS_START)
        reason = "cannot start a process: [Errno 12] no memory"
        self.assertEqual(self.parent.log(), f"pico: {reason}\npico: reload failed: {_NOT_STARTED}{reason}\n")
        child.signals()
        self.parent.send_signal(SIGTERM)
        self.assertEqual(child.signals(), {SIGTERM})


class ExitStatusTests(ParentTestCase):
    def test_parent_exits_with_the_status_of_a_first_process_that_fails(self) -> None:
        self.parent.start()
        self.parent.next_child().exit(3)
        self.assertEqual(self.parent.exit_status(), 3)
        self.assertEqual(self.parent.notifications(), [])

    def test_parent_fails_if_the_program_cannot_be_executed(self) -> None:
        self.parent.arrange(Condition.EXEC_FAILS)
        self.parent.start()
        self.assertEqual(self.parent.exit_status(), 1)
        self.assertIn("pico: cannot start a process: [Errno 12] no memory\n", self.parent.log())
        self.assertNotIn("Traceback", self.parent.log())

    def test_parent_says_why_it_exits_if_a_refused_configuration_prevents_a_restart(self) -> None:
        first = self.parent.serve()
        self.parent.request_reload()
        first.reloaded(Reloaded.REFUSED)
        first.kill()
        self.parent.next_child().exit(1)
        self.assertEqual(self.parent.exit_status(), 1)
        self.assertIn("pico: the node stops, because its last reload was refused", self.parent.log())


class SocketTests(ParentTestCase):
    def test_socket_from_systemd_is_passed_on_with_its_options(self) -> None:
        kept = self.resources.enter_context(socket.socket())
        self.parent.start(kept.fileno(), LISTEN_FDS="1", LISTEN_FDNAMES="proxy", **{PARENT: None})
        self.assert_inherits(self.parent.next_child(), {"proxy": kept})
        self.assertFalse(_is_shared(kept))

    def test_only_stored_sockets_are_inherited_before_and_after_the_parent_is_executed_again(self) -> None:
        first = self.parent.serve()
        sockets = {name: first.store(name) for name in ("tcp/a", "udp/b")}
        self.assert_inherits(self.parent.replace(), sockets)
        self.assert_inherits(self.parent.replace(), sockets)

    def test_own_sockets_of_the_parent_are_not_inherited_after_it_was_executed_again(self) -> None:
        self.parent.serve()
        self.parent.replace()
        _, third = self.parent.begin_replacement()
        self.assertEqual(third.files, {})

    def test_socket_that_the_serving_process_forgets_is_closed(self) -> None:
        child = self.parent.serve()
        forgotten = child.store("tcp/a")
        kept = child.store("tcp/b")
        child.forget("tcp/a")
        self.assertFalse(self.parent.holds(forgotten))
        self.assertTrue(self.parent.holds(kept))

    def test_socket_that_a_starting_process_stores_and_forgets_is_closed(self) -> None:
        self.parent.start()
        child = self.parent.next_child()
        forgotten = child.store("tcp/a")
        child.forget("tcp/a")
        self.assertFalse(self.parent.holds(forgotten))

    def test_socket_that_the_successor_forgets_is_closed_when_the_successor_takes_over(self) -> None:
        forgotten = self.parent.serve().store("tcp/a")
        _, second = self.parent.begin_replacement()
        second.forget("tcp/a")
        self.assertTrue(self.parent.holds(forgotten))
        second.tell({"READY": "1"})  # as an earlier version, because executing the parent would close the socket too
        self.assertFalse(self.parent.holds(forgotten))

    def test_socket_that_the_serving_process_forgets_during_a_start_is_kept_for_the_successor(self) -> None:
        first = self.parent.serve()
        kept = first.store("tcp/a")
        request, second = self.parent.begin_replacement()
        first.forget("tcp/a")
        second.ready()
        self.assertEqual(request.outcome(), Outcome(True, REPLACED))
        self.assertTrue(self.parent.holds(kept))

    def test_failed_start_closes_the_sockets_that_the_serving_process_does_not_use(self) -> None:
        first = self.parent.serve()
        kept = first.store("tcp/a")
        forgotten = first.store("tcp/b")
        request, second = self.parent.begin_replacement()
        first.forget("tcp/b")
        added = second.store("tcp/c")
        second.tell({FAILURE: "a port is in use"})
        second.exit(1)
        self.assertEqual(request.outcome(), Outcome(False, _NOT_STARTED + "a port is in use"))
        self.assertTrue(self.parent.holds(kept))
        self.assertFalse(self.parent.holds(forgotten))
        self.assertFalse(self.parent.holds(added))

    def test_others_may_bind_only_while_a_process_starts(self) -> None:
        kept = self.parent.serve().store("tcp/a")
        for finish in (lambda child: child.exit(1), Child.ready):
            _, child = self.parent.begin_replacement()
            self.assertTrue(_is_shared(kept))
            finish(child)
            self.assertFalse(_is_shared(kept))

    def test_stop_closes_the_sockets_of_all_processes(self) -> None:
        kept = self.parent.serve().store("tcp/a")
        _, second = self.parent.begin_replacement()
        added = second.store("tcp/b")
        self.parent.send_signal(SIGTERM)
        self.assertFalse(self.parent.holds(kept))
        self.assertFalse(self.parent.holds(added))

    def test_sockets_of_a_process_that_becomes_ready_during_a_stop_are_not_kept(self) -> None:
        self.parent.serve()
        second = self.parent.replace()
        kept = second.store("tcp/a")
        second.kill()
        third = self.parent.next_child()
        self.parent.send_signal(SIGTERM)
        self.assertFalse(self.parent.holds(kept))
        added = third.store("tcp/b")
        third.ready()
        third.exit(0)
        self.assertFalse(self.parent.holds(added))

    def test_socket_that_comes_without_a_request_to_store_it_is_closed(self) -> None:
        sent = self.resources.enter_context(socket.socket())
        self.parent.serve().tell({"STATUS": "busy"}, sent)
        self.assertFalse(self.parent.holds(sent))


class NotificationTests(ParentTestCase):
    def test_readiness_is_reported_once_and_only_the_serving_process_sets_the_status(self) -> None:
        first = self.parent.serve()
        self.assertEqual(self.parent.notifications(), [{"READY": "1", "STATUS": "serving"}])
        second = self.parent.replace()
        self.assertEqual(self.parent.notifications(), [{"STATUS": "serving"}])
        first.tell({"STATUS": "draining"})
        second.tell({"STATUS": "busy"})
        self.assertEqual(self.parent.notifications(), [{"STATUS": "busy"}])

    def test_notifications_of_other_processes_are_ignored(self) -> None:
        self.parent.start()
        child = self.parent.next_child()
        sent = self.resources.enter_context(socket.socket())
        notify(child.briefing.parent, {"FDSTORE": "1"}, [sent.fileno()])
        notify(child.briefing.parent, {"READY": "1", "STATUS": "forged"})
        child.ready()
        self.assertFalse(self.parent.holds(sent))
        self.assertEqual(self.parent.notifications(), [{"READY": "1", "STATUS": "serving"}])

    def test_parent_needs_no_supervisor(self) -> None:
        self.parent.serve(NOTIFY_SOCKET=None)
        self.assertEqual(self.parent.log(), "")

    def test_supervisor_that_cannot_be_reached_is_logged(self) -> None:
        child = self.parent.serve()
        self.parent.supervisor.close()
        child.tell({"STATUS": "busy"})
        self.assertIn("pico: cannot notify the supervisor: ", self.parent.log())

    def test_parent_pings_the_watchdog_even_if_its_process_has_not_begun_to(self) -> None:
        self.parent.start(WATCHDOG_USEC="100000")
        child = self.parent.next_child()
        child.tell({"STATUS": "starting"})
        self.parent.notifications()
        for _ in range(4):
            self.assertEqual(self.parent.next_notification(), {"WATCHDOG": "1"})
        self.assertEqual(child.signals(), set())
        self.assertEqual(child.environment["WATCHDOG_USEC"], "100000")

    def test_process_that_stops_pinging_the_watchdog_is_killed(self) -> None:
        first = self.parent.serve(WATCHDOG_USEC="300000")
        first.tell({"WATCHDOG": "1"})
        first.wait()
        self.parent.notifications()
        self.assertEqual(self.parent.next_child().briefing.notice, _PREVIOUS_ENDED + "it did not respond for 0.3s")

    def test_ping_is_ignored_without_a_watchdog(self) -> None:
        child = self.parent.serve()
        child.tell({"WATCHDOG": "1"})
        self.assertEqual(child.signals(), set())
        self.assertNotIn("WATCHDOG_USEC", child.environment)


class SignalTests(ParentTestCase):
    def serve_on_terminal(self) -> tuple[BinaryIO, Child]:
        controller, device = os.openpty()
        self.resources.callback(os.close, device)
        terminal = self.resources.enter_context(os.fdopen(controller, "rb"))
        return terminal, self.parent.serve(device)

    def test_sigusr1_is_forwarded_to_all_processes(self) -> None:
        first = self.parent.serve()
        _, second = self.parent.begin_replacement()
        self.parent.send_signal(SIGUSR1)
        self.assertEqual(first.signals(), {SIGUSR1})
        self.assertEqual(second.signals(), {SIGUSR1})

    def test_first_stop_is_graceful_and_the_second_is_immediate(self) -> None:
        child = self.parent.serve()
        self.parent.notifications()
        self.parent.send_signal(SIGINT)
        self.assertEqual(child.signals(), {SIGTERM})
        self.parent.send_signal(SIGTERM)
        self.assertEqual(child.signals(), {SIGINT})
        self.assertEqual(self.parent.notifications(), [{"STOPPING": "1"}])
        child.exit(0)
        self.assertEqual(self.parent.exit_status(), 0)

    def test_stop_ends_a_process_that_has_not_executed_its_program_yet(self) -> None:
        self.parent.arrange(Condition.PAUSE_AFTER_FORK)
        self.parent.start()
        pid = self.parent.paused_child()
        self.parent.send_signal(SIGTERM)
        os.kill(pid, SIGCONT)
        self.assertEqual(self.parent.exit_status(), 128 + SIGTERM)

    def test_sighup_reloads_while_the_terminal_is_open(self) -> None:
        _, child = self.serve_on_terminal()
        self.parent.send_signal(SIGHUP)
        self.assertEqual(child.signals(), {SIGHUP})

    def test_closed_terminal_stops_the_node_gracefully_even_if_the_shell_repeats_the_signal(self) -> None:
        terminal, child = self.serve_on_terminal()
        terminal.close()
        self.parent.settle()
        self.assertEqual(child.signals(), {SIGTERM})
        self.parent.send_signal(SIGHUP)
        self.assertEqual(child.signals(), set())

    def test_closed_terminal_does_not_stop_the_node_under_nohup(self) -> None:
        self.parent.arrange(Condition.NOHUP)
        terminal, child = self.serve_on_terminal()
        terminal.close()
        self.parent.settle()
        self.assertEqual(child.signals(), {SIGHUP})


class ReloadTests(ParentTestCase):
    def test_requester_receives_the_result_of_the_serving_process(self) -> None:
        child = self.parent.serve()
        for result, applied in ((Reloaded.APPLIED, True), (Reloaded.REFUSED, False)):
            request = self.parent.request_reload()
            self.assertEqual(child.signals(), {SIGHUP})
            self.assertIsNone(request.outcome())
            child.reloaded(result, "details")
            self.assertEqual(request.outcome(), Outcome(applied, "details"))
            self.assertEqual(child.signals(), set())
        self.assertEqual(self.parent.log(), "")

    def test_refusal_is_logged_only_if_there_is_no_requester(self) -> None:
        child = self.parent.serve()
        self.parent.request_reload()
        child.reloaded(Reloaded.REFUSED, "first")
        self.parent.send_signal(SIGHUP)
        child.reloaded(Reloaded.REFUSED, "second")
        self.assertEqual(self.parent.log(), "pico: reload failed: second\n")

    def test_requester_may_leave_before_the_answer(self) -> None:
        child = self.parent.serve()
        self.parent.request_reload().connection.close()
        child.reloaded(Reloaded.APPLIED)
        request = self.parent.request_reload()
        child.reloaded(Reloaded.APPLIED, "details")
        self.assertEqual(request.outcome(), Outcome(True, "details"))

    def test_request_of_another_user_is_refused(self) -> None:
        child = self.parent.serve()
        connection = self.resources.enter_context(socket.socket(socket.AF_UNIX))
        with _as_user(_USER):
            connection.connect(socket_of(self.parent.pid))
        self.parent.settle()
        self.assertEqual(child.signals(), set())
        self.assertEqual(connection.recv(1, socket.MSG_DONTWAIT), b"")
        self.assertEqual(self.parent.log(), "")

    def test_stop_answers_a_waiting_request(self) -> None:
        self.parent.serve()
        request = self.parent.request_reload()
        self.parent.send_signal(SIGTERM)
        self.assertEqual(request.outcome(), Outcome(False, "the node stops"))

    def test_draining_process_reloads_after_each_later_reload_that_succeeds(self) -> None:
        first = self.parent.serve()
        second = self.parent.replace()
        self.assertEqual(first.signals(), {SIGUSR2})
        for result, expected in ((Reloaded.REFUSED, set()), (Reloaded.APPLIED, {SIGHUP})):
            self.parent.request_reload()
            second.reloaded(result)
            self.assertEqual(first.signals(), expected)
        third = self.parent.replace()
        self.assertEqual(first.signals(), {SIGHUP})
        self.assertEqual(third.signals(), set())

    def test_empty_answer_is_explained_by_whether_the_user_may_ask(self) -> None:
        ended = "does not answer: it has ended during the reload; see its log"
        rows = ((_USER, _USER, ended), (_USER, _ROOT, ended), (_ROOT, _USER, "belongs to another user; use sudo"))
        for owner, requester, text in rows:
            with socket.socket(socket.AF_UNIX) as listening, ThreadPoolExecutor() as threads:
                listening.bind(socket_of(os.getpid()))
                listening.settimeout(DEADLINE)
                with _as_user(owner):
                    listening.listen()
                with _as_user(requester):
                    asking = threads.submit(ask, os.getpid())
                    listening.accept()[0].close()
                    outcome = asking.result()
            self.assertEqual(outcome, Outcome(False, f"the node with the process ID {os.getpid()} {text}"))


class ReplacementTests(ParentTestCase):
    def test_request_is_answered_only_after_the_parent_has_executed_itself_again(self) -> None:
        first = self.parent.serve()
        request = self.parent.request_reload()
        first.reloaded(Reloaded.NEEDS_START)
        self.parent.arrange(Condition.PAUSE_AFTER_EXEC)
        self.parent.next_child().ready()
        self.assertIsNone(request.outcome())
        self.parent.send_signal(SIGCONT)
        self.assertEqual(request.outcome(), Outcome(True, REPLACED))

    def test_request_fails_if_the_successor_ends_while_the_parent_is_executed_again(self) -> None:
        self.parent.serve()
        self.parent.arrange(Condition.PAUSE_AFTER_EXEC)
        request, second = self.parent.begin_replacement()
        second.ready()
        second.tell({FAILURE: "the disk is full"})
        second.exit(1)
        self.parent.send_signal(SIGCONT)
        text = "the new process has ended right after it took over; see the node's log"
        self.assertEqual(request.outcome(), Outcome(False, text))
        self.assertEqual(self.parent.next_child().briefing.notice, _PREVIOUS_ENDED + "the disk is full")

    def test_sighup_during_a_replacement_reloads_the_successor(self) -> None:
        first = self.parent.serve()
        _, second = self.parent.begin_replacement()
        self.parent.send_signal(SIGHUP)
        self.assertEqual(first.signals(), set())
        second.ready()
        self.assertEqual(second.signals(), {SIGHUP})

    def test_request_during_a_replacement_gets_a_reload_of_its_own(self) -> None:
        self.parent.serve()
        _, second = self.parent.begin_replacement()
        request = self.parent.request_reload()
        second.ready()
        self.assertEqual(second.signals(), {SIGHUP})
        second.reloaded(Reloaded.APPLIED, "details")
        self.assertEqual(request.outcome(), Outcome(True, "details"))

    def test_stop_that_arrives_just_before_the_parent_is_executed_again_is_not_lost(self) -> None:
        self.parent.serve()
        _, second = self.parent.begin_replacement()
        self.parent.pause()
        second.ready()
        self.parent.send_signal(SIGTERM)
        self.parent.send_signal(SIGCONT)
        self.assertEqual(second.signals(), {SIGTERM})

    def test_parent_is_not_executed_again_after_a_downgrade(self) -> None:
        self.parent.serve()
        self.parent.arrange(Condition.PAUSE_AFTER_EXEC)
        request, second = self.parent.begin_replacement()
        second.tell({"READY": "1"})
        self.assertEqual(request.outcome(), Outcome(True, REPLACED))

    def test_parent_that_cannot_be_executed_again_says_so_and_continues_unchanged(self) -> None:
        kept = self.parent.serve().store("tcp/a")
        request, second = self.parent.begin_replacement()
        self.parent.arrange(Condition.EXEC_FAILS)
        second.ready()
        text = _NOT_EXECUTED + "[Errno 12] no memory"
        self.assertEqual(request.outcome(), Outcome(False, text))
        self.assertEqual(self.parent.log(), f"pico: {text}\n")
        self.parent.lift(Condition.EXEC_FAILS)
        _, third = self.parent.begin_replacement()
        self.assert_inherits(third, {"tcp/a": kept})
        self.parent.send_signal(SIGTERM)
        self.assertEqual(second.signals(), {SIGTERM})

    def test_parent_that_cannot_save_its_state_says_why(self) -> None:
        self.parent.serve()
        request, second = self.parent.begin_replacement()
        resource.prlimit(self.parent.pid, resource.RLIMIT_NOFILE, (3, 3))
        second.ready()
        self.assertEqual(request.outcome(), Outcome(False, _NOT_EXECUTED + "[Errno 24] Too many open files"))
