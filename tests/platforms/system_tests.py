"""Runs a module of system tests against the standalone program: ``make standalone-test_NAME``.

The arguments are the module's name and trial's options. The tests that are listed here run against the source instead,
so a new test runs against the standalone program by itself.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from importlib import import_module
from unittest import TestSuite

from twisted.trial.runner import TestLoader

from tests.home import USER_ENVIRONMENT
from tests.platforms.case import STANDALONE

_PACKAGE = "tests.system."

#: By their reason, the modules, classes and tests that do not apply.
NOT_APPLICABLE = {
    "They run no pico command, but test modules, files or the tests' own tools.": (
        "test_acme",
        "test_alerts",
        "test_charts.SchemaTests",
        "test_combined.GuideTests",
        "test_compose.PrometheusTests",
        "test_cycles.DialTests",
        "test_daemon.UnitTests.test_stop_timeout_exceeds_the_grace_period",
        "test_daemon.UnitTests.test_systemd_analyze_accepts_the_units",
        "test_dashboard_layout",
        "test_every_command.EveryCommandTests.test_every_command_has_cases",
        "test_fleet_postgresql",
        "test_former_parent",
        "test_gossip",
        "test_harness",
        "test_install_script",
        "test_memory",
        "test_parent",
        "test_sdk_access.AgentConnectionTests",
        "test_transports",
    ),
    "They need twistd or the user's Python code, which the standalone program cannot run.": (
        "test_agent.ModuleTests",
        "test_daemon.TwistdTests",
        "test_logs.TwistdTests",
        "test_manual.ManualTests.test_howto_python",
        "test_orphans",
        "test_run",
    ),
    "They install or change a Pico of their own. The other modules here do that with the standalone program.": (
        "test_benchmark",
        "test_former_launchers",
        "test_former_release",
        "test_late_imports",
        "test_replace.InstallationTests",
        "test_update_services",
        "test_updates",
        "test_windows",
    ),
}


def _is_listed(name: str) -> bool:
    listed = (each for names in NOT_APPLICABLE.values() for each in names)
    return any(f"{name}.".startswith(f"{each}.") for each in listed)


def _names_in(suite: TestSuite) -> Iterator[str]:
    for each in suite:
        if isinstance(each, TestSuite):
            yield from _names_in(each)
        else:
            yield each.id()


def _passes(arguments: Sequence[str], **variables: str) -> bool:
    command = [sys.executable, "-m", "tests.trial", *arguments]
    with subprocess.Popen(command, env={**USER_ENVIRONMENT, **variables}) as trial:
        try:
            return trial.wait() == 0
        finally:
            trial.wait()  # After an interrupt, the current test has to stop its programs.


def main(module: str, *options: str) -> int:
    names = list(_names_in(TestLoader().loadModule(import_module(_PACKAGE + module))))
    if not names:
        sys.exit(f"{module} has no tests")
    listed = [name for name in names if _is_listed(name.removeprefix(_PACKAGE))]
    applicable = [name for name in names if name not in listed]
    results = []
    if applicable:
        with tempfile.TemporaryDirectory(prefix="pico-program-") as folder:
            os.chmod(folder, 0o755)  # Some tests run the program with other accounts.
            subprocess.run(["tar", "-xzf", STANDALONE / "pico-linux-amd64.tar.gz", "-C", folder], check=True)
            results.append(_passes([*options, *applicable], SYSTEM_TEST_PICO=f"{folder}/pico/pico"))
    if listed:
        results.append(_passes([*options, *listed]))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
