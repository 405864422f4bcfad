"""``pico token``: keys and tokens for ``upstream.auth``, ``proxy.auth`` and ``admin.auth``."""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import sys
import time
from collections.abc import Collection, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import click

from pico.base.names import TENANT_RULE, is_tenant
from pico.base.state_files import create_private
from pico.cli.command import Command, Group, argument, option, output_flag, print_result, read_duration
from pico.cli.nodes.token_admin import list_tokens, revoke
from pico.cli.options import warn
from pico.config.directories import SYSTEM_STATE
from pico.config.doubts import doubt_endpoint, doubt_tenant
from pico.config.server import ServerConfig
from pico.config.text import bare, decode_secret, encode_secret
from pico.errors import PicoError, RemoteProtocolError
from pico.runtime.terminal import is_terminal, printable

if TYPE_CHECKING:
    from pico.node.tokens.verify import Token

_RIGHTS = ("serve", "ports", "connect", "status", "operate", "fleet", "expose", "update")
_SETTINGS = {"RS256": "rsa_public_key_file", "HS256": "hmac_secret_key_file"}


@click.group("token", cls=Group)
def token() -> None:
    """Issue, list and revoke tokens for agents and clients, and explain why a token is refused.

    \b
    Example:
      pico token keys
      pico token issue --endpoint "customer1-*"
    """


token.add_command(list_tokens)
token.add_command(revoke)


@token.command("keys", cls=Command)
@argument("name", default="token", explanation="Name of the key files, without the extension. [default: token]")
@option(
    "--algorithm",
    type=click.Choice(["ES256", "EdDSA", "RS256", "HS256"]),
    default="ES256",
    show_default=True,
    help="Algorithm of the tokens. HS256 signs and verifies with the same secret, so nodes must have that secret "
    "as well.",
)
@output_flag(["text", "json"], "Output format.")
def keys(name: str, algorithm: str, output: str) -> None:
    """Generate a key that signs tokens (NAME.key), and a key that verifies tokens (NAME.pub).

    \b
    Example:
      pico token keys /etc/pico/token
    """
    from pico.node.tokens.keys import make_keys

    made = make_keys(algorithm)
    private = Path(f"{name}.key").absolute()
    public = Path(f"{name}.pub").absolute()
    if made.public and public.exists():
        raise PicoError(f"{public} exists already; choose another name")
    _write(private, made.private, is_private=True)
    if made.public:
        _write(public, made.public, is_private=False)
    setting = _SETTINGS.get(algorithm, "ecdsa_public_key_file")
    verifying = public if made.public else private
    text = (
        f"{private}: signs tokens; keep it secret\n"
        f"{verifying}: verifies them; on each node, set it as {setting} in upstream.auth for agents, proxy.auth for "
        "clients, admin.auth for operators, or tenants[].auth for a tenant with its own key"
    )
    print_result(output, text, {"signing_key": str(private), "verifying_key": str(verifying), "setting": setting})


@token.command("issue", cls=Command)
@option(
    "--key",
    "path",
    metavar="FILE",
    default="",
    help="Signing key. [default: token.key, or the key of a node with a domain on this machine]",
)
@option(
    "--endpoint",
    "endpoints",
    metavar="NAME",
    multiple=True,
    help='Endpoint that the token is for, or a pattern such as "customer1-*"; the flag can be repeated.',
)
@option(
    "--right",
    "rights",
    type=click.Choice(_RIGHTS),
    multiple=True,
    help="What the token allows: serve (agents), ports (agents may be assigned a TCP port), connect (clients), "
    "status or operate (operators), fleet (invite, change and remove agents), expose (open, close and check the "
    "services of managed agents), update (update agents). [default: serve and connect]",
)
@option(
    "--expires",
    metavar="DURATION",
    default="30d",
    show_default=True,
    callback=read_duration,
    help="How long the token is valid (0 = forever).",
)
@option(
    "--subject", metavar="TEXT", default="", help="Name of the token's owner. You can revoke the token by this name."
)
@option(
    "--tenant",
    "tenants",
    metavar="NAME",
    multiple=True,
    help="Tenant that owns the endpoints; the flag can be repeated. A token for several tenants never serves.",
)
@option("--all-tenants", is_flag=True, help="Let the token connect to all tenants, including those that join later.")
@option("--audience", metavar="TEXT", default="", help="Audience claim, for nodes that require one.")
@option("--issuer", metavar="TEXT", default="", help="Issuer claim, for nodes that require one.")
@option("--kid", metavar="TEXT", default="", help="Name of the key in a JSON Web Key Set.")
@output_flag(["text", "json"], "Output format.")
def issue(
    path: str,
    endpoints: Sequence[str],
    rights: Sequence[str],
    expires: float,
    subject: str,
    tenants: Sequence[str],
    all_tenants: bool,
    audience: str,
    issuer: str,
    kid: str,
    output: str,
) -> None:
    """Sign a token and print it. A token needs at least one endpoint, unless the token is for operators.

    On a terminal, the command also shows when the token expires, and how its holder logs in.

    \b
    Example:
      pico token issue --endpoint "customer1-*" --subject customer1 > customer1.token
      pico token issue --all-tenants --endpoint db --subject reports > reports.token
    """
    from pico.node.tokens.keys import sign_token
    from pico.node.tokens.verify import MAX_TOKEN

    if not endpoints and not set(rights) & {"status", "operate"}:
        raise click.UsageError("name an --endpoint")
    now = int(time.time())
    several = _several_tenants(tenants, all_tenants, rights)
    if several:
        tenant = ""
        rights = rights or ["connect"]
    else:
        tenant = "".join(tenants[:1])
    grant = {"endpoints": list(endpoints), "tenant": several or tenant, "rights": list(rights)}
    claims = {
        "sub": subject,
        "jti": secrets.token_hex(8),
        "iss": issuer,
        "aud": audience,
        "iat": now,
        "exp": now + int(expires) if expires else None,
        "pico": {name: value for name, value in grant.items() if value},
    }
    is_chosen = bool(path)
    path = path or _default_key("token.key")
    text = _read(path)
    claims = {name: value for name, value in claims.items() if value}
    try:
        signed = sign_token(claims, text, kid)
    except ValueError as error:
        raise PicoError(f"{path}: {error}") from None
    if several and len(signed) > MAX_TOKEN:
        raise PicoError(f"nodes accept tokens of at most {MAX_TOKEN} bytes; name fewer tenants, or use --all-tenants")
    _check_accepted(path, rights or ("serve", "connect"), must_be=not is_chosen)
    print_result(output, signed, {"token": signed, "claims": claims})
    if "" in tenants:
        warn(["--tenant is empty, so the token is not limited to a tenant"])
    warn(f"--tenant {doubt}; for all tenants, use --all-tenants" for doubt in map(doubt_tenant, tenants) if doubt)
    warn(f"--endpoint: {doubt}" for doubt in map(doubt_endpoint, endpoints) if doubt)
    config = _local_config()
    if subject and subject in config.revoked_tokens:
        warn([f"revoked_tokens lists {subject!r}, so nodes refuse this token; remove the entry, or change --subject"])
    if is_terminal(sys.stderr):
        click.echo(f"\nThe token is valid {_validity(now + int(expires) if expires else None)}.", err=True)
        if not rights or {"serve", "connect"} & set(rights):
            address = _first_address(path) or config.domain or "NODE"
            click.echo(f"Its holder runs this command, and pastes the token:\n  pico login {address}", err=True)
        if subject:
            words = ["pico", "token", "revoke", subject, *(["--tenant", tenant] if tenant else [])]
            click.echo(f"To take it back:\n  {printable(shlex.join(words))}", err=True)


def _several_tenants(tenants: Sequence[str], all_tenants: bool, rights: Sequence[str]) -> object:
    """Return the claim ``pico.tenant`` of a token for several tenants; ``None`` if the flags ask for no such token."""
    names = list(dict.fromkeys(tenants))
    if len(names) < 2 and not all_tenants:
        return None
    if names and all_tenants:
        raise click.UsageError("use either --tenant or --all-tenants")
    if not all(name and is_tenant(name) for name in names):
        raise click.UsageError(f"each --tenant needs a name of {TENANT_RULE}")
    if set(rights) & {"serve", "operate"}:
        raise click.UsageError("a token for several tenants can never serve or operate; remove that value of --right")
    return names or {"all": True}


def _check_accepted(path: str, rights: Collection[str], *, must_be: bool) -> Collection[str]:
    """Warn if a node's own key no longer signs tokens with some of these rights, and return those rights.

    :param must_be: whether it is an error if that concerns all the rights.
    """
    from pico.node.server.own_keys import read_refused_rights

    refused = {right: setting for right, setting in read_refused_rights(Path(path)).items() if right in rights}
    if refused:
        problem = (
            f"the node does not accept {path} for the rights {', '.join(refused)}, because it has other keys in "
            f"{' and '.join(sorted(set(refused.values())))}; name one of those keys with --key"
        )
        if must_be and refused.keys() == set(rights):
            raise PicoError(printable(problem))
        warn([printable(problem)])
    return refused


def _local_config() -> ServerConfig:
    """Return the configuration of a node on this machine, or the defaults if it cannot be loaded."""
    from pico.runtime.sources import gather

    try:
        return gather({}).load(ServerConfig).config
    except PicoError:
        return ServerConfig()


def _first_address(key_path: str) -> str:
    """Return the node's public host, read from the example agent command that a node started with ``--domain`` saves
    next to its token signing key; empty if there is no such file.
    """
    from pico.node.server.own_keys import AGENT_COMMAND

    try:
        command = Path(key_path).with_name(AGENT_COMMAND).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
    found = re.search(r"--connect\.url https://([\w.:-]+)", command)
    return found[1] if found else ""


def _validity(expires: float | None) -> str:
    if expires is None:
        return "without expiry"
    return f"until {datetime.fromtimestamp(expires, UTC):%Y-%m-%d %H:%M:%S} UTC"


@token.command("inspect", cls=Command)
@argument("text", metavar="TOKEN", explanation="The token, or - to read it from standard input.")
@option(
    "--key",
    "path",
    metavar="FILE",
    default="",
    help="Key that verifies the token, or the JSON Web Key Set of an issuer. [default: token.pub, or the key of "
    "a node with a domain on this machine]",
)
@option("--endpoint", metavar="NAME", default="", help="Endpoint that the token should permit.")
@option("--right", type=click.Choice(_RIGHTS), help="Right that the token should have, as in 'pico token issue'.")
@option("--audience", metavar="TEXT", default="", help="Audience that the node requires.")
@option("--issuer", metavar="TEXT", default="", help="Issuer that the node requires.")
@output_flag(["text", "json"], "Output format; with json, only the exit status and errors give the verdict.")
def inspect(text: str, path: str, endpoint: str, right: str | None, audience: str, issuer: str, output: str) -> None:
    """Show the claims of a token, and whether a node accepts it. The exit status is 1 if the token is invalid, or if
    there is no key to verify the token. Revocation is not checked.

    \b
    Example:
      pico token inspect - --endpoint customer1-api < customer1.token
    """
    from pico.node.tokens.keys import verifying_keys
    from pico.node.tokens.verify import TokenPolicy, verify_token
    from pico.wire.jwt import read_token

    data = encode_secret(bare(decode_secret(sys.stdin.buffer.read()) if text == "-" else text))
    try:
        content = read_token(data)
    except RemoteProtocolError:
        raise PicoError("this is not a token; to read one from a file: pico token inspect - < FILE") from None
    click.echo(json.dumps(content, indent=2, ensure_ascii=True))
    path = path or _default_key("token.pub")
    if path == "token.pub" and not os.path.exists(path):
        raise PicoError("not verified, because there is no token.pub here; name the key with --key")
    key = _read(path)
    try:
        found = verify_token(data, verifying_keys(key), TokenPolicy(audience, issuer), time.time())
    except ValueError as error:
        raise PicoError(f"{path}: {error}") from None
    except RemoteProtocolError as error:
        raise PicoError(f"{error.reason}: {error.detail}") from None
    refused = _check_accepted(path, [each.value for each in found.rights if right in (None, each.value)], must_be=True)
    found = attrs.evolve(found, rights=frozenset(each for each in found.rights if each.value not in refused))
    if output == "text":
        click.echo(_describe(found))
    if right is not None and right not in {each.value for each in found.rights}:
        raise PicoError(f"not permitted: pico.rights does not contain {right!r}; issue a token with --right={right}")
    if endpoint and found.endpoints is not None and endpoint not in found.endpoints:
        raise PicoError(
            f"endpoint not permitted: pico.endpoints does not contain {endpoint!r}; issue a token with "
            f"--endpoint={endpoint}"
        )


def _describe(found: Token) -> str:
    rights = ", ".join(sorted(right.value for right in found.rights)) or "none"
    names = printable(", ".join(found.endpoints.names)) if found.endpoints is not None else ""
    if found.tenants or found.tenant:
        tenant = f"; tenant: {printable(str(found.tenants or found.tenant))}"
    else:
        tenant = ""
    return f"valid {_validity(found.expires)}; rights: {rights}; endpoints: {names or 'none'}{tenant}"


def _default_key(name: str) -> str:
    """Return the default key file: ``name`` in the working directory, or else the key that a local node has
    generated.
    """
    from pico.node.server.key_history import TOKEN_KEY
    from pico.runtime.sources import gather

    directories = (gather({}).load(ServerConfig).config.state_dir, SYSTEM_STATE)
    made = [os.path.join(directory, TOKEN_KEY) for directory in directories]
    return next(filter(os.path.exists, (name, *made)), name)


def _read(path: str) -> str:
    try:
        return bare(decode_secret(Path(path).read_bytes()))
    except OSError as error:
        reason = (error.strerror or "").lower()
        advice = (
            "use --key to name a file with the node's key, such as its hmac_secret_key, "
            "or generate a key with 'pico token keys' and configure the node with it"
        )
        raise PicoError(f"cannot read {path}: {reason}; {advice}") from None


def _write(path: Path, text: str, *, is_private: bool) -> None:
    try:
        with os.fdopen(create_private(path), "w") if is_private else open(path, "x") as file:
            file.write(text if text.endswith("\n") else f"{text}\n")
    except FileExistsError:
        raise PicoError(f"{path} exists already; choose another name") from None
    except OSError as error:
        raise PicoError(f"cannot write {path}: {(error.strerror or '').lower()}") from None
