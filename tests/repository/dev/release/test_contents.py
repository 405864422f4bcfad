from __future__ import annotations

from datetime import date
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from dev.release.contents import find_packages, require_support, summarize
from dev.release.steps import ReleaseError


class ContentsTests(SynchronousTestCase):
    def test_packages_are_found_with_the_oldest_openssl_in_each(self):
        packages = Path(self.mktemp())
        files = {
            "Driver-1.2.dist-info/METADATA": b"Name: Driver\nVersion: 1.2\n",
            "driver.libs/libcrypto-1.so.3": b"\0OpenSSL 3.5.10 1 Dec 2026\0",
            "driver.libs/libcrypto-2.so.3": b"\0OpenSSL 3.5.9 29 Sep 2026\0",
            "other/module.so": b"needs OpenSSL 1.1.1 or later",
        }
        for name, content in files.items():
            (packages / name).parent.mkdir(parents=True, exist_ok=True)
            (packages / name).write_bytes(content)
        versions = find_packages(packages)
        self.assertEqual(versions, {"driver": "1.2", "openssl (driver)": "3.5.9"})
        self.assertEqual(summarize(versions), "openssl (driver) 3.5.9")

    def test_series_is_refused_if_its_support_has_ended_or_is_not_known(self):
        require_support("a.tar.gz", {"python": "3.13.1", "openssl (python)": "3.5.9", "idna": "3"}, date(2027, 1, 1))
        for library, version, today in (
            ("openssl (python)", "3.6.5", date(2026, 1, 1)),
            ("openssl (python)", "3.5.9", date(2030, 4, 9)),
            ("python", "3.13.1", date(2030, 1, 1)),
        ):
            error = self.assertRaises(ReleaseError, require_support, "a.tar.gz", {library: version}, today)
            self.assertIn(f"a.tar.gz contains {library} {version}, whose support has ended", str(error))
