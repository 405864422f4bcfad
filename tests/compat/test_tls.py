"""testssl.sh, which looks for weak protocols, ciphers and known vulnerabilities."""

from __future__ import annotations

import json

from tests.executables import tool
from tests.system.case import SystemTestCase, run
from tests.unit.net.tls import Authority

#: Findings about the authority of this test, and about headers, which are those of the service.
_EXPECTED = {
    "HSTS",
    "cert_caIssuers",
    "cert_chain_of_trust",
    "cert_extlifeSpan",
    "cert_revocation",
    "cert_trust",
    "cert_validityPeriod",
    "overall_grade",
}


class VulnerabilityTests(SystemTestCase):
    def test_default_settings_have_no_weakness(self) -> None:
        program = tool("testssl", "testssl.sh")
        cert, key = Authority().write_files(self.testbed.directory, "localhost")
        node = self.testbed.node({"proxy.tls.cert": cert, "proxy.tls.key": key})
        results = self.testbed.directory / "results.json"
        options = ["--quiet", "--warnings=off", "--nodns=none", "--ip=127.0.0.1", f"--jsonfile={results}"]
        result = run([program, *options, f"https://localhost:{node.proxy}"], timeout=1200)
        findings = {each["id"]: each for each in json.loads(results.read_text())}
        self.assertIn("heartbleed", findings, result.stdout)
        weak = [
            each
            for name, each in findings.items()
            if each["severity"] in ("MEDIUM", "HIGH", "CRITICAL", "FATAL") and name not in _EXPECTED
        ]
        self.assertEqual(weak, [])
