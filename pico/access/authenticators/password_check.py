"""Checks passwords slowly enough to make guessing expensive, and limits how many guesses a client can make."""

from __future__ import annotations

import hmac
from collections import OrderedDict
from math import ceil
from typing import Final
from unicodedata import normalize

from cryptography.exceptions import InvalidKey
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from pico.config.passwords import HASHED, MAX_PASSWORD, normalize_password
from pico.config.text import encode_secret
from pico.net.addresses import network_of

SALT_SIZE: Final = 16


def hash_password(password: str, salt: bytes) -> str:
    """Return the Argon2id hash of a password in the PHC string format, with the parameters that OWASP recommends.

    :param salt: :data:`SALT_SIZE` random bytes.
    """
    hasher = Argon2id(salt=salt, length=32, iterations=2, lanes=1, memory_cost=19_456)
    return hasher.derive_phc_encoded(encode_secret(normalize_password(password)))


class PasswordCheck:
    """Compares passwords by their hashes. Several threads may use one instance."""

    def __init__(self, salt: bytes) -> None:
        """:param salt: :data:`SALT_SIZE` random bytes."""
        self._salt = salt
        #: The hashes of the passwords that are configured as plain text.
        self._hashes: dict[str, str] = {}

    def is_right(self, password: str, given: str) -> bool:
        """Return whether a visitor has given the right password. This takes about 30 ms and 19 MiB of memory.

        :param password: as configured: plain text, or an Argon2id hash.
        """
        if len(given) > MAX_PASSWORD:
            return False
        expected = normalize_password(password)
        if expected.startswith(HASHED):
            # Another program may have hashed the password without normalizing it.
            spellings = dict.fromkeys((normalize_password(given), given, normalize("NFD", given)))
            return any(_has_hash(spelling, expected) for spelling in spellings)
        if password not in self._hashes:
            self._hashes[password] = hash_password(password, self._salt)
        return hmac.compare_digest(self._hashes[password], hash_password(given, self._salt))

    def fingerprint(self, given: str) -> bytes:
        """Return a fast, keyed digest by which a password can be recognized without keeping it in memory."""
        return hmac.digest(self._salt, encode_secret(normalize_password(given[: MAX_PASSWORD + 1])), "sha256")


def _has_hash(text: str, hashed: str) -> bool:
    try:
        Argon2id.verify_phc_encoded(encode_secret(text), hashed)
    except InvalidKey:
        return False
    return True


#: The maximum number of attempts per client in each interval of ``INTERVAL`` seconds.
LIMIT: Final = 10
INTERVAL: Final = 60.0

#: Behind a node that does not say who a client is, all clients share this limit.
SHARED_LIMIT: Final = 60

#: The maximum number of clients whose attempts are tracked.
MAX_CLIENTS: Final = 10_000


class Attempts:
    """Counts each client's wrong guesses, and the guesses that are still being checked.

    Callers must ask :meth:`wait` before they compare a guess with anything, even with a cached result. Otherwise a
    client that is over its limit could still tell a right guess from a wrong one.
    """

    def __init__(self, max_clients: int = MAX_CLIENTS) -> None:
        #: The time of each client's first attempt, and the guesses since then. The oldest client comes first.
        self._clients: OrderedDict[str, tuple[float, list[bytes]]] = OrderedDict()
        self._max_clients = max_clients

    def wait(self, client: str, now: float) -> int:
        """Return how many seconds a client has to wait before its next attempt, or 0 if it may try now.

        :param client: its address; empty if unknown.
        """
        network = network_of(client) if self._clients else ""
        since, guesses = self._clients.get(network, (now, ()))
        limit = LIMIT if network else SHARED_LIMIT
        if len(guesses) < limit:
            return 0
        return max(0, ceil(since + INTERVAL - now))

    def count(self, client: str, guess: bytes, now: float, *, once: bool = False) -> None:
        """Count a password guess that :meth:`wait` has permitted against the client's limit.

        :param once: whether repeating the same guess is free.
        """
        network = network_of(client)
        if network in self._clients and now - self._clients[network][0] >= INTERVAL:
            del self._clients[network]
        _, guesses = self._clients.setdefault(network, (now, []))
        if not (once and guess in guesses):
            guesses.append(guess)
        if len(self._clients) > self._max_clients:
            self._clients.popitem(last=False)

    def begin(self, client: str, now: float) -> int:
        """Count a password guess if the client is within its limit. Return the seconds that it must wait, or 0 if it
        may guess now.
        """
        wait = self.wait(client, now)
        if not wait:
            self.count(client, b"", now)
        return wait

    def succeeded(self, client: str, guess: bytes = b"") -> None:
        """Stop counting a password guess against the client's rate limit, because the guess turned out to be right."""
        network = network_of(client)
        _, guesses = self._clients.get(network, (0.0, []))
        if guess in guesses:
            guesses.remove(guess)
        if not guesses:
            self._clients.pop(network, None)
