"""The web page of a device with many flaws, in Chromium over HTTP/2."""

from __future__ import annotations

import contextlib
import re
import threading
from socketserver import BaseRequestHandler, ThreadingTCPServer

from OpenSSL import SSL

from tests.system.case import SystemTestCase
from tests.system.processes import DEADLINE
from tests.unit.net.tls import Authority, with_malformed_certificate
from tests.unit.testing.browser import visit

SOCKETS = 6
SCRIPTS = 24

LOGIN = b'<link rel="icon" href="data:,"><form method="post" action="/login"><input name="pin"><button>Log in</button>'
HOME = b'<link rel="icon" href="data:,"><script>loaded = []</script><h1>Status</h1>' + b"".join(
    b'<script async src="/%d.js"></script>' % number for number in range(SCRIPTS)
)


def respond(status: bytes, lines: bytes, body: bytes, chunked: bool = False) -> bytes:
    """Return a flawed response that ends with the connection, or whose chunks end with LF."""
    head = b"HTTP/1.1  %b\r\nHTTP/1.1 200 OK\r\ncharset=utf-8\r\nPragma: \x01\r\nServer: box\r\r\n%b" % (status, lines)
    if chunked:
        return head + b"Transfer-Encoding: chunked\r\n\r\n%x\n%b\n0\n\n" % (len(body), body)
    return head + b"\r\n" + body


class Device(ThreadingTCPServer):
    """Has six sockets, TLS 1.0 without close_notify, and a malformed certificate. It knows only the usual spelling of
    headers, and redirects to its own address.

    :ivar most: the largest number of connections at a time, including those that were dropped.
    """

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, cert: str, key: str) -> None:
        super().__init__(("127.0.0.1", 0), BaseRequestHandler)
        self.url = f"https://127.0.0.1:{self.server_address[1]}"
        self.most = 0
        self._open = 0
        self._lock = threading.Lock()
        self._full = threading.Event()
        self._context = SSL.Context(SSL.TLS_METHOD)
        self._context.set_cipher_list(b"ECDHE-ECDSA-AES128-SHA:@SECLEVEL=0")
        self._context.set_max_proto_version(SSL.TLS1_VERSION)
        with_malformed_certificate(self._context, cert)
        self._context.use_privatekey_file(key)

    def start(self) -> None:
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def finish_request(self, request, client_address) -> None:
        response = b""
        with self._lock:
            self._open += 1
            self.most = max(self.most, self._open)
            has_socket = self._open <= SOCKETS
            if self._open >= SOCKETS:
                self._full.set()
        secured = SSL.Connection(self._context, request)
        secured.set_accept_state()
        with contextlib.suppress(SSL.Error):
            if has_socket:
                response = self._answer(secured)
        with self._lock:
            self._open -= 1
        with contextlib.suppress(SSL.Error):
            secured.sendall(response)

    def _answer(self, secured: SSL.Connection) -> bytes:
        asked = b""
        while b"\r\n\r\n" not in asked or (asked.startswith(b"POST") and b"pin=" not in asked):
            asked += secured.recv(65536)
        path = asked.split()[1]
        if path == b"/login" and b"\r\nContent-Type: application/x-www-form-urlencoded\r\n" in asked:
            return respond(b"302Found", b"Set-Cookie: session=1\r\nLocation: %b/home\r\n" % self.url.encode(), b"")
        if b"\r\nCookie: session=1\r\n" not in asked:
            return respond(b"200OK", b"Content-Type: text/html\r\n", LOGIN)
        script = re.fullmatch(rb"/(\d+)\.js", path)
        if script is None:
            return respond(b"200OK", b"Content-Type: text/html\r\n", HOME, chunked=True)
        self._full.wait(DEADLINE)  # so that the requests overlap
        number = int(script[1])
        return respond(b"200 OK", b"Content-Type: text/javascript\r\n", b"loaded.push(%d)" % number, number % 2 == 0)


class DeviceTests(SystemTestCase):
    def test_visitor_logs_in_and_gets_all_scripts(self) -> None:
        authority, directory = Authority(), self.testbed.directory
        device = self.testbed.run(Device(*authority.write_files(directory, "device.lan")))
        cert, key = authority.write_files(directory, "device.example.com")
        node = self.testbed.node({"proxy.tls.cert": cert, "proxy.tls.key": key})
        settings = {"http_client.max_conns": SOCKETS, "tls_legacy": True, "tls_skip_verify": True, "rewrite_host": True}
        self.testbed.agent(node, "device", device.url, settings)
        url = f"https://device.example.com:{node.proxy}"
        page = visit(self, url).page
        page.fill("input", "1234")
        page.click("button")
        page.wait_for_url(f"{url}/home")
        self.assertEqual(sorted(page.evaluate("loaded")), list(range(SCRIPTS)))
        protocols = page.evaluate("performance.getEntriesByType('resource').map(each => each.nextHopProtocol)")
        self.assertEqual((protocols, device.most), (["h2"] * SCRIPTS, SOCKETS))
