"""The claims that identity providers send, according to their own documentation or source code.

This table drives ``test_known_providers.py`` and the manual's page ``docs/identity-providers.md``. Every row describes
the same person, who is a member of one group. A row contains only what its sources say; the values are examples.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs

ADDRESS: Final = "ada@example.com"

_VERIFIED: Final = {"email": ADDRESS, "email_verified": True}
_UNVERIFIED: Final = {"email": ADDRESS, "email_verified": False}
_SHOP: Final = {"groups": ["shop"]}


@attrs.frozen(kw_only=True)
class Claims:
    """The claims in the ID token and at the userinfo endpoint."""

    id_token: Mapping[str, object] = attrs.Factory(dict)
    userinfo: Mapping[str, object] = attrs.Factory(dict)


@attrs.frozen(kw_only=True)
class Groups(Claims):
    """The additional claims that name a person's groups, and what it takes to receive them.

    :ivar name: is the name of the person's group in a ``group:`` rule.
    :ivar claim: is the value for ``login.groups_claim``.
    :ivar scope: is the scope without which the provider leaves the claims out, if there is one.
    :ivar setup: says what an administrator must do at the provider.
    """

    name: str = "shop"
    claim: str = "groups"
    scope: str = ""
    setup: str = ""


@attrs.frozen(kw_only=True)
class KnownProvider(Claims):
    """A provider, with the claims that it sends by default for the scopes ``openid`` and ``email``.

    :ivar api: contains the responses by path, for a provider that does not speak OpenID Connect.
    :ivar address_counts: says whether Pico accepts the address without ``login.trusted_email_domains``.
    :ivar real_test: is the module that runs the real provider, if there is one.
    :ivar sources: contains the URLs that the row is based on, by title.
    """

    name: str
    issuer: str
    api: Mapping[str, object] = attrs.Factory(dict)
    address_counts: bool = True
    groups: Groups | None = None
    note: str = ""
    real_test: str = ""
    sources: Mapping[str, str]


def _file(repository: str, commit: str, path: str) -> str:
    return f"https://github.com/{repository}/blob/{commit}/{path}"


KEYCLOAK: Final = KnownProvider(
    name="Keycloak",
    issuer="https://id.example.com/realms/REALM",
    id_token=_VERIFIED,
    groups=Groups(id_token={"groups": ["/shop"]}, name="/shop", setup="Add a *Group Membership* mapper"),
    note="The *Group Membership* mapper sends each group's full path unless you turn off *Full group path*. "
    "With that option off, the groups `/shop` and `/other/shop` are both sent as `shop`.",
    real_test="tests/compat/test_keycloak.py",
    sources={
        "group mapper": _file(
            "keycloak/keycloak",
            "049a7fa6c06fcbaaca66630b8db27154cc704149",
            "services/src/main/java/org/keycloak/protocol/oidc/mappers/GroupMembershipMapper.java",
        )
    },
)

PROVIDERS: Final = (
    KnownProvider(
        name="Google",
        issuer="https://accounts.google.com",
        id_token={**_VERIFIED, "hd": "example.com"},
        note="Only Workspace accounts have the claim `hd`. Without it, Pico accepts only Gmail addresses. The ID token "
        "has no claim with groups.",
        sources={
            "token payload": _file(
                "googleapis/google-auth-library-nodejs",
                "019dd698852b4dfb8a597d128911d8ae9c9d001e",
                "src/auth/loginticket.ts",
            )
        },
    ),
    KnownProvider(
        name="Microsoft Entra",
        issuer="https://login.microsoftonline.com/TENANT_ID/v2.0",
        id_token={"email": ADDRESS},
        groups=Groups(id_token={"roles": ["shop"]}, claim="roles", setup="Assign app roles"),
        note="Entra sends no `email_verified`, and does not guarantee that `email` is correct. Pico accepts all "
        "addresses of your tenant, with a warning, until you set `login.trusted_email_domains`. An address with "
        "`xms_edov: false` is never accepted. The optional claim "
        "`groups` contains object IDs, and is left out for members of more than 200 groups.",
        sources={
            "ID token claims": _file(
                "MicrosoftDocs/entra-docs",
                "103990f24db4eee1614625e1be42d0727b58421b",
                "docs/identity-platform/id-token-claims-reference.md",
            )
        },
    ),
    KnownProvider(
        name="Okta",
        issuer="https://ORGANIZATION.okta.com",
        userinfo=_VERIFIED,
        groups=Groups(userinfo=_SHOP, scope="groups", setup="Add a groups claim to the application"),
        sources={
            "API reference": _file(
                "okta/okta-developer-docs",
                "021698357fb257730fc891afb602ecb455b75fb2",
                "packages/@okta/vuepress-site/docs/reference/api/oidc/index.md",
            ),
            "thin ID tokens": "https://support.okta.com/help/s/article/Claims-are-missing-from-ID-Token",
            "groups claim": "https://developer.okta.com/docs/guides/customize-tokens-groups-claim/"
            "add-groups-claim-custom-as/",
        },
    ),
    KnownProvider(
        name="Auth0",
        issuer="https://TENANT.auth0.com/",
        id_token=_VERIFIED,
        userinfo=_VERIFIED,
        note="The standard claims contain no groups. Add a custom claim with an Action, and set `login.groups_claim` "
        "to its name.",
        sources={
            "scopes": "https://auth0.com/docs/get-started/apis/scopes/openid-connect-scopes.md",
            "ID token structure": "https://auth0.com/docs/tokens/id-tokens/id-token-structure",
        },
    ),
    KEYCLOAK,
    KnownProvider(
        name="authentik",
        issuer="https://id.example.com/application/o/NAME/",
        id_token=_UNVERIFIED,
        address_counts=False,
        groups=Groups(id_token=_SHOP, scope="profile"),
        note="The default scope mapping reports every address as unverified.",
        sources={
            "default scope mappings": _file(
                "goauthentik/authentik",
                "0aada7002cf124258ed6155944fa9eae457a2c45",
                "blueprints/system/providers-oauth2.yaml",
            )
        },
    ),
    KnownProvider(
        name="Authelia",
        issuer="https://id.example.com",
        userinfo=_VERIFIED,
        groups=Groups(userinfo=_SHOP, scope="groups", setup="Allow the scope for the client"),
        note="Authelia reports every address as verified.",
        sources={
            "claims": _file(
                "authelia/authelia",
                "05d1f5cca35cfb1185f59009699abf7d6a3f9b8b",
                "docs/content/integration/openid-connect/openid-connect-1.0-claims.md",
            )
        },
    ),
    KnownProvider(
        name="Zitadel",
        issuer="https://id.example.com",
        userinfo=_VERIFIED,
        groups=Groups(
            userinfo={"urn:zitadel:iam:org:project:roles": {"shop": {"1": "example.com"}}},
            claim="urn:zitadel:iam:org:project:roles",
            setup="Select *Assert Roles on Authentication* in the project",
        ),
        note="The roles claim is a JSON object whose keys are the names of the roles. Pico accepts a role regardless "
        "of the organization that has granted it.",
        sources={
            "claims": _file(
                "zitadel/zitadel", "079018ecd44d24c5109dc747da6e2ec51898a05e", "docs/docs/apis/openidoauth/claims.md"
            ),
            "roles": _file(
                "zitadel/zitadel",
                "026747a74cf5f33d69c1893451ae00575795e727",
                "docs/docs/guides/integrate/retrieve-user-roles.md",
            ),
        },
    ),
    KnownProvider(
        name="Pocket ID",
        issuer="https://id.example.com",
        id_token=_UNVERIFIED,
        address_counts=False,
        groups=Groups(id_token=_SHOP, scope="groups"),
        note="By default, addresses are unverified and people can edit their own account. Use `group:` rules, or turn "
        "off that editing before you set `login.trusted_email_domains`.",
        sources={
            "default settings": _file(
                "pocket-id/pocket-id",
                "040ec242152a279387c9cc1542dd6db65a4dd76e",
                "backend/internal/service/app_config_service.go",
            ),
            "claims": _file(
                "pocket-id/pocket-id",
                "00a61445b31e22db51ac1b1405b61414e2f18cfb",
                "backend/internal/service/oidc_service.go",
            ),
        },
    ),
    KnownProvider(
        name="Dex",
        issuer="https://id.example.com/dex",
        id_token=_VERIFIED,
        groups=Groups(id_token=_SHOP, scope="groups"),
        note="`email_verified` repeats the value from the identity provider to which Dex delegates the login.",
        sources={
            "scopes and claims": _file(
                "dexidp/website",
                "221fa511e39fa948e52fe5a103f981610b78c19a",
                "content/docs/configuration/custom-scopes-claims-clients.md",
            )
        },
    ),
    KnownProvider(
        name="GitLab",
        issuer="https://gitlab.com",
        id_token=_VERIFIED,
        groups=Groups(
            id_token={"groups_direct": ["acme"]}, userinfo={"groups": ["acme", "acme/shop"]}, name="acme/shop"
        ),
        note="The claim `groups` lists the groups that a person is a direct member of, and all of their subgroups. "
        "The claim `groups_direct` lists only the groups that the person is a direct member of.",
        sources={
            "shared information": _file(
                "gitlabhq/gitlabhq",
                "0653e08efd039a5905f3fa4f6e9cef9f5d2f799c",
                "doc/integration/openid_connect_provider.md",
            )
        },
    ),
    KnownProvider(
        name="GitHub",
        issuer="https://github.com",
        api={
            "/user": {"id": 1},
            "/user/emails": [{"email": ADDRESS, "primary": True, "verified": True}],
            "/user/orgs": [{"login": "acme"}],
            "/user/teams": [{"slug": "shop", "organization": {"login": "acme"}}],
        },
        groups=Groups(name="acme/shop"),
        note="GitHub does not speak OpenID Connect, so Pico reads the primary address from its API. Groups are "
        "organizations and their teams, and Pico requests the scope `read:org` for them.",
        sources={
            "email addresses": "https://docs.github.com/enterprise-server@3.16/rest/users/emails",
            "teams": "https://docs.github.com/enterprise-server@3.13/rest/teams/teams",
        },
    ),
)
