"""Turns an event into the request for a receiver: a Standard Webhook, or a sentence for Slack, Discord or ntfy. Pure.

Names, labels and problems come from customers' machines, so each format has its markup and mentions turned off.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from hashlib import sha256
from typing import Final
from urllib.parse import urlsplit

import attrs
import msgspec

from pico.access.authenticators.webhook_schemes import SCHEMES, Delivery
from pico.config.notify import Receiver
from pico.errors import ConfigError
from pico.node.fleet.model import EVENT_TYPES, Event
from pico.node.fleet.sentences import describe_event

#: The minimum size of a signing key in bytes, as the specification of Standard Webhooks requires.
_MIN_KEY: Final = 24

_STANDARD: Final = SCHEMES["standard"][0]
_JSON: Final = {"Content-Type": "application/json"}


def _webhook(event: Event) -> tuple[Mapping[str, str], bytes]:
    return _JSON, msgspec.json.encode(event)


def _slack(event: Event) -> tuple[Mapping[str, str], bytes]:
    text = _sentence(event).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    plain = {"mrkdwn": False, "parse": "none", "link_names": False, "unfurl_links": False, "unfurl_media": False}
    return _JSON, msgspec.json.encode({"text": text, **plain})


def _discord(event: Event) -> tuple[Mapping[str, str], bytes]:
    text = re.sub(r"[\\*_~`|<>\[\]@#]", r"\\\g<0>", _sentence(event))
    # The flag suppresses previews of links.
    return _JSON, msgspec.json.encode({"content": text, "allowed_mentions": {"parse": []}, "flags": 4})


def _ntfy(event: Event) -> tuple[Mapping[str, str], bytes]:
    return {"Content-Type": "text/plain; charset=utf-8", "Title": "Pico"}, _sentence(event).encode()


def _sentence(event: Event) -> str:
    return describe_event(event.type, event.timestamp, msgspec.to_builtins(event.data))[:900]


_FORMATS: Final[Mapping[str, Callable[[Event], tuple[Mapping[str, str], bytes]]]] = {
    "webhook": _webhook,
    "slack": _slack,
    "discord": _discord,
    "ntfy": _ntfy,
}


@attrs.frozen
class CheckedReceiver:
    """A receiver whose settings have been checked.

    :ivar name: describes the receiver in logs. It lacks the URL's path, which is often a secret.
    :ivar types: the types of events that the receiver wants.
    """

    name: str
    format: str
    types: frozenset[str]
    url: str = attrs.field(repr=False)
    secrets: Sequence[str] = attrs.field(repr=False)

    @property
    def id(self) -> str:
        """The receiver's ID in the database, which is the same on all nodes and does not reveal the URL."""
        return sha256(self.url.encode()).hexdigest()[:32]

    @property
    def target(self) -> str:
        """The URL for requests. Without the parameter ``wait``, Discord reports success for a message that it drops."""
        url = self.url.partition("#")[0]
        if self.format != "discord" or re.search(r"[?&]wait=", url):
            return self.url
        return f"{url}{'&' if '?' in url else '?'}wait=true"

    def request(self, event: Event, now: float) -> tuple[Mapping[str, str], bytes]:
        """Return the headers and the body with which to send an event."""
        headers, body = _FORMATS[self.format](event)
        headers = {**headers, "webhook-id": event.id, "webhook-timestamp": str(int(now))}
        delivery = Delivery(self.url, lambda name: event.id.encode(), body)
        signatures = [_STANDARD.sign(delivery, secret, now)[b"webhook-signature"] for secret in self.secrets]
        return {**headers, "webhook-signature": b" ".join(signatures).decode()} if signatures else headers, body


def make_destinations(receivers: Sequence[Receiver]) -> list[CheckedReceiver]:
    """Check the setting ``notify``.

    :raises ConfigError: a receiver cannot be used. The message contains neither its URL nor its secret.
    """
    found: dict[str, CheckedReceiver] = {}
    for number, receiver in enumerate(receivers):
        setting = f"notify[{number}]"
        url = receiver.url.strip()
        host = _host_of(url, setting)
        if "@" in urlsplit(url).netloc:
            raise ConfigError(f"{setting}.url: a user and a password are not supported; use secret, or a query string")
        if url in found:
            raise ConfigError(f"{setting}.url: {found[url].name} has the same URL; list all its events there")
        kind = receiver.format or _format_of(host, urlsplit(url).path)
        if kind not in _FORMATS:
            raise ConfigError(f"{setting}.format: {kind!r} is not valid; must be webhook, slack, discord or ntfy")
        _check_secrets(receiver.secret, setting)
        found[url] = CheckedReceiver(
            f"{setting} ({host})", kind, _types(receiver.events, setting), url, receiver.secret
        )
    return list(found.values())


def _host_of(url: str, setting: str) -> str:
    try:
        parts = urlsplit(url)
        if re.fullmatch(r"https?://[!-~]+", url) and parts.hostname and parts.port != 0:
            return parts.hostname
    except ValueError:
        pass
    raise ConfigError(f"{setting}.url: set url or url_file to a URL such as https://example.com/hooks/pico")


def _format_of(host: str, path: str) -> str:
    if host in ("hooks.slack.com", "hooks.slack-gov.com"):
        return "slack"
    if re.fullmatch(r"(\w+\.)?discord(app)?\.com", host):
        return "slack" if path.endswith("/slack") else "discord"
    return "ntfy" if host.startswith("ntfy.") else "webhook"


def _types(patterns: Sequence[str], setting: str) -> frozenset[str]:
    for pattern in patterns:
        if not any(fnmatchcase(kind, pattern) for kind in EVENT_TYPES):
            raise ConfigError(f"{setting}.events: {pattern!r} matches no event; there are {', '.join(EVENT_TYPES)}")
    return frozenset(kind for kind in EVENT_TYPES if any(fnmatchcase(kind, pattern) for pattern in patterns or ["*"]))


def _check_secrets(secrets: Sequence[str], setting: str) -> None:
    for secret in secrets:
        try:
            size = len(_STANDARD.key(secret))
        except ValueError:
            size = 0
        if size < _MIN_KEY:
            raise ConfigError(
                f"{setting}.secret: must be whsec_ and at least {_MIN_KEY} random bytes in base64; "
                'generate one with: echo "whsec_$(openssl rand -base64 32)"'
            )
