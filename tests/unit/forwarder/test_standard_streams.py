"""Standard input and output as a connection. They are real pipes, and the rest of the network is in memory."""

from __future__ import annotations

import os
import sys
from unittest import skipIf

from twisted.internet.selectreactor import SelectReactor

from pico.forwarder.standard_streams import StandardStreams
from tests.unit.forwarder.forwarder_case import LISTENERS, ForwarderTestCase
from tests.unit.node.server.network import HalfClosingClient, Service


@skipIf(sys.platform == "win32", "select does not accept pipes on Windows")
class StandardStreamTests(ForwarderTestCase):
    """:ivar input: the other end of standard input, as ``output`` is for standard output."""

    def setUp(self):
        super().setUp()
        self.service = Service(b"", HalfClosingClient)
        self.start_agent("plant", self.service, LISTENERS)
        self.reactor = SelectReactor()
        self.addCleanup(self.reactor.waker.connectionLost, None)
        self.ends = []
        reader, writer = os.pipe()
        self.redirect(0, reader)
        self.input = self.open(writer, "wb")
        reader, writer = os.pipe()
        self.redirect(1, writer)
        self.output = self.open(reader, "rb")
        os.set_blocking(reader, False)

    def redirect(self, standard, descriptor):
        original = os.dup(standard)
        self.addCleanup(os.close, original)
        self.addCleanup(os.dup2, original, standard)
        os.dup2(descriptor, standard)
        os.close(descriptor)

    def open(self, descriptor, mode):
        file = os.fdopen(descriptor, mode, buffering=0)
        self.addCleanup(file.close)
        return file

    def start(self, name="acme/db"):
        self.streams = StandardStreams(self.make_nodes().endpoint(name), self.reactor, self.ends.append)
        self.streams.startService()
        self.pump()

    def pump(self):
        for _ in range(5):
            self.net.advance(0.1)
            self.reactor.doIteration(0)

    def test_service_can_respond_after_the_input_has_ended(self):
        self.start()
        self.assertTrue(self.streams.running)
        self.input.write(b"question")
        self.input.close()
        self.pump()
        (connection,) = self.service.connections
        self.assertEqual(connection.received, b"question")
        self.assertEqual(connection.read_ends, 1)
        self.assertEqual(self.ends, [])
        connection.transport.write(b"answer")
        connection.transport.loseConnection()
        self.pump()
        self.assertEqual(self.output.read(), b"answer")
        self.assertEqual(self.ends, [None])

    def test_input_can_continue_after_the_service_has_stopped_sending(self):
        self.start()
        (connection,) = self.service.connections
        connection.transport.loseWriteConnection()
        self.pump()
        self.input.write(b"more")
        self.pump()
        self.assertEqual(connection.received, b"more")
        self.input.close()
        self.pump()
        self.assertEqual(self.ends, [None])

    def test_closed_output_ends_the_connection(self):
        self.start()
        (connection,) = self.service.connections
        self.output.close()
        connection.transport.write(b"answer")
        self.pump()
        self.assertTrue(connection.lost)
        self.assertEqual(self.ends, [None])
        self.assertEqual(self.log.messages("forwarder"), [])

    def test_refusal_is_the_result(self):
        self.start("acme/missing")
        (error,) = self.ends
        self.assertIn("acme/missing: 502: no available upstreams", str(error))

    def test_connection_that_is_cut_is_an_error(self):
        self.start()
        self.net.abort_connections("a")
        self.pump()
        (error,) = self.ends
        self.assertIn("acme/db: a connection was cut", str(error))

    def test_stopping_ends_the_connection_and_reports_no_result(self):
        self.start()
        self.streams.stopService()
        self.pump()
        self.assertFalse(self.streams.running)
        (connection,) = self.service.connections
        self.assertTrue(connection.read_ends or connection.lost)
        self.assertEqual(self.ends, [])
