"""The route that tells ``pico fleet publish`` where a node keeps its releases, and what it has of one version."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated

import msgspec

from pico import __version__
from pico.errors import RemoteProtocolError, RequestError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.routes import Arguments, Route
from pico.node.fleet.releases.store import ReleaseStore
from pico.wire.releases import BadRelease, signers


class ReleaseVersion(Arguments, frozen=True):
    version: Annotated[str, msgspec.Meta(max_length=40)]


class ReleaseStatus(msgspec.Struct):
    """What one node has of a release."""

    directory: Annotated[str, msgspec.Meta(description="Where the node keeps releases; empty if not in a directory.")]
    is_remote: Annotated[bool, msgspec.Meta(description="Whether `fleet.releases` is an HTTPS address.")]
    is_cluster: Annotated[bool, msgspec.Meta(description="Whether there are other nodes, which need the same files.")]
    node_version: Annotated[str, msgspec.Meta(description="The version that invitations install by default.")]
    checksum: Annotated[str, msgspec.Meta(description="The SHA-256 of `release.json`; empty if it is unusable.")] = ""
    problem: Annotated[str, msgspec.Meta(description="Why `release.json` is unusable.")] = ""
    signed_by: Annotated[list[str], msgspec.Meta(description="The fingerprints of the keys that have signed it.")] = []


class Releases:
    """Handles the API route for releases."""

    def __init__(self, store: ReleaseStore, is_cluster: Callable[[], bool]) -> None:
        self._store = store
        self._is_cluster = is_cluster
        path = "/fleet/releases/{version}/check"
        self.routes = [Route("POST", path, self.check_release, ReleaseStatus, ReleaseVersion, right="update")]

    async def check_release(self, caller: APICaller, wanted: ReleaseVersion) -> ReleaseStatus:
        """Say whether this node has a release, and who has signed it. The token must cover all tenants."""
        if not caller.has_all_tenants:
            raise RemoteProtocolError(403, "not permitted", "releases are shared, so this needs rights for all tenants")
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
