"""Runs the system tests against another build of Pico: ``make test-standalone-system``.

``python -m tests.platforms.system_tests`` prints the modules that have tests which apply. With a module's name and
trial's options, it runs those tests with the program in ``SYSTEM_TEST_PICO``. Every test applies unless it is listed
here, so a new test runs against the standalone program by itself.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from importlib import import_module
from unittest import TestSuite

from twisted.trial.runner import TestLoader

from tests import trial
from tests.system.processes import ROOT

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


def applicable_modules() -> list[str]:
    modules = sorted(path.stem for path in ROOT.glob("tests/system/test_*.py"))
    return [module for module in modules if not _is_listed(module)]


def applicable_tests(module: str) -> list[str]:
    suite = TestLoader().loadModule(import_module(_PACKAGE + module))
    return [name for name in _names_in(suite) if not _is_listed(name.removeprefix(_PACKAGE))]


if __name__ == "__main__":
    if len(sys.argv) == 1:
        print(*applicable_modules())
    else:
        sys.exit(trial.main([*sys.argv[2:], *applicable_tests(sys.argv[1])]))
