"""Device addresses, such as ``photos--KEY.example.com``, for apps that cannot log in. Each device has its own key.

The service knows only the host without the key, so the host is translated in the headers of requests and responses.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from hmac import compare_digest

import attrs

from pico.access.authenticators.base import Admission, Device, Visitor
from pico.access.authenticators.password_check import Attempts
from pico.access.gate_responses import is_from_browser, make_answer, make_error
from pico.access.links import split_device_entry
from pico.access.page import notice_page
from pico.access.sealed import Scope
from pico.base.names import split_device_host
from pico.net.http.exchange import Exchange
from pico.net.http.responses import Response


class Devices:
    """Authenticates devices: apps that cannot log in, and instead each use a hostname that contains a secret key, such
    as ``photos--KEY.example.com``.
    """

    def __init__(
        self,
        keys_of: Callable[[Scope], Mapping[str, str]],
        on_used: Callable[[Scope, str], None],
        now: Callable[[], float],
    ) -> None:
        """:param keys_of: returns, for an endpoint, a mapping from each device's name to the text that holds its secret
            key; see :func:`pico.access.links.device_entry`.
        :param on_used: called with the name of a device for each of its requests.
        :param now: returns monotonic time, in seconds.
        """
        self._attempts = Attempts()
        self._keys_of = keys_of
        self._now = now
        self._on_used = on_used

    def find(self, exchange: Exchange, visitor: Visitor, scope: Scope) -> Device | Response | None:
        """Authenticate a request by the secret key in its hostname, as in ``photos--KEY.example.com``.

        :return: the device (app) that owns the key; ``None`` if the hostname has no key; or a 403 or 429 response if
            the key is unknown, the client is a browser, or it has guessed too often.
        """
        plain, given = split_device_host(visitor.host)
        if not given or visitor.host.partition(".")[0] == scope.endpoint.partition(".")[0].lower():
            return None
        if is_from_browser(exchange.head) or exchange.head.fields.value(b"sec-fetch-mode") == b"navigate":
            page = notice_page(plain, "This address is for an app", f"Open https://{plain} in a browser instead.")
            return make_answer(exchange, 403, "not for browsers", "this address is only for apps", page)
        wait = self._attempts.wait(visitor.client, self._now())
        if wait:
            response = make_error(exchange, 429, "too many attempts", f"try again in {wait} s")
            return attrs.evolve(response, lines=[*response.lines, b"Retry-After: %d" % wait])
        found = self._device_with(scope, given)
        if found is None:
            # An app whose address was revoked keeps trying, and must not lock out the other devices in its network.
            self._attempts.count(visitor.client, given.encode(), self._now(), once=True)
            return make_error(exchange, 403, "unknown device", "this address has ended; ask the owner for a new one")
        name, path = found
        self._on_used(scope, name)
        admission = Admission(is_valid=lambda: self._device_with(scope, given) == found)
        return Device(admission, visitor.host, plain, path)

    def _device_with(self, scope: Scope, given: str) -> tuple[str, str] | None:
        """Return the name of the device whose secret key is ``given``, and the path of the access rule that the key
        opens. Return ``None`` if no device has the key.
        """
        entries = [(name, *split_device_entry(entry)) for name, entry in self._keys_of(scope).items()]
        # All keys are compared, so that the time reveals nothing.
        found = [(name, path) for name, key, path in entries if compare_digest(key, given)]
        return found[0] if found else None
