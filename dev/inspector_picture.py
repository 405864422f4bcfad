"""Takes the picture of the inspector for the README and the manual: ``python -m dev.inspector_picture``.

It starts a node, an agent and a shop, sends some requests, and opens the page in a browser.
"""

from __future__ import annotations

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.system.case import Testbed, pico
from tests.system.http_client import request_bytes
from tests.system.processes import PICO, ROOT
from tests.unit.testing.browser import Visitor

PICTURE = ROOT / "docs" / "_static" / "inspector.png"

CART = {"cart": "c_8812", "lines": [{"sku": "lamp-large", "price": 39.0}], "total": 39.0, "currency": "eur"}
ERROR = {"error": "KeyError: 'customer'", "trace": ["shop/hooks.py:31 in payments", "shop/billing.py:142 in remind"]}

#: Answers of the shop by path: status, type and body.
ANSWERS = {
    "/": (200, "text/html", "<h1>Shop</h1>"),
    "/cart": (200, "application/json", json.dumps(CART)),
    "/static/app.css": (304, "text/css", ""),
    "/api/orders": (200, "application/json", json.dumps([CART] * 20)),
    "/login": (302, "text/plain", ""),
    "/hooks/payments": (500, "application/json", json.dumps(ERROR)),
    "/images/lamp-large.jpg": (200, "image/jpeg", "x" * 180_000),
}

PAYMENT = {
    "type": "invoice.payment_failed",
    "id": "evt_7Qm2VxK4",
    "created": "2026-12-24T14:02:09Z",
    "data": {
        "invoice": "inv_10482",
        "amount": 4900,
        "currency": "eur",
        "next_attempt": None,
        "lines": [{"sku": "lamp-large", "price": 3900}, {"sku": "bulb-e27", "price": 1000}],
    },
}

REQUESTS = (
    "/ /static/app.css /images/lamp-large.jpg /favicon.ico /cart /api/orders /login /cart /api/orders?page=2 /cart"
)


class Shop(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, kind, body = ANSWERS.get(self.path.partition("?")[0], (404, "text/plain", "not found"))
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *arguments: object) -> None:
        pass


def take(testbed: Testbed, path: Path) -> None:
    shop = ThreadingHTTPServer(("127.0.0.1", 3000), Shop)
    threading.Thread(target=shop.serve_forever, daemon=True).start()
    node = testbed.node({"proxy.public-url": "https://*.example.com", "cluster.node_id": "node-1"})
    environment = {"XDG_STATE_HOME": str(testbed.directory)}
    command = [*PICO, "agent", "http", "shop", "3000", f"--connect.url=http://127.0.0.1:{node.upstream}"]
    testbed.start("agent", [*command, "--inspect.bind-addr=4040"], environment=environment)
    node.wait_for_tunnels("shop")
    signature = "v1,K5oZfzN95Z9UVu1EsfQmfVNQhnkZ2pj9o9NDN/H/pI4="
    headers = [
        ("User-Agent", "payments-webhooks/2.4"),
        ("Content-Type", "application/json"),
        ("Webhook-Id", "msg_2bXq9Lr"),
        ("Webhook-Signature", signature),
    ]
    with node.client() as client:
        for target in REQUESTS.split():
            client.send(request_bytes("GET", target, endpoint=None, host="shop.example.com"))
            client.response()
        hook = json.dumps(PAYMENT).encode()
        client.send(
            request_bytes("POST", "/hooks/payments", endpoint=None, host="shop.example.com", headers=headers, body=hook)
        )
        client.response()
        client.send(request_bytes("GET", "/cart", endpoint=None, host="shop.example.com"))
        client.response()
    link = pico("requests", "--link", environment=environment).stdout.strip()
    visitor = Visitor([link], size=(1200, 700), dark=False, scripts=True)
    visitor.page.goto(f"{link}#{len(REQUESTS.split()) + 1}")
    visitor.page.wait_for_selector("text=KeyError")
    visitor.page.screenshot(path=path)
    assert visitor.problems == [], visitor.problems


if __name__ == "__main__":
    testbed = Testbed()
    try:
        take(testbed, PICTURE)
    finally:
        testbed.close()
    print(f"wrote {os.path.relpath(PICTURE)}")
