"""Releases on an HTTPS server that has the habits and the failures of real servers."""

from __future__ import annotations

import gzip
import random
import re
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico import __version__
from pico.errors import RequestError
from pico.node.fleet.releases.store import CHUNK_BYTES, ReleaseStore
from pico.testing import MemoryNetwork
from tests.unit.net.tls import Authority
from tests.unit.node.fleet.download_responses import chunked, ranged, response
from tests.unit.node.fleet.releases import ARCHIVE, publish

CONTENT = random.Random(0).randbytes(2 * CHUNK_BYTES + 5)


def cut_without_length(*request):
    return re.sub(rb"Content-Length: \d+", b"Connection: close", ranged(*request), count=1)[:-3]


class Origin(ServerFactory):
    """Serves a folder, and closes each connection after one response.

    :ivar respond: takes a file's content and the requested range, and returns the response; ``None`` for silence.
    :ivar failures: take the place of ``respond`` for the next requests for the archive's second chunk.
    """

    noisy = False

    def __init__(self, folder):
        self.folder, self.respond, self.failures, self.missing, self.requests = folder, ranged, [], 404, []

    def buildProtocol(self, address):
        def received(request):
            self.requests.append(request.decode().lower())
            path = self.folder / request.split()[1].decode().rpartition("/")[2]
            first, last = map(int, re.search(rb"bytes=(\d+)-(\d+)", request).groups())
            respond = self.failures.pop() if self.failures and first == CHUNK_BYTES else self.respond
            if data := respond(path.read_bytes(), first, last) if path.exists() else response(self.missing):
                protocol.transport.write(data)
                protocol.transport.loseConnection()

        protocol = Protocol()
        protocol.dataReceived = received
        return protocol


class WebServerTests(SynchronousTestCase):
    def setUp(self):
        self.network, authority = MemoryNetwork(), Authority()
        self.folder = publish(Path(self.mktemp()).absolute(), "1.0.0", {ARCHIVE: CONTENT, "install.sh": b"script"})
        self.origin, self.mirror = Origin(self.folder), Origin(self.folder)
        for name, origin in (("origin", self.origin), ("mirror", self.mirror)):
            host = self.network.host(name)
            host.listenTCP(443, authority.secured(origin, name, host))
        host = self.network.host("node")
        self.store = ReleaseStore("https://origin/releases", "", host, host, authority.trust)

    def verify(self, seconds=120):
        verifying = Deferred.fromCoroutine(self.store.verify("1.0.0"))
        self.network.advance(seconds)
        return verifying

    def assert_fails(self, status, text, seconds=120):
        error = self.failureResultOf(self.verify(seconds), RequestError).value
        self.assertEqual(error.code, status, error.detail)
        self.assertIn(text, error.detail)

    def test_requests_name_pico_refuse_compression_and_revalidate_the_start_of_a_file(self):
        self.successResultOf(self.verify())
        for request in self.origin.requests:
            self.assertIn(f"user-agent: pico/{__version__}\r\n", request)
            self.assertEqual(re.findall(r"accept-encoding: (.*)\r", request), ["identity"])
            self.assertEqual("cache-control: no-cache" in request, "bytes=0-" in request)

    def test_every_correct_form_of_response_is_understood(self):
        def compressed(content, first, last):
            if content == CONTENT:  # The archive is sent as it is, but with this label.
                return ranged(content, first, last, "Content-Encoding: gzip")
            return response(200, gzip.compress(content), "Content-Encoding: gzip")

        for name, respond in {
            "chunked": chunked,
            "compressed": compressed,
            "redirected": lambda *_: response(
                302, b"", f"Location: https://mirror{self.origin.requests[-1].split()[1]}"
            ),
            "shorter ranges": lambda content, first, last: ranged(content, first, min(last, first + 300_000)),
            "no ranges of small files": lambda data, *part: (
                ranged(data, *part) if data == CONTENT else response(200, data)
            ),
        }.items():
            self.origin.respond = respond
            self.assertEqual(self.successResultOf(self.verify()).manifest.version, "1.0.0", name)

    def test_failed_request_is_repeated(self):
        for name, failures in {
            "statuses": [lambda *_, status=status: response(status) for status in (429, 500, 502, 503)],
            "cut": [lambda *request: ranged(*request)[:-3], cut_without_length],
            "silence": [lambda *_: None],
            "other range": [lambda content, first, last: ranged(content, 0, last - first)],
            "range ignored": [lambda content, *_: response(200, content)],
        }.items():
            self.origin.failures = failures
            self.successResultOf(self.verify())
            self.assertEqual(failures, [], name)

    def test_lasting_failure_is_reported_in_time_for_a_waiting_command(self):
        self.origin.respond = lambda *_: response(503)
        reading = Deferred.fromCoroutine(self.store.release("1.0.0"))
        self.network.advance(5)
        self.assertEqual((self.failureResultOf(reading).value.code, len(self.origin.requests)), (503, 4))
        self.assert_fails(503, "cannot read 1.0.0/release.json in fleet.releases: the server has responded with", 10)

    def test_server_that_cannot_send_a_range_of_the_file_is_named_as_the_cause(self):
        self.origin.respond = lambda content, *_: response(200, content)
        self.assert_fails(503, "the server must support range requests")
        self.origin.respond = lambda content, *_: ranged(gzip.compress(content), 0, 50, "Content-Encoding: gzip")
        self.assert_fails(503, "turn its compression off")

    def test_missing_file_is_reported_at_once_whichever_status_the_server_uses(self):
        (self.folder / "release.json.sig").unlink()
        for self.origin.missing in (403, 404, 410):
            self.assert_fails(409, "sign it with", seconds=0.1)
        (self.folder / "release.json").unlink()
        self.origin.missing = 403
        self.assert_fails(404, "1.0.0/release.json is missing in fleet.releases, or its server denies access", 0.1)

    def test_short_file_is_a_damaged_release(self):
        self.origin.respond = lambda data, first, last: (
            ranged(data, first, last) if first < len(data) else response(416)
        )
        (self.folder / ARCHIVE).write_bytes(CONTENT[:-1])
        self.assert_fails(409, "is shorter than release.json says")
