"""A server that is lost, and rebuilt from a backup."""

from __future__ import annotations

import shutil

from pico.maintenance.restore import mark_as_rebuilt
from pico.node.fleet.database.backup import copy_database
from tests.unit.node.fleet.memory_fleet import FleetTestCase, json_of
from tests.unit.node.tokens.signed_tokens import NOW


class RebuildTestCase(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet()
        self.early, self.early_token = self.fleet.member("early")
        self.save()

    def save(self):
        self.fleet.advance(6)
        self.saved_at = NOW + self.fleet.clock.seconds()
        shutil.copytree(self.fleet.directory / "a", self.fleet.directory / "saved", dirs_exist_ok=True)
        self.backup = self.fleet.back_up(f"backup-{self.saved_at}")

    def rebuild(self):
        """Lose the server with everything that it remembers, and restore the backup as ``pico restore`` does."""
        self.fleet.machines["a"].crash()
        shutil.rmtree(self.fleet.directory / "a")
        shutil.copytree(self.fleet.directory / "saved", self.fleet.directory / "a")

        def finish(transaction):
            transaction.now = NOW + self.fleet.clock.seconds()
            transaction.execute("DELETE FROM restores")  # The overwritten database is lost too.
            mark_as_rebuilt(self.saved_at, transaction)

        copy_database(self.backup, self.fleet.database, replace=True, finish=finish)
        self.fleet.machines["a"].start()
        self.fleet.advance(6)

    def present(self, token):
        status = self.fleet.tunnel(token).status
        self.fleet.advance(2)
        return status

    def unknown(self, **how):
        listed = json_of(self.fleet.api("GET", "/fleet/unknown", **how))["agents"]
        return {each["name"]: each["state"] for each in listed}

    def adopt(self, name, tenant="", **how):
        return self.fleet.api("POST", f"/fleet/unknown/{name}/adopt?tenant={tenant}", **how)

    def accept(self):
        response = self.fleet.api("POST", "/fleet/database/accept")
        self.assertEqual(response.status, 200, response.body)
        return json_of(response)
