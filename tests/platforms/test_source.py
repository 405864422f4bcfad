"""Runs the tests of the source archive as an ordinary user of a fresh system: ``make test-source``."""

from __future__ import annotations

import os
import shutil

from dev.release.build import CLEAN_ROOT, source_archive
from tests.deploy.clean_root import Root
from tests.system.case import SystemTestCase

_AS_ROOT = """
apt-get update -qq && apt-get install -y -qq --no-install-recommends make
useradd --uid=1000 --create-home ada
install -d -m 700 /var/lib/pico /var/lib/pico-identity
"""

_AS_USER = """
mkdir -p source .config/pico
echo 'default: {connect: {url: "localhost:8001"}}' >.config/pico/profiles.yaml
chmod 600 .config/pico/profiles.yaml
cd source
tar -xf /source.tar.gz --strip-components=1
make test
modules=$(.venv/bin/python -m tests.tiers repository)
.venv/bin/trial --reporter=text $modules
"""


class SourceArchiveTests(SystemTestCase):
    if not os.environ.get("PLATFORM_TESTS"):
        skip = "needs a clean root: make test-source"

    def test_tests_pass_beside_a_login_and_an_installed_node_and_leave_no_state(self):
        root = Root.unpacked(CLEAN_ROOT, self.testbed.directory / "root")
        root.use_package_indexes()
        shutil.copyfile(source_archive(), root.inside("/source.tar.gz"))
        root.run(["sh", "-ec", _AS_ROOT])
        root.user = "1000:1000"
        root.directory = "/home/ada"
        root.variables["HOME"] = root.directory
        output = root.run(["sh", "-ec", _AS_USER])
        print(*(line for line in output.splitlines() if line.startswith("PASSED")), sep="\n")
        self.assertEqual(output.count("\nPASSED"), 2)
        self.assertEqual(os.listdir(root.inside(".config/pico")), ["profiles.yaml"])
        self.assertFalse(root.inside(".local/state").exists())
