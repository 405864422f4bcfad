"""The data exchanged with CAs: ACME messages (RFC 8555 section 7.1), signatures (section 6.2) and certificates.

Unknown members of responses are ignored. The module also builds the DNS records with which an operator permits wildcard
certificates. It performs no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from enum import IntEnum
from hashlib import sha256
from random import Random
from typing import Annotated, Protocol, TypeVar

import attrs
import msgspec
from cryptography.hazmat.primitives.asymmetric.ec import (
    SECP256R1,
    EllipticCurvePrivateKey,
    derive_private_key,
    generate_private_key,
)
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509 import (
    AuthorityKeyIdentifier,
    Certificate,
    CertificateBuilder,
    CertificateSigningRequestBuilder,
    DNSName,
    ExtensionNotFound,
    Name,
    ObjectIdentifier,
    SubjectAlternativeName,
    UnrecognizedExtension,
    load_pem_x509_certificates,
    random_serial_number,
)
from jwt.algorithms import ECAlgorithm
from jwt.api_jws import PyJWS
from jwt.utils import base64url_decode, base64url_encode

from pico.config.text import bare
from pico.errors import PicoError


@attrs.frozen
class CertificateFiles:
    """A certificate as the authority issued it.

    :ivar chain: the leaf certificate followed by its intermediate certificates, as PEM.
    :ivar key: the private key as PEM.
    """

    chain: bytes
    key: bytes = attrs.field(repr=False)


@attrs.frozen
class Challenge:
    """An ACME challenge that the nodes must answer to prove control of a name.

    :ivar kind: ``http-01``, ``tls-alpn-01`` or ``dns-01``.
    :ivar name: the DNS name, without ``*.``.
    :ivar token: part of the URL for ``http-01``.
    :ivar authorization: the key authorization (RFC 8555 section 8.1).
    """

    kind: str
    name: str
    token: str
    authorization: str


class IResponder(Protocol):
    """Answers challenges."""

    async def publish(self, challenge: Challenge) -> None:
        """Start answering a challenge, and return once every node is able to answer it."""

    def withdraw(self, challenge: Challenge) -> None:
        """Stop answering a challenge. An unknown challenge is ignored."""


class Fault(IntEnum):
    """The category of an order's failure. Lower values are more informative."""

    #: Control of the name was not proved, or the CA rejects the name.
    NAME = 0
    #: There were too many orders or failures.
    LIMIT = 1
    #: The authority is busy, or cannot be reached. It would refuse any name.
    AUTHORITY = 2


class OrderFailed(PicoError):
    """No CA has issued a certificate. The message contains each CA's reason and the next step.

    :ivar retry_after: the seconds after which another order may succeed; 0 if unknown.
    :ivar fault: the most informative category among the CAs' failures.
    """

    def __init__(self, reason: str, retry_after: float = 0, fault: Fault = Fault.NAME) -> None:
        super().__init__(reason)
        self.retry_after = retry_after
        self.fault = fault


class IAuthorities(Protocol):
    """The configured certificate authorities."""

    async def order(self, names: Sequence[str], responder: IResponder, replaces: bytes = b"") -> CertificateFiles:
        """Get a certificate from the first authority that issues it.

        :param names: DNS names; wildcards begin with ``*.``.
        :param replaces: the chain of the certificate that is renewed, if there is one.
        :raises OrderFailed: with the reason of each authority, and what to do next.
        """

    async def renew_at(self, chain: bytes) -> float:
        """Return the time at which to renew a certificate, in seconds since the epoch.

        The CA's suggestion (RFC 9773) is used if there is one. Otherwise the time is about two thirds into the
        certificate's lifetime, or half for a short-lived certificate.
        """

    async def revoke(self, files: CertificateFiles) -> None:
        """Revoke a certificate because its key may have leaked.

        :raises PicoError: no authority has confirmed that.
        """

    async def end_retired_keys(self) -> None:
        """Take the accounts away from the keys that ``pico keys retire`` has listed.

        :raises PicoError: such a key may still work.
        """

    async def has_lost_key(self) -> bool:
        """Return whether an account has got another key since it was saved.

        :raises PicoError: an authority cannot be asked.
        """


_T = TypeVar("_T")

_PREFIX = "urn:ietf:params:acme:error:"

#: The maximum number of characters shown of a CA's message. A link to unpause an account may be 1,000 characters long.
_MAX_SHOWN = 3000

#: What to do about a problem, by its type (RFC 8555 section 6.7).
_ADVICE = {
    "caa": "allow this authority in the CAA records of the domain, or remove them",
    "connection": "make ports 80 and 443 of this name reachable from the internet",
    "dns": "create A or AAAA records that lead this name to the nodes, and check its name servers",
    "externalAccountRequired": "set acme.eab_key_id and acme.eab_key, which your account at this authority shows",
    "incorrectResponse": "check that the name leads to these nodes only",
    "invalidContact": "correct acme.email",
    "rateLimited": "wait, or add another authority to acme.directory; for tests, set acme.staging",
    "rejectedIdentifier": "use a name below a public domain that is yours, or another authority (acme.directory)",
    "tls": "check that port 443 of this name is that of these nodes, without a proxy before it that ends TLS",
    "unauthorized": "check that the name leads to these nodes only (pico doctor)",
    "unsupportedIdentifier": "use another authority (acme.directory)",
}


class Problem(msgspec.Struct, frozen=True):
    """A problem document (RFC 9457), which explains why a CA refused a request.

    :ivar instance: a link for the customer, if its type is ``userActionRequired`` (RFC 8555 section 7.3.3).
    :ivar terms: the link to new terms of service, which is in a header.
    """

    type: str = ""
    detail: str = ""
    subproblems: tuple[Problem, ...] = ()
    instance: str | None = None
    terms: str = ""

    @property
    def kind(self) -> str:
        """The problem's ``type`` URN without the prefix that all ACME errors share, such as ``rateLimited``."""
        return self.type.removeprefix(_PREFIX)

    @property
    def reason(self) -> str:
        """The CA's explanation of the problem, shortened and without characters that could control a terminal."""
        details = [self.detail, *(each.detail for each in self.subproblems)]
        if self.kind == "userActionRequired":
            details += [f"{what} {link}" for what, link in (("visit", self.instance), ("see", self.terms)) if link]
        text = "; ".join(detail.rstrip(". ") for detail in details if detail) or self.kind or "no reason given"
        return "".join(char if char.isprintable() else " " for char in text[:_MAX_SHOWN])

    @property
    def advice(self) -> str:
        """The next step for the operator, or an empty string if there is no advice for this type of problem."""
        kinds = [self.kind, *(each.kind for each in self.subproblems)]
        return next((_ADVICE[kind] for kind in kinds if kind in _ADVICE), "")


class Meta(msgspec.Struct, frozen=True, rename="camel"):
    """The metadata in a CA's directory.

    :ivar caa_identities: the CA's names in CAA records.
    :ivar issuer_domain_names: the CA's names for dns-persist-01. Before draft -02, ``caa_identities`` were used.
    :ivar account_hash_prefix: the prefix of hashed account URIs; empty before draft -02.
    """

    external_account_required: bool = False
    caa_identities: tuple[str, ...] = ()
    issuer_domain_names: tuple[str, ...] = ()
    account_hash_prefix: str = ""


class Directory(msgspec.Struct, frozen=True, rename="camel"):
    """A CA's ACME directory, which lists its URLs. ``renewal_info`` is empty if the CA does not support RFC 9773."""

    new_nonce: str
    new_account: str
    new_order: str
    renewal_info: str = ""
    meta: Meta = Meta()
    key_change: str = ""
    revoke_cert: str = ""


class AccountStatus(msgspec.Struct, frozen=True):
    """What a CA says about an account: ``valid``, ``deactivated`` or ``revoked``."""

    status: str = "valid"


class Order(msgspec.Struct, frozen=True):
    """An order: ``pending`` until all names are authorized, then ``ready``, ``processing`` and ``valid``."""

    status: str
    finalize: str
    authorizations: tuple[str, ...] = ()
    certificate: str = ""
    error: Problem | None = None


class Identifier(msgspec.Struct, frozen=True):
    """A DNS name, without ``*.``."""

    value: str
    type: str = "dns"


class Offer(msgspec.Struct, frozen=True):
    """A challenge that a CA offers for proving control of a name.

    :ivar issuer_domain_names: for dns-persist-01, see :attr:`issuers`. Early drafts have ``early_names`` instead.
    """

    type: str
    url: str
    # Part of a URL and of a DNS record (RFC 8555 section 8.1).
    token: Annotated[str, msgspec.Meta(pattern="^[A-Za-z0-9_-]*$", max_length=256)] = ""
    error: Problem | None = None
    issuer_domain_names: tuple[str, ...] = msgspec.field(default=(), name="issuerDomainNames")
    early_names: tuple[str, ...] = msgspec.field(default=(), name="issuer-domain-names")

    @property
    def issuers(self) -> Sequence[str]:
        """The issuer names with which a ``dns-persist-01`` record may begin."""
        return self.issuer_domain_names or self.early_names


class Authorization(msgspec.Struct, frozen=True):
    """An ACME authorization: the status of the proof of control for one name, and the challenges on offer."""

    status: str
    identifier: Identifier
    challenges: tuple[Offer, ...] = ()
    wildcard: bool = False

    @property
    def problem(self) -> Problem:
        """The error of the first failed challenge, or an empty problem."""
        return next((offer.error for offer in self.challenges if offer.error is not None), Problem())


class Window(msgspec.Struct, frozen=True):
    """The period in which a CA suggests renewing a certificate."""

    start: Annotated[datetime, msgspec.Meta(tz=True)]
    end: Annotated[datetime, msgspec.Meta(tz=True)]


class RenewalInfo(msgspec.Struct, frozen=True, rename="camel"):
    """When to renew a certificate (RFC 9773 section 4.2)."""

    suggested_window: Window


class NewOrder(msgspec.Struct, frozen=True, omit_defaults=True):
    """The request for a certificate.

    :ivar replaces: the ID of the certificate that is renewed (RFC 9773 section 5).
    """

    identifiers: tuple[dict[str, str], ...]
    replaces: str = ""


def parse(text: bytes, kind: type[_T]) -> _T:
    """Decode a CA's JSON response as the given type.

    :raises PicoError: if the response is malformed.
    """
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise PicoError(f"its response is malformed: {error}") from None


#: The order of the curve P-256.
_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551

#: The reason for a revocation (RFC 5280 section 5.3.1).
_KEY_COMPROMISE = 1

_signer = PyJWS()


def encode(data: bytes) -> str:
    """Encode as base64url without padding."""
    return base64url_encode(data).decode()


def derive_account_key(secret: bytes, authority: str) -> EllipticCurvePrivateKey:
    """Derive a key, so that all nodes that know a secret have the same account.

    :param authority: the CA's directory URL.
    """
    derived = HKDF(SHA256(), 48, None, b"pico acme account " + authority.encode()).derive(secret)
    return derive_private_key(int.from_bytes(derived, "big") % (_ORDER - 1) + 1, SECP256R1())


def sign(key: EllipticCurvePrivateKey, url: str, nonce: str, payload: object, account: str = "") -> bytes:
    """Make the body of a POST request.

    :param payload: ``None`` to read a resource (POST-as-GET).
    :param account: the URL of the account; empty for a request that creates or finds it.
    """
    sender: dict[str, object] = {"kid": account} if account else {"jwk": _public(key)}
    body = b"" if payload is None else msgspec.json.encode(payload)
    return msgspec.json.encode(_flattened(body, key, "ES256", {"nonce": nonce, "url": url, **sender}))


def key_change(old: EllipticCurvePrivateKey, new: EllipticCurvePrivateKey, url: str, account: str) -> dict[str, str]:
    """Make the payload with which an account changes its key (RFC 8555 section 7.3.5). The new key signs it."""
    payload = msgspec.json.encode({"account": account, "oldKey": _public(old)})
    return _flattened(payload, new, "ES256", {"jwk": _public(new), "url": url})


def revocation(chain: bytes) -> dict[str, object]:
    """Make the payload that revokes a certificate (RFC 8555 section 7.6)."""
    return {"certificate": encode(leaf_of(chain).public_bytes(Encoding.DER)), "reason": _KEY_COMPROMISE}


def bind_account(key: EllipticCurvePrivateKey, url: str, key_id: str, hmac_key: str) -> dict[str, str]:
    """Create the external account binding, which proves that a new account belongs to an existing customer of the CA.

    :param url: the URL at which the account is created.
    :param hmac_key: the MAC key in base64url, as CAs display it.
    :raises ValueError: if the key is not valid base64url.
    """
    try:
        secret = base64url_decode(bare(hmac_key).rstrip("="))
    except ValueError:
        secret = b""
    if not secret:
        raise ValueError("acme.eab_key is not base64url; copy it again from your account at the authority")
    return _flattened(msgspec.json.encode(_public(key)), secret, "HS256", {"kid": key_id, "url": url})


def authorize(key: EllipticCurvePrivateKey, token: str) -> str:
    """Return the ACME key authorization for a challenge: its token, a dot, and the thumbprint of the account's key."""
    return f"{token}.{thumbprint(key)}"


def thumbprint(key: EllipticCurvePrivateKey) -> str:
    """Return the JWK thumbprint of the public key (RFC 7638)."""
    # The members are in this order, without spaces (section 3).
    public = _public(key)
    members = {name: public[name] for name in ("crv", "kty", "x", "y")}
    return encode(sha256(msgspec.json.encode(members)).digest())


def _public(key: EllipticCurvePrivateKey) -> dict[str, object]:
    return dict(ECAlgorithm.to_jwk(key.public_key(), as_dict=True))


def _flattened(
    payload: bytes, key: EllipticCurvePrivateKey | bytes, algorithm: str, headers: dict[str, object]
) -> dict[str, str]:
    """Sign with the flattened JSON serialization (RFC 7515 section 7.2.2)."""
    # Without "typ", which PyJWT would add.
    protected, body, signature = _signer.encode(payload, key, algorithm, {"typ": None, **headers}).split(".")
    return {"protected": protected, "payload": body, "signature": signature}


@attrs.frozen
class DNSRecord:
    """A DNS record that the operator must create.

    :ivar kind: ``NS`` or ``TXT``.
    """

    name: str
    kind: str
    value: str

    def __str__(self) -> str:
        value = f'"{self.value}"' if self.kind == "TXT" else self.value
        return f"{self.name}. {self.kind} {value}"


def delegation_record(domain: str) -> DNSRecord:
    """Return the NS record for ``dns-01``, which delegates the challenge name to the nodes at the domain's own
    address.
    """
    return DNSRecord(f"_acme-challenge.{domain}", "NS", f"{domain}.")


def persistent_record(domain: str, issuer: str, account: str) -> DNSRecord:
    """Return the record for ``dns-persist-01``, which permits an account to get certificates.

    :param issuer: the authority's name in such records.
    :param account: the account's URI.
    """
    return DNSRecord(f"_validation-persist.{domain}", "TXT", f"{issuer}; accounturi={account}; policy=wildcard")


def hashed_account(prefix: str, domain: str, key: str, url: str) -> str:
    """Return a hashed account URI, which does not reveal the account (draft-ietf-acme-dns-persist-02 section 4.1).

    :param prefix: the hash prefix from the CA's directory.
    :param domain: the domain that the record is for.
    :param key: the thumbprint of the account's key.
    """
    text = bytes([len(domain)]) + f"{domain}{key}{url}".encode()
    return f"{prefix}sha-256/{encode(sha256(text).digest())}"


#: The extension ``acmeIdentifier``, whose value is an octet string of 32 bytes.
_ACME_IDENTIFIER = ObjectIdentifier("1.3.6.1.5.5.7.1.31")
_OCTET_STRING = b"\x04\x20"

#: The validity period of a TLS-ALPN-01 certificate, which CAs do not check.
_ALWAYS = (datetime(2000, 1, 1, tzinfo=UTC), datetime(2099, 1, 1, tzinfo=UTC))

#: The default renewal window, as fractions of the lifetime. A short-lived certificate is renewed earlier, because fewer
#: days remain to fix a problem.
_RENEWAL = (0.65, 0.7)
_SHORT_RENEWAL = (0.45, 0.5)
_SHORT = timedelta(days=10)

#: The earliest and latest renewal, as fractions of the lifetime, whatever the CA suggests. Always suggesting immediate
#: renewal would cause an endless loop, and the CA may be down just before expiry.
_EARLIEST_RENEWAL = 0.01
_LATEST_RENEWAL = 0.8


def make_key() -> EllipticCurvePrivateKey:
    """Generate a P-256 key for a certificate or an account."""
    return generate_private_key(SECP256R1())


def dump_key(key: EllipticCurvePrivateKey) -> bytes:
    """Serialize a private key as unencrypted PKCS #8 in PEM format."""
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def make_request(key: EllipticCurvePrivateKey, names: Sequence[str]) -> bytes:
    """Make a certificate signing request in DER format."""
    request = CertificateSigningRequestBuilder(Name([])).add_extension(_names(names), critical=False)
    return request.sign(key, SHA256()).public_bytes(Encoding.DER)


def make_alpn_certificate(challenge: Challenge) -> CertificateFiles:
    """Make the certificate for clients that ask for the protocol ``acme-tls/1`` and the challenge's name."""
    key = make_key()
    proof = _OCTET_STRING + sha256(challenge.authorization.encode()).digest()
    builder = CertificateBuilder(Name([]), Name([]), key.public_key(), random_serial_number(), *_ALWAYS)
    builder = builder.add_extension(_names([challenge.name]), critical=True)
    builder = builder.add_extension(UnrecognizedExtension(_ACME_IDENTIFIER, proof), critical=True)
    return CertificateFiles(builder.sign(key, SHA256()).public_bytes(Encoding.PEM), dump_key(key))


def leaf_of(chain: bytes) -> Certificate:
    """Return the first certificate of a chain.

    :raises PicoError: if the chain contains no valid PEM certificate.
    """
    try:
        return load_pem_x509_certificates(chain)[0]
    except ValueError:
        raise PicoError("it sent no certificate in PEM format") from None


def check_chain(chain: bytes, key: EllipticCurvePrivateKey, names: Sequence[str]) -> None:
    """Check that the leaf certificate is for the given key and covers all ordered names.

    :raises PicoError: if the key differs or a name is missing.
    """
    leaf = leaf_of(chain)
    if leaf.public_key() != key.public_key():
        raise PicoError("it sent a certificate for another key")
    try:
        found = leaf.extensions.get_extension_for_class(SubjectAlternativeName).value.get_values_for_type(DNSName)
    except (ExtensionNotFound, ValueError):
        found = []
    missing = {name.lower() for name in names} - {name.lower() for name in found}
    if missing:
        raise PicoError(f"it sent a certificate without {', '.join(sorted(missing))}")


def certificate_id(leaf: Certificate) -> str:
    """Return a certificate's identifier for renewal information (RFC 9773 section 4.1); empty if it has no
    identifier.
    """
    try:
        issuer = leaf.extensions.get_extension_for_class(AuthorityKeyIdentifier).value.key_identifier
    except (ExtensionNotFound, ValueError):
        return ""
    serial = leaf.serial_number
    # As in DER, a first bit of 1 would mean a negative number.
    if not issuer:
        return ""
    return f"{encode(issuer)}.{encode(serial.to_bytes(serial.bit_length() // 8 + 1, 'big'))}"


def check_window(window: Window, leaf: Certificate) -> None:
    """Check that a CA's suggested renewal window is plausible for the certificate.

    :raises PicoError: if the window is invalid. The caller must then ignore it (RFC 9773 section 4.2).
    """
    if not leaf.not_valid_before_utc <= window.start < min(window.end, leaf.not_valid_after_utc):
        raise PicoError(f"from {window.start} to {window.end} is impossible")


def renewal_time(leaf: Certificate, suggested: Window | None) -> float:
    """Choose when to renew a certificate, in seconds since the epoch. All nodes choose the same time.

    :param suggested: the renewal window that the CA suggests, if any.
    """
    begin = leaf.not_valid_before_utc
    lifetime = leaf.not_valid_after_utc - leaf.not_valid_before_utc
    parts = _SHORT_RENEWAL if lifetime < _SHORT else _RENEWAL
    window = suggested or Window(*(begin + lifetime * part for part in parts))
    chosen = window.start + (window.end - window.start) * Random(leaf.signature).random()
    return min(max(chosen, begin + lifetime * _EARLIEST_RENEWAL), begin + lifetime * _LATEST_RENEWAL).timestamp()


def _names(names: Sequence[str]) -> SubjectAlternativeName:
    return SubjectAlternativeName([DNSName(name) for name in names])
