"""When the settings of an agent use the identity from ``pico join``."""

from __future__ import annotations

import errno
import sys
from pathlib import Path

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.dialing.identity import Identity
from pico.dialing.settings import PRIVATE_PATHS, SYSTEM_IDENTITY, identity_of_another_user, identity_path
from pico.errors import ConfigError
from pico.runtime.sources import gather
from pico.wire.fleet import InvitationText
from tests.unit.base.faulty_disk import FaultyDisk

FLEET, FORMER, OTHER = "https://fleet.example.com", "https://former.example.com", "https://other.example.com"

IDENTITY = Identity(id="i", name="n", key=bytes(32), database="d", url=FLEET, other_urls=(FORMER,), ca=(b"ca",))
INVITATION = InvitationText("https://invited.example.com", "d", "secret").format()


class IdentityTests(SynchronousTestCase):
    def setUp(self):
        self.home = Path(self.mktemp()).absolute()
        (self.home / "pico").mkdir(parents=True)
        self.file = self.home / "identity.json"
        self.file.write_bytes(msgspec.json.encode(IDENTITY))
        self.environment = {"XDG_CONFIG_HOME": str(self.home), "STATE_DIRECTORY": str(self.home)}

    def log_in(self):
        text = f"connect: {{url: '{OTHER}', token: saved, proxy_url: 'http://proxy:1', tls: {{root_cas: other.pem}}}}"
        (self.home / "pico" / "profiles.yaml").write_text(text)

    def connect(self, **flags):
        flags = {name if name == "profile" else f"connect.{name}": value for name, value in flags.items()}
        return gather(flags, self.environment).load(AgentConfig).config.connect

    def test_agent_says_when_the_variable_for_the_admin_port_keeps_it_from_its_fleet(self):
        loaded = gather({}, {**self.environment, "PICO_SERVER__URL": "localhost:8002"}).load(AgentConfig)
        [warning] = loaded.warnings
        self.assertIn("is not used, because PICO_SERVER__URL", warning)

    def test_user_without_an_identity_is_told_about_the_identity_of_root(self):
        [warning] = identity_of_another_user("/home/u/identity.json", {}, str(self.file))
        self.assertIn(f"to use {self.file}, run this command with sudo", warning)
        self.file.unlink()
        self.assertEqual(identity_of_another_user("/home/u/identity.json", {}, str(self.file)), [])
        self.assertEqual(identity_of_another_user(str(self.file), {"SUDO_USER": "no such user"}, str(self.file)), [])

    def test_identity_yields_to_explicit_settings_but_not_to_the_saved_login(self):
        self.log_in()
        for flags, urls, token, is_used in (
            ({}, (FLEET,), "", True),
            ({"profile": "default"}, (OTHER,), "saved", False),
            ({"token": "given"}, (OTHER,), "given", False),
            ({"url": OTHER}, (OTHER,), "saved", False),
            ({"url": "https://third.example.com"}, ("https://third.example.com",), "", False),
            ({"url": "fleet.example.com"}, ("fleet.example.com",), "", True),
            ({"url": f"{FORMER},https://b.example.com"}, (FORMER, "https://b.example.com"), "", True),
            ({"url": OTHER, "identity": str(self.file)}, (OTHER,), "", True),
            ({"invitation": INVITATION}, (FLEET,), "", True),
        ):
            connect = self.connect(**flags)
            self.assertEqual((connect.url, connect.token, bool(connect.identity)), (urls, token, is_used), flags)
            self.assertEqual(connect.tls.authorities, (b"ca",) if is_used else (), flags)
            self.assertEqual(connect.follows_fleet, is_used and "url" not in flags, flags)

    def test_proxy_of_the_saved_login_still_applies_but_its_ca_does_not(self):
        self.log_in()
        connect = self.connect()
        self.assertEqual((connect.proxy_url, connect.tls.root_cas), ("http://proxy:1", ""))

    def test_join_that_has_not_succeeded_changes_nothing(self):
        self.log_in()
        self.file.write_bytes(msgspec.json.encode(Identity(next_key=bytes(32), next_invitation="x")))
        self.assertEqual((self.connect().token, self.connect().identity), ("saved", ""))
        self.assertEqual(self.connect(invitation=INVITATION).url, ("https://invited.example.com",))

    def test_contradictions_and_unusable_files_are_errors(self):
        for flags, text in (
            ({"invitation": INVITATION, "token": "t"}, "conflicts with the token that --connect.token sets"),
            ({"invitation": INVITATION[:-3]}, "the invitation is incomplete"),
            ({"identity": str(self.home / "missing")}, "there is no identity in"),
        ):
            error = str(self.assertRaises(ConfigError, self.connect, **flags))
            self.assertIn(text, error)
            self.assertNotIn(INVITATION[:20], error)
        for content in (b"", b'{"id": "i"}'):
            self.file.write_bytes(content)
            self.assertIn("is damaged", str(self.assertRaises(ConfigError, self.connect)))
            self.assertEqual(self.connect(token="t").token, "t")

    def test_service_works_with_its_own_copy_of_an_identity_that_systemd_passes(self):
        credential = self.home / "credentials" / "identity"
        credential.parent.mkdir()
        self.file.rename(credential)
        self.environment["CREDENTIALS_DIRECTORY"] = str(credential.parent)
        copy = Path(self.connect().identity)
        self.assertEqual(copy.parent, self.home)
        copy.write_bytes(msgspec.json.encode(msgspec.structs.replace(IDENTITY, url=OTHER)))
        with FaultyDisk(self, copy).failing(errno.EIO, 0, 1):
            self.assertEqual(self.connect().url, (OTHER,))
        with FaultyDisk(self, copy).failing(errno.EACCES, 0):
            self.assertEqual(self.connect().identity, str(credential))
        self.assertEqual(self.connect().url, (OTHER,))
        credential.write_bytes(msgspec.json.encode(msgspec.structs.replace(IDENTITY, key=b"k" * 32)))
        self.assertEqual(self.connect().url, (FLEET,))
        credential.write_bytes(b"\n")
        self.assertEqual(self.connect().identity, "")

    def test_identity_is_hidden_in_served_folders_and_root_keeps_it_away_from_the_node(self):
        self.connect(token="t")
        self.assertIn(str(self.file), PRIVATE_PATHS)
        self.assertEqual(identity_path({"HOME": "/root"}) == SYSTEM_IDENTITY, sys.platform == "linux")
