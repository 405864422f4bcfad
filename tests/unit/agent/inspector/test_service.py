from __future__ import annotations

import gzip
import hmac
import json

from pico.agent.inspector.bodies import MAX_DECOMPRESSED
from pico.agent.inspector.masking import MASK
from pico.agent.inspector.messages import FrameReader
from pico.config.access import AccessRule
from pico.config.agent import Inspect
from pico.config.listener import ListenerConfig, RouteConfig
from pico.testing import RecordingProtocol
from pico.wire.websocket.connection import FIN, TEXT, make_header
from tests.unit.agent.agent_network import OK, SERVICE_PORT, AgentNetwork, request
from tests.unit.agent.inspector.inspector_case import InspectorCase

JSON = b"Content-Type: application/json"

WITH_SECRETS = request(b"POST /a?token=abc", JSON, b"Cookie: a=1", b"Content-Length: 15", body=b'{"token":"abc"}')


class CaptureTests(InspectorCase):
    def test_request_is_kept_as_the_service_got_it_and_not_changed(self) -> None:
        self.start(answer=b"HTTP/1.1 500 No\r\n" + JSON + b'\r\nContent-Length: 13\r\n\r\n{"error":"x"}')
        lines = (b"Cookie: a=1", b"X-Pico-Client: 1.2.3.4", b"Content-Length: 2")
        sent = request(b"POST /a?token=abc", JSON, *lines, body=b"{}")
        self.assertEqual(self.net.fetch(sent)[-13:], b'{"error":"x"}')
        self.assertNotIn(b"X-Pico", self.service.last.received)
        (found,) = self.ask("requests")
        self.assertEqual((found["number"], found["method"], found["status"], found["type"]), (1, "POST", 500, "json"))
        detail = self.ask("requests/1")
        self.assertEqual((detail["target"], detail["client"], detail["reason"]), (f"/a?token={MASK}", "1.2.3.4", "No"))
        self.assertIn(["cookie", f"a={MASK}", True], detail["request"]["headers"])
        self.assertNotIn("x-pico-client", [name for name, *_ in detail["request"]["headers"]])
        shown = self.ask("requests/1?secrets")
        self.assertEqual((shown["target"], shown["request"]["headers"][1]), ("/a?token=abc", ["cookie", "a=1", True]))
        self.assertEqual(self.send(f"GET /{self.key}/requests/1/response".encode())[2], b'{"error":"x"}')

    def test_request_in_progress_and_a_client_that_leaves(self) -> None:
        self.start()
        client = self.net.request(request(b"GET /slow"))
        self.assertEqual((self.ask("requests")[0]["status"], self.ask("requests")[0]["took"]), (0, None))
        client.transport.abortConnection()
        self.net.advance(1)
        (found,) = self.ask("requests")
        self.assertEqual((found["status"], found["failure"]), (499, "client gone"))

    def test_service_that_is_down(self) -> None:
        self.start()
        self.service.stop_listening()
        self.net.fetch(request(b"GET /"))
        (found,) = self.ask("requests")
        self.assertEqual((found["status"], found["failure"], found["own"]), (502, "unreachable", True))

    def test_refused_request_names_the_rule(self) -> None:
        rules = (
            AccessRule(allow=("everyone",), path=("/health",), origin="agent.yaml:8"),
            AccessRule(deny=("everyone",), path=("/admin/*",), origin="agent.yaml:10"),
            AccessRule(allow=("everyone",), origin="agent.yaml:12"),
        )
        self.start(ListenerConfig(endpoint_id="e", addr=f"service:{SERVICE_PORT}", access=rules))
        self.net.fetch(request(b"GET /admin/users"))
        found = self.ask("requests/1")
        self.assertEqual((found["status"], found["rule"], found["seen"]), (403, "agent.yaml:10", False))
        results = [(each["origin"], each["result"], each["verdict"]) for each in self.ask("requests/1/rules")["rules"]]
        self.assertEqual(
            results,
            [
                ("agent.yaml:8", "differs", ""),
                ("agent.yaml:10", "decides", "deny"),
                ("agent.yaml:12", "not reached", ""),
            ],
        )

    def test_request_names_the_rule_that_has_let_it_in(self) -> None:
        rules = (AccessRule(allow=("everyone",), origin="agent.yaml:8"),)
        self.start(ListenerConfig(endpoint_id="e", addr=f"service:{SERVICE_PORT}", access=rules), OK)
        self.net.fetch(request(b"GET /"))
        self.assertEqual((self.ask("requests/1")["access"], self.ask("requests/1")["rule"]), ("agent.yaml:8", ""))

    def test_messages_of_a_websocket_appear_as_they_come(self) -> None:
        self.start()
        client = self.net.request(request(b"GET /live", b"Connection: Upgrade", b"Upgrade: websocket"))
        self.net.send(self.service.last, b"HTTP/1.1 101 Yes\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        client.take()
        self.net.send(client, make_header(FIN | TEXT, 2, 0) + b"hi")
        self.net.send(self.service.last, make_header(FIN | TEXT, 3, 0) + b"you")
        self.assertEqual(client.take(), b"\x81\x03you")
        (found,) = self.ask("requests")
        self.assertEqual((found["method"], found["type"], found["messages"]), ("WS", "websocket", [1, 1]))
        self.assertIsNone(found["took"])
        messages = self.ask("requests/1/messages")
        self.assertEqual([(each["from_client"], each["text"]) for each in messages], [(True, "hi"), (False, "you")])
        self.assertEqual(self.ask("requests/1/messages?after=1"), messages[1:])
        client.transport.abortConnection()
        self.net.advance(1)
        self.assertIsNotNone(self.ask("requests/1")["took"])

    def test_message_of_the_inspector_waits_for_the_end_of_another_one(self) -> None:
        self.start()
        client = self.net.request(request(b"GET /live", b"Connection: Upgrade", b"Upgrade: websocket"))
        service = self.service.last
        self.net.send(service, b"HTTP/1.1 101 Yes\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        service.take()
        client.take()
        self.net.send(client, make_header(TEXT, 1, 0) + b"a")
        self.assertEqual(self.ask("requests/1/message", {"text": "hi"}), {})
        detail = "the last message still waits for the end of another one"
        self.assertEqual(self.ask("requests/1/message", {"text": "x"}), {"error": "cannot send", "detail": detail})
        self.assertEqual(service.take(), b"\x01\x01a")
        self.net.send(client, make_header(FIN, 1, 0) + b"b")
        reader = FrameReader(True, 99)
        found = [(each.kind, each.data) for each in reader.receive_data(b"\x01\x01a" + service.take(), 0)]
        self.assertEqual(found, [("text", b"ab"), ("text", b"hi")])
        self.ask("requests/1/message", {"text": "you", "to": "client"})
        self.assertEqual(client.take(), b"\x81\x03you")
        shown = [(each["text"], each["from_client"], each["own"]) for each in self.ask("requests/1/messages")]
        self.assertEqual(shown, [("ab", True, False), ("hi", True, True), ("you", False, True)])
        client.transport.abortConnection()
        self.net.advance(1)
        self.assertEqual(self.ask("requests/1/message", {"text": ""})["detail"], "the WebSocket is closed")

    def test_events_appear_as_they_come(self) -> None:
        self.start()
        client = self.net.request(request(b"GET /events"))
        self.net.send(self.service.last, b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n")
        self.assertEqual([each["text"] for each in self.ask("requests/1/messages")], ["data: 1"])
        self.assertIn(b"data: 1", client.take())


class ReplayTests(InspectorCase):
    def test_replay_goes_to_the_service_with_its_secrets_and_is_kept_too(self) -> None:
        self.start(answer=OK)
        self.net.fetch(WITH_SECRETS)
        sent = self.service.last.take()
        made = self.ask("requests/1/replay?wait", {})
        self.assertEqual((made["number"], made["replay_of"], made["status"], made["edited"]), (2, 1, 200, False))
        head, _, body = self.service.last.take().partition(b"\r\n\r\n")
        former, _, former_body = sent.partition(b"\r\n\r\n")
        self.assertEqual(sorted(head.splitlines()), sorted([*former.splitlines(), b"X-Pico-Replay: 1"]))
        self.assertEqual(body, former_body)
        self.assertEqual(self.ask("requests/1")["replays"], [2])

    def test_request_of_a_route_is_named_and_replayed_to_the_service_of_the_route(self) -> None:
        route = RouteConfig(path="/api/*", addr="service:8080", strip_prefix=True)
        self.start(ListenerConfig(endpoint_id="e", addr=f"service:{SERVICE_PORT}", routes=(route,)), OK)
        api = self.net.service(8080, OK)
        self.net.fetch(request(b"GET /api/a"))
        api.last.take()
        self.assertEqual(self.ask("requests/1")["route"], "/api/*")
        for edit, line in [({}, b"GET /a HTTP"), ({"target": "/api/b"}, b"GET /b HTTP")]:
            self.assertEqual(self.ask("requests/1/replay?wait", edit)["route"], "/api/*")
            self.assertIn(line, api.last.take())
        self.assertEqual(self.service.peers, [])

    def test_edited_replay_gets_its_masked_secrets_back(self) -> None:
        self.start(answer=OK)
        self.net.fetch(WITH_SECRETS)
        self.service.last.take()
        edit = {
            "method": "PUT",
            "target": f"/b c?token={MASK}",
            "headers": [["Cookie", f"a={MASK}"], ["X-New", "1"], ["Content-Length", "99"]],
            "body": f'{{"token":"{MASK}","x":1}}',
        }
        self.assertTrue(self.ask("requests/1/replay?wait", edit)["edited"])
        head, _, body = self.service.last.take().partition(b"\r\n\r\n")
        self.assertEqual(body, b'{"token":"abc","x":1}')
        line, *lines = head.splitlines()
        self.assertEqual(line, b"PUT /b%20c?token=abc HTTP/1.1")
        self.assertEqual(sorted(lines), [b"Content-Length: 21", b"Cookie: a=1", b"X-New: 1", b"X-Pico-Replay: 1"])

    def test_webhook_is_signed_anew(self) -> None:
        rules = (AccessRule(webhook="github", secret=("hush",), path=("/hook",), origin="a:1"),)
        self.start(ListenerConfig(endpoint_id="e", addr=f"service:{SERVICE_PORT}", access=rules), OK)
        signature = b"X-Hub-Signature-256: sha256=" + hmac.new(b"hush", b"{}", "sha256").hexdigest().encode()
        self.net.fetch(request(b"POST /hook", signature, b"Content-Length: 2", body=b"{}"))
        self.assertIn(signature.lower(), self.service.last.take().lower())
        self.ask("requests/1/replay?wait", {"body": '{"new": 1}'})
        signature = b"x-hub-signature-256: sha256=" + hmac.new(b"hush", b'{"new": 1}', "sha256").hexdigest().encode()
        received = self.service.last.take().lower()
        self.assertIn(signature, received)
        self.assertEqual(received.count(b"x-hub-signature"), 1)

    def test_forged_webhook_is_never_signed(self) -> None:
        rules = (AccessRule(webhook="github", secret=("hush",), path=("/hook",), origin="a:1"),)
        self.start(ListenerConfig(endpoint_id="e", addr=f"service:{SERVICE_PORT}", access=rules), OK)
        forged = b"X-Hub-Signature-256: sha256=" + b"0" * 64
        self.net.fetch(request(b"POST /hook", forged, b"X-Pico-Client: 192.0.2.1", b"Content-Length: 2", body=b"{}"))
        explained = self.ask("requests/1/rules")
        self.assertEqual((explained["needed"], explained["line"]), ("a signature", ""))
        self.assertIn("the signature does not match", explained["problem"])
        for number, edit in ((1, {}), (1, {"body": "[]"}), (2, {})):
            self.assertEqual(self.ask(f"requests/{number}/replay?wait", edit)["status"], 200)
            self.assertIn(forged, self.service.last.take())

    def test_requests_that_the_agent_answers_itself_are_unsent(self) -> None:
        rules = (AccessRule(deny=("everyone",), path=("/admin",)), AccessRule(allow=("everyone",)))
        self.start(ListenerConfig(endpoint_id="e", addr=f"service:{SERVICE_PORT}", access=rules, cors=("*",)), OK)
        self.net.fetch(request(b"GET /admin"))
        self.net.fetch(request(b"OPTIONS /admin", b"Origin: http://a.test", b"Access-Control-Request-Method: PUT"))
        self.service.stop_listening()
        self.net.fetch(request(b"GET /"))
        self.assertEqual([each["status"] for each in self.ask("requests?q=-is:unsent")], [502])

    def test_body_that_has_not_arrived_in_full_is_not_replayed(self) -> None:
        self.start()
        for number, (line, body) in enumerate(
            [(b"Content-Length: 9", b"ab"), (b"Transfer-Encoding: chunked", b"2\r\nab\r\n")], 1
        ):
            self.net.request(request(b"POST /", line, body=body)).transport.abortConnection()
            self.net.advance(1)
            self.assertEqual(
                self.ask(f"requests/{number}/replay", {})["detail"], "only 2 bytes of its body have arrived"
            )

    def test_edit_keeps_the_bytes_that_it_does_not_change(self) -> None:
        self.start(ListenerConfig(endpoint_id="e", addr=f"http://service:{SERVICE_PORT}/base"), OK)
        form = b'--b\r\nContent-Disposition: form-data; name="a"\r\n\r\none\ntwo\r\n--b--\r\n'
        lines = (b"X-City: Z\xfcrich", b"Content-Type: multipart/form-data; boundary=b")
        self.net.fetch(request(b'POST /a?f={"a":1}', *lines, b"Content-Length: %d" % len(form), body=form))
        self.service.last.take()
        shown = self.ask("requests/1")
        edit = {
            "target": shown["target"],
            "headers": [each[:2] for each in shown["request"]["headers"]],
            "body": form.decode().replace("\r\n", "\n").replace("two", "2\nthree"),
        }
        self.ask("requests/1/replay?wait", edit)
        head, _, body = self.service.last.take().partition(b"\r\n\r\n")
        self.assertEqual(head.splitlines()[0], b'POST /base/a?f={"a":1} HTTP/1.1')
        self.assertIn(lines[0], head)
        self.assertEqual(body, form.replace(b"two", b"2\r\nthree"))

    def test_edited_body_fits_its_content_encoding(self) -> None:
        self.start(answer=OK)
        packed = gzip.compress(b'{"a": 1, "token": "abc"}')
        self.net.fetch(request(b"POST /", b"Content-Encoding: gzip", b"Content-Length: %d" % len(packed), body=packed))
        self.service.last.take()
        self.ask("requests/1/replay?wait", {"body": f'{{"a": 2, "token": "{MASK}"}}'})
        body = self.service.last.take().partition(b"\r\n\r\n")[2]
        self.assertEqual(gzip.decompress(body), b'{"a": 2, "token": "abc"}')
        self.assertIn("was renamed", self.ask("requests/1/replay", {"body": f'{{"b": "{MASK}"}}'})["detail"])

    def test_impossible_replays_say_why(self) -> None:
        self.start(answer=OK, max_body=2)
        self.net.fetch(request(b"POST /", b"Content-Length: 3", body=b"abc"))
        self.net.fetch(request(b"GET /"))
        for number, edit, detail in [
            (1, {}, "only 2 of 3 bytes of its body were kept; set inspect.max_body"),
            (2, {"method": "A B"}, "'A B' is no method, such as GET or POST"),
            (2, {"headers": [["a b", "c"]]}, "invalid header name"),
            (2, {"headers": "x"}, "Expected `array | null`, got `str` - at `$.headers`"),
        ]:
            with self.subTest(edit):
                answer = self.ask(f"requests/{number}/replay?wait", edit)
                self.assertEqual((answer["error"], answer["detail"]), ("cannot replay", detail))
        self.assertEqual(self.ask("requests/9/replay", {})["error"], "there is no request 9")

    def test_service_that_is_down_or_silent(self) -> None:
        self.start()
        client = self.net.request(request(b"GET /"))
        self.net.send(self.service.last, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        client.transport.loseConnection()
        made = self.ask("requests/1/replay", {})
        self.net.advance(61)
        self.assertEqual(self.ask(f"requests/{made['number']}")["failure"], "response timeout")
        self.service.stop_listening()
        self.assertEqual(self.ask("requests/1/replay?wait", {})["failure"], "unreachable")


class ViewTests(InspectorCase):
    def get(self, path: str) -> bytes:
        return self.send(f"GET /{self.key}/{path}".encode())[2]

    def test_no_view_has_a_secret_unless_it_is_asked_for(self) -> None:
        self.start()
        self.net.request(request(b"POST /", JSON, b"Content-Length: 20", body=b'{"token":"hunter22"}'))
        head = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
        self.net.send(self.service.last, head + b'data: {"token": "hunter22"}\n\n')
        views = [
            f"/1/{side}{form}?" for side in ("request", "response") for form in ("", "/json", "/download", "/original")
        ]
        for view in (*views, "/1/messages?", "/1/json?", "/1/compare/1?", "?as=har&"):
            with self.subTest(view):
                self.assertNotIn(b"hunter22", self.get(f"requests{view}"))
                self.assertIn(b"hunter22", self.get(f"requests{view}secrets"))

    def test_browser_gets_no_compressed_body(self) -> None:
        self.start(answer=OK)
        bomb = gzip.compress(b"a" * 2 * MAX_DECOMPRESSED)
        self.net.fetch(request(b"POST /", b"Content-Encoding: gzip", b"Content-Length: %d" % len(bomb), body=bomb))
        _, head, body = self.send(f"GET /{self.key}/requests/1/request/download?secrets".encode())
        self.assertEqual(len(body), MAX_DECOMPRESSED)
        self.assertIn(b'filename="request-1-incomplete.bin"', head)
        self.assertNotIn(b"content-encoding", head.lower())

    def test_failed_grpc_call_is_shown_as_failed(self) -> None:
        self.start()
        trailers = b"grpc-status: 13\r\ngrpc-message: is%20gone\r\n"
        frame = b"\x80" + len(trailers).to_bytes(4) + trailers
        for answer in (
            b"grpc\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n" + trailers + b"\r\n",
            b"grpc\r\nContent-Length: 0\r\n" + trailers + b"\r\n",
            b"grpc-web\r\nContent-Length: %d\r\n\r\n%b" % (len(frame), frame),
            b"grpc\r\nTransfer-Encoding: chunked\r\n\r\n0\r\ngrpc-status: 0\r\n\r\n",
        ):
            self.net.request(request(b"POST /Shop/Buy"))
            self.net.send(self.service.last, b"HTTP/1.1 200 OK\r\nContent-Type: application/" + answer)
        failed = [(each["number"], each["grpc_error"]) for each in self.ask("requests?q=is:failed")]
        self.assertEqual(failed, [(number, "INTERNAL: is gone") for number in (3, 2, 1)])


class PageTests(InspectorCase):
    def setUp(self) -> None:
        self.start(answer=b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 9\r\n\r\n<script>x")
        self.net.fetch(request(b"GET /"))

    def test_only_the_link_leads_to_the_page(self) -> None:
        path, other = f"GET /{self.key}/".encode(), f"GET /{'0' * len(self.key)}/requests".encode()
        for line, lines, host, status in [
            (path, (), b"localhost:4040", 200),
            (path, (), b"127.0.0.1:4040", 200),
            (path, (), b"[::1]:4040", 200),
            (path[:-1], (), b"localhost:4040", 308),
            (b"GET /", (), b"localhost:4040", 403),
            (b"GET /requests", (), b"localhost:4040", 403),
            (other, (), b"localhost:4040", 403),
            # DNS rebinding
            (path, (), b"evil.test:4040", 403),
            (path, (), b"localhost.evil.test:4040", 403),
            (path.replace(b"GET", b"POST") + b"clear", (b"Origin: http://evil.test",), b"localhost:4040", 403),
            (path.replace(b"GET", b"POST") + b"clear", (b"Origin: null",), b"localhost:4040", 403),
            (path.replace(b"GET", b"POST") + b"clear", (b"Origin: http://localhost:3000",), b"localhost:4040", 403),
            (path.replace(b"GET", b"POST") + b"clear", (b"Origin: http://localhost:4040",), b"localhost:4040", 200),
        ]:
            with self.subTest(line, host=host, lines=lines):
                self.assertEqual(self.send(line, *lines, host=host)[0], status)

    def test_each_run_has_a_new_key_and_the_link_names_one_address(self) -> None:
        former = self.key
        self.start()
        assert self.net.inspector is not None
        self.assertEqual(self.net.inspector.link, f"http://127.0.0.1:4040/{self.key}/")
        self.assertEqual(self.send(f"GET /{former}/requests".encode())[0], 403)

    def test_bodies_of_services_can_do_nothing(self) -> None:
        status, head, body = self.send(f"GET /{self.key}/requests/1/response".encode())
        self.assertEqual((status, body), (200, b"<script>x"))
        self.assertIn(b"Content-Security-Policy: sandbox; default-src 'none'", head)
        self.assertIn(b"X-Content-Type-Options: nosniff", head)

    def test_open_page_gets_what_changes_and_goes_on_where_it_was(self) -> None:
        page = self.connect()
        page.transport.write(request(f"GET /{self.key}/events".encode(), host=b"localhost:4040"))
        self.net.pump()
        self.assertEqual(self.numbers(page), [[1]])
        self.net.fetch(request(b"GET /two"))
        self.net.advance(0.2)
        self.assertEqual(self.numbers(page), [[2]])
        (last,) = [line for line in self.events.splitlines() if line.startswith(b"id: ")]
        page.transport.abortConnection()
        self.net.fetch(request(b"GET /three"))
        page = self.connect()
        line = f"GET /{self.key}/events".encode()
        page.transport.write(request(line, b"Last-Event-ID: " + last[4:], host=b"localhost:4040"))
        self.net.pump()
        self.assertEqual(self.numbers(page), [[3]])

    def numbers(self, page: RecordingProtocol) -> list[list[int]]:
        """The entries in each event that a page has received."""
        self.events = page.take()
        found = [json.loads(line[6:]) for line in self.events.splitlines() if line.startswith(b'data: {"reset')]
        return [[entry["number"] for entry in each["entries"]] for each in found]

    def test_next_port_that_browsers_accept_is_used_and_all_are_free_at_the_end(self) -> None:
        ports = self.net.agent_host.ports
        self.assertEqual([*ports], [4040])
        for taken, link in ((range(4040, 4041), ":4041/"), (range(4040, 4045), ":4046/")):
            other = AgentNetwork(inspect=Inspect())
            for port in taken:
                other.agent_host.listenTCP(port, self.service)
            other.start()
            assert other.inspector is not None
            self.assertIn(link, other.inspector.link)
        self.net.stop_all()
        self.assertEqual([*ports], [])
