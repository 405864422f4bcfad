"""The audit log: which agents connected, which clients were refused, and what operators did.

Its events have the subsystem ``audit``. Their fields are documented in ``docs/logs.md`` and stay as they are,
because programs read them. They never contain a token.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted.logger import Logger

from pico.base.log.text import without_mistyped_key, word
from pico.base.names import EndpointKey
from pico.errors import Sender
from pico.node.interfaces import Identity

_log = Logger(namespace="audit")


def log_connection(endpoint: str, tunnel: str, identity: Identity) -> None:
    """Log that an agent has opened a tunnel for an endpoint.

    :param tunnel: the agent's ``host:port``.
    """
    _log.info(
        "tunnel connected: {endpoint} from {tunnel}{log_sender}",
        event="connected",
        port="upstream",
        client=tunnel.rpartition(":")[0].strip("[]"),
        tunnel=tunnel,
        endpoint=endpoint,
        # Without tokens, anyone can connect as often as they like.
        log_always=bool(identity.authorization),
        **_sender(identity),
    )


def log_disconnection(key: EndpointKey, tunnel: str, identity: Identity | None, detail: str) -> None:
    """Log that a tunnel has closed. The fields match the fields of :func:`log_connection`.

    :param detail: why the tunnel has closed.
    """
    _log.info(
        "agent disconnected: {log_name} from {tunnel}",
        event="disconnected",
        port="upstream",
        client=tunnel.rpartition(":")[0].strip("[]"),
        tunnel=tunnel,
        endpoint=key.endpoint,
        detail=detail,
        log_name=word(key.name),
        log_always=identity is not None and bool(identity.authorization),
        **_sender(identity),
    )


def log_joining(name: str, client: str, tenant: str, agent_id: str, invitation: str) -> None:
    """Log that an agent has joined the fleet.

    :param invitation: the ID of the invitation, which is no secret.
    """
    _log.info(
        "agent joined: {agent} from {client} with the invitation {invitation}",
        event="joined",
        port="upstream",
        client=client,
        agent=name,
        tenant=tenant or None,
        subject=agent_id,
        invitation=invitation,
        log_always=True,
    )


def log_refusal(
    port: str,
    client: str,
    reason: str,
    detail: str = "",
    *,
    endpoint: str | None = None,
    sender: Sender | None = None,
) -> None:
    """Log a request or connection that failed authentication or authorization.

    :param client: the client's IP address.
    :param reason: a fixed text that programs can match.
    :param endpoint: the endpoint that the client requested.
    :param sender: the identity in the client's token, if the token's signature is valid.
    """
    endpoint = endpoint and without_mistyped_key(endpoint)
    _log.info(
        "{port}: {client} refused: {reason}{log_detail}{log_sender}",
        event="refused",
        port=port,
        client=client,
        reason=reason,
        detail=detail or None,
        endpoint=endpoint,
        log_detail=f": {detail}" if detail else "",
        # Clients can choose endpoints, but hardly their address and token.
        log_repeat_key=(port, reason, client, sender and (sender.id, sender.subject)),
        **_sender(sender, endpoint),
    )


def log_command(
    command: str, client: str, identity: Identity, node: str = "", account: str = "", port: str = "admin"
) -> None:
    """Log a request of an operator or of staff that may change the state of the node or of the fleet.

    :param command: the method and path of the request.
    :param node: the ID of the node that the request is for; empty for this node.
    :param account: the account on this machine that the client says it runs as.
    """
    _log.info(
        "{command}{log_node} requested by {client}{log_account}{log_sender}",
        event="command",
        port=port,
        command=command,
        client=client,
        node=node or None,
        account=account or None,
        log_account=f" as {word(account)}" if account else "",
        log_node=f" for node {word(node)}" if node else "",
        log_always=True,
        **_sender(identity),
    )


def log_reload(settings: Sequence[str]) -> None:
    """Log that the node has reloaded its configuration.

    :param settings: the names of the settings that have changed.
    """
    names = ", ".join(settings)
    _log.info(
        "configuration reloaded; {log_changes}",
        event="reloaded",
        settings=names or None,
        log_changes=f"changed: {names}" if names else "no setting has changed",
        log_always=True,
    )


def _sender(sender: Sender | None, endpoint: str | None = None) -> dict[str, object]:
    """Return the log fields that identify the holder of a token with a valid signature."""
    if sender is None:
        return {"log_sender": ""}
    named = [
        f"{name} {word(text)}"
        for name, text in (
            ("endpoint", endpoint),
            ("tenant", sender.tenant),
            ("subject", sender.subject),
            ("token", sender.id),
        )
        if text
    ]
    return {
        "tenant": sender.tenant or None,
        "subject": sender.subject or None,
        "token_id": sender.id or None,
        "log_sender": f" ({', '.join(named)})" if named else "",
    }
