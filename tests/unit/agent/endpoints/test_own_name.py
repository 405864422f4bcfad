"""The endpoints of an agent that its fleet has named."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.endpoints.own_name import with_own_name
from pico.config.listener import ListenerConfig
from pico.dialing.identity import Identity


class OwnNameTests(SynchronousTestCase):
    def test_name_replaces_the_placeholder_and_a_generated_name_that_is_not_permitted(self):
        for name, permitted, written, unnamed, expected in (
            ("box", ["box-api"], "{name}-api", False, "box-api"),
            ("box", ["box"], "web", False, "web"),
            ("box", ["box"], "quiet-otter", True, "box"),
            ("box", ["*"], "quiet-otter", True, "quiet-otter"),
            ("box", ["api"], "quiet-otter", True, "quiet-otter"),
            ("", [], "{name}", False, "{name}"),
            ("../x", ["*"], "{name}", False, "{name}"),
        ):
            identity = Identity(name=name, endpoints=tuple(permitted))
            [found] = with_own_name([ListenerConfig(endpoint_id=written, addr="4000")], identity, unnamed=unnamed)
            self.assertEqual(found.endpoint_id, expected)
