"""Authentication by the owner's approval: a visitor enters a name, requests access and waits for the reply."""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Callable, Sequence
from typing import Final

from pico.access.auth_methods import ApprovalAuth
from pico.access.authenticators.approval_requests import (
    WAIT,
    AccessRequest,
    AccessRequests,
    Replies,
    Reply,
    describe_browser,
    readable_text,
)
from pico.access.authenticators.base import Admission, Authenticator, Challenge, Visit
from pico.access.gate_responses import MAX_FORM, id_of, make_answer, may_be_form, navigates, own_form
from pico.access.page import WAITING_LINES, access_request_form, again_part, notice_page, waiting_page
from pico.access.sealed import Scope
from pico.access.session_cookies import make_nonce
from pico.access.sessions import MAX_COOKIE_AGE, SESSION_TIME, Sessions
from pico.net.http.headers import REQUEST_ID_LINE
from pico.net.http.responses import Response

#: The secret to which approved sessions are bound. No password can contain a NUL character.
_PERMISSION: Final = "\0ask"


class OwnerApproval(Authenticator[ApprovalAuth]):
    """Allows the visitors whom the endpoint's owner has approved."""

    def __init__(
        self,
        sessions: Sessions,
        *,
        on_access_request: Callable[[AccessRequest], None],
        replies_of: Callable[[Scope], Replies],
        time_of_day: Callable[[], float],
        random_bytes: Callable[[int], bytes],
    ) -> None:
        """:param replies_of: returns what the owner of an endpoint has answered."""
        self._on_access_request = on_access_request
        self._random_bytes = random_bytes
        self._replies_of = replies_of
        self._requests = AccessRequests(random_bytes(1)[0], replies_of)
        self._sessions = sessions
        self._time_of_day = time_of_day

    def recognize(self, visit: Visit, auth_method: ApprovalAuth) -> Admission | None:
        return self._sessions.find(visit, _PERMISSION)

    def session_secrets(self, auth_method: ApprovalAuth) -> Sequence[str]:
        return (_PERMISSION,)

    def body_size(self, visit: Visit, auth_method: ApprovalAuth) -> int:
        return MAX_FORM if may_be_form(visit) else 0

    async def verify(self, visit: Visit, auth_method: ApprovalAuth, body: bytes | None) -> Response | Challenge | None:
        request = self._request_of(visit)
        now = self._time_of_day()
        name = readable_text(own_form(visit, body).get("name", ""))
        if name and (request is None or now >= request.began + WAIT):
            return self._request_access(visit, auth_method, name)
        head = visit.exchange.head
        if request is None or not (navigates(head) or head.method == b"HEAD"):
            return None
        reply = request.reply_in(self._replies_of(visit.scope))
        if reply is Reply.NO:
            text = f"The owner said no to number {request.number}."
            page = notice_page(visit.scope.host, "You were not let in", text)
            return make_answer(visit.exchange, 403, "not let in", "the owner has refused this visitor", page)
        if reply is not None:
            lasts = MAX_COOKIE_AGE if reply is Reply.ALWAYS else SESSION_TIME
            return self._sessions.begin(visit, _PERMISSION, lasts, revocable=True)
        if now >= request.began + WAIT:
            return _challenge(visit, auth_method, again_part(request.name))
        # By this status, the script in the page knows that it has to wait.
        page = waiting_page(visit.scope.host, request.number, request.name)
        return Response(202, page, (REQUEST_ID_LINE + id_of(visit.exchange), *WAITING_LINES))

    def challenge(self, visit: Visit, auth_method: ApprovalAuth) -> Challenge:
        return _challenge(visit, auth_method, access_request_form(first=visit.auth_methods[0] is auth_method))

    def _request_access(self, visit: Visit, auth_method: ApprovalAuth, name: str) -> Response | Challenge:
        # The key begins like a session, so that nodes can tell how old it is.
        key = urlsafe_b64encode(make_nonce(self._time_of_day(), self._random_bytes) + self._random_bytes(15)).decode()
        browser = describe_browser(visit.exchange.head.fields.value(b"user-agent").decode("latin-1"))
        request = self._requests.add(key, visit.scope, name, browser, visit.visitor.client, self._time_of_day())
        if request is None:
            problem = "Too many visitors wait, or one with your network address. Try again in a few minutes."
            return _challenge(
                visit, auth_method, access_request_form(problem, first=visit.auth_methods[0] is auth_method), status=429
            )
        self._on_access_request(request)
        return self._sessions.remember(key, visit.exchange.head, WAIT * 2)

    def _request_of(self, visit: Visit) -> AccessRequest | None:
        text = next(iter(self._sessions.texts_of(visit)), "")
        return self._requests.find(text, visit.scope) if text else None


def _challenge(visit: Visit, auth_method: ApprovalAuth, part: str, status: int = 401) -> Challenge:
    detail = "open this address in a browser, and request access"
    return Challenge(
        "permission required", detail, title=f"Request access to {visit.scope.host}", html=part, status=status
    )
