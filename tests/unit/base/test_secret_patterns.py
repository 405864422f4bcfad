"""The logs and the inspector agree about what is secret."""

import re

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.inspector.masking import mask_target
from pico.base.log.text import Redaction
from pico.base.secret_patterns import HIDDEN_IN_LOGS, MASK, SECRET_NAME

_REDACTION = Redaction(HIDDEN_IN_LOGS)


class AgreementTests(SynchronousTestCase):
    @settings(derandomize=True, deadline=None, max_examples=500)
    @given(st.from_regex(re.compile(SECRET_NAME.replace("$", r"\Z")), alphabet="abcdefghijklmnopqrstuvwxyz-_."))
    def test_logs_hide_every_name_that_the_inspector_masks(self, name):
        self.assertEqual(_REDACTION.header(name, b"value", 9), MASK)

    def test_both_hide_the_values_that_are_secret_under_any_name(self):
        for form, secret in (
            ("/verify/{}/done", "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhIn0.c2lnbmF0dXJl"),
            ("/?next={}", "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhIn0.c2lnbmF0dXJl"),
            ("https://photos--{}.example.com/", "k7m2q9xw4tn3hc5vd8"),
            ("https://photos--{}.example.com/", "k7m2q9xw4tn3hc5vd"),
            ("https://ann:{}@example.com/", "otter"),
        ):
            for mask in (_REDACTION.text, mask_target):
                masked = mask(form.format(secret))
                self.assertNotIn(secret[-5:], masked)
                self.assertTrue(masked.endswith(form.partition("{}")[2]), masked)
