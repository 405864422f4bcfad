"""Flags for the access rules of an endpoint, and the command ``pico access``."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING, cast
from urllib.parse import SplitResult, quote, urlsplit

import click

from pico.cli.command import Command, Decorated, Group, argument, option, output_flag, print_result
from pico.cli.options import FILE_FLAGS, warn
from pico.config.access import AccessRule, given_rules, simple_rules
from pico.config.passwords import (
    MAX_PASSWORD,
    check_typeable,
    normalize_password,
    parse_password,
    password_file_warning,
)
from pico.config.text import is_text
from pico.errors import ConfigError, PicoError
from pico.runtime.terminal import has_keyboard

if TYPE_CHECKING:
    from pico.access.rules import Rules
    from pico.runtime.sources import Config, Sources


def access_flags(*, passwords: bool = False) -> Callable[[Decorated], Decorated]:
    """Return a decorator that adds the flags for the access rules of an endpoint.

    :param passwords: whether to add the flags for passwords, logins and access requests, which need HTTP.
    """

    def flag(name: str, help_text: str, **attributes: object) -> Callable[[Decorated], Decorated]:
        return option(name, section="Access", help=help_text, **attributes)

    def add(command: Decorated) -> Decorated:
        if passwords:
            command = flag("--password-file", "File with a password of your own.", metavar="FILE")(command)
            command = flag("--password", "Require a password, which is generated and printed.", is_flag=True)(command)
            command = flag("--ask", "Let visitors request access; you approve or deny each request.", is_flag=True)(
                command
            )
            text = "Allow people who log in with one of these accounts, such as ada@example.com,*@example.org."
            command = flag("--login", text, metavar="ACCOUNTS", multiple=True)(command)
        text = "Allow only these addresses and networks" + ("; they need no password or login." if passwords else ".")
        return flag("--allow", text, metavar="NETWORKS", multiple=True)(command)

    return add


def rules_in(values: Mapping[str, object], tenant: str, endpoint: str) -> tuple[tuple[AccessRule, ...], str]:
    """Return the access rules that the flags describe, and the generated password (empty if none was generated).

    :raises click.UsageError: a value cannot be used.
    """
    password = made = ""
    path = cast("str | None", values.get("password_file"))
    if path is not None:
        from pico.dialing.settings import read_secret

        try:
            password = read_secret(path).text
        except ValueError as error:
            raise click.UsageError(f"--password-file: cannot read {path}: {error}") from None
        password = password.rstrip("\r\n") if is_text(password) else password
        try:
            if not parse_password(password):
                raise ValueError("the file is empty")
        except ValueError as error:
            raise click.UsageError(f"--password-file: {path}: {error}") from None
        if warning := password_file_warning(password):
            warn([f"--password-file: {path}: {warning}"])
    elif values.get("password"):
        from pico.access.store import store_in
        from pico.dialing.settings import state_directory

        password = made = store_in(state_directory()).password_for(tenant, endpoint)
    allow, login = (",".join(cast(Sequence[str], values.get(name) or ())) for name in ("allow", "login"))
    try:
        for name in ("allow", "login"):
            for text in cast(Sequence[str], values.get(name) or ()):
                given_rules(**{f"--{name}": text})
        return simple_rules(allow, password, login, ask=bool(values.get("ask")), origin="--"), made
    except (ValueError, ConfigError) as error:
        raise click.UsageError(str(error)) from None


@click.group("access", cls=Group)
def access() -> None:
    """Test access rules, and answer visitors' access requests.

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
@argument("number", metavar="NUMBER", type=int, explanation="Number of the access request, as shown in the log.")
@argument(
    "reply",
    metavar="yes|always|no",
    type=click.Choice(["yes", "always", "no"]),
    explanation="Your answer. With yes, the visitor has access for 24 hours.",
)
@option("--tenant", default="", help="Tenant that owns the endpoint.")
def answer(endpoint: str, number: int, reply: str, tenant: str) -> None:
    """Approve or deny a visitor's access request.

    The endpoint's agent must run on this machine, as the same user, and with --ask. An agent that runs in a terminal
    also prompts you in that terminal. "pico link end ENDPOINT" revokes all approvals.

    \b
    Example:
      pico access answer shop 47 yes
    """
    from pico.runtime.agent_state import store_of

    store = store_of(tenant, endpoint)
    if store.load(tenant, endpoint) is None:
        raise PicoError(f"no agent of this user and machine has served {endpoint!r} with --ask")
    store.reply(tenant, endpoint, number, reply, time.time())
    click.echo(f"number {number} is {'not let in' if reply == 'no' else 'let in, if they still wait'}")


@access.command("hash", cls=Command)
@output_flag(["text", "json"], "Output format.")
def hash_command(output: str) -> None:
    """Print the Argon2id hash of a password, for the "password" key of an access rule.

    In a terminal, the command asks for the password. Otherwise it reads the password from standard input.

    \b
    Examples:
      pico access hash
      pico access hash < shop.password
    """
    from pico.access.authenticators.password_check import SALT_SIZE, hash_password

    if has_keyboard():
        password = click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True)
    else:
        password = sys.stdin.buffer.read(8 * MAX_PASSWORD).decode("utf-8", "surrogateescape")
    try:
        check_typeable(normalize_password(password))
    except ValueError as error:
        raise PicoError(str(error)) from None
    hashed = hash_password(password, os.urandom(SALT_SIZE))
    print_result(output, hashed, {"hash": hashed})


@access.command("test", cls=Command)
@argument("file", metavar="FILE", explanation="Configuration of an agent or a node. Leave it out if you use -c.")
@argument("url", metavar="URL", required=False, explanation="URL that the client requests.")
@option(*FILE_FLAGS, "named_file", metavar="FILE", help="The same as the argument FILE.")
@option("--from", "client", metavar="ADDRESS", default="", callback=_read_address, help="Address of the client.")
@option("--method", default="GET", show_default=True, help="Method of the request.")
@option("--config.expand-env", "expand_env", is_flag=True, help="Expand environment variables in the file.")
@output_flag(["text", "json"], "Output format.")
def test(
    file: str, url: str | None, named_file: str | None, client: str, method: str, expand_env: bool, output: str
) -> None:
    """Show which access rule matches a request, and whether the request is allowed.

    \b
    Example:
      pico access test agent.yaml https://shop.example.com/admin --from 203.0.113.9
    """
    from pico.access.rules import Verdict
    from pico.config.keys import SERVER
    from pico.runtime.sources import gather

    if named_file is not None and url is not None:
        raise click.UsageError(f"two files given: {file} and {named_file}")
    if named_file is not None:
        url = file
        file = named_file
    if url is None:
        raise click.UsageError("Missing argument 'URL'.")
    parts = _read_url(url)
    sources = gather({"config.path": file, "config.expand_env": str(expand_env)}, _variables() if expand_env else {})
    find = _rules_of_node if sources.detect_program() is SERVER else _rules_of_agent
    endpoint, found = find(sources, parts.hostname or "")
    if not found:
        data = {"endpoint": endpoint, "verdict": "allow", "rule": None}
        print_result(output, f"allowed: {endpoint} has no access rules", data)
        return
    if any(rules.needs_address for rules in found) and not client:
        raise click.UsageError("the rules depend on the address of the client; add --from ADDRESS")
    target = quote(parts.path or "/", safe="/%!$&'()*+,;=:@[]|^\\").encode("ascii")
    decisions = [rules.decide(method.encode("ascii", "replace"), target, client) for rules in found]
    decision = next((each for each in decisions if each.verdict is not Verdict.ALLOW), decisions[-1])
    auth_methods = decision.rule.auth_methods if decision.rule is not None else ()
    results = {
        Verdict.ALLOW: "allowed",
        Verdict.ASK: f"needs {' or '.join(auth_method.needed for auth_method in auth_methods)}",
        Verdict.DENY: "refused with 403",
        Verdict.AMBIGUOUS: "refused with 400",
    }
    data = {"endpoint": endpoint, "verdict": decision.verdict.name.lower(), "rule": str(decision)}
    print_result(output, f"{results[decision.verdict]}: {decision}", data)


def _variables() -> Mapping[str, str]:
    """Return the environment without Pico's own variables, which would override the file that is being tested."""
    return {name: value for name, value in os.environ.items() if not name.startswith("PICO_")}


def _load(sources: Sources, tree: type[Config]) -> Config:
    """Load the configuration, and print its warnings."""
    loaded = sources.load(tree)
    for warning in loaded.warnings:
        click.echo(f"warning: {warning}", err=True)
    return loaded.config


def _rules_of_agent(sources: Sources, host: str) -> tuple[str, Sequence[Rules]]:
    """Return the agent's endpoint that a hostname refers to, and the access rules of that endpoint."""
    from pico.access.rules import Rules, make_rule
    from pico.agent.http.route_rules import with_index_rules
    from pico.config.agent import AgentConfig

    listeners = _load(sources, AgentConfig).listeners
    found = [each for each in listeners if each.endpoint_id.lower() in (host, host.partition(".")[0])]
    if len(found) != 1:
        names = " or ".join(dict.fromkeys(each.endpoint_id for each in listeners)) or "in the file"
        raise click.UsageError(f"URL: the host must begin with the name of an endpoint: {names}")
    listener = with_index_rules(found[0])
    return listener.endpoint_id, [Rules(list(map(make_rule, listener.access)))] if listener.access else []


def _rules_of_node(sources: Sources, host: str) -> tuple[str, Sequence[Rules]]:
    """Return the endpoint to which a node routes a host, and the operator's rules for it."""
    from pico.config.exposure import with_domain
    from pico.config.server import ServerConfig
    from pico.node.proxy.access import find_rules, make_tables
    from pico.node.proxy.domains import key_of
    from pico.node.server.settings import make_domains

    config = with_domain(_load(sources, ServerConfig))
    route = make_domains(config).find(host.encode())
    if not route.endpoints:
        raise click.UsageError("URL: the host names no endpoint of this node; write one such as shop.example.com")
    endpoint = route.endpoints[0]
    return endpoint, find_rules(make_tables(config), key_of(route.tenant, endpoint))
