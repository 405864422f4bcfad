"""How people log in at a node: a section of its configuration."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from hashlib import sha256
from typing import Annotated

import msgspec

from pico.config.doubts import doubt_endpoint, doubt_tenant
from pico.config.fields import Traits
from pico.config.kinds import ALL, Duration, Kind, Text, Words
from pico.config.text import quoted

#: The rights that a rule can give.
STAFF_RIGHTS = ("connect", "status", "fleet", "expose", "update", "ports")

_NEEDED = Traits(required=True, filled=True)


class StaffRule(msgspec.Struct, frozen=True, kw_only=True):
    """What some of the company's own people may do. Every rule that matches a person applies, each on its own."""

    allow: Annotated[
        tuple[str, ...], Kind.ACCOUNTS, "The people, such as ada@example.com or group:support.", _NEEDED
    ] = ()
    tenants: Annotated[
        str | tuple[str, ...],
        Kind.TENANTS,
        "Their tenants. Without this setting, the rule is for the endpoints and agents that have no tenant.",
        Traits(filled=True),
    ] = ()
    endpoints: Annotated[Words, "Their endpoints, in which * matches any text.", _NEEDED] = ()
    rights: Annotated[Words, f"Their rights: any of {', '.join(STAFF_RIGHTS)}.", _NEEDED] = ()

    @property
    def problem(self) -> str:
        """The reason why the rule is invalid; empty if it is valid."""
        if isinstance(self.tenants, str) and self.tenants != ALL:
            return f"tenants: must be {ALL}, or a list"
        for right in self.rights:
            if right not in STAFF_RIGHTS:
                return f"rights: staff cannot have {quoted(right)}; must be any of {', '.join(STAFF_RIGHTS)}"
        for endpoint in self.endpoints:
            if "/" in endpoint:
                return f"endpoints: {quoted(endpoint)} has a slash; name the tenant in tenants"
        return ""

    @property
    def doubts(self) -> list[str]:
        """Describe the parts of the rule that are valid, but probably match nothing."""
        tenants = () if isinstance(self.tenants, str) else self.tenants
        found = [
            f"tenants: {doubt}; for all tenants, write tenants: {ALL}" for doubt in map(doubt_tenant, tenants) if doubt
        ]
        found += [f"endpoints: {doubt}" for doubt in map(doubt_endpoint, self.endpoints) if doubt]
        for endpoint in self.endpoints:
            name, _, tenant = endpoint.rpartition(".")
            if name and tenant in tenants:
                found.append(f"endpoints: {quoted(endpoint)} looks like a hostname; write only {name}")
        if set(self.rights) == {"ports"}:
            found.append("rights: ports permits nothing by itself; add fleet or expose to the same rule")
        return found


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the identity provider at which staff sign in, and visitors log in if access rules require it."""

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
    staff: Annotated[
        tuple[StaffRule, ...], Kind.SECTIONS, "The rules for the company's own people.", Traits(items=StaffRule)
    ] = ()
    staff_time: Annotated[
        Duration, "How long a member of staff stays signed in. Connections end at that time.", Traits(least=60)
    ] = 43_200.0

    @property
    def staff_hash(self) -> str:
        """A short text that is the same for all nodes which give staff the same rights, in whatever order."""
        rules = sorted(
            [sorted(rule.allow), sorted(rule.tenants), sorted(rule.endpoints), sorted(rule.rights)]
            for rule in self.staff
        )
        return sha256(repr((rules, self.staff_time if rules else 0)).encode()).hexdigest()[:16]
