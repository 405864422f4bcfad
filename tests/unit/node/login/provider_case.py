"""The base class for tests of a node's client for identity providers."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import PicoError
from pico.net.web_client import WebClient
from pico.node.login.flow import LoginState, PendingLogin
from pico.testing import MemoryNetwork
from tests.unit.node.login.memory_provider import Provider
from tests.unit.node.tokens.signed_tokens import NOW

CALLBACK = "https://example.com/_pico/callback"
LOGIN = PendingLogin("v" * 43, LoginState("", "shop", "https://shop.example.com/", "b", NOW, ("shop",)))


class ProviderTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.provider = Provider(self.network)
        self.client = WebClient(self.network.host("node"), connect_timeout=3, max_body=100_000, environment={})

    def result(self, coroutine: object) -> object:
        found = Deferred.fromCoroutine(coroutine)
        self.network.pump()
        return self.successResultOf(found)

    def failure(self, coroutine: object) -> str:
        found = Deferred.fromCoroutine(coroutine)
        self.network.pump()
        return str(self.failureResultOf(found, PicoError).value)
