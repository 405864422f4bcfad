"""Opens the state directory of an early version. Its node had a domain, a certificate and an endpoint for TLS."""

from __future__ import annotations

import shutil
from pathlib import Path

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.base.state_files import Saver
from pico.config.server import ServerConfig
from pico.node.acme.account_files import AccountFiles
from pico.node.acme.store import CertificateStore
from pico.node.server.key_history import HISTORY
from pico.node.server.own_keys import with_own_keys
from pico.node.upstream.known_endpoints import KnownEndpoints
from tests.log_events import keep_log_events
from tests.released.samples import contents

SAVED = Path(__file__).parent / "state"


class StateDirectoryTests(SynchronousTestCase):
    def test_everything_that_an_early_version_has_saved_is_read_and_kept(self) -> None:
        events = keep_log_events(self)
        directory = Path(self.mktemp())
        shutil.copytree(SAVED, directory)
        config, is_new = with_own_keys(ServerConfig(domain="example.test", state_dir=str(directory)))
        (directory / HISTORY).unlink()  # This is the only file that a start adds.
        self.assertEqual(config.upstream.auth.own_keys, ((SAVED / "token.key").read_text(encoding="ascii").strip(),))
        store = CertificateStore(directory / "certificates", Saver(Clock()))
        self.assertEqual([each.name for each in store.load()], ["my-app.example.test"])
        self.assertEqual(list(store.load_orders().full_at), ["example.test"])
        account = AccountFiles(directory).load("https://127.0.0.1:14000/dir")
        self.assertEqual(account.issuers, ("pebble.letsencrypt.org",))
        known = KnownEndpoints(directory / "tls-endpoints.json", Clock())
        self.assertIn(EndpointKey(DEFAULT_TENANT, "my-tls"), known)
        self.assertEqual((is_new, contents(directory), events.events), (False, contents(SAVED), []))
