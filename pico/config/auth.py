"""The ``auth`` sections of a node's configuration, which say what tokens a port requires."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.kinds import Bool, Duration, Kind, Text


class KeySet(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for verifying tokens with the keys that an issuer publishes as a JSON Web Key Set."""

    endpoint: Annotated[
        str,
        Kind.KEY_SET,
        "URL of the issuer's JSON Web Key Set, instead of configured keys. Use https:// so that the keys cannot be "
        "forged.",
    ] = ""
    cache_ttl: Annotated[
        Duration,
        "How long to cache the issuer's keys (0 = 1h). A token that names an unknown key also causes a refresh.",
    ] = 0.0
    timeout: Annotated[Duration, "Timeout for fetching the issuer's keys (0 = 10s)."] = 0.0


class Auth(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the tokens (JWT) that a port requires. If no key is set, the port requires no token."""

    hmac_secret_key: Annotated[str, Kind.SECRET, "Secret that signs tokens (HS256, HS384, HS512)."] = ""
    rsa_public_key: Annotated[str, Kind.PUBLIC_KEY, "Key that verifies tokens (RS256, RS384, RS512)."] = ""
    ecdsa_public_key: Annotated[str, Kind.PUBLIC_KEY, "Key that verifies tokens (ES256, ES384, ES512, EdDSA)."] = ""
    audience: Annotated[Text, "Accept only tokens for this audience (aud)."] = ""
    issuer: Annotated[Text, "Accept only tokens from this issuer (iss)."] = ""
    allow_unscoped_tokens: Annotated[
        Bool, "Treat a token that names no endpoints as valid for all endpoints, as the reverse proxy Piko does."
    ] = False
    jwks: KeySet = KeySet()

    #: The secrets that the node generates if ``domain`` is set. This field is not a setting.
    own_keys: tuple[str, ...] = ()

    @property
    def keys(self) -> bool:
        """Whether a verification key is configured directly, rather than through a JWKS URL."""
        return bool(self.hmac_secret_key or self.rsa_public_key or self.ecdsa_public_key or self.own_keys)

    @property
    def can_verify(self) -> bool:
        """Whether there is a key or a JWKS URL."""
        return self.keys or bool(self.jwks.endpoint)

    @property
    def required(self) -> bool:
        """Whether the port requires a token."""
        return self.can_verify


class AdminAuth(Auth, frozen=True, kw_only=True):
    """Settings for the tokens (JWT) that the admin port requires, except for health checks. If no key is set, it
    requires no token.
    """

    public_metrics: Annotated[Bool, "Serve metrics without a token."] = False


class TunnelAuth(Auth, frozen=True, kw_only=True):
    """Settings for the tokens (JWT) that agents must present. If no key is set, agents need no token."""

    disable_disconnect_on_expiry: Annotated[Bool, "Keep tunnels open after their token has expired."] = False


class ClientAuth(Auth, frozen=True, kw_only=True):
    """Settings for the tokens (JWT) that clients must present. If no key is set, clients need no token."""

    #: This is only the setting. Use :attr:`for_everyone` to find out whether clients need a token.
    required: Annotated[
        Bool,
        "If a key is set, require a token from every client. If false, clients need a token only for private "
        "endpoints, for token rules, and to select a tenant.",
    ] = True
    disable_disconnect_on_expiry: Annotated[
        Bool, "Keep WebSockets and other upgraded connections open after their token has expired."
    ] = False

    @property
    def for_everyone(self) -> bool:
        """Whether every client needs a token."""
        return self.required and self.can_verify
