from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.keys import AGENT, FORWARD, SERVER, detect_program


class DetectProgramTests(SynchronousTestCase):
    def test_program_with_most_keys_is_detected(self) -> None:
        for roots, program in [
            ([], SERVER),
            (["log", "grace_period"], SERVER),
            (["proxy", "log"], SERVER),
            (["listeners"], AGENT),
            (["endpoints"], AGENT),
            (["connect", "log"], AGENT),
            (["auth", "server"], AGENT),
            (["connect", "proxy", "admin"], SERVER),
            (["ports"], FORWARD),
            (["ports", "connect"], FORWARD),
            (["nonsense"], SERVER),
        ]:
            self.assertIs(detect_program(roots), program, roots)

    def test_first_source_that_can_tell_decides(self) -> None:
        for sources, program in [
            ((), SERVER),
            ((["listeners"], ["proxy", "upstream"]), AGENT),
            ((["log"], ["connect"]), AGENT),
            (([], ["proxy", "connect"], ["listeners"]), AGENT),
            ((["proxy"], ["listeners", "connect"]), SERVER),
        ]:
            self.assertIs(detect_program(*sources), program, sources)
