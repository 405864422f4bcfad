"""Checks and renews the webhook signatures of captured requests.

A replay gets a new signature only if the original had a valid one. That a request has reached the service proves
nothing: a dry run, or another authentication method of the same rule, also admits forged webhooks.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from pico.access.auth_methods import WebhookAuth
from pico.access.authenticators.webhook_schemes import Delivery, scheme_of
from pico.access.rules import Rules
from pico.agent.inspector.store import Entry
from pico.agent.inspector.views import client_of, missing_from, request_lines


def webhook_of(entry: Entry, rules: Rules | None) -> WebhookAuth | None:
    """Return the webhook authentication method of the access rule that matches a request; ``None`` if there is none."""
    rule = rules.decide(entry.method, entry.path, client_of(entry)).rule if rules is not None else None
    if rule is None:
        return None
    return next((auth_method for auth_method in rule.auth_methods if isinstance(auth_method, WebhookAuth)), None)


def signature_problem(entry: Entry, webhook: WebhookAuth) -> str:
    """Return why a request's signature was not valid when the request arrived; empty if it was valid."""
    values: dict[bytes, bytes] = {}
    for name, _, value in (line.partition(b":") for line in request_lines(entry)):
        values.setdefault(name.lower(), value.strip())

    def header(name: bytes) -> bytes:
        return values.get(name, b"")

    scheme = scheme_of(webhook.scheme, header)
    if problem := scheme.refuses(header, entry.began):
        return problem
    if missing := missing_from(entry, "request"):
        return f"the signature cannot be checked, because {missing}"
    if not scheme.is_signed(Delivery(_url(header, entry.path), header, entry.request.data), webhook.secrets):
        return "the signature does not match: the sender has another secret, or the request is forged"
    return ""


def sign(
    webhook: WebhookAuth, header: Callable[[bytes], bytes], path: bytes, body: bytes, now: float
) -> Mapping[bytes, bytes]:
    """Return the headers that give a request a new signature; none if its signature was removed.

    :param path: the path of the URL that the webhook's sender used.
    :raises ValueError: the request cannot be signed.
    """
    scheme = scheme_of(webhook.scheme, header)
    if scheme.refuses(header, now).startswith("no signature"):
        return {}
    # Services ignore messages that they have seen.
    ids = {scheme.number: header(scheme.number) + b"_%d" % now} if scheme.number else {}
    delivery = Delivery(_url(header, path), lambda name: ids.get(name) or header(name), body)
    return ids | dict(scheme.sign(delivery, webhook.secrets[0], now))


def _url(header: Callable[[bytes], bytes], path: bytes) -> str:
    host = header(b"x-forwarded-host") or header(b"host")
    return (b"%b://%b%b" % (header(b"x-forwarded-proto") or b"https", host, path)).decode("latin-1")
