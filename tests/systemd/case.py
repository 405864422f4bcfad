"""Base classes for tests on a machine that runs systemd."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path

from uv import find_uv_bin

from tests.system.case import SystemTestCase
from tests.system.installation import CURRENT, wheel_of
from tests.system.processes import eventually
from tests.systemd.machine import Machine

SYSTEMD_ROOT, PACKAGE = os.environ.get("SYSTEMD_ROOT", ""), os.environ.get("PACKAGE", "")

PICO = "/home/ada/.local/bin/pico"

_SERVICE = """
mkdir pages && echo hello > pages/hello.txt
systemd-run --quiet python3 -m http.server 4000 --directory /root/pages
"""


class MachineCase(SystemTestCase):
    if not SYSTEMD_ROOT or not PACKAGE:
        skip = "needs a clean root with systemd, and the package: make test-systemd"

    def setUp(self):
        super().setUp()
        self.machine = Machine(Path(SYSTEMD_ROOT), self.testbed.directory / "machine")

    def boot(self):
        self.machine.__enter__()
        self.addCleanup(self.machine.__exit__)
        self.machine.run(_SERVICE)

    def wait_for(self, status, options="", url="http://shop.localhost:8000/hello.txt"):
        ask = f"curl -s -o /dev/null -w '%{{http_code}}' {options} {shlex.quote(url)}"
        eventually(lambda: self.machine.try_run(ask).stdout == str(status), f"status {status} for {url}")


class UserCase(MachineCase):
    def setUp(self):
        super().setUp()
        root = self.machine.root
        shutil.copy(find_uv_bin(), root.inside("/usr/local/bin/uv"))
        wheel = shutil.copy(wheel_of(CURRENT), root.inside("/opt"))
        root.run(["useradd", "--create-home", "--uid=1000", "--shell=/bin/bash", "ada"])
        # The machine has no network once it has booted.
        install = ["uv", "tool", "install", "--compile-bytecode", f"/opt/{Path(wheel).name}"]
        root.run(["runuser", "-u", "ada", "--", "env", "HOME=/home/ada", "UV_SYSTEM_CERTS=1", *install])
        self.boot()

    def as_ada(self, script, check=True):
        prefix = "cd; export XDG_RUNTIME_DIR=/run/user/1000 PATH=$PATH:~/.local/bin; "
        command = f"runuser -u ada -- bash -ec {shlex.quote(prefix + script)}"
        return self.machine.run(command) if check else self.machine.try_run(command)

    def by_sudo(self, arguments):
        return self.machine.run(f"cd /home/ada; SUDO_UID=1000 {PICO} {arguments}")
