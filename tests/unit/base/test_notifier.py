from twisted.trial.unittest import SynchronousTestCase

from pico.base.notifier import Notifier


class NotifierTests(SynchronousTestCase):
    def setUp(self):
        self.notifier = Notifier()
        self.calls = []

    def first(self, value):
        self.calls.append(("first", value))

    def second(self, value):
        self.calls.append(("second", value))

    def test_subscribers_are_called_once_each_in_the_order_of_their_subscriptions(self):
        for subscriber in (self.second, self.first, self.second):
            self.notifier.subscribe(subscriber)
        self.notifier.notify(1)
        self.assertEqual(self.calls, [("second", 1), ("first", 1)])

    def test_subscriber_may_unsubscribe_while_it_is_called(self):
        def once(value):
            self.notifier.unsubscribe(once)
            self.second(value)

        self.notifier.subscribe(once)
        self.notifier.subscribe(self.first)
        self.notifier.notify(1)
        self.notifier.notify(2)
        self.assertEqual(self.calls, [("second", 1), ("first", 1), ("first", 2)])

    def test_unsubscribing_a_stranger_changes_nothing(self):
        self.notifier.subscribe(self.first)
        self.notifier.unsubscribe(self.second)
        self.notifier.notify(1)
        self.assertEqual(self.calls, [("first", 1)])
