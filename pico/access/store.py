"""The access state that the agents of a machine share with ``pico link``, as private files in one directory.

It consists of the key for cookies and links, the revocations of links, the keys of devices, and the URLs of endpoints.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from math import inf
from pathlib import Path
from typing import Final

import msgspec
from twisted.logger import Logger

from pico.access.links import split_device_entry
from pico.access.sealed import SECRET_SIZE, Sealer
from pico.base.names import DEVICE_KEY_LENGTH, READABLE
from pico.base.state_files import Saver, StateFile, json_file, unavailable
from pico.errors import PicoError
from pico.tunnel.endpoint import readable_name

_log: Final = Logger(namespace="access")

_KEY: Final = "key"

#: How many of the owner's answers to access requests are stored. Waiting visitors poll for theirs every few seconds.
MAX_REPLIES: Final = 50

#: The minimum number of seconds between two updates of the time at which a device was last used.
_USE_INTERVAL: Final = 60.0


class EndpointRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The stored state of an endpoint that an agent of this machine serves or has served.

    :ivar key: ``access_key`` from the agent's configuration, if it is set.
    :ivar url: the public URL of the endpoint.
    :ivar links_ended: when the endpoint's links were last revoked, in seconds since the epoch.
    :ivar last_link: when the endpoint's latest link was created, so that a revocation covers that link even if the
        clock has gone back since.
    :ivar replies: the owner's answers to access requests, see
        :data:`pico.access.authenticators.approval_requests.Replies`.
    :ivar private: the pattern of device addresses, see :class:`pico.tunnel.handshake.ProxyAddress`.
    :ivar devices: the entry of each device by its name, see :func:`pico.access.links.device_entry`.
    :ivar devices_ended: how often devices were revoked. New device keys depend on it, so a revoked key never returns.
    :ivar link_paths: the paths that a new link can have, see :class:`pico.access.links.LinkTargets`.
    """

    tenant: str
    endpoint: str
    key: str = ""
    url: str = ""
    links_ended: float = 0.0
    last_link: float = 0.0
    replies: Mapping[str, tuple[str, float]] = {}
    private: str = ""
    devices: Mapping[str, str] = {}
    devices_ended: int = 0
    link_paths: tuple[str, ...] = ("",)


class AccessStore:
    """Reads and writes the access state. Without a directory, the state is kept in memory and ends with the program."""

    def __init__(self, directory: Path | None = None, random_bytes: Callable[[int], bytes] = os.urandom) -> None:
        self._directory = directory
        self._random_bytes = random_bytes
        self._secret = b""
        #: The file of each endpoint, by tenant and endpoint.
        self._files: dict[tuple[str, str], StateFile[EndpointRecord]] = {}
        #: When the use of each device was last written, by tenant, endpoint and device.
        self._used: dict[tuple[str, str, str], float] = {}
        #: The last known record of each endpoint, by tenant and endpoint.
        self._known: dict[tuple[str, str], EndpointRecord] = {}

    @property
    def secret(self) -> bytes:
        """The machine's key for encrypting session cookies and guest links, which is generated when it is first
        needed. If no key can be stored, the key lasts until the program ends.

        :raises pico.errors.StateUnavailable: there may be a stored key, but it cannot be read right now.
        """
        if not self._secret:
            new = self._random_bytes(SECRET_SIZE)
            self._secret = new if self._directory is None else _stored_secret(self._directory / _KEY, new)
        return self._secret

    def sealer(self, key: str = "") -> Sealer:
        """Return the object that encrypts and decrypts cookies and links.

        :param key: ``access_key`` from the agent's configuration, which replaces the machine's key.
        """
        return Sealer(sha256(key.encode("utf-8", "surrogateescape")).digest() if key else self.secret)

    def password_for(self, tenant: str, endpoint: str) -> str:
        """Derive a password that is easy to read out. An endpoint always gets the same password on this machine."""
        return readable_name(self.sealer().digest("password", tenant, endpoint).hex())

    def find(self, tenant: str, endpoint: str) -> EndpointRecord | None:
        """Return the access state of an endpoint for deciding about a request, or ``None`` if there is none.

        While the endpoint's file cannot be read, its last known record applies. If there is no such record, no link or
        device is valid until the file can be read.
        """
        file = self._file_of(tenant, endpoint)
        known = self._known.get((tenant, endpoint))
        if file is None:
            return known
        try:
            record = file.read()
        except OSError:
            return file.content or known or EndpointRecord(tenant=tenant, endpoint=endpoint, links_ended=inf)
        if record is None:
            if known is not None and known.links_ended:
                self.note(tenant, endpoint)  # Restore the revocations for the next start.
            return self._current(tenant, endpoint, None) if known is not None else None
        self._known[tenant, endpoint] = record
        return record

    def load(self, tenant: str, endpoint: str) -> EndpointRecord | None:
        """Return the stored access state of an endpoint for a command, or ``None`` if there is none.

        :raises pico.errors.StateUnavailable: the endpoint's file cannot be read right now.
        """
        file = self._file_of(tenant, endpoint)
        return file.load() if file is not None else self._known.get((tenant, endpoint))

    def change(self, tenant: str, endpoint: str, change: Callable[[EndpointRecord], EndpointRecord]) -> EndpointRecord:
        """Replace an endpoint's record with the result of ``change``, and return the new record. No other process can
        change the record in between, so an agent that connects cannot undo what a command has just revoked.

        :raises PicoError: the endpoint's file cannot be read or written right now, so nothing has changed.
        """
        file = self._file_of(tenant, endpoint)
        if file is None:
            record = self._known[tenant, endpoint] = change(self._current(tenant, endpoint, None))
            return record
        try:
            file.update(lambda stored: change(self._current(tenant, endpoint, stored)))
        except OSError as error:
            raise PicoError(
                f"nothing has changed, because {file.path} cannot be written: {error.strerror}; check its disk and "
                "permissions, and try again"
            ) from None
        return self._current(tenant, endpoint, file.content)

    def note(self, tenant: str, endpoint: str, saver: Saver | None = None, **changes: object) -> None:
        """Set fields of an endpoint's record from the keyword arguments. A failure is only logged.

        :param saver: tries again after a failure.
        """

        def change(stored: EndpointRecord | None) -> EndpointRecord:
            return msgspec.structs.replace(self._current(tenant, endpoint, stored), **changes)

        file = self._file_of(tenant, endpoint)
        if file is None:
            self._known[tenant, endpoint] = change(None)
            return
        save = partial(file.save, change, "pico link cannot create links for this endpoint")
        if saver is not None:
            saver.attempt(file.path, save)
        else:
            save()

    def reply(self, tenant: str, endpoint: str, number: int, reply: str, now: float) -> None:
        """Store the owner's answer to an access request. The agent reads the answer when the visitor's browser
        polls.

        :raises PicoError: the answer cannot be stored right now.
        """

        def add(record: EndpointRecord) -> EndpointRecord:
            kept = list(record.replies.items())[-MAX_REPLIES:]
            return msgspec.structs.replace(record, replies={**dict(kept), str(number): (reply, now)})

        self.change(tenant, endpoint, add)

    def _current(self, tenant: str, endpoint: str, stored: EndpointRecord | None) -> EndpointRecord:
        """Return the record that applies, given the content of the endpoint's file."""
        if stored is not None:
            return stored
        known = self._known.get((tenant, endpoint)) or EndpointRecord(tenant=tenant, endpoint=endpoint)
        # A deleted file takes its devices with it, but must not undo revocations.
        return known if self._directory is None else msgspec.structs.replace(known, devices={})

    def device_key(self, notes: EndpointRecord, device: str) -> str:
        """Return the ``KEY`` in the secret hostname ``NAME--KEY.example.com``, which an app uses instead of a login.

        A registered app keeps its stored value. For a new app, the value is an HMAC of its name and endpoint, so all
        agents with the same encryption secret derive the same hostname.

        :param notes: the saved access state of the endpoint.
        :param device: the name that the owner has given to the app or device.
        """
        known = notes.devices.get(device)
        if known is not None:
            return split_device_entry(known)[0]
        digest = self.sealer(notes.key).digest("device", notes.tenant, notes.endpoint, device, str(notes.devices_ended))
        return "".join(READABLE[byte % len(READABLE)] for byte in digest[:DEVICE_KEY_LENGTH])

    def record_use(self, tenant: str, endpoint: str, device: str, now: float) -> None:
        """Remember when a device was last used, to the minute.

        :param now: the time of the use, in seconds since the epoch.
        """
        if now - self._used.get((tenant, endpoint, device), 0.0) < _USE_INTERVAL:
            return
        self._used[tenant, endpoint, device] = now
        path = self._use_of(tenant, endpoint, device)
        if path is None:
            return
        try:
            path.touch(0o600)
            os.utime(path, (now, now))
        except OSError as error:
            _log.warn("cannot write {path}: {reason}", path=str(path), reason=error.strerror)

    def last_use(self, tenant: str, endpoint: str, device: str) -> float:
        """Return when a device was last used, in seconds since the epoch; 0 if it never was."""
        path = self._use_of(tenant, endpoint, device)
        try:
            return path.stat().st_mtime if path is not None else 0.0
        except OSError:
            return 0.0

    def _use_of(self, tenant: str, endpoint: str, device: str) -> Path | None:
        file = self._file_of(tenant, endpoint)
        name = sha256(device.encode("utf-8", "replace")).hexdigest()[:16]
        return file.path.with_suffix(f".{name}") if file is not None else None

    def _file_of(self, tenant: str, endpoint: str) -> StateFile[EndpointRecord] | None:
        file = self._files.get((tenant, endpoint))
        if file is None and self._directory is not None:
            name = sha256(f"{tenant}/{endpoint}".encode("utf-8", "replace")).hexdigest()[:32]
            path = self._directory / f"{name}.json"
            if_damaged = partial(_all_revoked, tenant, endpoint)
            file = self._files[tenant, endpoint] = json_file(path, EndpointRecord, if_damaged)
        return file


def _stored_secret(path: Path, new: bytes) -> bytes:
    """Return the key in a file. Return the key ``new`` if the file is damaged, or if it is missing; in the latter case,
    try to store that key.
    """
    file = StateFile(path, _decode_secret, lambda secret: secret.hex().encode())
    try:
        file.read()
    except OSError as error:
        if not isinstance(error, PermissionError) or not _is_in_foreign_directory(path):
            raise unavailable(path, error) from None
    if file.content is None and not file.damage:
        # Another agent may start at the same time: the first key stays.
        file.save(lambda stored: stored or new, "visitors must log in again after a restart")
    return file.content or new


def _is_in_foreign_directory(path: Path) -> bool:
    """Return whether a path is below another user's directory that this user cannot enter, such as a foreign home. This
    user has never stored anything there.
    """
    visible = next((each for each in (path, *path.parents) if os.path.lexists(each)), path)
    return sys.platform != "win32" and visible != path and os.stat(visible).st_uid != os.geteuid()


def _decode_secret(data: bytes) -> bytes:
    with suppress(ValueError):
        secret = bytes.fromhex(data.decode("ascii"))
        if len(secret) == SECRET_SIZE:
            return secret
    raise ValueError("it holds no key, so visitors must log in again after each restart until you remove it")


def _all_revoked(tenant: str, endpoint: str, until: float) -> EndpointRecord:
    """Return the record to use in place of a damaged file: all guest links and device addresses created up to the time
    ``until`` count as revoked.
    """
    return EndpointRecord(tenant=tenant, endpoint=endpoint, links_ended=until, devices_ended=int(until))


def store_in(state_dir: str) -> AccessStore:
    """Return the access store in a state directory, or a store in memory if ``state_dir`` is empty."""
    return AccessStore(Path(state_dir) / "access" if state_dir else None)
