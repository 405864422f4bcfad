"""Reads the files of releases from the directory or the HTTPS address in ``fleet.releases``, or from ``state_dir``.

Files are read in chunks, and each chunk from a web server is a range request of its own. So a slow reader holds one
chunk in memory, nothing is cached that could become outdated, and a failed request can be repeated on its own.
"""

from __future__ import annotations

import hashlib
import os
import re
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple, TypeVar, cast

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.interfaces import IReactorFromThreads, IReactorTCP, IReactorThreads, IReactorTime
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.web.http_headers import Headers

from pico import __version__
from pico.errors import ConfigError, PicoError, RemoteProtocolError, RequestError, Unavailable
from pico.net.tls_endpoint import Trust
from pico.net.web_client import MAX_REDIRECTS, Document, WebClient
from pico.wire.releases import MANIFEST, MAX_MANIFEST_BYTES, SIGNATURE, BadRelease, Manifest, signers, version_key

CHUNK_BYTES: Final = 512 * 1024

#: The directory of releases if ``fleet.releases`` is not set, relative to ``state_dir``.
DEFAULT_DIRECTORY: Final = "releases"

#: Seconds between the attempts of one request to a web server.
_DELAYS: Final = (0.5, 1.0, 2.0, 4.0)

_PUBLISH: Final = "add the release with 'pico fleet publish'"

_CONTENT_RANGE: Final = re.compile(r"bytes ([0-9]{1,15})-([0-9]{1,15})/.+")

_Result = TypeVar("_Result")


class _Timeouts(NamedTuple):
    """The seconds in which a web server has to respond, and after which no further attempt begins."""

    response: float
    retries: float


#: Commands such as "pico fleet invite" wait only briefly for a manifest. Verifying a release may take minutes, and many
#: downloads may share a slow line.
_BRIEF: Final = _Timeouts(30, 5)
_PATIENT: Final = _Timeouts(90, 100)


class Release(NamedTuple):
    """A version's manifest, and the bytes from which it was parsed."""

    manifest: Manifest
    data: bytes


def check_location(location: str) -> str:
    """Return the value of ``fleet.releases`` without a final slash.

    :raises ConfigError: it is neither an absolute path nor a plain HTTPS address.
    """
    is_address = location.startswith("https://") and location.isascii() and not set(location) & set("@?# ")
    if location and not (is_address or os.path.isabs(location)):
        raise ConfigError("fleet.releases: write an absolute path, or an https:// address without a user or a query")
    return location.rstrip("/") or location


class ReleaseStore:
    """The releases that a node can forward. Methods raise :class:`RequestError` with status 404 for a missing
    file, 409 for a damaged release, and 503 if the files cannot be read. No message names the location, because tenants
    and agents see them.

    :ivar setting: the result of :func:`check_location`.
    """

    def __init__(
        self, setting: str, state_dir: str, reactor: IReactorTCP, clock: IReactorTime, trust: Trust | None = None
    ) -> None:
        """:param state_dir: holds the releases if ``setting`` is empty."""
        self.setting = setting
        self._state_dir = state_dir
        self._clock = clock
        self._client = WebClient(
            reactor,
            connect_timeout=10,
            max_body=CHUNK_BYTES,
            trust=trust,
            idle_timeout=10,
            max_redirects=MAX_REDIRECTS,
            decompress=False,
        )

    @property
    def is_remote(self) -> bool:
        return self.setting.startswith("https://")

    @property
    def directory(self) -> str:
        """The directory into which releases are published, which may not exist yet; empty if there is none."""
        default = self._state_dir and os.path.abspath(os.path.join(self._state_dir, DEFAULT_DIRECTORY))
        return "" if self.is_remote else self.setting or default

    @property
    def location(self) -> str:
        """The directory or the address; empty if the operator has neither set one nor published a release."""
        return self.setting or (self.directory if os.path.isdir(self.directory) else "")

    def close(self) -> None:
        self._client.close()

    async def release(self, version: str, timeouts: _Timeouts = _BRIEF) -> Release:
        with _refusing(version):
            version_key(version)
            data = await self._read(version, MANIFEST, 0, MAX_MANIFEST_BYTES + 1, timeouts)
            manifest = Manifest.parse(data)
            if manifest.version != version:
                raise BadRelease(f"its {MANIFEST} is for the version {manifest.version}")
        return Release(manifest, data)

    async def signature(self, release: Release, timeouts: _Timeouts = _BRIEF) -> bytes:
        return await self._read(release.manifest.version, SIGNATURE, 0, MAX_MANIFEST_BYTES + 1, timeouts)

    async def chunk(self, release: Release, name: str, start: int, limit: int = CHUNK_BYTES) -> bytes:
        """Return at least one further byte of a file that the manifest names, but none beyond its stated size."""
        version = release.manifest.version
        size = min(limit, release.manifest.files[name].size - start)
        data = await self._read(version, name, start, size, _PATIENT)
        with _refusing(version):
            if not data:
                raise BadRelease(f"{name} is shorter than {MANIFEST} says")
        return data

    async def verify(self, version: str) -> Release:
        """Check that some key has signed a release, and that each of its files is complete."""
        release = await self.release(version, _PATIENT)
        with _refusing(version):
            try:
                signers(release.data, await self.signature(release, _PATIENT))
            except RequestError as error:
                if error.code != 404:
                    raise
                advice = f"sign it with 'ssh-keygen -Y sign -n pico-release -f KEY {MANIFEST}', and publish it again"
                raise BadRelease(f"{error.detail}; {advice}") from None
            for name, file in release.manifest.files.items():
                digest = hashlib.sha256()
                position = 0
                while position < file.size:
                    data = await self.chunk(release, name, position)
                    digest.update(data)
                    position += len(data)
                if digest.hexdigest() != file.sha256:
                    raise BadRelease(f"{name} does not have the checksum in {MANIFEST}; publish it again")
        return release

    async def _read(self, version: str, name: str, start: int, size: int, timeouts: _Timeouts) -> bytes:
        if not (location := self.location):
            raise RemoteProtocolError(404, "no such release", f"this node has no releases; {_PUBLISH}")
        path = f"{location}/{version}/{name}"
        is_remote = self.is_remote
        try:
            return await (self._fetch(path, start, size, timeouts) if is_remote else self._load(path, start, size))
        except FileNotFoundError:
            detail = f"fleet.releases has no {version}/{name}"
            if name == MANIFEST:
                detail += f"; {_PUBLISH}"
            raise RemoteProtocolError(404, "no such release", detail) from None
        except _Forbidden:
            detail = f"{version}/{name} is missing in fleet.releases, or its server denies access (status 403)"
            raise RemoteProtocolError(404, "no such release", detail) from None
        except (OSError, PicoError, TimedOut) as error:
            reason: object = ""
            if isinstance(error, OSError):
                reason = error.strerror
            elif isinstance(error, PicoError):
                reason = error
            detail = f"cannot read {version}/{name} in fleet.releases: {reason or 'it takes too long'}"
            raise Unavailable("releases unavailable", detail) from None

    async def _load(self, path: str, start: int, size: int) -> bytes:
        def load() -> bytes:
            with open(path, "rb") as file:
                file.seek(start)
                return file.read(size)

        return await self.in_thread(load)

    async def in_thread(self, work: Callable[[], _Result]) -> _Result:
        """Use the disk without delaying traffic."""
        threads = cast("IReactorThreads | None", IReactorThreads(self._clock, None))
        if threads is None:  # A simulated clock has no threads.
            return work()
        return await deferToThreadPool(cast(IReactorFromThreads, threads), threads.getThreadPool(), work)

    async def _fetch(self, url: str, start: int, size: int, timeouts: _Timeouts) -> bytes:
        end = self._clock.seconds() + timeouts.retries
        for delay in _DELAYS:
            try:
                return await self._fetch_once(url, start, size, timeouts.response)
            except (PicoError, TimedOut):
                if self._clock.seconds() + delay > end:
                    raise
            await deferLater(self._clock, delay)
        return await self._fetch_once(url, start, size, timeouts.response)

    async def _fetch_once(self, url: str, start: int, size: int, timeout: float) -> bytes:
        fields = {
            "User-Agent": [f"pico/{__version__}"],
            "Range": [f"bytes={start}-{start + size - 1}"],
            "Accept-Encoding": ["identity"],
        }
        if not start:  # A cache may remember that a file was missing, or have an earlier signature.
            fields["Cache-Control"] = ["no-cache"]
        request = Deferred.fromCoroutine(self._client.request("GET", url, Headers(fields)))
        try:
            document = await request.addTimeout(timeout, self._clock)
        except PicoError as error:
            advice = "; the server must support range requests" if "larger than" in str(error) else ""
            raise PicoError(f"{error}{advice}") from None
        return _content_of(document, start, is_gzip_file=url.endswith(".gz"))[:size]


class _Forbidden(Exception):
    """The server has responded with 403, as S3 does for a missing file unless the client may list the bucket."""


def _content_of(document: Document, start: int, *, is_gzip_file: bool) -> bytes:
    """Return the bytes from ``start`` on that the response to a range request has."""
    status = document.status
    body = document.body
    if status in (403, 404, 410):
        raise _Forbidden if status == 403 else FileNotFoundError
    if status == 416:
        return b""
    if status not in (200, 206):
        raise PicoError(f"the server has responded with status {status}")
    sent = _CONTENT_RANGE.fullmatch(document.header("content-range")) if status == 206 else None
    if sent is not None and (int(sent[1]), int(sent[2]) + 1) != (start, start + len(body)):
        raise PicoError("the server has not sent the requested range")
    # Some servers label a .gz file itself as gzip-encoded, and some compress although the request forbids it.
    if "gzip" in document.header("content-encoding").lower() and not is_gzip_file:
        decoder = zlib.decompressobj(16 + zlib.MAX_WBITS)
        with suppress(zlib.error):
            body = decoder.decompress(body, CHUNK_BYTES)
        if not decoder.eof:
            raise PicoError("the server compresses a part of the file; turn its compression off for releases")
    return body if status == 206 else body[start:]


@contextmanager
def _refusing(version: str) -> Iterator[None]:
    try:
        yield
    except BadRelease as error:
        raise RemoteProtocolError(409, "unusable release", f"cannot use the release {version[:40]}: {error}") from None
