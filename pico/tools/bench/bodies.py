"""Large bodies: a client that transfers them, and a service that receives uploads.

Both use blocking sockets and one buffer per connection, so that they need little CPU. nginx cannot be the service,
because it would respond before it has received a body, or store the body. Where requests pass as TCP, the service also
sends the downloads.
"""

from __future__ import annotations

import re
import socket
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Thread

MEBIBYTE = 1024 * 1024

_DOWNLOAD = b"GET /body?%d HTTP/1.1\r\nHost: bench\r\nx-pico-endpoint: bench\r\n\r\n"
_UPLOAD = b"POST /sink HTTP/1.1\r\nHost: bench\r\nx-pico-endpoint: sink\r\nContent-Length: %d\r\n\r\n"


def make_context() -> ssl.SSLContext:
    """Make a client's context that accepts any certificate, because checking it would cost the client time.

    It offers one key exchange, so that all servers use the same, whatever the OpenSSL of each of them prefers.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        context.set_ecdh_curve("X25519")
    except ssl.SSLError:  # Some versions of Python know only older groups.
        context.set_ecdh_curve("prime256v1")
    return context


def transfer(
    port: int,
    size: int,
    *,
    up: bool,
    at_once: int = 1,
    count: int = 1,
    tls: bool = False,
    host: str | None = None,
    address: str = "127.0.0.1",
) -> float:
    """Transfer bodies over several connections.

    :param size: size of each body, in MiB.
    :param count: number of bodies per connection.
    :param tls: whether the port uses TLS.
    :param host: the server name to send in TLS.
    :return: the total rate in GB/s.
    """
    began = time.perf_counter()
    with ThreadPoolExecutor(at_once) as pool:
        for done in [pool.submit(_transfer, (address, port), size, up, count, tls, host) for _ in range(at_once)]:
            done.result()
    return at_once * count * size * MEBIBYTE / 1e9 / (time.perf_counter() - began)


def _transfer(address: tuple[str, int], size: int, up: bool, count: int, tls: bool, host: str | None) -> None:
    request = _UPLOAD % (size * MEBIBYTE) if up else _DOWNLOAD % size
    buffer = memoryview(bytearray(MEBIBYTE))
    connection = socket.create_connection(address, timeout=60)
    if tls:
        connection = make_context().wrap_socket(connection, server_hostname=host)
    with connection:
        for _ in range(count):
            connection.sendall(request)
            for _ in range(size if up else 0):
                connection.sendall(buffer)
            head = _receive(connection, buffer)
            if not head.startswith(b"HTTP/1.1 200 "):
                raise ConnectionError(f"unexpected response: {head!r}")


def _receive(connection: socket.socket, buffer: memoryview) -> bytes:
    """Read a message and discard its body.

    :return: its head; empty if the connection was closed instead.
    """
    received = b""
    while b"\r\n\r\n" not in received:
        data = connection.recv(65_536)
        if not data:
            return b""
        received += data
    head, _, body = received.partition(b"\r\n\r\n")
    length = re.search(rb"(?i)\ncontent-length: *(\d+)", head)
    left = int(length[1]) - len(body) if length else 0
    while left:
        size = connection.recv_into(buffer)
        if not size:
            raise ConnectionError(f"{left} bytes of a body are missing")
        left -= size
    return head


def _serve(connection: socket.socket, context: ssl.SSLContext | None) -> None:
    if context is not None:
        connection = context.wrap_socket(connection, server_side=True)
    buffer = memoryview(bytearray(MEBIBYTE))
    while head := _receive(connection, buffer):
        download = re.match(rb"GET /body\?(\d+) ", head)
        size = int(download[1]) if download else 0
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (size * MEBIBYTE))
        for _ in range(size):
            connection.sendall(buffer)


def main(port: str, *certificate: str) -> None:
    """Serve on a port, with TLS if there are files with a certificate and its key."""
    context = None
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*certificate)
    listening = socket.create_server(("127.0.0.1", int(port)))
    while True:
        Thread(target=_serve, args=(listening.accept()[0], context), daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
