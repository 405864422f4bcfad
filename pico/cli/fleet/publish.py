"""The command ``pico fleet publish``."""

from __future__ import annotations

import hashlib
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import click

from pico.cli.admin_client import AdminURL, route
from pico.cli.command import argument, option, output_flag, print_result, refuse_empty
from pico.cli.fleet.client import FleetCommand, call
from pico.config.addresses import is_local
from pico.errors import PicoError
from pico.node.fleet.model import ReleaseStatus
from pico.runtime.terminal import printable

if TYPE_CHECKING:
    from pico.node.fleet.releases.publishing import CheckedRelease

#: Seconds in which a node has to read a manifest and its signature, perhaps from a web server.
_TIMEOUT = 90.0


@click.command("publish", cls=FleetCommand)
@argument("folder", callback=refuse_empty, explanation="The files of a release, such as dist after 'make standalone'.")
@option("--sign", "key", metavar="KEY", callback=refuse_empty, help="File of a private SSH key to sign with first.")
@output_flag(["text", "json"], "Output format.")
def publish(folder: str, key: str, url: AdminURL, output: str) -> None:
    """Check a release, and put it where the node on this machine serves it to agents.

    A published version cannot change. Run the command again to add a signature, or to repair damaged files. It is
    safer to sign on another machine than with --sign, because anyone with the key can run code on the agents.

    \b
    Example:
      sudo pico fleet publish dist
    """
    # These import cryptography, which the other commands of pico fleet do not need.
    from pico.node.fleet.releases.publishing import CheckedRelease
    from pico.wire.releases import MANIFEST

    release = CheckedRelease.read(Path(folder))
    checksum = hashlib.sha256(release.manifest).hexdigest()
    path = route("fleet", "releases", release.version, "check")
    before = call(url, "POST", path, ReleaseStatus, timeout=_TIMEOUT)
    # A manifest in a directory may differ because it is damaged, which only the files beside it can show.
    if before.checksum not in ("", checksum) and (before.is_remote or before.signed_by):
        raise release.conflict()
    if not before.is_remote and not (before.directory and is_local(url.host)):
        raise PicoError(
            "run this command on the node's machine, with a loopback address in --server.url"
            if before.directory
            else "the node has no directory for releases; set state_dir or fleet.releases"
        )
    release = _sign(release, Path(folder), key) if key else release
    changed = not before.is_remote and release.publish(Path(before.directory))
    after = call(url, "POST", path, ReleaseStatus, timeout=_TIMEOUT)
    keys = {each.fingerprint for each in release.keys_of(release.signature)}
    if after.checksum != checksum or not keys.issubset(after.signed_by):
        if after.is_remote:
            advice = (
                f"fleet.releases is an HTTPS address, so upload the files in {folder} to its folder {release.version}, "
                f"{MANIFEST} last, and run this command again"
            )
        else:
            advice = f"check that it can read {after.directory}; if it runs in a container, run this command there"
        raise PicoError(printable(f"the node does not serve these files ({after.problem or 'they differ'}); {advice}"))
    text = "\n".join(map(printable, _describe(release.version, folder, after, changed)))
    result = {"version": release.version, "changed": changed, "directory": after.directory}
    print_result(output, text, {**result, "signed_by": after.signed_by, "is_cluster": after.is_cluster})


def _sign(release: CheckedRelease, folder: Path, key: str) -> CheckedRelease:
    """Add a signature to the release and to its folder. ``ssh-keygen`` keeps the terminal, to ask for a passphrase."""
    from pico.wire.releases import MANIFEST, NAMESPACE, SIGNATURE, BadRelease, signers

    try:
        with tempfile.TemporaryDirectory() as scratch:
            Path(scratch, MANIFEST).write_bytes(release.manifest)
            command = ["ssh-keygen", "-q", "-Y", "sign", "-n", NAMESPACE, "-f", key, str(Path(scratch, MANIFEST))]
            if subprocess.run(command, check=False).returncode:
                raise PicoError(f"ssh-keygen could not sign with {key}, so nothing was published")
            signers(release.manifest, added := Path(scratch, SIGNATURE).read_bytes())
        release = attrs.evolve(release, signature=release.signature_with(added))
        release.save_signature(folder)
    except OSError as error:
        advice = "install OpenSSH's client" if error.filename == "ssh-keygen" else f"{folder} must be writable"
        raise PicoError(f"cannot sign: {error.filename or folder}: {error.strerror}; {advice}") from None
    except BadRelease as error:
        raise PicoError(f"cannot sign with {key}: {error}") from None
    return release


def _describe(version: str, folder: str, status: ReleaseStatus, changed: bool) -> Iterator[str]:
    from pico.wire.releases import MANIFEST, NAMESPACE

    where = "at the address in fleet.releases" if status.is_remote else f"in {Path(status.directory, version)}"
    yield f"Pico {version} is {'now' if changed else 'already'} published {where}."
    flag = "" if version == status.node_version else f" --release {version}"
    yield f"'pico fleet invite{flag}' prints a command that installs it."
    if status.signed_by:
        yield f"It is signed by {' and '.join(status.signed_by)}, so 'pico fleet update {version}' can roll it out."
    else:
        yield "It is not signed, and updates need a signature. Sign it where you keep the key, and publish it again:"
        yield f"  ssh-keygen -Y sign -n {NAMESPACE} -f KEY {Path(folder, MANIFEST)}"
    if status.is_cluster and not status.is_remote:
        yield (
            "The other nodes copy it by themselves. On nodes of 0.4.0, and on nodes whose fleet.releases names a "
            "directory of their own, run this command too."
        )
