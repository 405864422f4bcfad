"""The interface through which a gate (:mod:`pico.access.gate`) uses an authentication method, such as passwords.

If a rule asks for credentials, the gate calls the authenticator of each of the rule's methods, in four steps:

1. :meth:`Authenticator.recognize` admits a request at once if it has a valid credential, such as a session cookie.
2. :meth:`Authenticator.body_size` says whether the body has to be read before the next step.
3. :meth:`Authenticator.verify` runs checks that take time, such as a password hash or a request to another service.
4. :meth:`Authenticator.challenge` tells the client how to authenticate, if no method has admitted the request.

To add a method, derive from :class:`Authenticator`, and give it to the gates of agents (``AccessTools`` in
:mod:`pico.agent.access.gates`) or nodes (:mod:`pico.node.server.access`).
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from typing import Generic, TypeVar

import attrs

from pico.access.auth_methods import AuthMethod
from pico.access.rules import Decision
from pico.access.sealed import Scope
from pico.net.http.exchange import Exchange
from pico.net.http.responses import Response


@attrs.frozen
class Visitor:
    """The sender of a request, as the node describes it.

    :ivar client: the client's IP address; empty if unknown.
    :ivar host: the host in the client's URL, without a port.
    :ivar secure: whether the client uses HTTPS or a local host, so that passwords are safe and browsers keep secure
        cookies.
    :ivar origin: the scheme, host and port of the client's URL.
    :ivar routed_host: a host that really routes to the endpoint, possibly with a port; empty if there is none. The
        client can choose ``host`` freely, but not ``routed_host``.
    """

    client: str
    host: str
    secure: bool
    origin: str = ""
    routed_host: str = ""


@attrs.frozen
class Admission:
    """The result of a successful authentication: how to change the request, and how long the permission lasts.

    :ivar removed: the lower-case names of the request headers that the service must not get.
    :ivar added: header lines to add for the service. They replace the client's headers with any spelling of these
        names.
    :ivar answered: header lines to add to the service's response.
    :ivar is_valid: returns whether the permission still holds. It is called every few seconds for uploads and
        upgraded connections.
    :ivar ends_responses: whether ``is_valid`` also ends long responses, such as event streams.
    :ivar is_session: whether the permission rests on a session cookie alone, so that the next request with the same
        headers may reuse it.
    """

    removed: Collection[bytes] = ()
    added: Sequence[bytes] = ()
    answered: Sequence[bytes] = ()
    is_valid: Callable[[], bool] | None = None
    ends_responses: bool = True
    is_session: bool = False


@attrs.frozen
class Challenge:
    """Tells an unauthenticated client how to use one authentication method.

    :ivar error: a fixed text for programs to match on.
    :ivar detail: what the client should do next.
    :ivar scheme: the ``WWW-Authenticate`` scheme for programs; empty if HTTP has none for this method.
    :ivar title: the title of the page for browsers.
    :ivar html: this method's part of the page, which may be empty.
    :ivar location: the URL that browsers are redirected to if the rule has no other method.
    :ivar lines: further header lines of the response.
    """

    error: str
    detail: str
    scheme: bytes = b""
    title: str = ""
    html: str = ""
    location: bytes = b""
    status: int = 401
    lines: Sequence[bytes] = ()


@attrs.frozen
class Device:
    """A device, such as a phone, that authenticates by using a device address: a hostname that contains its secret
    key. See :mod:`pico.access.devices`.

    :ivar admission: admits the device's requests where a rule asks people for credentials.
    :ivar host: the hostname, which contains the device's key.
    :ivar plain: the host without the key, which the service knows.
    :ivar path: names the rule whose credentials the address replaces, see :mod:`pico.access.links`.
    """

    admission: Admission
    host: str
    plain: str
    path: str = ""

    def to_service(self, lines: Sequence[bytes]) -> list[bytes]:
        """Return a request's header lines with the endpoint's hostname in place of the device address."""
        return _replace(self.host, self.plain, lines)

    def to_client(self, lines: Sequence[bytes]) -> list[bytes]:
        """Return a response's header lines with redirects and cookies rewritten to use the device's secret hostname."""
        return _replace(self.plain, self.host, lines)


def _replace(host: str, other: str, lines: Sequence[bytes]) -> list[bytes]:
    # A domain of cookies may begin with a dot.
    pattern = re.compile(rb"(?i)(?<![\w-])(?<![\w-]\.)%b(?![\w-]|\.\w)" % re.escape(host.encode("ascii")))
    return [pattern.sub(other.encode("ascii"), line) for line in lines]


@attrs.define(eq=False)
class Visit:
    """The state of the access check for one request that needs credentials, is denied, or uses a device address.

    :ivar scope: the tenant, endpoint and host for which its credentials must be valid.
    :ivar foreign: whether a page of another site may have caused the request, in which case its cookies are ignored.
    :ivar auth_methods: the methods of the matching rule; methods for browsers only if the connection is secure.
    :ivar admission: ``None`` until the request is admitted.
    :ivar device: the device, if the request was sent to a device address.
    :ivar leaves_lines: whether the service gets the request's headers unchanged.
    """

    exchange: Exchange
    visitor: Visitor
    decision: Decision
    scope: Scope
    foreign: bool = False
    auth_methods: Sequence[AuthMethod] = ()
    admission: Admission | None = None
    device: Device | None = None
    leaves_lines: bool = False


M = TypeVar("M", bound=AuthMethod)


class Authenticator(ABC, Generic[M]):
    """Implements one authentication method, such as passwords. The access checks of all endpoints share the same
    authenticator.
    """

    def recognize(self, visit: Visit, auth_method: M) -> Admission | None:
        """Admit a request that already has a valid credential. This is called for each request, and must be fast."""
        return None

    def session_secrets(self, auth_method: M) -> Sequence[str]:
        """Return the secrets, such as a rule's password, to which this authenticator binds its session cookies. A
        logout needs them to find the visitor's sessions.
        """
        return ()

    def is_last_resort(self, visit: Visit) -> bool:
        """Return whether to try this authentication method only after the rule's other methods, because the request's
        credential, such as an ``Authorization`` header, may not be meant for this method.
        """
        return False

    def body_size(self, visit: Visit, auth_method: M) -> int:
        """Return the maximum size in bytes of the body that :meth:`verify` needs; 0 if it needs no body."""
        return 0

    async def verify(self, visit: Visit, auth_method: M, body: bytes | None) -> Admission | Response | Challenge | None:
        """Check a request's credentials. The check must end within :data:`pico.access.gate.VERIFY_TIMEOUT`, even if the
        client has gone.

        :param body: exactly the bytes that would be forwarded; ``None`` if the request has a body that was not read,
            because no authenticator needs it or because it is too large.
        :return: an admission allows the request, and a response ends it. A challenge replaces the result of
            :meth:`challenge` if no other method admits the request.
        """
        return None

    @abstractmethod
    def challenge(self, visit: Visit, auth_method: M) -> Challenge:
        """Tell the client how to authenticate with this method. A page shows the challenges in the order of the rule's
        methods.
        """
