"""Tests for :mod:`pico.node.fleet.history.messages`."""

from __future__ import annotations

import json
import time
from base64 import b64encode

from standardwebhooks import Webhook, WebhookVerificationError
from twisted.trial.unittest import SynchronousTestCase

from pico.config.notify import Receiver
from pico.errors import ConfigError
from pico.node.fleet.history.messages import make_destinations
from pico.node.fleet.model import EVENT_TYPES, Event, EventData, time_of

URL = "https://example.com/s3cret"
FIRST, SECOND, OTHER = ("whsec_" + b64encode(bytes([number]) * 32).decode() for number in range(3))

PROBLEM = "@everyone <!channel> **[a](b)** & \x1b[2J\n"
EVENT = Event("evt_1", 7, "service.down", time_of(0), EventData("id", "acme", "hq", {}, None, "api", PROBLEM))


def request(**settings):
    (destination,) = make_destinations([Receiver(**{"url": URL, **settings})])
    return destination.request(EVENT, time.time())


class MessageTests(SynchronousTestCase):
    def test_webhook_is_signed_with_each_secret(self):
        headers, body = request(secret=(FIRST, SECOND))
        for secret in (FIRST, SECOND):
            self.assertEqual(Webhook(secret).verify(body, headers)["data"]["problem"], PROBLEM)
        self.assertRaises(WebhookVerificationError, Webhook(OTHER).verify, body, headers)
        self.assertEqual(headers["webhook-id"], "evt_1")

    def test_slack_gets_neither_markup_nor_mentions(self):
        message = json.loads(request(format="slack")[1])
        self.assertEqual(
            message["text"],
            "The service api of agent acme/hq is down: @everyone &lt;!channel&gt; **[a](b)** &amp;  [2J ",
        )
        self.assertEqual((message["mrkdwn"], message["link_names"], message["parse"]), (False, False, "none"))

    def test_discord_gets_neither_markup_nor_mentions(self):
        message = json.loads(request(format="discord")[1])
        self.assertIn(r"\@everyone \<!channel\> \*\*\[a\](b)\*\* &  \[2J", message["content"])
        self.assertEqual(message["allowed_mentions"], {"parse": []})

    def test_ntfy_gets_plain_text(self):
        headers, body = request(format="ntfy")
        self.assertEqual(headers["Content-Type"], "text/plain; charset=utf-8")
        self.assertTrue(body.decode().isprintable())


class SettingsTests(SynchronousTestCase):
    def test_format_is_recognized_from_the_host(self):
        for url, expected in [
            ("https://hooks.slack.com/services/T/B/x", "slack"),
            ("https://discord.com/api/webhooks/1/x", "discord"),
            ("https://discord.com/api/webhooks/1/x/slack", "slack"),
            ("https://ntfy.sh/topic", "ntfy"),
            ("https://hooks.slack.com.example.com/", "webhook"),
        ]:
            self.assertEqual(make_destinations([Receiver(url=url)])[0].format, expected, url)

    def test_events_are_selected_by_patterns(self):
        for events, expected in [
            ((), EVENT_TYPES),
            (("agent.o*", "service.up"), ("agent.offline", "agent.online", "service.up")),
        ]:
            self.assertEqual(make_destinations([Receiver(url=URL, events=events)])[0].types, set(expected))

    def test_errors_name_the_setting_but_no_secret(self):
        for receivers, setting in [
            ([Receiver()], "notify[0].url"),
            ([Receiver(url="ftp://example.com/s3cret")], "notify[0].url"),
            ([Receiver(url="https://user:s3cret@example.com/")], "notify[0].url"),
            ([Receiver(url="https://example.com:port/s3cret")], "notify[0].url"),
            ([Receiver(url=URL), Receiver(url=URL)], "notify[1].url"),
            ([Receiver(url=URL, format="teams")], "notify[0].format"),
            ([Receiver(url=URL, events=("agent.ofline",))], "notify[0].events"),
            ([Receiver(url=URL, secret=("s3cret",))], "notify[0].secret"),
        ]:
            message = str(self.assertRaises(ConfigError, make_destinations, receivers))
            self.assertTrue(message.startswith(f"{setting}: "), message)
            self.assertNotIn("s3cret", message)
