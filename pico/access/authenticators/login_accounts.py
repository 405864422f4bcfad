"""The identity of a logged-in person, and its matching against the accounts in an access rule."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final
from urllib.parse import quote

import attrs
import msgspec

#: The prefix of a group name in an access rule.
GROUP: Final = "group:"

#: An email address that is safe in a header. It has exactly one ``@``, so that its domain is unambiguous.
_PART: Final = r"[^@\s,;<>\"\x00-\x20\x7f-\xa0\ud800-\udfff]{1,200}"
_ADDRESS: Final = re.compile(f"{_PART}@{_PART}")


class Person(msgspec.Struct, frozen=True, omit_defaults=True):
    """A logged-in person's account at the identity provider.

    :ivar email: the verified email address; empty if the provider vouches for none, in which case only a group can
        admit the person. The field is then left out, so that older nodes and agents, which require it, reject the whole
        person.
    :ivar subject: the provider's ID of the account, which is permanent, unlike the address.
    :ivar groups: the groups that access rules have asked about, and whether the account belongs to each.
    :ivar name: the unverified address or user name of a person without ``email``. It never grants access.
    """

    email: str = ""
    subject: str = ""
    groups: Mapping[str, bool] = {}
    name: str = ""

    @property
    def label(self) -> str:
        """The name to show on pages and in the log: the verified email address, or else the user name or account ID
        with a note that no address is verified.
        """
        return self.email or f"{self.name or self.subject} (no verified address)"

    @property
    def header_lines(self) -> list[bytes]:
        """The identity header lines that are sent to the service."""
        # A comma would add another group.
        groups = ",".join(group for group, belongs in self.groups.items() if belongs and is_group(group))
        email = self.email.encode()
        if email:
            lines = [b"Remote-User: " + email, b"Remote-Email: " + email]
        else:
            # Quoting keeps a subject from looking like another person's address.
            lines = [b"Remote-User: " + quote(self.subject, safe="").encode("ascii")]
        return [*lines, b"Remote-Groups: " + groups.encode()] if groups else lines


def is_address(text: str) -> bool:
    """Return whether a string is an acceptable email address."""
    return _ADDRESS.fullmatch(text) is not None


def is_group(text: str) -> bool:
    """Whether a text can be the name of a group in a header."""
    return bool(text) and text.isprintable() and "," not in text


def write_person(person: Person) -> bytes:
    """Encode a person for a header between nodes and agents."""
    # The only character that JSON permits, and HTTP does not.
    return msgspec.json.encode(person).replace(b"\x7f", b"\\u007f")


def read_person(value: bytes) -> Person | None:
    """Decode a logged-in person's identity from the JSON in a header; return ``None`` if it is malformed."""
    try:
        person = msgspec.json.decode(value, type=Person)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return None
    if is_address(person.email) or (person.subject and not person.email):
        return person
    return None


@attrs.frozen
class AllowedAccounts:
    """The accounts and groups that a rule allows.

    :ivar addresses: email addresses, and ``@domain`` entries that match every address in a domain.
    """

    addresses: frozenset[bytes]
    groups: frozenset[str]

    @classmethod
    def parse(cls, words: Collection[str]) -> AllowedAccounts:
        """Create the allow list from entries that are each an email address, ``*@example.org`` for a whole domain, or
        ``group:NAME``.
        """
        groups = frozenset(word.removeprefix(GROUP) for word in words if word.startswith(GROUP))
        return cls(frozenset(fold_case(word.removeprefix("*")) for word in words if not word.startswith(GROUP)), groups)

    def matches(self, person: Person) -> bool:
        in_group = any(person.groups.get(group, False) for group in self.groups)
        if not is_address(person.email):
            return in_group and not person.email
        address = fold_case(person.email)
        return in_group or address in self.addresses or address[address.index(b"@") :] in self.addresses

    def asks_more(self, person: Person) -> bool:
        """Return whether the rule names a group for which the person's membership is not known yet."""
        return not self.groups <= person.groups.keys()


def fold_case(address: str) -> bytes:
    """Lowercase only the ASCII letters of an address. Unicode rules would turn the Kelvin sign into ``k``, for
    example.
    """
    return address.encode("utf-8", "surrogatepass").lower()
