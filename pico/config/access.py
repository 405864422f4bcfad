"""The access rules of an endpoint as people write them, in files, flags and the arguments of functions."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from base64 import b64decode
from collections.abc import Mapping
from typing import Annotated

import msgspec

from pico.config.fields import Leaf, Traits, leaves, parse_value
from pico.config.kinds import EVERYONE, Bool, Endpoint, Kind, Networks
from pico.errors import ConfigError

#: The authentication methods that a rule can require. Several methods in one rule are alternatives.
_ASKING = ("login", "password", "ask", "check", "token", "webhook")

#: An empty condition would match every request.
_CONDITION = Traits(filled=True)

_EMPTY = "it is empty; leave it out to let everyone in"


def _is_base64(secret: str) -> bool:
    try:
        return bool(b64decode(secret.removeprefix("whsec_"), validate=True))
    except ValueError:
        return False


class AccessRule(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one access rule. Rules are checked in order, and the first match wins. A request that matches no
    rule is denied.

    :ivar origin: file and line, or the flag, for messages.
    """

    allow: Annotated[tuple[str, ...], Kind.VISITORS, "Allow these clients without authentication."] = ()
    deny: Annotated[tuple[str, ...], Kind.VISITORS, "Deny these clients."] = ()
    login: Annotated[
        tuple[str, ...],
        Kind.ACCOUNTS,
        "Allow visitors who log in with one of these accounts, such as ada@example.com, *@example.org or group:shop.",
    ] = ()
    password: Annotated[
        str,
        Kind.PASSWORD,
        "Allow clients that know this password: plain text, or a hash from pico access hash. Requires HTTPS.",
    ] = ""
    ask: Annotated[
        Bool, "Let visitors request access. The person who runs the agent approves or denies each request."
    ] = False
    check: Annotated[
        str,
        Kind.CHECK,
        "URL of a forward authentication service, such as Authelia. Allow the clients that this service accepts.",
    ] = ""
    token: Annotated[Bool, "Allow clients that have a Pico token for the endpoint. Only nodes can check tokens."] = (
        False
    )
    webhook: Annotated[str, Kind.WEBHOOK, "Allow webhooks that this sender has signed. Requires secret."] = ""
    secret: Annotated[
        tuple[str, ...],
        Kind.SIGNING_SECRETS,
        "The secret that the sender uses to sign webhooks. To rotate secrets, list several, the newest first.",
    ] = ()
    path: Annotated[
        tuple[str, ...], Kind.URL_PATHS, "Match only these paths, such as /health or /static/*.", _CONDITION
    ] = ()
    method: Annotated[tuple[str, ...], Kind.METHODS, "Match only these methods, such as GET.", _CONDITION] = ()
    address: Annotated[Networks, "Match only clients with these addresses.", _CONDITION] = ()
    origin: str = ""

    @property
    def conditions(self) -> Mapping[str, tuple[str, ...]]:
        """The values of the conditions that the rule has, by name. Addresses in allow or deny count as ``address``."""
        found = {name: getattr(self, name) for name in CONDITION_NAMES if getattr(self, name)}
        clients = self.allow or self.deny
        return found if clients in ((), (EVERYONE,)) else {**found, "address": clients}

    @property
    def problem(self) -> str:
        """The reason why the rule is invalid; empty if it is valid."""
        verbs = [name for name in ("allow", "deny", *_ASKING) if getattr(self, name)]
        if not verbs:
            known = ["allow", "deny", *_ASKING]
            return f"must have one of {', '.join(known[:-1])} and {known[-1]}, which is not empty"
        if len(verbs) > 1 and (self.allow or self.deny):
            return f"{verbs[0]} and {verbs[1]} need rules of their own"
        return self._problem_with_values() or self._problem_with_clients(verbs[0]) or self._problem_with_secrets()

    def _problem_with_values(self) -> str:
        """Parse the values again, because a program can construct a rule without going through a file."""
        for name in ("password", "secret", *CONDITION_NAMES):
            value = getattr(self, name)
            try:
                for text in (value,) if isinstance(value, str) else value:
                    _SETTINGS[name].setting.kind.parse(text)
            except ValueError as error:
                return f"{name}: {error}"
        return ""

    def _problem_with_clients(self, verb: str) -> str:
        clients = self.allow or self.deny
        if EVERYONE in clients and len(clients) > 1:
            return f"{verb}: {EVERYONE} includes all others; remove it, or the addresses beside it"
        if clients and clients != (EVERYONE,) and self.address:
            return f"set the addresses either in {verb} or in address, not in both"
        return ""

    def _problem_with_secrets(self) -> str:
        if bool(self.webhook) != bool(self.secret):
            return "webhook needs a secret" if self.webhook else "secret is only for webhook"
        if self.webhook == "standard" and not all(map(_is_base64, self.secret)):
            return "secret: must be base64, after whsec_ if the sender shows it so"
        return ""


_SETTINGS: Mapping[str, Leaf] = {leaf.dotted: leaf for leaf in leaves(AccessRule)}

#: Every setting of a rule is a condition unless it is listed here, so that a new setting cannot be ignored.
CONDITION_NAMES: tuple[str, ...] = tuple(
    name for name in AccessRule.__struct_fields__ if name not in ("allow", "deny", *_ASKING, "secret", "origin")
)


class EndpointRules(msgspec.Struct, frozen=True, kw_only=True):
    """The access rules for the endpoints that match a name or pattern."""

    endpoint_id: Annotated[Endpoint, "Name of the endpoint, in which * matches any text.", Traits(required=True)] = ""
    rules: Annotated[
        tuple[AccessRule, ...],
        Kind.SECTIONS,
        "The access rules. They are checked in order, and the first match wins.",
        Traits(items=AccessRule, filled=True),
    ] = ()


def given_rules(**rules: str | None) -> Mapping[str, str]:
    """Return the arguments for :func:`simple_rules` that a program has given, without those that are ``None``.

    :raises ConfigError: if an argument is not text, or is empty, as it is when a variable is not set.
    """
    for name, text in rules.items():
        if not isinstance(text, str | None):
            raise ConfigError(f"{name}: must be a string, not {type(text).__name__}")
        if text is not None and not text.strip():
            raise ConfigError(f"{name}: {_EMPTY}")
    return {name: text for name, text in rules.items() if text is not None}


def simple_rules(
    allow: str = "", password: str = "", login: str = "", *, ask: bool = False, origin: str = ""
) -> tuple[AccessRule, ...]:
    """Create the rules that flags and function arguments stand for. Allowed addresses need no password or login.

    :param allow: addresses and networks, separated by commas, or ``everyone``.
    :param login: accounts, separated by commas.
    :param ask: whether visitors can request access from the owner.
    :param origin: what precedes the name of an argument in messages, such as ``--``.
    :raises ValueError: if a configuration file would reject the value. The message begins with the argument's name.
    """
    clients = _parse("allow", allow, origin)
    accounts = _parse("login", login, origin)
    _parse("password", password, origin)
    if clients == (EVERYONE,) and (password or login or ask):
        raise ValueError(f"{origin}allow: {EVERYONE} would get in without credentials; remove it, or list addresses")
    if login:
        name = "login"
    elif password:
        name = "password"
    else:
        name = "ask"
    asked = AccessRule(login=accounts, password=password, ask=ask, origin=f"{origin}{name}")
    return (
        *((AccessRule(allow=clients, origin=f"{origin}allow"),) if clients else ()),
        *((asked,) if password or accounts or ask else ()),
    )


def _parse(name: str, text: str, origin: str) -> tuple[str, ...]:
    """Parse an argument like the key of the same name in a file. Return its items if the value is a list."""
    try:
        value = parse_value(_SETTINGS[name], text)
        if text and not value:
            raise ValueError(_EMPTY)
    except ValueError as error:
        raise ValueError(f"{origin}{name}: {error}") from None
    return value if isinstance(value, tuple) else ()
