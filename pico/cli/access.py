"""Flags for the access rules of an endpoint, and the commands ``pico access`` and ``pico link``."""

from __future__ import annotations

import os
import shlex
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING, cast
from urllib.parse import SplitResult, quote, urlsplit

import click
from click.core import ParameterSource

from pico.cli.command import Command, Decorated, Group, argument, option, read_duration
from pico.config.access import AccessRule, simple_rules
from pico.errors import PicoError
from pico.names import MAX_LABEL, PRIVATE_KEY_LENGTH, is_host, private_host

if TYPE_CHECKING:
    from pico.access.rules import Rules
    from pico.agent.access_store import AccessStore, EndpointNotes
    from pico.cli.sources import Sources


def access_flags(*, passwords: bool = False) -> Callable[[Decorated], Decorated]:
    """Add the flags that say who may use an endpoint.

    :param passwords: whether its clients can send one.
    """

    def flag(name: str, help_text: str, **attributes: object) -> Callable[[Decorated], Decorated]:
        return option(name, section="Access", help=help_text, **attributes)

    def add(command: Decorated) -> Decorated:
        if passwords:
            command = flag("--password-file", "File with a password of your own.", metavar="FILE")(command)
            command = flag("--password", "Ask visitors for a password, which is printed.", is_flag=True)(command)
            command = flag("--ask", "Let visitors ring, and decide about each.", is_flag=True)(command)
            text = "Let people in who log in as one of these, such as ada@example.com,*@example.org."
            command = flag("--login", text, metavar="ACCOUNTS", multiple=True)(command)
        text = "Let only these addresses and networks in" + ("; they need no password and login." if passwords else ".")
        return flag("--allow", text, metavar="NETWORKS", multiple=True)(command)

    return add


def rules_in(values: Mapping[str, object], tenant: str, endpoint: str) -> tuple[tuple[AccessRule, ...], str]:
    """Return the rules that the flags stand for, and the password if one was made.

    :raises click.UsageError: a value cannot be used.
    """
    password = made = ""
    path = cast("str | None", values.get("password_file"))
    if path is not None:
        from pico.client.settings import read_secret

        try:
            password = read_secret(path).text.rstrip("\r\n")
        except ValueError as error:
            raise click.UsageError(f"--password-file: cannot read {path}: {error}") from None
        if not password:
            raise click.UsageError(f"--password-file: {path} is empty")
    elif values.get("password"):
        from pico.agent.access_store import store_in
        from pico.client.settings import state_directory

        password = made = store_in(state_directory()).password_for(tenant, endpoint)
    allow, login = (",".join(cast(Sequence[str], values.get(name) or ())) for name in ("allow", "login"))
    for flag, text in (("allow", allow), ("login", login)):
        if values.get(flag) and not text.strip(", "):
            raise click.UsageError(f"--{flag}: it is empty; leave it out to let everyone in")
    rules: tuple[AccessRule, ...] = ()
    for flag, given in (("allow", {"allow": allow}), ("login", {"password": password, "login": login})):
        try:
            rules += simple_rules(**given, ask=flag == "login" and bool(values.get("ask")), origin="--")
        except ValueError as error:
            raise click.UsageError(f"--{flag}: {error}") from None
    return rules, made


@click.command("link", cls=Command)
@argument(
    "words",
    metavar="[end|list] ENDPOINT",
    nargs=-1,
    explanation="The endpoint; with end, revoke all its links so far; with list, show its devices.",
)
@option(
    "--device", metavar="NAME", default="", help="Print a private address for an app on this device, or end only that."
)
@option(
    "--expires",
    metavar="DURATION",
    default="24h",
    show_default=True,
    callback=read_duration,
    help="How long it is valid.",
)
@option("--tenant", default="", help="Tenant that owns the endpoint.")
@click.pass_context
def link(ctx: click.Context, words: Sequence[str], device: str, expires: float, tenant: str) -> None:
    """Print a link that opens an endpoint without its password.

    An agent of this machine must serve the endpoint, or have served it. Everyone who has the link can use it until it
    expires. The private address of a --device, for apps that cannot log in, works until you end it.

    \b
    Examples:
      pico link shop --expires 2h
      pico link photos --device "Ada's phone"
      pico link list photos
      pico link end photos
    """
    from pico.agent.access_store import store_in
    from pico.client.settings import state_directory

    action = words[0] if len(words) == 2 and words[0] in ("end", "list") else ""
    if not action and (len(words) != 1 or words[0] == "end"):
        raise click.UsageError("name one endpoint, as in: pico link shop, or: pico link end shop")
    if device and ctx.get_parameter_source("expires") is ParameterSource.COMMANDLINE:
        raise click.UsageError("--expires: private addresses work until you end them: pico link end ENDPOINT --device")
    endpoint = words[-1]
    if "://" in endpoint:
        name = (_read_url(endpoint).hostname or "").partition(".")[0]
        raise click.UsageError(f"write the name of the endpoint instead of its URL; it is probably {name!r}")
    store = store_in(state_directory())
    notes = store.find(tenant, endpoint)
    if notes is None or not notes.url:
        if tuple(words) == ("list",):
            raise click.UsageError("name the endpoint, as in: pico link list shop")
        raise PicoError(
            f"no agent of this user and machine has served {endpoint!r} with a password; start one: pico agent http "
            f"{shlex.quote(endpoint)} PORT --password"
        )
    if action == "list":
        _list_devices(store, notes)
    elif action:
        _end_links(store, notes, device)
    elif device:
        _link_device(store, notes, device)
    else:
        click.echo(_make_link(store, notes, expires))


def _make_link(store: AccessStore, notes: EndpointNotes, expires: float) -> str:
    from pico.access.sealed import LINK, LINK_PARAMETER, NONCE_SIZE, Grant, Place

    now = time.time()
    place = Place(notes.tenant, notes.endpoint, urlsplit(notes.url).hostname or "")
    grant = Grant(began=round(now, 3), ends=round(now + expires), by_link=True)
    key = store.sealer(notes.key).seal(LINK, grant, place, "", os.urandom(NONCE_SIZE))
    return f"{notes.url}/?{LINK_PARAMETER.decode()}={key}"


def _link_device(store: AccessStore, notes: EndpointNotes, device: str) -> None:
    """Print the private address of a device."""
    from pico.cli.agent_output import qr_code, write_line

    parts = urlsplit(notes.url)
    domain = (parts.hostname or "").partition(".")[2]
    if not notes.private:
        raise PicoError("the node does not know private addresses; update it, and restart the agent")
    if notes.private != "yes":
        raise PicoError(
            f"private addresses need a certificate for *.{domain}; add one to proxy.tls on the node, or set "
            "acme.challenge to dns-01 there, and restart the agent"
        )
    key = store.device_key(notes, device)
    host = private_host(parts.hostname or "", key)
    if not is_host(host):
        longest = MAX_LABEL - PRIVATE_KEY_LENGTH - 2
        raise PicoError(f"{notes.endpoint} is too long for a private address; its name may have {longest} characters")
    store.note(notes.tenant, notes.endpoint, devices={**notes.devices, device: key})
    url = parts._replace(netloc=host if parts.port is None else f"{host}:{parts.port}").geturl()
    click.echo(url)
    if sys.stdout.isatty():
        write_line(sys.stdout, qr_code(url))


def _end_links(store: AccessStore, notes: EndpointNotes, device: str) -> None:
    """End the private address of a device; without one, all links and addresses."""
    if device and device not in notes.devices:
        known = ", ".join(map(repr, notes.devices)) or "none"
        raise PicoError(f"{notes.endpoint} has no device {device!r}; there are: {known}")
    kept = {name: key for name, key in notes.devices.items() if device and name != device}
    changes: dict[str, object] = {"devices": kept, "devices_ended": notes.devices_ended + 1}
    if not device:
        changes["links_ended"] = time.time()
    store.note(notes.tenant, notes.endpoint, **changes)
    ended = f"the address of {device}" if device else "all links"
    click.echo(f"{ended} to {notes.endpoint} {'has' if device else 'have'} ended")


def _list_devices(store: AccessStore, notes: EndpointNotes) -> None:
    """Print the devices of an endpoint, and when each was last used."""
    if not notes.devices:
        click.echo(f"{notes.endpoint} has no devices")
    for device in notes.devices:
        used = store.last_use(notes.tenant, notes.endpoint, device)
        click.echo(
            f"{device}: {time.strftime('last used %Y-%m-%d %H:%M', time.localtime(used)) if used else 'not used yet'}"
        )


@click.group("access", cls=Group)
def access() -> None:
    """Find out what access rules decide, and answer visitors who ring.

    \b
    Examples:
      pico access test agent.yaml https://shop.example.com/admin --from 203.0.113.9
      pico access answer shop 47 yes
    """


def _read_url(text: str) -> SplitResult:
    try:
        return urlsplit(text if "://" in text else f"https://{text}")
    except ValueError as error:
        raise click.UsageError(f"URL: {error}") from None


def _read_address(ctx: click.Context, param: click.Parameter, text: str) -> str:
    try:
        return str(ip_address(text)) if text else ""
    except ValueError:
        raise click.UsageError(f"--from: {text!r} is not an IP address, such as 203.0.113.9") from None


@access.command("answer", cls=Command)
@argument("endpoint", metavar="ENDPOINT", explanation="The endpoint.")
@argument("number", metavar="NUMBER", type=int, explanation="Number of the visitor, in the log.")
@argument(
    "reply",
    metavar="yes|always|no",
    type=click.Choice(["yes", "always", "no"]),
    explanation="yes lets them in for 24 hours.",
)
@option("--tenant", default="", help="Tenant that owns the endpoint.")
def answer(endpoint: str, number: int, reply: str, tenant: str) -> None:
    """Let a visitor in who rings, or not.

    An agent of this machine and user must serve the endpoint, with --ask. In a terminal, it asks itself. "pico link end
    ENDPOINT" takes all permissions back.

    \b
    Example:
      pico access answer shop 47 yes
    """
    from pico.agent.access_store import store_in
    from pico.client.settings import state_directory

    store = store_in(state_directory())
    if store.find(tenant, endpoint) is None:
        raise PicoError(f"no agent of this user and machine has served {endpoint!r} with --ask")
    store.reply(tenant, endpoint, number, reply, time.time())
    click.echo(f"number {number} is {'not let in' if reply == 'no' else 'let in, if they still wait'}")


@access.command("test", cls=Command)
@argument("file", metavar="FILE", explanation="Configuration of an agent or a node.")
@argument("url", metavar="URL", explanation="What the client requests.")
@option("--from", "client", metavar="ADDRESS", default="", callback=_read_address, help="Address of the client.")
@option("--method", default="GET", show_default=True, help="Method of the request.")
def test(file: str, url: str, client: str, method: str) -> None:
    """Say which line decides about a request, and how.

    \b
    Example:
      pico access test agent.yaml https://shop.example.com/admin --from 203.0.113.9
    """
    from pico.access.rules import Verdict
    from pico.cli.sources import gather
    from pico.config.keys import SERVER

    parts = _read_url(url)
    sources = gather({"config.path": file}, {})
    find = _rules_of_node if sources.detect_program() is SERVER else _rules_of_agent
    endpoint, found = find(sources, parts.hostname or "")
    if not found:
        click.echo(f"allowed: {endpoint} has no access rules")
        return
    if any(rules.needs_address for rules in found) and not client:
        raise click.UsageError("the rules depend on the address of the client; add --from ADDRESS")
    target = quote(parts.path or "/", safe="/%!$&'()*+,;=:@[]|^\\").encode("ascii")
    decisions = [rules.decide(method.encode("ascii", "replace"), target, client) for rules in found]
    decision = next((each for each in decisions if each.verdict is not Verdict.ALLOW), decisions[-1])
    ways = decision.rule.ways if decision.rule is not None else ()
    results = {
        Verdict.ALLOW: "allowed",
        Verdict.ASK: f"needs {' or '.join(way.needed for way in ways)}",
        Verdict.DENY: "refused with 403",
        Verdict.AMBIGUOUS: "refused with 400",
    }
    click.echo(f"{results[decision.verdict]}: {decision}")


def _rules_of_agent(sources: Sources, host: str) -> tuple[str, Sequence[Rules]]:
    """Return the endpoint that a host names, and its rules."""
    from pico.access.rules import Rules, make_rule
    from pico.config.agent import AgentConfig

    listeners = sources.load(AgentConfig).config.listeners
    found = [each for each in listeners if each.endpoint_id.lower() in (host, host.partition(".")[0])]
    if len(found) != 1:
        names = " or ".join(dict.fromkeys(each.endpoint_id for each in listeners)) or "in the file"
        raise click.UsageError(f"URL: the host must begin with the name of an endpoint: {names}")
    return found[0].endpoint_id, [Rules(list(map(make_rule, found[0].access)))] if found[0].access else []


def _rules_of_node(sources: Sources, host: str) -> tuple[str, Sequence[Rules]]:
    """Return the endpoint to which a node routes a host, and the operator's rules for it."""
    from pico.config.exposure import with_domain
    from pico.config.server import ServerConfig
    from pico.proxy.access import find_rules, make_tables
    from pico.proxy.domains import key_of
    from pico.server.base import make_domains

    config = with_domain(sources.load(ServerConfig).config)
    route = make_domains(config).find(host.encode())
    if not route.endpoints:
        raise click.UsageError("URL: the host names no endpoint of this node; write one such as shop.example.com")
    endpoint = route.endpoints[0]
    return endpoint, find_rules(make_tables(config), key_of(route.tenant, endpoint))
