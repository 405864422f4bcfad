"""Reads what an installed program of version 0.3.0 stores and exchanges. That program is never updated."""

from __future__ import annotations

import json

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.update.contract import LauncherBriefing, Pulse
from pico.agent.update.launcher import Versions
from pico.wire.check_in import UpdateReport
from pico.wire.releases import Manifest

_DOCUMENTS = {
    Versions: {"current": "0.3.2", "previous": "0.3.1", "floor": "0.3.1"},
    UpdateReport: {"version": "0.3.2", "attempt": "4f", "state": "failed", "problem": "no space left"},
    Manifest: {"version": "0.3.2", "files": {"pico-linux-arm64.tar.gz": {"size": 5, "sha256": "ab" * 32}}},
    LauncherBriefing: {
        "role": "trial",
        "directory": "/var/lib/pico/versions",
        "installed": "0.3.0",
        "previous": "0.3.1",
        "floor": "0.3.1",
        "running": ["0.3.2"],
        "ended": "0.3.3",
        "problem": "did not connect",
        "unconnected": True,
        "ports": [4040],
    },
    Pulse: {"status": "ok", "started": True, "online": True, "endpoints": ["db"], "ports": [4040], "trial": "0.3.3"},
}


class UpdateContractTests(SynchronousTestCase):
    def test_every_field_is_read_and_written_as_before_and_unknown_ones_are_ignored(self):
        for kind, document in _DOCUMENTS.items():
            value = msgspec.json.decode(json.dumps({**document, "later": 1}), type=kind)
            written = json.loads(msgspec.json.encode(value))
            self.assertEqual({key: written.get(key) for key in document}, document)
