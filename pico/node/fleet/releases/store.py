"""Reads the files of releases from the directory or the HTTPS address in ``fleet.releases``.

Files are read in chunks, and each chunk from a web server is a range request of its own. So a slow reader holds one
chunk in memory, and nothing is cached that could become outdated.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, cast

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.interfaces import IReactorFromThreads, IReactorTCP, IReactorThreads, IReactorTime
from twisted.internet.threads import deferToThreadPool
from twisted.web.http_headers import Headers

from pico.errors import ConfigError, PicoError, RemoteProtocolError
from pico.net.web_client import MAX_REDIRECTS, WebClient
from pico.wire.releases import MANIFEST, MAX_MANIFEST_BYTES, SIGNATURE, BadRelease, Manifest, signers, version_key

CHUNK_BYTES: Final = 512 * 1024

#: Seconds in which a web server has to send a chunk.
_TIMEOUT: Final = 30.0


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
    """The releases that a node can forward. Methods raise :class:`RemoteProtocolError` with status 404 for a missing
    file, 409 for a damaged release, and 503 if the files cannot be read. No message names the location, because tenants
    and agents see them.

    :ivar location: the result of :func:`check_location`.
    """

    def __init__(self, location: str, reactor: IReactorTCP, clock: IReactorTime) -> None:
        self.location = location
        self._clock = clock
        self._client = WebClient(
            reactor, connect_timeout=10, max_body=CHUNK_BYTES, idle_timeout=10, max_redirects=MAX_REDIRECTS
        )

    def close(self) -> None:
        self._client.close()

    async def release(self, version: str) -> Release:
        with _refusing(version):
            version_key(version)
            data = await self._read(version, MANIFEST, 0, MAX_MANIFEST_BYTES + 1)
            manifest = Manifest.parse(data)
            if manifest.version != version:
                raise BadRelease(f"its {MANIFEST} is for the version {manifest.version}")
        return Release(manifest, data)

    async def signature(self, release: Release) -> bytes:
        return await self._read(release.manifest.version, SIGNATURE, 0, MAX_MANIFEST_BYTES + 1)

    async def chunk(self, release: Release, name: str, start: int) -> bytes:
        """Return the next bytes of a file that the manifest names, but none beyond the size that it states."""
        version, size = release.manifest.version, min(CHUNK_BYTES, release.manifest.files[name].size - start)
        data = await self._read(version, name, start, size)
        with _refusing(version):
            if len(data) != size:
                raise BadRelease(f"{name} is shorter than {MANIFEST} says")
        return data

    async def verify(self, version: str) -> Release:
        """Check that some key has signed a release, and that each of its files is complete."""
        release = await self.release(version)
        with _refusing(version):
            try:
                signers(release.data, await self.signature(release))
            except RemoteProtocolError as error:
                if error.code != 404:
                    raise
                advice = f"sign it with 'ssh-keygen -Y sign -n pico-release -f KEY {MANIFEST}'"
                raise BadRelease(f"it has no {SIGNATURE}; {advice}") from None
            for name, file in release.manifest.files.items():
                digest = hashlib.sha256()
                for start in range(0, file.size, CHUNK_BYTES):
                    digest.update(await self.chunk(release, name, start))
                if digest.hexdigest() != file.sha256:
                    raise BadRelease(f"{name} does not have the checksum in {MANIFEST}; copy it again")
        return release

    async def _read(self, version: str, name: str, start: int, size: int) -> bytes:
        if not self.location:
            raise RemoteProtocolError(404, "no such release", "this node has no releases; set fleet.releases")
        read = self._fetch if self.location.startswith("https://") else self._load
        try:
            return await read(f"{self.location}/{version}/{name}", start, size)
        except FileNotFoundError:
            raise RemoteProtocolError(404, "no such release", f"fleet.releases has no {version}/{name}") from None
        except (OSError, PicoError, TimedOut) as error:
            reason = error.strerror if isinstance(error, OSError) else error if isinstance(error, PicoError) else ""
            detail = f"cannot read {version}/{name} in fleet.releases: {reason or 'it takes too long'}"
            raise RemoteProtocolError(503, "releases unavailable", detail) from None

    async def _load(self, path: str, start: int, size: int) -> bytes:
        def load() -> bytes:
            with open(path, "rb") as file:
                file.seek(start)
                return file.read(size)

        threads = cast("IReactorThreads | None", IReactorThreads(self._clock, None))
        if threads is None:  # A simulated clock has no threads.
            return load()
        return await deferToThreadPool(cast(IReactorFromThreads, threads), threads.getThreadPool(), load)

    async def _fetch(self, url: str, start: int, size: int) -> bytes:
        headers = Headers({"Range": [f"bytes={start}-{start + size - 1}"], "Accept-Encoding": ["identity"]})
        request = Deferred.fromCoroutine(self._client.request("GET", url, headers))
        try:
            document = await request.addTimeout(_TIMEOUT, self._clock)
        except PicoError as error:
            advice = "; the server must support range requests" * ("larger than" in str(error))
            raise PicoError(f"{error}{advice}") from None
        if document.status == 404:
            raise FileNotFoundError
        if document.status not in (200, 206, 416):
            raise PicoError(f"the server has responded with status {document.status}")
        return {200: document.body[start:], 206: document.body, 416: b""}[document.status][:size]


@contextmanager
def _refusing(version: str) -> Iterator[None]:
    try:
        yield
    except BadRelease as error:
        raise RemoteProtocolError(409, "unusable release", f"cannot use the release {version[:40]}: {error}") from None
