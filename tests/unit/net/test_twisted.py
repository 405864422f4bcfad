"""Private parts of Twisted that Pico uses. If a release changes them, these tests fail."""

from __future__ import annotations

import ast
import inspect
import socket
from importlib import import_module

from twisted.conch.ssh.transport import SSHServerTransport
from twisted.internet import tcp
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.ssl import CertificateOptions
from twisted.internet.stdio import StandardIO
from twisted.internet.task import Clock
from twisted.protocols.basic import LineReceiver
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.trial.unittest import SynchronousTestCase

from tests.repository.source import SOURCE, syntax_nodes
from tests.unit.net.poll_reactor import PollReactor

#: Functions that Pico calls or overrides, with their parameters.
FUNCTIONS = [
    (tcp, "_getsockname", ["skt"]),
    (tcp.Port, "_fromListeningDescriptor", ["reactor", "fd", "addressFamily", "factory"]),
    (tcp.Port, "_buildAddr", ["self", "address"]),
    (tcp.Connector, "_makeTransport", ["self"]),
    (tcp.Client, "_collectSocketDetails", ["self"]),
    (tcp.Connection, "_closeSocket", ["self", "orderly"]),
    (tcp.Connection, "_maybePauseProducer", ["self"]),
    (tcp.Connection, "_isSendBufferFull", ["self"]),
    (TLSMemoryBIOProtocol, "_bufferedWrite", ["self", "octets"]),
    (TLSMemoryBIOProtocol, "_checkHandshakeStatus", ["self"]),
    (TLSMemoryBIOProtocol, "_flushReceiveBIO", ["self"]),
    (TLSMemoryBIOProtocol, "_flushSendBIO", ["self"]),
    (TLSMemoryBIOProtocol, "_shutdownTLS", ["self"]),
    (TLSMemoryBIOProtocol, "_tlsShutdownFinished", ["self", "reason"]),
    (TLSMemoryBIOProtocol, "_write", ["self", "bytes"]),
    (EPollReactor, "_doReadOrWrite", ["self", "selectable", "fd", "event"]),
    (EPollReactor, "_disconnectSelectable", ["self", "selectable", "why", "isRead", "faildict"]),
]

#: Attributes of a new connection. ``DirectConnection`` sets some of them itself, and decides by them whether to queue.
CONNECTION = {
    "_tempDataBuffer": [],
    "_tempDataLen": 0,
    "_writeDisconnecting": False,
    "_aborting": False,
    "TLS": False,
    "dataBuffer": b"",
    "offset": 0,
    "disconnecting": False,
    "producer": None,
    "streamingProducer": False,
}

#: Attributes of the reactor.
REACTOR = ["_justStopped", "_newTimedCalls", "_pendingTimedCalls", "_poller", "_selectables", "_started"]

#: Attributes of a TLS connection.
TLS = ["_aborted", "_handshakeDone", "_lostTLSConnection"]

#: Attributes of an SSH connection.
SSH = ["_KEY_EXCHANGE_NONE", "_keyExchangeState"]

#: Attributes of a protocol that receives lines.
LINES = ["_busyReceiving"]

#: Attributes of a factory for TLS connections.
TLS_FACTORY = ["_creatorCallable"]

#: Attributes of a connection on standard input and output.
STDIO = ["_writer"]

#: Attributes of a listening port.
PORT = ["_preexistingSocket", "_shouldShutdown"]

#: All of these names.
KNOWN = {name for _, name, _ in FUNCTIONS} | {*CONNECTION, *REACTOR, *LINES, *PORT, *SSH, *STDIO, *TLS, *TLS_FACTORY}


def _private(names: set[str]) -> set[str]:
    return {name for name in names if name.startswith("_") and not name.endswith("__")}


class TwistedTests(SynchronousTestCase):
    def test_functions_have_the_known_parameters(self) -> None:
        for owner, name, parameters in FUNCTIONS:
            self.assertEqual(list(inspect.signature(getattr(owner, name)).parameters), parameters, name)

    def test_connection_has_the_known_attributes(self) -> None:
        with socket.socket() as unconnected:
            connection = tcp.Connection(unconnected, Protocol(), PollReactor())
            self.assertEqual({name: getattr(connection, name) for name in CONNECTION}, CONNECTION)

    def test_reactor_has_the_known_attributes(self) -> None:
        reactor = EPollReactor()
        self.addCleanup(reactor._poller.close)  # noqa: SLF001
        self.assertEqual([name for name in REACTOR if not hasattr(reactor, name)], [])

    def test_tls_connection_has_the_known_attributes(self) -> None:
        self.assertEqual([name for name in TLS if not hasattr(TLSMemoryBIOProtocol, name)], [])

    def test_ssh_connection_has_the_known_attributes(self) -> None:
        self.assertEqual([name for name in SSH if not hasattr(SSHServerTransport, name)], [])

    def test_line_receiver_has_the_known_attributes(self) -> None:
        self.assertEqual([name for name in LINES if not hasattr(LineReceiver, name)], [])

    def test_standard_streams_have_the_known_attributes(self) -> None:
        self.assertEqual([name for name in STDIO if not hasattr(StandardIO, name)], [])

    def test_tls_factory_has_the_known_attributes(self) -> None:
        factory = TLSMemoryBIOFactory(CertificateOptions(), False, Factory(), Clock())
        self.assertEqual([name for name in TLS_FACTORY if not hasattr(factory, name)], [])

    def test_every_private_name_that_pico_uses_is_known(self) -> None:
        used, defined = set[str](), set(KNOWN)
        for nodes in syntax_nodes().values():
            for node in nodes:
                if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") != "sys":
                    (used if isinstance(node.ctx, ast.Load) else defined).add(node.attr)
                elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    defined.add(node.id)
                elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
                    defined.add(node.name)
        self.assertEqual(_private(used - defined), set())

    def test_port_has_the_known_attributes(self) -> None:
        port = tcp.Port(0, Factory(), reactor=PollReactor())
        self.assertEqual([name for name in PORT if not hasattr(port, name)], [])

    def test_every_private_method_that_pico_overrides_is_known(self) -> None:
        overridden = set()
        for path, nodes in syntax_nodes().items():
            if not any(
                isinstance(node, ast.ClassDef) and node.bases for node in nodes
            ) or "twisted" not in path.read_text(encoding="utf-8"):
                continue
            module = import_module(".".join(path.relative_to(SOURCE.parent).with_suffix("").parts))
            for made in vars(module).values():
                if isinstance(made, type) and made.__module__ == module.__name__:
                    bases = [base for base in made.__mro__ if base.__module__.startswith("twisted.")]
                    methods = (name for name, value in vars(made).items() if callable(value))
                    overridden |= {name for name in methods if any(name in vars(base) for base in bases)}
        self.assertEqual(_private(overridden) - KNOWN, set())

    def test_every_private_attribute_that_pico_sets_on_other_objects_is_known(self) -> None:
        own, foreign = set[str](), set[str]()
        for nodes in syntax_nodes().values():
            for node in nodes:
                if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                    (own if getattr(node.value, "id", "") == "self" else foreign).add(node.attr)
                elif isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                    own.add(node.target.id)
        self.assertEqual(_private(foreign - own) - KNOWN - {"_svc_name_"}, set())  # pywin32 documents that one.

    def test_no_private_module_or_name_is_imported(self) -> None:
        imported = {
            f"{node.module}.{alias.name}"
            for nodes in syntax_nodes().values()
            for node in nodes
            if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("twisted")
            for alias in node.names
        }
        self.assertEqual({name for name in imported if "._" in name}, set())
