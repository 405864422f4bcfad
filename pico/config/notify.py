"""The ``notify`` section of a node's configuration: the receivers of the fleet's events."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.kinds import Kind, Text, Words


class Receiver(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for a webhook or chat that is told about events, such as an agent that has gone offline."""

    url: Annotated[str, Kind.SECRET, "URL to which each event is sent with POST. Required."] = ""
    secret: Annotated[
        tuple[str, ...],
        Kind.SIGNING_SECRETS,
        "Secret with which deliveries are signed as Standard Webhooks: whsec_ and at least 24 random bytes in base64. "
        "With several secrets, each delivery has several signatures.",
    ] = ()
    events: Annotated[Words, "Types of events to send, such as agent.offline or service.*. By default, all."] = ()
    format: Annotated[
        Text, "webhook, slack, discord or ntfy. By default, the format is recognized from the host in the URL."
    ] = ""
