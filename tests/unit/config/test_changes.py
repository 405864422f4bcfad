from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.faults import InvalidConfig
from pico.config.listener import HeaderChanges, Headers, Redirect, RequestLimit
from pico.config.load import load

LISTENER = "listeners:\n  - endpoint_id: e\n    addr: 3000\n    "

EXAMPLE = """cors: [https://App.example.com, "http://[::1]:3000"]
    headers:
      request: {set: {X-Env: "a, B: c"}, remove: [Cookie]}
      response: {set: ["Cache-Control: no-store"]}
    redirects: [{path: /a/*, to: "https://b.example/*", permanent: true}]
    limits: {requests: 100/m, per: endpoint}
"""

WRONG = [
    ("cors: [https://app.example.com/x]", "is not an origin such as https://app.example.com"),
    ("cors: [app.example.com]", "is not an origin"),
    ("cors: [htps://app.example.com]", "is not an origin"),
    ("cors: [wss://app.example.com]", "is not an origin"),
    ("cors: ['null']", "is not an origin"),
    ("headers: {request: {set: {Host: a}}}", "Host cannot be changed; use host_header"),
    ("headers: {request: {set: {X-Pico-Client: a}}}", "X-Pico-Client cannot be changed"),
    ("headers: {request: {remove: [Content-Length]}}", "Content-Length cannot be changed"),
    ("headers: {response: {set: {A B: c}}}", "is not the name of a header"),
    ('headers: {response: {set: {A: "b\\r\\nc: d"}}}', "visible ASCII"),
    ("headers: {response: {set: [a]}}", "write NAME: VALUE"),
    ("headers: {set: {A: b}}", "unknown key"),
    ("redirects: [{path: /a}]", "missing to"),
    ("redirects: [{path: /a, to: //evil.example}]", "is not a path such as /new, or a URL"),
    ("redirects: [{path: /a, to: 'javascript:1'}]", "is not a path"),
    ("redirects: [{path: /a/*, to: /a/b/*}]", "leads to itself"),
    ("limits: {requests: 100}", "is not a rate such as 10/s"),
    ("limits: {requests: 0/s}", "is not a rate"),
    ("limits: {requests: 1/s, per: adress}", "did you mean address?"),
]


class ChangesTests(SynchronousTestCase):
    def test_apps_and_browser_extensions_can_be_cors_origins(self) -> None:
        origins = ("capacitor://localhost", "app://obsidian.md", "chrome-extension://abcdefghijklmnop")
        (listener,) = load(AgentConfig, yaml_text=f"{LISTENER}cors: [{', '.join(origins)}]").config.listeners
        self.assertEqual(listener.cors, origins)

    def test_changes_are_read(self) -> None:
        (listener,) = load(AgentConfig, yaml_text=LISTENER + EXAMPLE).config.listeners
        self.assertEqual(listener.cors, ("https://app.example.com", "http://[::1]:3000"))
        self.assertEqual(
            listener.headers,
            Headers(
                request=HeaderChanges(set=("X-Env: a, B: c",), remove=("Cookie",)),
                response=HeaderChanges(set=("Cache-Control: no-store",)),
            ),
        )
        self.assertEqual(listener.redirects, (Redirect(path="/a/*", to="https://b.example/*", permanent=True),))
        self.assertEqual(listener.limits, RequestLimit(requests="100/m", per="endpoint"))

    def test_mistakes_are_explained(self) -> None:
        for text, problem in WRONG:
            error = self.assertRaises(InvalidConfig, load, AgentConfig, yaml_text=LISTENER + text)
            self.assertIn(problem, str(error), text)
