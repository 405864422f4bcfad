"""How people log in at a node: a section of its configuration."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.fields import Traits
from pico.config.kinds import Duration, Kind, Text, Words


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the identity provider at which visitors log in, for endpoints whose access rules require a login."""

    issuer: Annotated[
        Text,
        "URL of your OpenID provider, such as https://accounts.google.com or https://id.example.com/realms/team; or "
        "https://github.com.",
    ] = ""
    client_id: Annotated[Text, "Client ID that the provider has given this cluster."] = ""
    client_secret: Annotated[str, Kind.SECRET, "Client secret that the provider has issued for client_id."] = ""
    url: Annotated[
        Text,
        "The one URL that handles visitors' logins for all endpoints, such as https://login.example.com. By "
        "default, the node detects this URL. Register the URL, followed by /_pico/callback, with the provider; "
        "the node logs the complete address at startup.",
    ] = ""
    scopes: Annotated[
        Words,
        "Scopes to request in addition to openid and email. Some providers report a person's groups only if a "
        "certain scope is requested.",
    ] = ()
    groups_claim: Annotated[
        Text, "Claim that contains a person's groups. Dots select nested fields, as in realm_access.roles."
    ] = "groups"
    trusted_email_domains: Annotated[
        Words,
        "Domains whose email addresses are accepted even if the provider does not report them as verified, or * "
        "for all. Set this only if people cannot choose their own address at the provider.",
    ] = ()
    session_time: Annotated[
        Duration,
        "How long a login lasts at an endpoint. Long responses and WebSockets are closed when the login expires.",
        Traits(least=60),
    ] = 86_400.0
