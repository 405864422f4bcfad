"""The command ``pico link``, which creates and revokes guest links and device addresses."""

from __future__ import annotations

import os
import shlex
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click
from click.core import ParameterSource
from msgspec.structs import replace

from pico.base.names import DEVICE_KEY_LENGTH, MAX_LABEL, OWN_NAME, device_host, is_host
from pico.cli.command import Command, argument, option, output_flag, print_result, read_duration
from pico.config.text import format_time
from pico.errors import PicoError

if TYPE_CHECKING:
    from pico.access.store import AccessStore, EndpointRecord


@click.command("link", cls=Command)
@argument(
    "words",
    metavar="[end|list] ENDPOINT",
    nargs=-1,
    explanation='Name of the endpoint. Put "end" before the name to revoke all existing links, or "list" to show the '
    "endpoint's devices.",
)
@option(
    "--device",
    metavar="NAME",
    default="",
    help='Print a secret address for an app on this device. With "end", revoke that address.',
)
@option(
    "--expires",
    metavar="DURATION",
    default="24h",
    show_default=True,
    callback=read_duration,
    help="How long the link is valid.",
)
@option(
    "--path",
    metavar="PATH",
    help="Make the link satisfy the access rule with this path, such as /admin/*.",
)
@option("--tenant", default="", help="Tenant that owns the endpoint.")
@output_flag(["text", "json"], "Output format.")
@click.pass_context
def link(
    ctx: click.Context, words: Sequence[str], device: str, expires: float, path: str | None, tenant: str, output: str
) -> None:
    """Print a link that opens an endpoint without its password.

    An agent on this machine must be serving the endpoint, or must have served it before. Everyone who has the link can
    use it until it expires. For apps that cannot log in, --device prints a secret URL (a device address) that works
    until you revoke it. If several access rules require a password or a login, a link satisfies only one of them.

    \b
    Examples:
      pico link shop --expires 2h
      pico link shop --path "/admin/*"
      pico link photos --device "Ada's phone"
      pico link list photos
      pico link end photos
    """
    from pico.runtime.agent_state import store_of

    action = words[0] if len(words) == 2 and words[0] in ("end", "list") else ""
    if not action and (len(words) != 1 or words[0] == "end"):
        raise click.UsageError("name one endpoint, as in: pico link shop, or: pico link end shop")
    if not device.strip() and ctx.get_parameter_source("device") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--device: it is empty; name the device, or leave the flag out")
    if device and ctx.get_parameter_source("expires") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--expires: device addresses work until revoked: pico link end ENDPOINT --device")
    if not expires:
        raise click.UsageError("--expires: must be more than 0, such as 2h or 365d, because every link expires")
    if action and path is not None:
        raise click.UsageError(f"--path: only a new link has a path; pico link {action} applies to all paths")
    endpoint = words[-1]
    if "://" in endpoint:
        name = endpoint.partition("://")[2].partition(".")[0].lower()
        raise click.UsageError(f"write the name of the endpoint instead of its URL; it is probably {name!r}")
    if OWN_NAME in endpoint:
        raise click.UsageError(f"replace {OWN_NAME} with the agent's name, as in the URL that the agent prints")
    store = store_of(tenant, endpoint)
    record = store.load(tenant, endpoint)
    if record is not None and not record.url:
        raise PicoError(f"the stored URL of {endpoint!r} is missing or damaged; restart its agent, and let it connect")
    if record is None:
        if tuple(words) == ("list",):
            raise click.UsageError("name the endpoint, as in: pico link list shop")
        raise PicoError(
            f"no agent of this user and machine has served {endpoint!r} with a password; start one: pico agent http "
            f"{shlex.quote(endpoint)} PORT --password"
        )
    if action == "list":
        _list_devices(store, record, output)
    elif action:
        print_result(output, _revoke_links(store, record, device), {"revoked": device or "all"})
    elif device:
        _link_device(store, record, device, _choose_path(record, path), output)
    else:
        url = _make_link(store, record, expires, _choose_path(record, path))
        print_result(output, url, {"url": url, "expires_in_seconds": expires})


def _choose_path(record: EndpointRecord, wanted: str | None) -> str:
    """Return the path pattern of the access rule whose password or login a new guest link will replace.

    :raises PicoError: if the agent would not accept a link for the wanted path.
    """
    from pico.access.links import CATCH_ALL
    from pico.access.paths import PathPattern

    named = [path for path in record.link_paths if path and path != CATCH_ALL]
    if wanted is None:
        choices: Sequence[str] = ("", CATCH_ALL)
    else:
        pattern = PathPattern.parse(wanted)
        choices = (str(pattern), f"{pattern.literal}/*") if wanted.startswith("/") else ()
    path = next((each for each in choices if each in record.link_paths), None)
    if path is None:
        problem = "no catch-all rule" if wanted is None else f"no single rule with the path {wanted!r}"
        advice = f"use --path with one of these: {', '.join(named)}" if named else "its rules have no usable path"
        raise PicoError(f"{record.endpoint} has {problem} that asks for a password or a login; {advice}")
    if path == CATCH_ALL and named:
        click.echo(f"this does not open {', '.join(named)}; use --path for a link to one of those", err=True)
    return path


def _make_link(store: AccessStore, record: EndpointRecord, expires: float, path: str) -> str:
    from pico.access.links import link_secret
    from pico.access.sealed import LINK, LINK_PARAMETER, NONCE_SIZE, Scope, SealedAccess

    now = time.time()
    scope = Scope(record.tenant, record.endpoint, urlsplit(record.url).hostname or "")

    def note_link(stored: EndpointRecord) -> EndpointRecord:
        # The clock may have gone back since the last revocation.
        return replace(stored, last_link=round(max(now, stored.last_link, stored.links_ended + 0.002), 3))

    began = max(now, record.links_ended + 0.002)
    with suppress(PicoError):  # A link also works if the state directory is read-only.
        began = store.change(record.tenant, record.endpoint, note_link).last_link
    grant = SealedAccess(began=round(began, 3), ends=round(now + expires), by_link=True)
    key = store.sealer(record.key).seal(LINK, grant, scope, link_secret(path), os.urandom(NONCE_SIZE))
    return f"{record.url}{path.removesuffix('*') or '/'}?{LINK_PARAMETER.decode()}={key}"


def _link_device(store: AccessStore, record: EndpointRecord, device: str, path: str, output: str) -> None:
    """Register a device and print its address, a secret URL that works without a login."""
    from pico.access.links import CATCH_ALL, device_entry, split_device_entry
    from pico.runtime.agent_output import qr_code, write_line

    parts = urlsplit(record.url)
    domain = (parts.hostname or "").partition(".")[2]
    if not record.private:
        raise PicoError("the node does not know device addresses; update it, and restart the agent")
    if record.private != "yes":
        raise PicoError(
            f"device addresses need a certificate for *.{domain}; add one to proxy.tls on the node, or set "
            "acme.challenge to dns-01 there, and restart the agent"
        )
    if device in record.devices:
        # The device keeps its key, so everyone who has the address would get access to the other rule.
        former = split_device_entry(record.devices[device])[1] or CATCH_ALL
        if former != (path or CATCH_ALL):
            raise PicoError(
                f"{device!r} already has an address for {former}; choose another name, or first revoke that address: "
                f"pico link end {shlex.quote(record.endpoint)} --device {shlex.quote(device)}"
            )
    key = store.device_key(record, device)
    host = device_host(parts.hostname or "", key)
    if not is_host(host):
        longest = MAX_LABEL - DEVICE_KEY_LENGTH - 2
        raise PicoError(f"{record.endpoint} is too long for a device address; its name may have {longest} characters")

    def add_device(stored: EndpointRecord) -> EndpointRecord:
        if stored.devices_ended != record.devices_ended:
            raise PicoError(f"another command has just revoked addresses of {record.endpoint}; try again")
        return replace(stored, devices={**stored.devices, device: device_entry(key, path)})

    store.change(record.tenant, record.endpoint, add_device)
    url = parts._replace(netloc=host if parts.port is None else f"{host}:{parts.port}").geturl()
    print_result(output, url, {"url": url, "device": device})
    if sys.stdout.isatty() and output == "text":
        write_line(sys.stdout, qr_code(url))


def _revoke_links(store: AccessStore, record: EndpointRecord, device: str) -> str:
    """Revoke the address of a device, or else all guest links and device addresses of the endpoint. Return the
    message to print.
    """
    if device and device not in record.devices:
        known = ", ".join(map(repr, record.devices)) or "none"
        raise PicoError(f"{record.endpoint} has no device {device!r}; there are: {known}")

    def revoke(stored: EndpointRecord) -> EndpointRecord:
        kept = {name: key for name, key in stored.devices.items() if device and name != device}
        links_ended = stored.links_ended if device else max(time.time(), stored.last_link, stored.links_ended)
        return replace(stored, devices=kept, devices_ended=stored.devices_ended + 1, links_ended=links_ended)

    store.change(record.tenant, record.endpoint, revoke)
    ended = f"the address of {device}" if device else "all links"
    return f"{ended} to {record.endpoint} {'has' if device else 'have'} ended"


def _list_devices(store: AccessStore, record: EndpointRecord, output: str) -> None:
    """Print the names of the apps that have a secret hostname for an endpoint (``pico link --device``), and when each
    was last used.
    """
    uses = {device: store.last_use(record.tenant, record.endpoint, device) for device in record.devices}
    lines = [
        f"{device}: {time.strftime('last used %Y-%m-%d %H:%M', time.localtime(used)) if used else 'not used yet'}"
        for device, used in uses.items()
    ]
    data = [{"device": device, "last_used": format_time(used) if used else None} for device, used in uses.items()]
    print_result(output, "\n".join(lines) or f"{record.endpoint} has no devices", data)
