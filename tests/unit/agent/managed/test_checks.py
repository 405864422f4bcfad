from __future__ import annotations

import re

import msgspec

from pico.wire.check_in import CheckRequest
from tests.unit.agent.managed.played_node import DAY, Echoes, ManagedTestCase, Service, service
from tests.unit.net.tls import Authority


def outcomes(diagnosis):
    return [(each.endpoint, each.step, each.problem, each.status) for each in diagnosis.results]


class CheckTests(ManagedTestCase):
    def test_each_step_is_reported_without_content(self):
        self.db.listenTCP(80, Service(b"hidden"))
        self.db.listenTCP(81, garbled := Service())
        garbled.response = b"hidden\r\n\r\n"
        self.db.listenTCP(443, Authority().secured(Service(), "hidden.example", self.host))
        rows = [
            ("tcp://db:5432", {}, "connection", "", 0),
            ("tcp://db:1", {}, "connection", "connection refused", 0),
            ("tcp://missing:1", {}, "name", "no address for its name", 0),
            ("tcp://10.0.0.4:1", {}, "limits", "does not allow 10.0.0.4:1", 0),
            ("udp://db:53", {}, "name", "", 0),
            ("http://db", {}, "http", "", 200),
            ("http://db:81", {}, "http", "the response is not valid HTTP/1.1", 0),
            ("https://db", {}, "tls", "TLS: certificate verify failed: its issuer is unknown", 0),
            ("https://db", {"insecure": True}, "http", "", 200),
        ]
        self.instruct(*(service(f"e{number}", row[0], **row[1]) for number, row in enumerate(rows)))
        self.start(listeners="own/4000")
        self.use("e6", None)
        diagnosis = self.check()
        expected = [(f"e{number}", *row[2:]) for number, row in enumerate(rows)]
        self.assertEqual(outcomes(diagnosis), [*expected, ("own", "connection", "connection refused", 0)])
        self.assertEqual((diagnosis.clock_error, diagnosis.proxy), (DAY, ""))
        self.assertIn("does not allow 10.0.0.4:1", " ".join(diagnosis.warnings))
        self.assertNotIn(b"hidden", msgspec.json.encode(diagnosis))
        self.assertIn("info: the operator ada checks the services", self.log.messages("client"))

    def test_check_of_one_endpoint_sends_the_host_that_a_client_with_a_header_would_cause(self):
        self.db.listenTCP(80, site := Service())
        services = service("new", "http://db", own_host=True), service("old", "http://db")
        self.instruct(*services)
        self.start()
        for number, (terms, expected) in enumerate(
            [({"endpoint": "new"}, [b"db"]), ({"endpoint": "old"}, [b"example.com"]), ({"connect_only": True}, [])]
        ):
            site.received, request = b"", CheckRequest(id=str(number), **terms)
            self.instruct(*services, check=request, node_names=("a\r\nb", "example.com"))
            self.assertEqual(re.findall(rb"\nHost: (.*)\r", site.received), expected)
            self.assertEqual(len(self.report.diagnosis.results), 1 if expected else 2)

    def test_silent_services_take_five_seconds_together(self):
        self.db.listenTCP(80, Service(b""))
        self.net.cut(self.host, self.net.host("far"))
        self.instruct(service("a", "http://db"), service("b", "tcp://10.0.0.4:1"))
        self.start("10.0.0.0/24")
        expected = [("a", "http", "no response within 5s", 0), ("b", "connection", "timed out", 0)]
        self.assertEqual(outcomes(self.check(seconds=5.2)), expected)

    def test_result_says_when_the_service_last_worked(self):
        port = self.db.listenTCP(22, Echoes())
        self.instruct(service("ssh", "tcp://db:22"))
        self.start()
        self.use("ssh")
        port.stopListening()
        self.net.advance(7200)
        self.assertEqual(self.check().results[0].last_worked, 7200)

    def test_check_runs_once_also_across_a_restart(self):
        agent = self.start()
        self.assertEqual(outcomes(self.check("tcp://db:5432")), [("", "connection", "", 0)])
        self.instruct(check=self.node.instructions.check)
        self.stop(agent)
        self.start()
        self.assertEqual(self.dialled, [("10.0.0.3", 5432)])
