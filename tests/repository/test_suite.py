"""Checks that every test runs somewhere, gives the same result each time, and can be moved or deleted alone."""

from __future__ import annotations

import ast
import os
import pkgutil
import re
import subprocess
from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from tests.executables import tool
from tests.repository.source import ROOT, SOURCE
from tests.tiers import find_modules, slow_modules


def _make(*arguments):
    command = [tool("make"), "--no-print-directory", *arguments]
    done = subprocess.run(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _jobs_of_ci():
    return re.findall(r"-m dev\.job (\S+)", _make("--dry-run", "--file=.ci/jobs.mk", "parallel", "sequential"))


def _jobs_of_compat():
    return _make("--eval=jobs: ; @echo $(COMPAT_JOBS)", "jobs").split()


class JobTests(SynchronousTestCase):
    def test_ci_runs_each_of_its_checks_once(self):
        # A system test runs either with compiled modules or without.
        jobs = Counter(job.replace("compiled-test_", "system-test_") for job in _jobs_of_ci())
        self.assertEqual([job for job in jobs if jobs[job] > 1], [])
        self.assertLessEqual({"lint", "types", "test", "test-slow", "docs", "simulation", "compiled-units"}, set(jobs))

    def test_every_test_module_runs_in_ci_or_before_a_release(self):
        commands = _make("--dry-run", *_jobs_of_ci(), *_jobs_of_compat())
        commands = commands.replace("tests.platforms.system_tests ", "tests.system.")
        names = [*re.findall(r"\btests\.[\w.]+", commands), *slow_modules()]
        prefixes = tuple(f"{name}." for name in names)
        self.assertEqual([module for module in find_modules() if not f"{module}.".startswith(prefixes)], [])

    def test_simulations_of_ci_exist(self):
        names = re.findall(r"tests\.simulation[\w.]+", _make("--dry-run", "--file=.ci/jobs.mk", "ci/simulation"))
        self.assertTrue(names)
        for name in names:
            self.assertTrue(pkgutil.resolve_name(name))


class ModuleTests(SynchronousTestCase):
    def test_every_package_has_quick_tests(self):
        packages = [path.parent.relative_to(SOURCE) for path in SOURCE.glob("*/__init__.py")]
        packages += [path.parent.relative_to(SOURCE) for path in SOURCE.glob("*/*/__init__.py")]
        self.assertEqual([each for each in packages if not any((ROOT / "tests/unit" / each).glob("**/test_*.py"))], [])

    def test_trial_can_find_every_test_module(self):
        folders = {folder for path in find_modules().values() for folder in path.parents if ROOT in folder.parents}
        self.assertEqual([folder for folder in folders if not (folder / "__init__.py").exists()], [])

    def test_nothing_is_imported_from_a_test_module(self):
        wrong = []
        for path in (*ROOT.glob("tests/**/*.py"), *ROOT.glob("dev/**/*.py")):
            imports = re.findall(r"(?m)^ *(?:from|import) tests\b[^(\n]*(?:\([^)]*)?", path.read_text(encoding="utf-8"))
            wrong += [f"{path.relative_to(ROOT)}: {each}" for each in imports if re.search(r"\btest_", each)]
        self.assertEqual(wrong, [])

    def test_generated_examples_depend_neither_on_chance_nor_on_time(self) -> None:
        # Only "make fuzz" searches for new examples. A failure of "make test" must be caused by the change.
        wrong = []
        for path in (ROOT / "tests").rglob("test_*.py"):
            text = path.read_text(encoding="utf-8")
            for node in ast.walk(ast.parse(text)) if "@given" in text else ():
                decorators = " ".join(map(ast.unparse, getattr(node, "decorator_list", ())))
                if "given(" in decorators and not ("derandomize=True" in decorators and "deadline=None" in decorators):
                    wrong.append(f"{path.relative_to(ROOT)}: {node.name}")
        self.assertEqual(wrong, [])
