from __future__ import annotations

from pathlib import Path

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.endpoints.endpoint_set import ListenerChanges
from pico.config.agent import AgentConfig
from pico.runtime.agent_reload import AgentReloader


class TargetTests(SynchronousTestCase):
    def test_reload_applies_targets_without_listeners_and_refuses_an_empty_file(self):
        file, used = Path(self.mktemp()), []

        def use(listeners, *, targets):
            used.append(targets)
            return ListenerChanges([], [], [])

        reloader = AgentReloader({"config.path": str(file)}, (), AgentConfig(targets=("a",)), use, MemoryReactorClock())
        file.write_text("targets: ['db:22,80']")
        self.assertEqual(reloader.reload().text, "configuration reloaded; no listener has changed; targets: db:22,80")
        file.write_text("")
        self.assertIn("nothing has changed", reloader.reload().text)
        self.assertEqual(used, [("db:22,80",)])

    def test_answer_names_a_target_that_matches_nothing(self):
        file = Path(self.mktemp())
        file.write_text("targets: [all]")

        def use(listeners, *, targets):
            return ListenerChanges([], [], [])

        reloader = AgentReloader({"config.path": str(file)}, (), AgentConfig(targets=("a",)), use, MemoryReactorClock())
        self.assertRegex(reloader.reload().text, "; warning: .*the target 'all' allows only a host with the name all")
