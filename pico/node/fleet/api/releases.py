"""The route that tells ``pico fleet publish`` where a node keeps its releases, and what it has of one version."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from contextlib import suppress

from pico import __version__
from pico.errors import RemoteProtocolError, RequestError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.model import ReleaseStatus, ReleaseVersion
from pico.node.fleet.releases.store import ReleaseStore
from pico.wire.releases import BadRelease, signers


class Releases:
    """Handles the API route for releases."""

    def __init__(self, store: ReleaseStore, is_cluster: Callable[[], bool], announce: Callable[[], None]) -> None:
        """:param announce: tells other nodes about the releases that have been published here."""
        self._store = store
        self._announce = announce
        self._is_cluster = is_cluster
        path = "/fleet/releases/{version}/check"
        self.routes = [APIRoute("POST", path, self.check_release, ReleaseStatus, ReleaseVersion, right="update")]

    async def check_release(self, caller: APICaller, wanted: ReleaseVersion) -> ReleaseStatus:
        """Say whether this node has a release, and who has signed it. The token must cover all tenants."""
        if not caller.has_all_tenants:
            raise RemoteProtocolError(403, "not permitted", "releases are shared, so this needs rights for all tenants")
        self._announce()
        store = self._store
        status = ReleaseStatus(store.directory, store.is_remote, self._is_cluster(), __version__)
        try:
            release = await store.release(wanted.version)
        except RequestError as error:
            status.problem = error.detail
        else:
            status.checksum = hashlib.sha256(release.data).hexdigest()
            with suppress(RequestError, BadRelease):
                status.signed_by = [key.fingerprint for key in signers(release.data, await store.signature(release))]
        return status
