"""Copies the releases that were published at other nodes, so that each is available at all nodes and survives any.

Each node announces its latest releases with gossip, as words of the form ``VERSION:STAMP``. The stamp changes with the
signature. A node handles each word once while it is announced, so a release that the operator deletes from one node
after the other does not come back.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO, Final
from urllib.parse import quote

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.interfaces import IReactorTCP, IReactorTime, IStreamClientEndpoint
from twisted.logger import Logger

from pico.base.names import NodeId
from pico.base.state_files import locked, make_directory, sync_directory, try_lock, write_private
from pico.errors import PicoError, RequestError
from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response
from pico.net.pages.routes import error_page, make_page, make_site
from pico.net.pages.site import PageRequest, Site
from pico.net.waiters import background
from pico.net.web_client import WebClient
from pico.node.cluster.published import MAX_PROPERTY
from pico.node.fleet.releases.publishing import CheckedRelease
from pico.node.fleet.releases.store import CHUNK_BYTES, ReleaseStore
from pico.wire.releases import MANIFEST, SIGNATURE, BadRelease, Manifest, ReleaseFile, version_key

_log: Final = Logger(namespace="fleet")

#: Seconds between the looks at the directory, and between the attempts to copy a release.
INTERVAL: Final = 60.0

#: Seconds until the next look, if something has changed.
_SOON: Final = 0.5

#: Seconds in which another node has to send one chunk.
_TIMEOUT: Final = 90.0

#: The folder in which files wait until they are complete, and the lock of the process that writes there.
_INCOMING: Final = ".incoming"
_LOCK: Final = "incoming.lock"


def make_release_site(store: ReleaseStore, clock: IReactorTime) -> Site:
    """Create the site from which other nodes read this node's releases, one chunk with each request."""

    async def read(version: str, name: str, start: int) -> Response:
        try:
            release = await store.release(version)
            if name == MANIFEST:
                content = release.data
            elif name == SIGNATURE:
                content = await store.signature(release)
            elif name in release.manifest.files and start < release.manifest.files[name].size:
                content = await store.chunk(release, name, start)
            else:
                return error_page(404, "no such file")
        except RequestError as error:
            return error_page(error.code, error.reason, error.detail)
        return make_page(content, b"application/octet-stream")

    def respond(request: PageRequest) -> Deferred[Response] | Response:
        start = request.arguments.get("start", "")
        if not (start.isascii() and start.isdigit() and len(start) < 16):
            return error_page(400, "invalid position")
        return Deferred.fromCoroutine(read(request.name, request.arguments.get("name", ""), int(start)))

    return make_site({"/releases/*": respond}, clock=clock)


class ReleaseCopies:
    """Announces the releases of this node, and copies those of other nodes, one at a time."""

    def __init__(
        self,
        store: ReleaseStore,
        reactor: IReactorTCP,
        deadlines: Deadlines,
        endpoint_of: Callable[[NodeId], IStreamClientEndpoint | None],
        announce: Callable[[str], None],
    ) -> None:
        self._store = store
        self._reactor = reactor
        self._clock = deadlines.clock
        self._endpoint_of = endpoint_of
        self._announce = announce
        self._others: Mapping[NodeId, str] = {}
        self._handled: set[str] = set()
        self._timer = deadlines.watch(self._begin)
        self._work: Deferred[None] | None = None
        self._has_news = False
        self._is_stopped = False

    def use_others(self, others: Mapping[NodeId, str]) -> None:
        """:param others: what each other node announces."""
        if others != self._others:
            self._others = others
            self.look_soon()

    def look_soon(self) -> None:
        self._has_news = True
        if self._others and self._work is None and not self._is_stopped:
            self._timer.set(_SOON)

    def stop(self) -> None:
        self._is_stopped = True
        self._timer.cancel()
        if self._work is not None:
            self._work.cancel()

    def _begin(self) -> None:
        def ended(result: object) -> object:
            self._work = None
            if self._others and not self._is_stopped:
                self._timer.set(_SOON if self._has_news else INTERVAL)
            return result

        self._has_news = False
        self._work = work = Deferred.fromCoroutine(self._look())
        background(work.addBoth(ended), _log, "copying releases")

    async def _look(self) -> None:
        if not self._store.directory:
            return
        directory = Path(self._store.directory)
        own = await self._store.in_thread(partial(_latest_releases, directory))
        self._announce(" ".join(own))
        offers = [(node, word) for node, text in self._others.items() for word in text.split()]
        self._handled.intersection_update(word for _, word in offers)
        self._handled.update(own)
        # The operator fills a directory that the configuration names.
        for node, word in () if self._store.setting else offers:
            if word in self._handled:
                continue
            version = word.partition(":")[0]
            try:
                if await self._copy(node, version, directory):
                    self._handled.add(word)
                    self._has_news = True
            except (OSError, PicoError, BadRelease, TimedOut) as error:
                text = "cannot copy the release {version} from the node {node}: {reason}; trying again in a minute"
                _log.warn(text, version=version, node=node, reason=str(error) or "it does not respond")

    async def _copy(self, node: NodeId, version: str, directory: Path) -> bool:
        """Copy a release from another node, or only its signature if this node has the files already.

        :return: false if nothing was done, because another process of this node is copying.
        """
        version_key(version)
        lock = try_lock(directory / _LOCK)
        if lock is None:
            return False
        try:
            manifest = await self._fetch(node, version, MANIFEST)
            signature = await self._fetch(node, version, SIGNATURE)
            release = CheckedRelease(version, manifest, signature, {})
            incoming = directory / _INCOMING
            await self._store.in_thread(partial(shutil.rmtree, incoming, ignore_errors=True))
            make_directory(incoming)
            is_new = not (directory / version / MANIFEST).exists()
            for name, entry in Manifest.parse(manifest).files.items() if is_new else ():
                with (incoming / name).open("wb") as file:
                    await self._download(node, version, name, entry, file)
            await self._store.in_thread(partial(_publish, release, incoming, directory / version))
        finally:
            os.close(lock)
        if is_new:
            _log.info("copied the release {version} from the node {node}", version=version, node=node)
        return True

    async def _download(self, node: NodeId, version: str, name: str, entry: ReleaseFile, file: IO[bytes]) -> None:
        digest = hashlib.sha256()
        while file.tell() < entry.size and (data := await self._fetch(node, version, name, file.tell())):
            digest.update(data)
            await self._store.in_thread(partial(file.write, data))
        if digest.hexdigest() != entry.sha256:
            raise BadRelease(f"{name} is missing or damaged there; publish the release there again")
        file.flush()
        await self._store.in_thread(partial(os.fsync, file.fileno()))

    async def _fetch(self, node: NodeId, version: str, name: str, start: int = 0) -> bytes:
        """Return one chunk of a file; nothing if the file is missing."""
        endpoint = self._endpoint_of(node)
        if endpoint is None:
            raise PicoError("it has left the cluster")
        client = WebClient(self._reactor, connect_timeout=10, max_body=CHUNK_BYTES, endpoint=endpoint)
        # The host only has to be one that every node accepts.
        url = f"http://localhost/releases/{version}?name={quote(name)}&start={start}"
        response = await Deferred.fromCoroutine(client.request("GET", url)).addTimeout(_TIMEOUT, self._clock)
        if response.status not in (200, 404):
            raise PicoError(f"it has responded with status {response.status}")
        return response.body if response.status == 200 else b""


def _latest_releases(directory: Path) -> list[str]:
    """Return the words for as many releases as fit into an announcement, beginning with the last one published."""
    found = []
    for manifest in directory.glob(f"*/{MANIFEST}"):
        with suppress(OSError, BadRelease):
            version_key(manifest.parent.name)
            digest = hashlib.sha256(manifest.read_bytes())
            with suppress(FileNotFoundError):
                digest.update(manifest.with_name(SIGNATURE).read_bytes())
            found.append((manifest.parent.stat().st_mtime, f"{manifest.parent.name}:{digest.hexdigest()[:6]}"))
    words = [word for _, word in sorted(found, reverse=True)]
    while len(" ".join(words)) > MAX_PROPERTY:
        words.pop()
    return words


def _publish(release: CheckedRelease, incoming: Path, folder: Path) -> None:
    """Move the files into the release's folder, and add the signature. The manifest comes last, as always."""
    with locked(folder):
        manifest = folder / MANIFEST
        if manifest.exists() and manifest.read_bytes() != release.manifest:
            raise PicoError("this node has other files under that version; delete its folder on one of the two")
        for file in list(incoming.iterdir()):
            file.replace(folder / file.name)
        sync_directory(folder)
        stored = (folder / SIGNATURE).read_bytes() if (folder / SIGNATURE).exists() else b""
        if (signature := release.signature_with(stored)) != stored:
            write_private(folder / SIGNATURE, signature)
        if not manifest.exists():
            write_private(manifest, release.manifest)
