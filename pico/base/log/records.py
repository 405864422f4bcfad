"""The access log's record of a request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import msgspec

from pico.base.log.text import request_text


class AccessRecord(msgspec.Struct, omit_defaults=True, gc=False, kw_only=True):
    """The access log entry of a completed request, without secrets. The JSON format uses these field names and omits
    empty optional fields; the text format is one line.

    For a raw stream, the method is TCP or UDP, and the path says how the client came.

    :ivar client: the client's address, if known.
    :ivar path: the request's path with its query string; at an agent, as the node forwarded it.
    :ivar tenant: at a node, the tenant that owns the endpoint.
    :ivar tunnel: the address that the agent connected from.
    :ivar service: the address that an agent forwarded the request to.
    :ivar route: the path of the agent's route that the request matched; empty for the main service.
    :ivar node: the node that received the request.
    :ivar request_bytes: the size of the request body. ``response_bytes`` is the size of the response body.
    :ivar head_seconds: time until the response headers.
    :ivar seconds: the total duration of the request.
    :ivar retries: number of upstreams tried after the first.
    :ivar ended: ``complete``, or why the response is missing or incomplete; ``opened`` when a connection begins.
    :ivar rule: the access rule that has refused the request, by its file and line.
    :ivar subject: the ``sub`` claim of the client's verified token, or the visitor who has logged in.
    :ivar token_id: the ``jti`` claim of that token.
    """

    client: str
    method: str
    path: str
    status: int
    endpoint: str = ""
    tenant: str = ""
    tunnel: str = ""
    service: str = ""
    route: str = ""
    node: str = ""
    request_bytes: int
    response_bytes: int
    head_seconds: float | None = None
    seconds: float
    retries: int
    ended: str
    rule: str = ""
    subject: str = ""
    token_id: str = ""
    request_id: str = ""
    request_headers: Mapping[str, list[str]] | None = None
    response_headers: Mapping[str, list[str]] | None = None

    def record(self) -> AccessRecord:
        """Return this record, so that it satisfies :class:`Recordable`."""
        return self

    def __str__(self) -> str:
        return request_text(
            self.method,
            self.path,
            self.status,
            self.endpoint,
            self.client,
            self.seconds,
            self.response_bytes,
            self.retries,
            self.ended,
            self.request_id,
            self.request_headers,
            self.response_headers,
            self.rule,
            self.route,
            self.subject,
            self.token_id,
        )


class Recordable(Protocol):
    """An object in an access log event that builds its record lazily. Its ``str()`` is the record's text."""

    def record(self) -> AccessRecord: ...
