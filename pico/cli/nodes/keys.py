"""The command ``pico keys``, which replaces the secret from which a node derives its keys."""

from __future__ import annotations

import re
import secrets
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from pico.base.state_files import write_private
from pico.cli.admin_client import route
from pico.cli.command import Group, argument, option
from pico.cli.fleet.client import call
from pico.cli.fleet.connections import read_time
from pico.cli.nodes.local import LocalCommand, RunningNode, say
from pico.config.text import format_time
from pico.errors import PicoError
from pico.maintenance.local_node import NodeSetup
from pico.node.fleet.model import NodeKeys, Retirement
from pico.runtime.terminal import has_keyboard, printable

assert sys.platform != "win32"  # see pico.cli.main

if TYPE_CHECKING:
    from pico.maintenance.keys import Secrets
    from pico.node.acme.messages import DNSRecord

#: The minimum number of characters of a secret.
_MIN_SECRET = 32

#: Seconds to wait for the CAs to confirm an account's new key, and seconds between two looks.
_ACCOUNT_TIMEOUT = 30.0
_INTERVAL = 0.2

_NEW_BACKUP = "make a new backup now, because the earlier ones cannot verify what the new secret signs"


@click.group("keys", cls=Group)
def keys() -> None:
    """Replace the secret from which the node derives all its keys, for example after a backup has leaked.

    Joined agents need no visit, because they prove their own key.

    \b
    Example:
      sudo pico keys rotate
      sudo pico keys retire
    """


@keys.command("rotate", cls=LocalCommand)
@argument(
    "file",
    metavar="[FILE]",
    required=False,
    explanation="In a cluster, the file that carries the new secret from node to node. It is created if it is missing.",
)
def rotate(file: str | None, node: NodeSetup) -> None:
    """Sign with a new secret, and keep accepting what the earlier ones have signed.

    In a cluster, copy FILE to every node and run the command there, until it says that all of them sign with the new
    secret. A node signs with it only after all running nodes accept it. On a node that was stopped meanwhile, run the
    command before you start the node.

    \b
    Examples:
      sudo pico keys rotate
      sudo pico keys rotate new.secret
    """
    from pico.maintenance.keys import Secrets

    own = Secrets(node)
    running = RunningNode(node)
    has_others = node.accepts_nodes or (running.is_running and len(running.keys().nodes) > 1)
    if has_others and not file:
        raise click.UsageError("all nodes of a cluster need the new secret; name a file for it, such as new.secret")
    if has_others and not running.is_running and not Path(file or "").exists():
        raise PicoError("the node does not run; start it, or name the file from the rotation that it has missed")
    secret = _secret_in(Path(file)) if file else secrets.token_hex(32)
    if own.is_stale(secret):
        raise PicoError(f"{file} has the secret of an earlier rotation; delete the file, or name a new one")
    fingerprint = own.fingerprint(secret)
    if secret == own.current[0] and own.history.rotated:
        began = format_time(own.history.rotated)
        say(f"{file} belongs to the rotation of {began}, so no secret is generated; for another, name a new file")
    own.accept(secret)
    if not running.is_running:
        own.sign_with(secret)
        click.echo("the node will sign with the new secret when it starts")
        click.echo(_NEW_BACKUP)
        return
    lacking = _reload_until(running, lambda each: fingerprint in each.secrets)
    if lacking:
        click.echo(printable(f"this node accepts the new secret; copy {file} to {lacking}, and run this command there"))
        return
    own.sign_with(secret)
    lacking = _reload_until(running, lambda each: each.secrets[:1] == [fingerprint])
    if lacking:
        click.echo(printable(f"this node signs with the new secret; run this command again on {lacking}"))
        return
    who_signs = "all running nodes sign" if has_others else "the node signs"
    click.echo(f"{who_signs} with the new secret, and the old keys still work")
    click.echo(_NEW_BACKUP)
    click.echo("issue new tokens for your backends, and then end the old keys with 'pico keys retire'")
    if file:
        click.echo(
            printable(f"run that on every node; a stopped node needs 'pico keys rotate {file}' before it starts")
        )
        click.echo(printable(f"finally, delete the copies of {file}"))


def _secret_in(path: Path) -> str:
    if not path.exists():
        write_private(path.absolute(), f"{secrets.token_hex(32)}\n".encode())
    secret = path.read_bytes().decode("utf-8-sig", "replace").strip()
    if len(secret) < _MIN_SECRET or not (secret.isascii() and secret.isalnum()):
        raise PicoError(f"{path} has no secret from 'pico keys rotate'; copy it again, or name a new file")
    return secret


def _reload_until(running: RunningNode, holds: Callable[[NodeKeys], bool]) -> str:
    """Reload the node, and name the other nodes for which a condition does not hold.

    :raises PicoError: it does not hold for this node.
    """
    running.reload()
    own, *others = running.keys().nodes
    if not holds(own):
        raise PicoError("the node reads a copy of its secrets, which a reload does not refresh; restart it, and repeat")
    return _names([each for each in others if not holds(each)])


def _names(nodes: Sequence[NodeKeys]) -> str:
    return ", ".join(f"{each.node} ({each.address.rpartition(':')[0]})" for each in nodes)


def _read_since(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    if text is not None and "-" in text:
        text = re.sub(r"(?<![\d.])\d(?!\d)", r"0\g<0>", text)  # A date may lack its leading zeros.
    return read_time(ctx, param, text)


@keys.command("retire", cls=LocalCommand)
@option(
    "--since",
    metavar="TIME",
    callback=_read_since,
    help="List the agents that have joined since then: 30d, or a UTC date or time.",
)
@option("--yes", is_flag=True, help="Do not ask.")
def retire(since: int | None, yes: bool, node: NodeSetup) -> None:
    """End all keys but the newest, so that nothing in an earlier backup opens the node.

    The command first says what will stop working, and asks. It also ends the node's open connections within the grace
    period, changes the key of its ACME account, and replaces and revokes its automatic certificates. In a cluster, run
    it on every node.

    \b
    Example:
      sudo pico keys retire --since 2026-03-01
    """
    from pico.maintenance.keys import Secrets, secrets_of_operator

    own = Secrets(node)
    running = RunningNode(node)
    first = own.fingerprint(own.current[0])
    nodes = running.keys().nodes
    if not own.has_former and nodes[0].secrets == [first]:
        state = "the node has no former keys"
        if own.history.retired:
            running.reload()  # That command may have been interrupted before the node has read the change.
            state = f"the former keys were retired at {format_time(own.history.retired)}"
        raise PicoError(f"{state}; to replace the current secret, run 'pico keys rotate' first")
    if lacking := _names([each for each in nodes if each.secrets[:1] != [first]]):
        raise PicoError(printable(f"not all nodes sign with the same secret; finish 'pico keys rotate' on {lacking}"))
    rotated = own.history.rotated
    if rotated <= own.history.retired:
        rotated = time.time()  # The operator has changed the secrets by hand.
    request = {"rotated": format_time(rotated + 1), "since": since and format_time(since)}
    path = route("fleet", "keys", "retire")
    _explain(call(running.url, "POST", path, Retirement, {**request, "dry_run": True}), own, since)
    if not yes and not has_keyboard():
        raise PicoError("nothing has changed; add --yes to retire the keys")
    if not yes and not click.confirm("Retire the former keys?", err=True):
        raise PicoError("nothing has changed")
    call(running.url, "POST", path, Retirement, request)
    records = own.dns_records()
    abandoned = own.retire()
    needs_restart = "restart the node" in running.reload() or running.keys().nodes[0].secrets != [first]
    if not needs_restart:
        click.echo("the former keys are retired")
    if own.authorities and needs_restart:
        click.echo(
            "the ACME account and the certificates follow after the restart; see 'pico status' and 'pico doctor'"
        )
    elif own.authorities:
        _explain_certificates(own, records)
    for file in abandoned:
        say(f"deleted {file}, but that ACME account may still work, because the node no longer uses its CA")
    if others := _names([each for each in nodes[1:] if len(each.secrets) > 1]):
        click.echo(printable(f"they still work on {others}; run this command there"))
    if node.accepts_nodes:
        click.echo("a node that is stopped keeps them until you run 'pico keys rotate FILE' and this command there")
    if foreign := ", ".join(secrets_of_operator(node.config)):
        click.echo(f"if a backup has leaked, replace these secrets yourself: {foreign}")
    click.echo("make a new backup, because the earlier ones no longer rebuild this node")
    if needs_restart:
        raise PicoError("the former keys are deleted, but only a restart of the node ends all of them; restart it now")


def _explain_certificates(own: Secrets, former_records: Sequence[DNSRecord]) -> None:
    """Wait for the node to change the keys of its ACME accounts, and say what is still open."""
    deadline = time.monotonic() + _ACCOUNT_TIMEOUT
    while any(each.keys for each in own.retired_accounts()) and time.monotonic() < deadline:
        time.sleep(_INTERVAL)
    for authority, account in zip(own.authorities, own.retired_accounts(), strict=True):
        if account.keys:
            say(f"the former key still works for the ACME account at {authority}; the node keeps trying to change it")
        else:
            say(f"the former keys have no ACME account at {authority} any more")
        if account.lost:
            say(f"the ACME account {account.lost} has a key that this node lacks, and may still work; tell the CA")
    for record in own.dns_records():
        if record not in former_records:
            say(f"replace the DNS record for the account with: {record}")
    click.echo("the automatic certificates are replaced next, and then revoked; 'pico status' shows what is still open")


def _explain(found: Retirement, own: Secrets, since: int | None) -> None:
    lists = {
        "tokens from before the rotation, of which this node has seen": found.tokens,
        "the install commands of the open invitations": found.lines,
        "the invitations that were made with an Idempotency-Key": found.withdrawn_invitations,
    }
    click.echo("these stop working:")
    for text, names in lists.items():
        click.echo(printable(f"- {text}: {', '.join(names) or 'none'}"))
    click.echo("- the sessions of visitors and staff from before the rotation, and long connections")
    if own.history.former.ssh:
        click.echo("- the SSH host key, so ssh warns its users once")
    if since is not None:
        click.echo(
            printable(f"agents that have joined since {format_time(since)}: {', '.join(found.agents) or 'none'}")
        )
