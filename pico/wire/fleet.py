"""The messages with which an agent joins a fleet and renews its token.

This module does no I/O. ``docs/internals/tunnel.md`` describes the exchange.

An agent proves who it is by signing a challenge from a node with its own Ed25519 key, so its clock does not matter.
All binary values are written in URL-safe Base64 without padding.
"""

from __future__ import annotations

import re
import zlib
from base64 import urlsafe_b64encode
from contextlib import suppress
from typing import Annotated, Final

import msgspec

from pico.wire.check_in import Instructions, Report
from pico.wire.jwt import decode_segment

#: The routes on the port for agents. Each takes POST with a JSON body.
PREFIX: Final = "/pico/v1/fleet/"
CHALLENGE_PATH: Final = PREFIX + "challenge"
JOIN_PATH: Final = PREFIX + "join"
TOKEN_PATH: Final = PREFIX + "token"
AGENT_PATHS: Final = (PREFIX.encode("ascii"),)

#: The capability of a tunnel whose token can be replaced while the tunnel stays open.
RENEW: Final = "renew"

#: The capability of an agent that keeps the connection for an endpoint which its token does not permit, to hear when
#: its permissions change. A node agrees to it only in that case.
WAIT: Final = "wait"

#: The beginnings of the notices in which an agent sends a new token for its open tunnel; see :func:`token_notices`.
TOKEN_PART: Final = "token part: "
NEW_TOKEN: Final = "new token: "

#: The characters of a token in one notice. A notice is a WebSocket ping, which holds at most 125 bytes.
_PART_SIZE: Final = 100

#: The notice with which a node asks an agent to get a new token now, and to send it over the tunnel.
RENEW_NOW: Final = "renew the token"

#: The error of status 410 for a key that the fleet has no record of. An ephemeral agent may then join again.
UNKNOWN_AGENT: Final = "unknown agent"

#: The beginning of every invitation. The digit is the version of the format.
INVITATION_PREFIX: Final = "pico1_"

#: The maximum length of an invitation, and of the body of a request or response.
MAX_SIZE: Final = 16_384

_CHECKSUM_BYTES: Final = 4

#: The maximum number of lines into which an invitation may have been wrapped.
_MAX_LINES: Final = 1000

_Short = Annotated[str, msgspec.Meta(max_length=255)]


def encode(data: bytes) -> str:
    """Write bytes in URL-safe Base64 without padding."""
    return urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


#: The capability to carry the tunnels of all endpoints over a control tunnel; see :mod:`pico.tunnel.registration`. On
#: an endpoint's own tunnel, it only says that the node could do that.
SHARED = "shared"


def token_notices(token: str) -> list[bytes]:
    """Split a token into notices. The last begins with :data:`NEW_TOKEN`, and the others with :data:`TOKEN_PART`."""
    *parts, last = (token[start : start + _PART_SIZE] for start in range(0, len(token), _PART_SIZE))
    return [*((TOKEN_PART + part).encode("ascii") for part in parts), (NEW_TOKEN + last).encode("ascii")]


class InvitationText(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """What an agent needs to join a fleet.

    :ivar url: the address of the nodes' port for agents.
    :ivar database: the ID of the fleet's database.
    :ivar ca: the DER certificates of the private CAs to trust instead of the system's CAs; empty for a public CA.
    """

    url: str
    database: str
    secret: str
    ca: list[bytes] = []

    def __repr__(self) -> str:
        return f"<invitation to {self.url}>"

    def format(self) -> str:
        """Return the string that a person pastes. It ends with a checksum, which reveals an incomplete copy."""
        data = msgspec.msgpack.encode(self)
        return INVITATION_PREFIX + encode(data + zlib.crc32(data).to_bytes(_CHECKSUM_BYTES))

    @classmethod
    def parse(cls, text: str) -> InvitationText:
        """Find the invitation in a text, such as a mail or a JSON object.

        :raises ValueError: the text has no whole invitation, or different ones. The message does not repeat the text.
        """
        _, *candidates = re.split(r"\s*".join(INVITATION_PREFIX), text)
        if not candidates:
            raise ValueError(f"an invitation begins with {INVITATION_PREFIX}; get one with 'pico fleet invite'")
        found = {each.secret: each for each in map(cls._at_start, candidates) if each is not None}
        if not found:
            raise ValueError("the invitation is incomplete or was changed; copy all of it again")
        if len(found) > 1:
            raise ValueError(f"the text has {len(found)} different invitations; copy only the one for this machine")
        return found.popitem()[1]

    @classmethod
    def _at_start(cls, text: str) -> InvitationText | None:
        """Read the invitation with which a text begins, without its prefix.

        Mail programs wrap and quote long lines, so other characters are skipped, and only the checksum tells after
        which word the invitation ends.
        """
        encoded = b""
        for word in re.findall(r"\\[nrt]|([A-Za-z0-9_-]+)", text[: 2 * MAX_SIZE])[:_MAX_LINES]:
            encoded += word.encode("ascii")
            with suppress(ValueError):
                data = decode_segment(encoded[:MAX_SIZE])
                content = data[:-_CHECKSUM_BYTES]
                checksum = data[-_CHECKSUM_BYTES:]
                if zlib.crc32(content) == int.from_bytes(checksum):
                    return msgspec.msgpack.decode(content, type=cls)
        return None


class Challenge(msgspec.Struct, frozen=True):
    """The response from :data:`CHALLENGE_PATH`. Every node of the cluster accepts the challenge for some minutes."""

    challenge: _Short


class Proof(msgspec.Struct, frozen=True, kw_only=True):
    """An agent's request to :data:`JOIN_PATH` or :data:`TOKEN_PATH`.

    :ivar key: the agent's public key, which identifies the agent.
    :ivar signature: the agent's signature of :func:`signed_text`.
    :ivar secret: the invitation's secret; only for joining.
    :ivar host: the name of the agent's machine.
    :ivar system: the operating system and processor, such as ``linux-arm64``.
    :ivar report: ``None`` from an agent of 0.2.0.
    """

    database: _Short
    key: _Short
    challenge: _Short
    signature: _Short
    secret: _Short = ""
    host: _Short = ""
    system: _Short = ""
    version: _Short = ""
    report: Report | None = None

    def __repr__(self) -> str:
        return "<proof>"


def signed_text(database: str, challenge: str) -> bytes:
    """Return what an agent signs to prove that it has its key."""
    return f"pico fleet 1\n{database}\n{challenge}".encode()


class JoinResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The response to an agent that has joined or asked for a new token.

    :ivar id: the agent's ID, which is the subject of its tokens.
    :ivar endpoints: the names and patterns of the endpoints that the token permits.
    :ivar renew_after: the agent should renew the token at a random time between half and all of this many seconds.
    :ivar url: the address that the fleet should use from now on; empty if the operator has set none.
    :ivar ca: the DER certificates of the private CAs to trust from now on; empty for the system's CAs if ``url`` is
        set, and for no change otherwise.
    :ivar ephemeral: whether the fleet forgets the agent when it has been offline for a while.
    :ivar instructions: only for an agent whose report has a revision. Without them, as from a node of 0.2.0, the agent
        keeps its stored instructions.
    """

    id: str
    tenant: str
    name: str
    endpoints: list[str]
    token: str
    renew_after: float
    url: str = ""
    ca: list[bytes] = []
    ephemeral: bool = False
    instructions: Instructions | None = None

    def __repr__(self) -> str:
        return f"<grant for {self.id}>"
