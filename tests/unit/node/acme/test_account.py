"""Retiring an account's key at CAs that behave differently from Pebble, which ``test_retired_keys`` uses."""

from __future__ import annotations

import json
from pathlib import Path

from jwt.algorithms import ECAlgorithm
from jwt.utils import base64url_decode
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.server import Site

from pico.config.server import ACME
from pico.errors import PicoError
from pico.net.listening import listen_tcp
from pico.node.acme.account_files import AccountFiles, RetiredKeys, load_key
from pico.node.acme.authority import make_authorities
from pico.node.acme.messages import Fault, OrderFailed
from pico.testing import MemoryNetwork
from tests.unit.node.acme.memory_authority import MemoryAuthority

DIRECTORY = "http://ca/directory"


class AuthorityWithAccounts(MemoryAuthority):
    """:ivar accounts: the URL of each public key's account."""

    def __init__(self):
        super().__init__("ca")
        self.meta = {"caaIdentities": ["ca.example"]}
        self.accounts = {}

    def render(self, request):
        body = super().render(request)
        if request.path == b"/directory":
            return json.dumps({**json.loads(body), "keyChange": "http://ca/key-change"}).encode()
        if request.path != b"/new-account" or request.code != 200:
            return body
        request.content.seek(0)
        key = json.loads(base64url_decode(json.load(request.content)["protected"]))["jwk"]["x"]
        if key not in self.accounts and "onlyReturnExisting" in self.requests[-1][1]:
            request.setResponseCode(400)
            return b'{"type": "urn:ietf:params:acme:error:accountDoesNotExist"}'
        request.setHeader("Location", self.accounts.setdefault(key, f"http://ca/account/{len(self.accounts) + 1}"))
        return body


class RetiredAccountTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork()
        self.ca = AuthorityWithAccounts()
        listen_tcp(self.network.host("ca"), "", 80, Site(self.ca, reactor=self.network.host("ca")), setting="")
        secrets = [b"old"]
        self.files = AccountFiles(Path(self.mktemp()), lambda: secrets)
        host = self.network.host("node")
        config = ACME(directory=(DIRECTORY,), email="a@example.com", eab_key_id="id", eab_key="a2V5" * 12)
        self.authorities = make_authorities(host, host, config, self.files)
        self.successResultOf(self.begin(self.authorities.persistent_records("example.com")))
        self.files.save("http://former/directory", self.files.load(DIRECTORY))
        secrets.insert(0, b"new")
        self.assertEqual([path.name for path in self.files.retire([DIRECTORY])], ["former_directory.json"])
        secrets.pop()

    def begin(self, work):
        result = Deferred.fromCoroutine(work)
        self.network.pump()
        return result

    def test_account_is_replaced_only_if_the_change_keeps_failing_without_a_time_to_wait(self):
        for headers in [{"retry_after": "5"}] * 3 + [{}] * 2:
            self.ca.refuse("key-change", "serverInternal", status=500, **headers)
            self.failureResultOf(self.begin(self.authorities.end_retired_keys()), PicoError)
            self.assertEqual(self.files.load_retired(DIRECTORY).keys, (self.files.load(DIRECTORY).key,))
        self.ca.refuse("key-change", "serverInternal", status=500)
        self.successResultOf(self.begin(self.authorities.end_retired_keys()))
        changes = [
            path for path, payload in self.ca.requests if {"status", "termsOfServiceAgreed"} & {*(payload or ())}
        ]
        self.assertEqual(changes, ["new-account", "new-account", "account/1"])
        self.assertEqual(self.files.load(DIRECTORY).url, "http://ca/account/2")
        self.assertEqual(self.files.load_retired(DIRECTORY), RetiredKeys())

    def test_account_stays_if_another_node_changes_its_key_at_the_same_time(self):
        new = load_key(self.files.next_key(DIRECTORY)).public_key()
        self.ca.accounts[ECAlgorithm.to_jwk(new, as_dict=True)["x"]] = "http://ca/account/1"
        self.successResultOf(self.begin(self.authorities.end_retired_keys()))
        self.assertEqual(self.ca.count("account/1") + self.ca.count("key-change"), 0)
        self.assertEqual(self.files.load(DIRECTORY).key, self.files.next_key(DIRECTORY))

    def test_authority_without_revocations_is_named(self):
        failure = self.failureResultOf(self.begin(self.authorities.revoke(None)), PicoError)
        self.assertEqual(str(failure.value), "ca: it offers no revocation")

    def test_lookup_has_the_contact_and_on_request_the_binding(self):
        self.ca.refuse("new-account", "externalAccountRequired")
        self.assertFalse(self.successResultOf(self.begin(self.authorities.has_lost_key())))
        self.assertEqual(set(self.ca.requests[-1][1]), {"onlyReturnExisting", "contact", "externalAccountBinding"})

    def test_refused_lookup_does_not_count_as_the_end_of_the_account(self):
        self.ca.refuse("new-account", "rateLimited", status=429)
        self.failureResultOf(self.begin(self.authorities.end_retired_keys()), PicoError)
        self.assertTrue(self.files.load_retired(DIRECTORY).keys)

    def test_account_that_was_deactivated_is_replaced_at_once_and_is_not_lost(self):
        self.ca.responses["new-account"].append((200, {}, b'{"status": "deactivated"}'))
        self.ca.refuse("account/1", "unauthorized", "account is not active")
        self.successResultOf(self.begin(self.authorities.end_retired_keys()))
        self.assertEqual(self.ca.count("key-change"), 0)
        self.assertEqual(self.files.load(DIRECTORY).url, "http://ca/account/2")
        self.assertEqual(self.files.load_retired(DIRECTORY), RetiredKeys())

    def test_wrong_signature_of_the_right_key_is_the_fault_of_the_authority(self):
        self.ca.refuse("new-order", "malformed", "JWS verification error")
        failure = self.failureResultOf(self.begin(self.authorities.order(["a.example"], None)), OrderFailed)
        self.assertEqual(failure.value.fault, Fault.AUTHORITY)
