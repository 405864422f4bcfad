"""The identity that an agent gets by joining a fleet: its file, and when the agent's settings use it.

An agent uses the first of these that it has:

1. a token from a flag, a variable, the configuration file or a profile that the user names
2. the identity, unless one of those sources sets an address that is not the fleet's
3. the token that ``pico login`` has saved in the default profile

``connect.identity`` and ``connect.invitation`` select the identity for any address.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from hashlib import sha256
from pathlib import Path
from typing import Final

import attrs
import msgspec
from msgspec.structs import replace

from pico.base.state_files import StateFile, is_missing, json_file, write_private
from pico.config.addresses import parse_node_url
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.load import Loaded
from pico.errors import ConfigError, describe_error
from pico.wire.fleet import InvitationText

#: The size of a private key, in bytes.
KEY_SIZE: Final = 32

#: The settings of a saved login that belong to its node. A proxy and a client certificate belong to the machine.
_OF_LOGIN: Final = ("url", "token", "token_command", "tenant_id")
_TLS_OF_LOGIN: Final = ("root_cas", "server_name", "pinned_keys", "insecure_skip_verify")


class Identity(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The content of an agent's identity file. Before the first join, only the fields from ``next_key`` on are
    set.

    :ivar key: the agent's private Ed25519 key.
    :ivar database: the ID of the fleet's database.
    :ivar url: the fleet's current address, and ``ca`` the DER certificates of its private CAs.
    :ivar other_urls: the other addresses at which the agent has reached the fleet.
    :ivar ephemeral: whether the agent may join again after the fleet has forgotten it.
    :ivar invitations: the digests of the invitations that the agent has had while it was a member. A removed agent must
        not return with one of them.
    :ivar next_key: the key of a join that is in progress, so that the join can be repeated if its response is lost.
    :ivar next_invitation: the digest of the invitation for that join.
    :ivar next_boot: the boot of the machine during which ``next_key`` was generated.
    :ivar earlier_keys: the keys with which that join was attempted during other boots, perhaps of another machine.
    """

    id: str = ""
    tenant: str = ""
    name: str = ""
    endpoints: tuple[str, ...] = ()
    database: str = ""
    url: str = ""
    other_urls: tuple[str, ...] = ()
    ca: tuple[bytes, ...] = ()
    key: bytes = b""
    token: str = ""
    ephemeral: bool = False
    invitations: tuple[str, ...] = ()
    next_key: bytes = b""
    next_invitation: str = ""
    next_boot: str = ""
    earlier_keys: tuple[bytes, ...] = ()

    def __repr__(self) -> str:
        return f"<identity {self.id}>"

    def __post_init__(self) -> None:
        if self.id and not (len(self.key) == KEY_SIZE and self.url and self.database):
            raise ValueError("its key or address is missing")

    @property
    def full_name(self) -> str:
        """The name by which the fleet's operator knows the agent, such as ``acme/headquarters``."""
        return f"{self.tenant}/{self.name}" if self.tenant else self.name


class NotJoined(ConfigError):
    """The settings name an identity that does not exist yet.

    :ivar loaded: the configuration, which is otherwise valid.
    """

    def __init__(self, text: str, loaded: Loaded[AgentConfig]) -> None:
        super().__init__(text)
        self.loaded = loaded


def digest_of(invitation: InvitationText) -> str:
    """Return a text by which an invitation is recognized, without its secret."""
    return sha256(f"identity {invitation.secret}".encode()).hexdigest()[:16]


def identity_file(path: str) -> StateFile[Identity]:
    return json_file(Path(path), Identity)


def read_identity(path: str, *, must_be_valid: bool = True) -> Identity:
    """Return the identity in a file, or an empty identity if the file is missing.

    :param must_be_valid: whether a damaged file is an error.
    :raises ConfigError: the file cannot be used.
    """
    file = identity_file(path)
    try:
        identity = file.read()
    except OSError as error:
        raise ConfigError(f"cannot read the identity in {path}: {reason_of(error)}") from None
    if file.damage and must_be_valid:
        raise ConfigError(f"the identity in {path} is damaged; restore the file, or run pico join with an invitation")
    return identity or Identity()


def reason_of(error: OSError) -> str:
    return (error.strerror or describe_error(error)).lower()


def own_copy(credential: str, directory: str) -> str:
    """Return the path of a writable copy of an identity that systemd has passed to a service (``LoadCredential=``).

    Each identity has its own copy, which gets the renewed tokens and is not overwritten at the next start. If there can
    be no copy, the service runs with the credential itself.
    """
    if not directory:
        return credential
    copy = Path(directory, f"identity-{sha256(read_identity(credential).key).hexdigest()[:8]}.json")
    try:
        if is_missing(copy):
            write_private(copy, Path(credential).read_bytes())
        copy.stat()  # This fails if the service may not enter the directory.
    except OSError:
        return credential
    return str(copy)


def use_identity(loaded: Loaded[AgentConfig], path: str, saved: Collection[str]) -> Loaded[AgentConfig]:
    """Return the configuration with the identity's file, address and CAs, or unchanged if the identity does not apply.

    :param path: the identity's file, which may be missing.
    :param saved: the dotted paths of the settings that come from the default profile.
    :raises ConfigError: the settings contradict each other, or the identity or invitation cannot be used.
    """
    connect = loaded.config.connect
    origins = loaded.origins
    chosen = next((f"connect.{name}" for name in ("invitation", "identity") if getattr(connect, name)), "")
    if chosen in saved:  # The default profile then yields to a token from another source, as usual.
        chosen = "" if connect.token or connect.token_command else chosen
        saved = ()
    for token in ("token", "token_command"):
        if getattr(connect, token) and f"connect.{token}" not in saved:
            if chosen:
                raise ConfigError(
                    f"{origins[chosen]}: {chosen} conflicts with the token that {origins[f'connect.{token}']} sets; "
                    "remove one of them"
                )
            return attrs.evolve(loaded, config=replace(loaded.config, connect=replace(connect, identity="")))
    fleet = _fleet_of(connect, path)
    has_url = "connect.url" in origins and "connect.url" not in saved
    if not fleet.url and chosen:
        raise NotJoined(
            f"{origins[chosen]}: there is no identity in {path}; get an invitation from the fleet's operator, and "
            "give it to pico join or set connect.invitation",
            loaded,
        )
    if not chosen and (not fleet.url or (has_url and not _overlap(connect.url, (fleet.url, *fleet.other_urls)))):
        if fleet.url and origins["connect.url"] == "PICO_SERVER__URL":
            loaded.warnings.append(
                f"the identity in {path} is not used, because PICO_SERVER__URL also sets an agent's address; if the "
                "variable names the admin port, unset it for the agent"
            )
        return loaded
    of_login = {*(f"connect.{name}" for name in _OF_LOGIN), *(f"connect.tls.{name}" for name in _TLS_OF_LOGIN)}
    if {"connect.url", "connect.token"} & {*saved}:
        dropped = of_login & {*saved}
    else:
        dropped = {"connect.token_command"}
    connect = replace(_without(connect, dropped), identity=path, follows_fleet=not has_url)
    origins = {name: origin for name, origin in origins.items() if name.removesuffix("_file") not in dropped}
    return attrs.evolve(
        loaded,
        config=replace(loaded.config, connect=locate(connect, fleet.url, fleet.ca)),
        origins={"connect.url": path if fleet.id else origins.get(chosen, ""), "connect.identity": path, **origins},
        files={name: file for name, file in loaded.files.items() if name != "connect.token_file"},
    )


def locate(connect: Connect, url: str, ca: Iterable[bytes]) -> Connect:
    """Return the settings with a fleet's address and CAs. The user's own address and CAs take precedence."""
    urls = (url,) if connect.follows_fleet else connect.url
    return replace(connect, url=urls, tls=replace(connect.tls, authorities=tuple(ca)))


def _fleet_of(connect: Connect, path: str) -> Identity:
    """Return the stored identity, or else an identity with only the address and CAs of the invitation."""
    if not connect.invitation:
        return read_identity(path)
    if not path:
        raise ConfigError("there is no home directory for the agent's identity; set HOME or connect.identity")
    try:
        invitation = InvitationText.parse(connect.invitation)
        parse_node_url(invitation.url)
    except (ValueError, ConfigError) as error:
        raise ConfigError(f"connect.invitation: {error}") from None
    identity = read_identity(path, must_be_valid=False)
    return identity if identity.id else Identity(url=invitation.url, ca=tuple(invitation.ca))


def _overlap(urls: Iterable[str], others: Iterable[str]) -> bool:
    return not {parse_node_url(url).text for url in urls}.isdisjoint(parse_node_url(url).text for url in others)


def _without(connect: Connect, dropped: Collection[str]) -> Connect:
    """Reset the settings with these dotted paths to their defaults."""
    default = Connect()
    tls = {name: getattr(default.tls, name) for name in _TLS_OF_LOGIN if f"connect.tls.{name}" in dropped}
    others = {name: getattr(default, name) for name in _OF_LOGIN if f"connect.{name}" in dropped}
    return replace(connect, tls=replace(connect.tls, **tls), **others)
