"""Tests for :mod:`pico.node.tokens.audit`."""

from __future__ import annotations

import json

from twisted.trial.unittest import SynchronousTestCase

from pico.base.log.observer import JSONForm
from pico.base.names import TenantId
from pico.node.interfaces import Identity
from pico.node.tokens.audit import log_command, log_connection, log_refusal, log_reload
from tests.log_events import keep_log_events

ANONYMOUS = Identity(TenantId(""))
ALICE = Identity(TenantId("acme"), authorization=b"Bearer s3cr3t", subject="alice", id="7f")


class AuditTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.events = keep_log_events(self)

    def last(self) -> dict[str, object]:
        """The last event as a JSON object, without its time."""
        line = JSONForm().line(self.events.events[-1], "info", "audit")
        self.assertNotIn("s3cr3t", line)
        fields: dict[str, object] = json.loads(line)
        del fields["time"], fields["level"], fields["subsystem"]
        return fields

    def test_connection_names_the_token(self) -> None:
        log_connection("e", "10.0.0.7:4000", ALICE)
        expected = {
            "message": "tunnel connected: e from 10.0.0.7:4000 (tenant acme, subject alice, token 7f)",
            "event": "connected",
            "port": "upstream",
            "client": "10.0.0.7",
            "tunnel": "10.0.0.7:4000",
            "endpoint": "e",
            "tenant": "acme",
            "subject": "alice",
            "token_id": "7f",
        }
        self.assertEqual(self.last(), expected)

    def test_connection_without_a_token_has_fewer_fields(self) -> None:
        log_connection("e", "[::1]:4000", ANONYMOUS)
        message = "tunnel connected: e from [::1]:4000"
        expected = {"event": "connected", "port": "upstream", "client": "::1", "tunnel": "[::1]:4000", "endpoint": "e"}
        self.assertEqual(self.last(), {"message": message, **expected})

    def test_refusal_has_a_reason(self) -> None:
        log_refusal("proxy", "::1", "expired token", "exp was 5s ago", endpoint="e")
        expected = {
            "message": "proxy: ::1 refused: expired token: exp was 5s ago",
            "event": "refused",
            "port": "proxy",
            "client": "::1",
            "reason": "expired token",
            "detail": "exp was 5s ago",
            "endpoint": "e",
        }
        self.assertEqual(self.last(), expected)

    def test_refusal_names_a_known_sender(self) -> None:
        log_refusal("proxy", "::1", "not permitted", endpoint="e", sender=ALICE)
        found = self.last()
        said = "proxy: ::1 refused: not permitted (endpoint e, tenant acme, subject alice, token 7f)"
        self.assertEqual(found["message"], said)
        self.assertEqual((found["tenant"], found["subject"], found["token_id"]), ("acme", "alice", "7f"))

    def test_command_names_its_sender_and_node(self) -> None:
        log_command("POST /drain", "::1", ALICE, "n2")
        expected = {
            "message": "POST /drain for node n2 requested by ::1 (tenant acme, subject alice, token 7f)",
            "event": "command",
            "port": "admin",
            "command": "POST /drain",
            "client": "::1",
            "node": "n2",
            "tenant": "acme",
            "subject": "alice",
            "token_id": "7f",
        }
        self.assertEqual(self.last(), expected)

    def test_reload_names_the_changed_settings(self) -> None:
        for settings, fields in (
            ([], {"message": "configuration reloaded; no setting has changed"}),
            (["a.b", "c"], {"message": "configuration reloaded; changed: a.b, c", "settings": "a.b, c"}),
        ):
            log_reload(settings)
            self.assertEqual(self.last(), {"event": "reloaded", **fields})
