"""Installing, using, upgrading and removing the package."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

from dev.release.kept import copy_sources
from pico import __version__
from tests.deploy.clean_root import Root, StepFailed
from tests.system.case import SystemTestCase
from tests.system.processes import ROOT

#: Tar file of a Debian system with Python.
CLEAN_ROOT = os.environ.get("CLEAN_ROOT", "")

#: Path of the package.
PACKAGE = os.environ.get("PACKAGE", "")

#: Files of dpkg and the user database.
_OTHERS = re.compile(
    r"/(proc|dev|sys|run|tmp)/|/var/(lib/dpkg|log/(dpkg|alternatives)|cache)|/etc/\.?(passwd|group|g?shadow|sub[ug]id)"
)

#: Replaces systemctl, because systemd does not run in the root. Records its arguments.
_SYSTEMCTL = '#!/bin/sh\necho "$*" >>/run/asked\n'


class PackageTests(SystemTestCase):
    if not CLEAN_ROOT or not PACKAGE:
        skip = "needs a clean root and the package: make test-package"

    root: Root

    def setUp(self) -> None:
        """Create a system that seems to run systemd."""
        super().setUp()
        self.root = Root.unpacked(Path(CLEAN_ROOT), self.testbed.directory / "root")
        systemctl = self.root.inside("/usr/bin/systemctl")
        systemctl.write_text(_SYSTEMCTL)
        systemctl.chmod(0o755)
        self.root.inside("/run/systemd/system").mkdir(parents=True, exist_ok=True)
        shutil.copy(PACKAGE, self.root.inside("/tmp/pico.deb"))

    def dpkg(self, *words: str) -> str:
        return self.root.run(["env", "DEBIAN_FRONTEND=noninteractive", "dpkg", *words])

    def asked(self) -> list[str]:
        """Return the systemctl commands since the last call."""
        path = self.root.inside("/run/asked")
        text = path.read_text() if path.exists() else ""
        path.unlink(missing_ok=True)
        return text.splitlines()

    def files(self) -> set[str]:
        """Return all files, except for those of the package manager."""
        found = (str(path).removeprefix(str(self.root.path)) for path in self.root.path.rglob("*"))
        return {name for name in found if not _OTHERS.match(name)}

    def mode(self, name: str) -> str:
        """Return owner and mode of a file."""
        return self.root.run(["stat", "--format=%U:%G %a", name]).strip()

    def test_package_can_be_built_without_a_wheel(self) -> None:
        copy_sources(ROOT, self.root.inside("/source"))
        self.root.use_package_indexes()
        quickly = ["PICO_COMPILE=0", "DPKG_DEB_COMPRESSOR_TYPE=none"]
        package = self.root.run(["env", *quickly, "/source/etc/debian/build", "/dist"]).splitlines()[-1]
        self.dpkg("--install", package)
        self.assertIn(f"pico {__version__}", self.root.run(["pico", "version"]))

    def test_installation_brings_a_working_command_and_starts_nothing(self) -> None:
        self.dpkg("--install", "/tmp/pico.deb")
        self.assertEqual(self.asked(), ["daemon-reload"])
        self.assertRegex(self.root.run(["pico", "version"]), r"^pico \S+ \(compiled\)\npython 3\.\d+")
        self.assertIn("pico", self.root.run(["/opt/pico/bin/twistd", "--help"]))
        self.root.run(["pico", "config", "check", "server", "--config.path", "/etc/pico/pico.yaml", "--ssh.enabled"])
        self.assertEqual(self.mode("/etc/pico/pico.yaml"), "root:pico 640")
        self.assertEqual(self.mode("/etc/pico/agents"), "root:root 755")
        foreign = self.root.run(["find", "/opt/pico", "!", "-user", "root", "-o", "-perm", "/022", "!", "-type", "l"])
        self.assertEqual(foreign, "")
        # Units refer to existing programs.
        units = self.root.inside("/usr/lib/systemd/system")
        for unit in units.glob("pico*.service"):
            for program in re.findall(r"^ExecStart=(\S+)", unit.read_text(), re.MULTILINE):
                self.root.run(["test", "-x", program])
        self.assertEqual(len(list(units.glob("pico*"))), 5)
        # Running Pico has changed no files of the package.
        self.assertEqual(self.root.run(["dpkg", "--verify", "pico-proxy"]), "")

    def test_command_survives_an_upgrade_of_the_editor_nano_and_returns_to_it_on_removal(self) -> None:
        editor = ["update-alternatives", "--install", "/usr/bin/pico", "pico", "/usr/bin/echo", "10"]
        self.root.run(editor)
        self.dpkg("--install", "/tmp/pico.deb")
        self.root.run(editor)
        self.assertRegex(self.root.run(["pico", "version"]), "^pico ")
        self.dpkg("--remove", "pico-proxy")
        self.assertEqual(self.root.run(["pico", "version"]), "version\n")

    def test_node_runs_as_its_own_user(self) -> None:
        self.dpkg("--install", "/tmp/pico.deb")
        uid, gid = (self.root.run(["id", option, "pico"]).strip() for option in ("-u", "-g"))
        self.root.user = f"{uid}:{gid}"
        host = self.testbed.network().host()
        command = ["pico", "server", "--config.path", "/etc/pico/pico.yaml"]
        node = self.testbed.start("node", host.command(self.root.command(command)))
        node.wait_for_log("ready: proxy 127.0.0.1:8000, upstream 127.0.0.1:8001, admin 127.0.0.1:8002")
        Root.checked(host.command(self.root.command(["pico", "health", "--ready"])))
        node.terminate()
        self.assertEqual(node.wait(), 0)
        # Pico created no files, so a read-only file system is sufficient.
        self.assertEqual(self.root.owned_by(int(uid)), [])

    def test_upgrade_keeps_the_configuration_and_restarts_what_runs(self) -> None:
        self.dpkg("--install", "/tmp/pico.deb")
        config = self.root.inside("/etc/pico/pico.yaml")
        config.write_text("grace_period: 5s\n")
        config.chmod(0o600)
        self.asked()
        self.dpkg("--install", "/tmp/pico.deb")
        restarts = ["try-restart pico.service", "try-restart pico-agent@*.service"]
        self.assertEqual(self.asked(), ["daemon-reload", "show --property=MainPID --value pico.service", *restarts])
        self.assertEqual(config.read_text(), "grace_period: 5s\n")
        self.assertEqual(self.mode("/etc/pico/pico.yaml"), "root:pico 600")

    def test_removal_keeps_the_configuration_and_purge_removes_it(self) -> None:
        before = self.files()
        self.dpkg("--install", "/tmp/pico.deb")
        self.root.run(["pico", "version"])
        self.asked()
        self.dpkg("--remove", "pico-proxy")
        self.assertEqual(
            self.asked(),
            [
                "disable --now pico-proxy.socket pico-upstream.socket pico-admin.socket",
                "disable --now pico.service",
                "stop pico-agent@*.service",
                "daemon-reload",
            ],
        )
        self.assertRaises(StepFailed, self.root.run, ["pico", "version"])
        self.assertTrue(self.root.inside("/etc/pico/pico.yaml").exists())
        self.dpkg("--purge", "pico-proxy")
        self.assertEqual(self.files() - before, set())
        self.assertRaises(StepFailed, self.root.run, ["id", "pico"])

    def test_purge_keeps_the_configuration_of_agents(self) -> None:
        self.dpkg("--install", "/tmp/pico.deb")
        self.root.inside("/etc/pico/agents/my-app.yaml").write_text("endpoints: a/1\n")
        self.dpkg("--purge", "pico-proxy")
        self.assertTrue(self.root.inside("/etc/pico/agents/my-app.yaml").exists())
        self.assertFalse(self.root.inside("/etc/pico/pico.yaml").exists())
