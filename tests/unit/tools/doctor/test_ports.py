from __future__ import annotations

import errno
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

from twisted.trial.unittest import SynchronousTestCase

from pico.config.addresses import Address
from pico.tools.doctor.finding import Level
from pico.tools.doctor.ports import (
    Port,
    Process,
    accepts,
    explain_bind_error,
    find_listener,
    find_owner,
    name_servers,
    parse_node_name,
)

WARN, FAIL = Level.WARN, Level.FAIL

T = TypeVar("T")


def returning(value: T) -> Callable[[], T]:
    return lambda: value


class BindTests(SynchronousTestCase):
    def test_each_reason_has_its_own_advice(self) -> None:
        nothing = returning("")
        nginx, systemd = Process(12, "nginx"), Process(1, "systemd")
        same = Port("admin", Address("", 80))
        for number, running, process, other, level, text, advice in (
            (errno.EADDRINUSE, nothing, nginx, None, FAIL, ":80 is in use by nginx (pid 12)", "stop it"),
            (errno.EADDRINUSE, nothing, None, None, FAIL, ":80 is in use", "ss -ltnp 'sport = :80'"),
            (errno.EADDRINUSE, nothing, systemd, None, WARN, ":80 is in use by systemd (pid 1)", "list-sockets"),
            (errno.EADDRINUSE, returning("n1"), nginx, None, WARN, ":80 is in use by the running node n1", "stop"),
            (errno.EADDRINUSE, nothing, nginx, same, FAIL, ":80 is also the address of admin.bind_addr", "proxy.bind_"),
            (errno.EACCES, nothing, None, None, FAIL, "this user may not bind :80", "CAP_NET_BIND_SERVICE"),
            (errno.EADDRNOTAVAIL, nothing, None, None, FAIL, "is not an address of this machine", "proxy.bind_addr"),
            (errno.ENOBUFS, nothing, None, None, FAIL, "cannot bind :80: no buffer space", "proxy.bind_addr"),
        ):
            error = OSError(number, os.strerror(number))
            finding = explain_bind_error(Port("proxy", Address("", 80)), error, running, returning(process), other)
            self.assertEqual((finding.level, finding.subject), (level, "proxy port"), finding)
            self.assertIn(text, finding.text)
            self.assertIn(advice, finding.advice, finding)

    def test_udp_port_in_use(self) -> None:
        port = Port("cluster.gossip", Address("", 8003), udp=True)
        error = OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        finding = explain_bind_error(port, error, returning(""), returning(Process(1, "systemd")))
        self.assertEqual((finding.subject, finding.text), ("gossip port", ":8003 (UDP) is in use"))
        self.assertIn("ss -lunp 'sport = :8003'", finding.advice)

    def test_host_name_without_an_address(self) -> None:
        error = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        finding = explain_bind_error(Port("proxy", Address("nowhere", 80)), error, returning(""), returning(None))
        self.assertEqual(finding.text, "cannot look up nowhere: name or service not known")

    def test_other_clients_are_not_mistaken_for_the_own_connection(self) -> None:
        os.mkdir(folder := self.mktemp())
        with socket.socket(socket.AF_UNIX) as listening, ExitStack() as stack:
            listening.bind(path := os.path.join(folder, "port"))
            listening.listen()
            for sent in (b"other", b"nonce", b"other"):
                client = stack.enter_context(socket.socket(socket.AF_UNIX))
                client.connect(path)
                client.sendall(sent)
            self.assertTrue(accepts(listening, b"nonce", 60.0))
            self.assertFalse(accepts(listening, b"nonce", 0.001))


class RunningNodeTests(SynchronousTestCase):
    def test_node_is_recognized_by_its_status(self) -> None:
        for body, expected in (
            (b'{"id": "n1", "proxy_addr": "x"}', "n1"),
            (b'{"id": "n1"}', ""),
            (b'{"id": 1, "proxy_addr": "x"}', ""),
            (b'{"id": "\\u001b[31m", "proxy_addr": "x"}', ""),
            (b"[]", ""),
            (b"{}", ""),
            (b"<html>", ""),
            (b"[" * 100_000, ""),
        ):
            self.assertEqual(parse_node_name(body), expected, body[:40])

    def test_node_with_all_ports_is_named_by_its_status_or_process(self) -> None:
        ports = [Port("proxy", Address("", 1)), Port("admin", Address("", 2)), Port("gossip", Address("", 2), udp=True)]
        pico, nginx = Process(7, "pico"), Process(8, "nginx")
        for name, listeners, expected in (
            ("n1", {1: pico, 2: pico}, "node n1"),
            ("n1", {}, "node n1"),
            ("n1", {1: nginx, 2: pico}, ""),
            ("", {1: pico, 2: pico}, "pico (pid 7)"),
            ("", {1: nginx, 2: nginx}, ""),
            ("", {}, ""),
        ):
            self.assertEqual(find_owner(ports, returning(name), listeners.get), expected, (name, listeners))


_TABLE = """\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1F40 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 0 100 0 0 10 0
   1: 0100007F:1F40 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0 20 4 0 10 -1
   2: 00000000:1F41 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4713 1 0 100 0 0 10 0
"""

_TABLE6 = """\
  sl  local_address                         remote_address                        st tx_queue rx_queue tr tm->when \
retrnsmt   uid  timeout inode
   0: 00000000000000000000000000000000:1F42 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 \
00000000     0        0 4714 1 0 100 0 0 10 0
"""


class FindListenerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.proc = Path(self.mktemp())
        (self.proc / "net").mkdir(parents=True)
        (self.proc / "net" / "tcp").write_text(_TABLE)
        (self.proc / "net" / "tcp6").write_text(_TABLE6)
        (self.proc / "self").mkdir()

    def process(self, pid: int, command: list[str], *links: str) -> None:
        folder = self.proc / str(pid)
        (folder / "fd").mkdir(parents=True)
        (folder / "cmdline").write_bytes("\0".join([*command, ""]).encode())
        for number, link in enumerate(links):
            (folder / "fd" / str(number)).symlink_to(link)

    def test_process_has_the_name_of_its_program_or_script(self) -> None:
        self.process(7, ["/usr/bin/other"], "/dev/null", "socket:[4712]")
        self.process(12, ["nginx: master process nginx", "-g", "x"], "socket:[4711]")
        self.process(13, ["/usr/bin/python3.11", "-u", "/opt/pico/bin/pico", "server"], "socket:[4714]")
        self.assertEqual(str(find_listener(8000, self.proc)), "nginx (pid 12)")
        self.assertEqual(find_listener(8002, self.proc), Process(13, "pico"))

    def test_script_may_be_a_directory(self) -> None:
        self.process(12, ["python3", "app/"], "socket:[4711]")
        self.process(13, ["python3", ".", " "], "socket:[4714]")
        self.assertEqual(
            [find_listener(port, self.proc) for port in (8000, 8002)], [Process(12, "app"), Process(13, "python3")]
        )

    def test_unknown_process(self) -> None:
        self.process(7, ["/usr/bin/other"])
        self.assertIsNone(find_listener(8001, self.proc))
        self.assertIsNone(find_listener(1, self.proc))
        self.assertIsNone(find_listener(8000, self.proc / "nowhere"))

    def test_process_that_ends_meanwhile(self) -> None:
        (self.proc / "7" / "fd").mkdir(parents=True)
        (self.proc / "7" / "fd" / "0").symlink_to("socket:[4711]")
        self.assertEqual(find_listener(8000, self.proc), Process(7, "?"))


class NameServerTests(SynchronousTestCase):
    def test_local_name_server_is_asked_unless_the_file_names_another(self):
        path = self.mktemp()
        self.assertEqual(name_servers(path), [("127.0.0.1", 53)])
        Path(path).write_text("# nameserver 192.0.2.1\nnameserver 192.0.2.2\n")
        self.assertEqual(name_servers(path), [("192.0.2.2", 53)])
