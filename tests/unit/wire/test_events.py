from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.events import COMPILED
from pico.wire.http1.events import Data, EndOfMessage


class ValueTests(SynchronousTestCase):
    def test_values_are_equal_if_class_and_attributes_are(self) -> None:
        self.assertEqual(Data(b"a"), Data(b"a"))
        self.assertNotEqual(Data(b"a"), Data(b"b"))
        self.assertNotEqual(Data(b"a"), EndOfMessage([]))

    def test_repr_shows_the_attributes(self) -> None:
        self.assertEqual(repr(Data(b"a")), "Data(data=b'a')")


class CompiledTests(SynchronousTestCase):
    def test_compiled_is_true_for_extension_modules_only(self) -> None:
        self.assertEqual(not hasattr(Data.__init__, "__code__"), COMPILED)
