"""A client from its login to its end: ports, words after the host, what it sees, and when it has to go."""

from __future__ import annotations

import struct

from twisted.conch.error import ConchError
from twisted.conch.ssh.channel import SSHChannel
from twisted.conch.ssh.common import NS
from twisted.trial.unittest import SynchronousTestCase

from pico.access.page import MARK
from pico.node.ssh.interfaces import SSHLimits, SSHUser
from tests.unit.dialing.memory_node import refusal
from tests.unit.node.ssh.clients import OK, Client, Login, Session, SSHNetwork, allow_all


class _Refused(SSHChannel):
    """A channel that the server should refuse."""

    def __init__(self, name: bytes) -> None:
        super().__init__()
        self.name = name
        self.reason: ConchError | None = None

    def openFailed(self, reason: ConchError) -> None:
        self.reason = reason


class PortTests(SynchronousTestCase):
    def test_request_reaches_the_service_of_a_client(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        self.assertEqual(client.forwarded, [b""])
        visitor = network.request()
        (service,) = client.connection.services
        self.assertEqual(client.connection.opened, [(b"myapp", 80)])
        self.assertIn(b"GET / HTTP/1.1\r\n", service.received)
        service.write(OK)
        network.pump()
        self.assertIn(b"200 OK", visitor.received)

    def test_response_is_not_compressed_because_it_has_already_crossed_the_line(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        visitor = network.request(b"GET /app.js HTTP/1.1\r\nHost: myapp\r\nAccept-Encoding: gzip\r\n\r\n")
        (service,) = client.connection.services
        script = b"alert(1);" * 1000
        service.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/javascript\r\nContent-Length: 9000\r\n\r\n" + script)
        network.pump()
        self.assertTrue(visitor.received.endswith(b"\r\n\r\n" + script))

    def test_upgraded_connection_passes_in_both_directions_until_both_end(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        upgrade = b"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        visitor = network.request(b"GET / HTTP/1.1\r\nHost: myapp\r\n" + upgrade)
        (service,) = client.connection.services
        service.write(b"HTTP/1.1 101 Switching Protocols\r\n" + upgrade + b"hello")
        network.pump()
        self.assertTrue(visitor.received.endswith(b"\r\n\r\nhello"))
        visitor.transport.write(b"x" * 300_000)
        network.pump()
        self.assertTrue(service.received.endswith(b"x" * 300_000))
        visitor.transport.loseWriteConnection()
        network.pump()
        self.assertEqual(service.events, ["eof"])
        service.conn.sendEOF(service)
        network.pump()
        self.assertEqual((service.events, visitor.read_ends), (["eof", "closed"], 1))

    def test_agent_uses_the_credentials_of_the_login(self) -> None:
        network = SSHNetwork()
        network.forward()
        lines = {each.name: each.value for each in network.node.requests[0].headers}
        self.assertEqual((lines[b"authorization"], lines[b"x-piko-tenant-id"]), (b"Bearer token", b"t"))

    def test_client_that_wants_any_port_is_told_which(self) -> None:
        client = SSHNetwork().connect(Client([("myapp", 0)]))
        self.assertEqual(client.forwarded, [struct.pack(">L", 80)])

    def test_name_of_the_user_is_used_without_another_one(self) -> None:
        for address in ("", "localhost", "*", "127.0.0.1"):
            network = SSHNetwork()
            network.connect(Client([(address, 80)], name=b"shop"))
            self.assertTrue(network.node.requests[0].path.endswith(b"/shop"), address)

    def test_ports_are_refused_with_a_reason(self) -> None:
        login = Login()
        login.user = SSHUser("ada", allows=lambda endpoint, port: endpoint.startswith("my") and port == 80)
        for forwards, reason in (
            ([("my app", 80)], "'my app' does not fit into a web address; use 'my-app'"),
            ([("my/app", 80)], "is not a valid endpoint name"),
            ([("shop", 80)], "you may not forward shop:80"),
            ([("myapp", 22)], "you may not forward myapp:22"),
        ):
            client = SSHNetwork(login=login).connect(Client(forwards))
            self.assertEqual(client.forwarded, ["refused"])
            self.assertIn(reason, client.reason)

    def test_other_ports_stay_if_one_is_refused(self) -> None:
        network = SSHNetwork(limits=SSHLimits(max_forwards=2))
        client = network.connect(Client([("one", 80), ("one", 81), ("two", 80), ("three", 80)]))
        self.assertEqual(client.forwarded, [b"", "refused", b"", "refused"])
        self.assertEqual((client.lost, len(network.node.live)), (False, 2))

    def test_refusal_by_the_node_is_the_answer_to_the_client(self) -> None:
        network = SSHNetwork(refusal(b"401 Unauthorized", b"endpoint not permitted"), refusal(b"401 Unauthorized"))
        client = network.forward()
        self.assertEqual(client.forwarded, ["refused"])
        self.assertIn("endpoint not permitted", client.reason)

    def test_node_that_does_not_decide_counts_as_a_refusal(self) -> None:
        network = SSHNetwork(None)
        client = network.forward()
        self.assertEqual(client.forwarded, [])
        network.advance(20)
        self.assertEqual(client.forwarded, ["refused"])
        self.assertIn("has not accepted it in time", client.reason)

    def test_cancelled_port_is_served_no_more(self) -> None:
        network = SSHNetwork()
        client = network.connect(Client([("one", 80), ("two", 80)]))
        details = NS(b"one") + struct.pack(">L", 80)
        client.connection.sendGlobalRequest(b"cancel-tcpip-forward", details)
        network.advance(5)
        self.assertEqual([tunnel.request.path for tunnel in network.node.live], [b"/piko/v1/upstream/two"])

    def test_service_that_refuses_connections_is_an_error_of_the_request(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        client.connection.refuses = True
        self.assertIn(b" 502 ", network.request().received)
        self.flushLoggedErrors(ConchError)  # of the client
        client.connection.refuses = False
        network.request()
        self.assertEqual(len(client.connection.services), 1)

    def test_server_connects_to_nothing_for_a_client(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        for name, code in ((b"direct-tcpip", 1), (b"x11", 3), (b"auth-agent@openssh.com", 3)):
            channel = _Refused(name)
            client.connection.openChannel(channel, NS(b"localhost") + struct.pack(">L", 22))
            network.pump()
            assert channel.reason is not None
            self.assertEqual(channel.reason.data, code)
        self.assertFalse(client.lost)


class SessionTests(SynchronousTestCase):
    def test_user_sees_the_address_and_each_request(self) -> None:
        network = SSHNetwork()
        session = Session("", terminal=True)
        client = network.forward(session=session)
        self.assertEqual(session.shown, "  https://myapp.example.com\r\n")
        network.request(b"GET /a HTTP/1.1\r\nHost: myapp\r\n\r\n")
        client.connection.services[0].write(OK)
        network.pump()
        self.assertRegex(session.shown, r"\d\d:\d\d:\d\d  200  GET     myapp/a  0.0ms  2B\r\n$")

    def test_nothing_is_served_before_the_words_after_the_host_are_known(self) -> None:
        class Late(Session):
            def channelOpen(self, specificData: bytes) -> None:
                """The client says nothing yet."""

        network = SSHNetwork()
        session = Late("", terminal=False)
        client = network.forward(session=session)
        self.assertEqual((network.node.tunnels, client.forwarded), ([], []))
        client.connection.sendRequest(session, b"exec", NS(b"password"))
        network.pump()
        self.assertEqual(client.forwarded, [b""])
        self.assertIn(b" 401 ", network.request().received)

    def test_client_that_never_says_what_to_do_is_disconnected(self) -> None:
        class Silent(Session):
            def channelOpen(self, specificData: bytes) -> None:
                """The client says nothing."""

        network = SSHNetwork()
        client = network.forward(session=Silent("", terminal=False))
        network.advance(20)
        self.assertEqual((client.lost, network.node.tunnels), (True, []))

    def test_visitors_need_the_password_that_is_shown(self) -> None:
        network = SSHNetwork()
        session = Session("password", terminal=False)
        network.forward(session=session)
        password = session.shown.partition("password: ")[2].strip()
        self.assertRegex(password, r"^[a-z]+-[a-z]+-[a-z0-9]{4}$")
        self.assertIn(b" 401 ", network.request().received)
        # The same on all nodes, and after a new connection.
        again = Session("password", terminal=False)
        SSHNetwork().forward(session=again)
        self.assertIn(password, again.shown)

    def test_visitor_who_rings_is_let_in_by_a_key(self) -> None:
        network = SSHNetwork()
        session = Session("ask", terminal=True)
        client = network.forward(session=session)

        def visit(cookie: bytes = b"", name: bytes = b"") -> bytes:
            form = MARK.encode() + b"=&name=" + name if name else b""
            lines = [
                b"POST / HTTP/1.1" if name else b"GET / HTTP/1.1",
                b"Host: myapp.example.com",
                b"Accept: text/html",
                b"Cookie: " + cookie,
                b"Content-Type: application/x-www-form-urlencoded",
                b"Content-Length: %d" % len(form),
            ]
            return network.request(b"\r\n".join([*lines, b"", form])).received

        def cookie_in(response: bytes) -> bytes:
            return response.partition(b"Set-Cookie: ")[2].partition(b";")[0]

        self.assertIn(b" 401 ", visit())
        waiting = cookie_in(visit(name=b"Gr%1B[2J%0Aace"))
        self.assertRegex(session.shown, r"\r\n  Gr \[2J ace requests access, number \d\d, a browser\r\n  let in\?")
        self.assertIn(b" 202 ", visit(waiting))
        network.advance(1)
        session.write(b"y")
        network.pump()
        self.assertRegex(session.shown, r"  number \d\d is let in\r\n$")
        entered = cookie_in(visit(waiting))
        self.assertEqual(client.connection.services, [])
        visit(entered)
        self.assertEqual(len(client.connection.services), 1)
        # The next user of the endpoint decides anew.
        login = Login()
        login.user = SSHUser("eve", allows=allow_all, tenant="t", token="token")
        network = SSHNetwork(login=login)
        network.forward(session=Session("ask", terminal=True))
        self.assertIn(b" 401 ", visit(entered))

    def test_user_who_cannot_answer_visitors_is_told(self) -> None:
        network = SSHNetwork()
        session = Session("ask", terminal=False)
        client = network.forward(session=session)
        self.assertNotIn("you cannot answer", session.shown)
        client.connection.sendEOF(session)
        network.pump()
        self.assertIn("you cannot answer access requests", session.shown)

    def test_session_that_comes_late_can_still_say_who_may_visit(self) -> None:
        """OpenSSH opens it late if it shares the connection."""

        class Sharing(Client):
            def forward(self, address: str, port: int) -> None:
                super().forward(address, port)
                network.clock.callLater(0.2, self.connection.openChannel, session)

        network = SSHNetwork()
        session = Session("password", terminal=False)
        client = network.connect(Sharing([("myapp", 80)]))
        self.assertEqual(client.forwarded, [b""])
        self.assertIn(b" 401 ", network.request().received)

    def test_command_for_tcp_endpoints_is_shown(self) -> None:
        network = SSHNetwork()
        session = Session("tcp", terminal=True)
        network.connect(Client([("db", 5432)], session=session))
        self.assertEqual(session.shown, "  pico forward tcp 5432 db --connect.url https://HOST:443\r\n")

    def test_later_words_end_a_connection_that_is_open_to_all(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        client.connection.openChannel(Session("--headers.request.set=x-key:s3cret", terminal=False))
        network.pump()
        self.assertIn("came after the port was forwarded", client.reason)
        self.assertNotIn("s3cret", client.reason)  # which is also in the log

    def test_unknown_words_forward_nothing(self) -> None:
        network = SSHNetwork()
        session = Session("passwrd", terminal=False)
        client = network.forward(session=session)
        self.assertIn("did you mean password?", session.shown)
        self.assertEqual((client.forwarded, session.status, network.node.tunnels), (["refused"], 1, []))

    def test_port_that_is_asked_for_after_unknown_words_is_refused(self) -> None:
        network = SSHNetwork()

        class Late(Session):
            def channelOpen(self, specificData: bytes) -> None:
                super().channelOpen(specificData)
                client.forward("myapp", 80)

        client = Client(session=Late("passwrd", terminal=False))
        network.connect(client)
        self.assertEqual((client.forwarded, network.node.tunnels), (["refused"], []))

    def test_session_without_a_port_explains_the_command(self) -> None:
        session = Session("", terminal=True)
        SSHNetwork().connect(Client(session=session))
        self.assertIn("ssh -R myapp:80:localhost:3000", session.shown)
        self.assertEqual(session.status, 1)

    def test_port_of_a_second_session_is_closed_before_it_serves_a_request(self) -> None:
        network = SSHNetwork()
        client = network.forward(session=Session("", terminal=False))
        client.forward("other", 80)
        network.advance(1)
        visitor = network.request()
        client.connection.openChannel(_Refused(b"session"))
        network.advance(5)
        self.assertEqual(client.connection.opened, [])
        self.assertIn(b" 502 ", visitor.received)

    def test_command_of_a_key_applies_without_a_session_and_cannot_be_changed(self) -> None:
        login = Login()
        login.user = SSHUser("ada", allows=allow_all, command="password")
        network = SSHNetwork(login=login)
        network.forward()
        self.assertIn(b" 401 ", network.request().received)
        network = SSHNetwork(login=login)
        client = network.forward(session=Session("--allow everyone", terminal=False))
        self.assertEqual((client.forwarded, network.node.tunnels), (["refused"], []))

    def test_second_session_is_refused(self) -> None:
        network = SSHNetwork()
        client = network.forward(session=Session("", terminal=True))
        channel = _Refused(b"session")
        client.connection.openChannel(channel)
        network.pump()
        self.assertIsNotNone(channel.reason)

    def test_services_are_closed_before_the_session_after_ctrl_c(self) -> None:
        """Otherwise OpenSSH would exit with an error."""
        order = []

        class Last(Session):
            def closed(self) -> None:
                order.extend([*client.connection.services[0].events, "session"])

        network = SSHNetwork()
        session = Last("", terminal=True)
        client = network.forward(session=session)
        visitor = network.request()
        client.connection.services[0].write(OK)
        network.pump()
        visitor.transport.loseConnection()
        session.write(b"\x03")
        network.advance(3)
        self.assertEqual((order[-2:], session.status), (["closed", "session"], 0))

    def test_second_ctrl_c_does_not_wait_for_requests(self) -> None:
        network = SSHNetwork()
        session = Session("", terminal=True)
        client = network.forward(session=session)
        network.request()
        session.write(b"\x03")
        network.pump()
        self.assertIn("press Ctrl-C again", session.shown)
        self.assertFalse(client.lost)
        session.write(b"\x03")
        network.pump()
        self.assertTrue(client.lost)

    def test_control_characters_of_others_do_not_reach_the_terminal(self) -> None:
        reason = b"a\x1b[2J\\u0007b"
        network = SSHNetwork(refusal(b"401 Unauthorized", reason))
        session = Session("", terminal=True)
        network.forward(session=session)
        self.assertNotIn("\x1b", session.shown)
        self.assertNotIn("\x07", session.shown)

    def test_lines_are_left_out_for_a_terminal_that_is_not_read(self) -> None:
        network = SSHNetwork()
        session = Session("", terminal=True)
        client = network.forward(session=session)
        session.reads = False
        visitor = network.request()
        for _ in range(400):
            client.connection.services[0].write(OK)
            network.pump()
            visitor.transport.write(b"GET /%b HTTP/1.1\r\nHost: myapp\r\n\r\n" % (b"x" * 900))
            network.pump()
        session.reads = True
        client.connection.adjustWindow(session, 1_000_000)
        network.pump()
        client.connection.services[0].write(OK)
        network.pump()
        self.assertIn(" lines were left out)", session.shown[-2000:])
        self.assertLess(len(session.shown), 300_000)


class EndTests(SynchronousTestCase):
    def test_drain_finishes_requests_before_the_client_is_disconnected(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        visitor = network.request()
        network.port.drain()
        network.advance(1)
        self.assertFalse(client.lost)
        client.connection.services[0].write(OK)
        network.pump()
        self.assertIn(b"200 OK", visitor.received)
        visitor.transport.loseConnection()
        network.advance(5)
        self.assertIn("shutting down", client.reason)
        self.assertTrue(network.connect(Client()).lost)

    def test_requests_have_the_whole_grace_period(self) -> None:
        for leave in (
            lambda network, session: session.write(b"\x03"),
            lambda network, session: network.port.drain(),
            lambda network, session: (session.write(b"\x03"), network.pump(), network.port.drain()),
        ):
            network = SSHNetwork()
            session = Session("", terminal=True)
            client = network.forward(session=session)
            visitor = network.request()
            leave(network, session)
            network.advance(25)
            self.assertFalse(client.lost)
            client.connection.services[0].write(OK)
            network.pump()
            self.assertIn(b"200 OK", visitor.received)

    def test_login_that_expires_ends_the_connection(self) -> None:
        login = Login()
        login.user = SSHUser("ada", allows=allow_all, expires=60.0)
        network = SSHNetwork(login=login)
        client = network.forward()
        network.advance(59 - network.clock.seconds())
        self.assertFalse(client.lost)
        network.advance(2)
        self.assertIn("your login has expired", client.reason)
        network.advance(5)
        self.assertEqual(network.node.live, [])

    def test_token_that_the_node_refuses_later_ends_the_connection(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        network.node.answers += [refusal(b"401 Unauthorized", b"token revoked")] * 2
        network.node.tunnels[-1].session.close()
        network.advance(5)
        self.assertIn("token revoked", client.reason)

    def test_users_can_be_disconnected_one_by_one(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        network.port.end("your key was removed", lambda user: user.name == "eve")
        network.pump()
        self.assertFalse(client.lost)
        network.port.end("your key was removed", lambda user: user.name == "ada")
        network.pump()
        self.assertEqual((client.lost, client.reason), (True, "your key was removed"))

    def test_client_that_is_gone_without_a_word_is_noticed(self) -> None:
        network = SSHNetwork(limits=SSHLimits(keepalive=10))
        client = network.forward()
        network.advance(300)
        self.assertFalse(client.lost)
        network.cut(network.host("laptop"), network.host("node"))
        network.advance(60)
        self.assertEqual(network.node.live, [])

    def test_visitor_is_told_at_once_when_the_client_disconnects(self) -> None:
        network = SSHNetwork()
        client = network.forward()
        visitor = network.request()
        client.transport.abortConnection()
        network.pump()
        self.assertIn(b" 502 ", visitor.received)
