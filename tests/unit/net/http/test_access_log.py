"""Tests for :mod:`pico.net.http.access_log`."""

from __future__ import annotations

from twisted.logger import LogLevel, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from pico.base.log.records import AccessRecord
from pico.base.log.text import MASK
from pico.base.names import EndpointKey, TenantId
from pico.config.sections import AccessLog, HeaderLists, Log
from pico.net.http.access_log import MAX_HEADERS, MAX_PATH, MAX_VALUE, AccessLogger, HeaderFilter, LoggedRoute
from tests.log_events import LogEvents
from tests.unit.net.http.intermediary import MemoryIntermediary, request

#: Settings, and the levels of the lines for a 200 and a 502.
LEVELS = [
    (AccessLog(), Log(), "info", "warn"),
    (AccessLog(disable=True), Log(), None, None),
    (AccessLog(level="debug"), Log(), None, "warn"),
    (AccessLog(level="debug"), Log(level="debug"), "debug", "warn"),
    (AccessLog(level="error"), Log(), "error", "error"),
    (AccessLog(), Log(level="warn"), None, "warn"),
    (AccessLog(), Log(level="error"), None, None),
    (AccessLog(), Log(level="error", subsystems=("a",)), "info", "warn"),
    (AccessLog(disable=True), Log(level="error", subsystems=("a",)), None, None),
]


class AccessLoggerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.log = LogEvents()
        self.intermediary = MemoryIntermediary()

    def _request(self, *lines: bytes, response: bytes = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok") -> None:
        self.intermediary.say(self.intermediary.client(), request(*lines))
        if self.intermediary.services[0].peers:
            self.intermediary.say(self.intermediary.services[0].peers[-1], response)

    def _record(self, config: AccessLog = AccessLog()) -> AccessRecord:  # noqa: B008
        logger = AccessLogger(config, Log(), "a", self.log)
        exchange = self.intermediary.finished_exchanges[-1]
        logger.write(exchange, exchange.started + 0.25, lambda _: LoggedRoute("c", "e", "t", "s", "n"))
        return self.log.records()[-1]

    def test_headers_are_selected_by_an_allow_list_or_a_block_list(self) -> None:
        for lists, logged in (
            (HeaderLists(), []),
            (HeaderLists(allow_list=("accept", "x-*")), ["accept", "x-a"]),
            (HeaderLists(block_list=("accept", "x-*")), ["host"]),
            (HeaderLists(allow_list=("*",)), ["accept", "x-a", "host"]),
        ):
            selected = HeaderFilter(lists)
            self.assertEqual([name for name in ("accept", "x-a", "host") if name in selected], logged)
            self.assertEqual(bool(selected), bool(logged))

    def test_level_depends_on_settings_and_failures_are_at_least_warnings(self) -> None:
        self._request(b"GET / HTTP/1.1")
        exchange = self.intermediary.finished_exchanges[-1]
        for config, log, usual, failed in LEVELS:
            logger = AccessLogger(config, log, "a", self.log)
            self.assertEqual(logger.on, usual is not None or failed is not None, (config, log))
            for status, level in ((200, usual), (404, usual), (502, failed)):
                self.assertEqual(logger.wants(status), level is not None, (config, log, status))
                if level is not None:
                    exchange.status = status
                    logger.write(exchange, 0.0, lambda _: LoggedRoute(""))
                    logger.write_refused(LoggedRoute("c"), status, "too odd")
                    self.assertEqual([event["log_level"].name for event in self.log.events], [level] * 2)
                    self.log.events.clear()

    def test_any_observer_can_format_the_event(self) -> None:
        self._request(b"GET /x?y=1 HTTP/1.1")
        self._record()
        event = self.log.events[0]
        self.assertEqual((event["log_level"], event["log_namespace"]), (LogLevel.info, "a"))
        self.assertEqual(formatEvent(event), "GET /x?y=1 200 e c 250.0ms 2B")

    def test_refused_data_has_a_line_in_the_same_columns_without_a_record(self) -> None:
        logger = AccessLogger(AccessLog(), Log(), "a", self.log)
        for route in (LoggedRoute("c", node="n"), LoggedRoute("", "e", "t", "s")):
            logger.write_refused(route, 400, "too odd")
        self.assertEqual(self.log.messages("a"), ["info: - - 400 - c (too odd)", "info: - - 400 e - (too odd)"])
        fields = {name: self.log.events[0].get(name) for name in ("client", "node", "status", "reason")}
        self.assertEqual(fields, {"client": "c", "node": "n", "status": 400, "reason": "too odd"})
        self.assertEqual(self.log.records(), [])

    def test_record_has_all_that_is_known_of_a_request(self) -> None:
        self._request(b"GET /x?y=1 HTTP/1.1")
        exchange = self.intermediary.finished_exchanges[-1]
        exchange.request_id = b"r1"
        exchange.bytes_in = 7
        exchange.responded = exchange.started + 0.125
        self.assertEqual(
            self._record(),
            AccessRecord(
                client="c",
                method="GET",
                path="/x?y=1",
                status=200,
                endpoint="e",
                tunnel="t",
                service="s",
                node="n",
                request_bytes=7,
                response_bytes=2,
                head_seconds=0.125,
                seconds=0.25,
                retries=0,
                ended="complete",
                request_id="r1",
            ),
        )

    def test_record_names_the_tenant(self) -> None:
        self._request(b"GET / HTTP/1.1")
        self.intermediary.finished_exchanges[-1].endpoint = EndpointKey(TenantId("acme"), "e")
        self.assertEqual(self._record().tenant, "acme")

    def test_record_says_how_a_request_ended(self) -> None:
        self._request(b"GET /local HTTP/1.1")
        record = self._record()
        self.assertEqual((record.status, record.ended, record.retries, record.head_seconds), (404, "refused", 0, None))
        self._request(b"GET / HTTP/1.1", response=b"nonsense\r\n\r\n")
        record = self._record()
        self.assertEqual((record.status, record.ended), (502, "malformed response"))
        client = self.intermediary.client()
        self.intermediary.say(client, request(b"GET / HTTP/1.1"))
        client.transport.abortConnection()
        self.intermediary.pump()
        record = self._record()
        self.assertEqual((record.status, record.ended), (499, "client gone"))

    def test_record_counts_retries(self) -> None:
        self.intermediary = MemoryIntermediary(2)
        self._request(b"GET / HTTP/1.1", response=b"HTTP/1.1 502 Bad Gateway\r\nX-Down: 1\r\nContent-Length: 0\r\n\r\n")
        self.intermediary.say(self.intermediary.services[1].peers[-1], b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        record = self._record()
        self.assertEqual((record.status, record.ended, record.retries), (200, "complete", 1))

    def test_secrets_in_paths_are_redacted_before_long_paths_are_cut(self) -> None:
        self._request(b"GET /x?token=s3cr3t&y=1 HTTP/1.1")
        self.assertEqual(self._record().path, f"/x?token={MASK}&y=1")
        self._request(b"GET /" + b"x" * (MAX_PATH - 20) + b"//user:s3cr3t" + b"y" * 100 + b"@h HTTP/1.1")
        path = self._record().path
        self.assertNotIn("s3cr3t", path)
        self.assertLessEqual(len(path), MAX_PATH + 1)

    def test_header_value_that_is_not_utf_8_is_escaped(self) -> None:
        self._request(b"GET /%ff HTTP/1.1", b"X-A: \xff\xc3\xa9\x80")
        record = self._record(AccessLog(request_headers=HeaderLists(allow_list=("x-a",))))
        self.assertEqual(record.request_headers, {"x-a": ["\\xffé\\x80"]})

    def test_selected_headers_are_logged_redacted_and_bounded(self) -> None:
        self._request(
            b"GET / HTTP/1.1",
            b"Authorization: Bearer s3cr3t",
            b"Cookie: a=s3cr3t",
            b"Referer: http://h/?token=s3cr3t",
            b"Accept: a",
            b"Accept: b",
            b"X-Long: " + b"x" * 1000,
            response=b"HTTP/1.1 200 OK\r\nSet-Cookie: s3cr3t\r\nServer: x\r\nContent-Length: 0\r\n\r\n",
        )
        everything = HeaderLists(allow_list=("*",))
        record = self._record(
            AccessLog(request_headers=everything, response_headers=HeaderLists(block_list=("server",)))
        )
        self.assertEqual(
            record.request_headers,
            {
                "host": ["h"],
                "authorization": [MASK],
                "cookie": [MASK],
                "referer": [f"http://h/?token={MASK}"],
                "accept": ["a", "b"],
                "x-long": ["x" * MAX_VALUE + "…"],
            },
        )
        self.assertEqual(record.response_headers, {"set-cookie": [MASK], "content-length": ["0"]})
        self._request(b"GET / HTTP/1.1", *(b"X-%d: a" % number for number in range(MAX_HEADERS + 10)))
        record = self._record(AccessLog(request_headers=everything))
        self.assertEqual(len(record.request_headers or ()), MAX_HEADERS)
        self.assertIsNone(record.response_headers)
