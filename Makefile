# Each target installs what it needs into a virtual environment (.venv). That requires Python 3.11 or newer.
# The maintainers' targets are in dev/make, and dev/README.md describes them.

.DEFAULT_GOAL := help
include dev/make/environment.mk dev/make/tests.mk dev/make/release.mk

.PHONY: help demo pico standalone test test-slow system lint format types docs generate clean

help:
	@printf "Use Pico:\n"
	@printf "  make %-12s%s\n" demo "run three nodes, sample services and agents, until Ctrl-C"
	@printf "  make %-12s%s\n" pico "create the command bin/pico, which runs the source in this directory"
	@printf "  make %-12s%s\n" standalone "build the programs that need no Python in dist (needs micromamba)"
	@printf "\nChange Pico:\n"
	@printf "  make %-12s%s\n" test "run the quick tests"
	@printf "  make %-12s%s\n" test-slow "run the slow tests in memory, and the checks of the repository"
	@printf "  make %-12s%s\n" system "run the tests with real processes (needs root); system-test_NAME runs one module"
	@printf "  make %-12s%s\n" lint "check style and formatting"
	@printf "  make %-12s%s\n" format "format the Python code"
	@printf "  make %-12s%s\n" types "check types"
	@printf "  make %-12s%s\n" docs "build the manual in docs/_build/html"
	@printf "  make %-12s%s\n" generate "update the generated reference pages, diagrams and dashboards"
	@printf "  make %-12s%s\n" clean "remove what the targets have created in this directory"
	@printf "\ndev/README.md lists the targets for further tests, benchmarks, packages and releases.\n"

demo: $(RUN_STAMP)
	@exec $(BIN)/python -m pico demo

# The link makes bin/pico work from any directory, because Pico is installed in the virtual environment.
pico: $(RUN_STAMP)
	@test -x $(BIN)/pico || $(BIN)/pip install -q --disable-pip-version-check --no-deps -e . \
	  >$(VENV)/install.log 2>&1 || { cat $(VENV)/install.log; exit 1; }
	@mkdir -p bin && ln -sf ../$(BIN)/pico bin/pico
	@echo "created bin/pico"

# Users run this on their servers, so it does not install the packages for tests.
standalone: $(RUN_STAMP)
	@test -x $(BIN)/uv || $(BIN)/pip install -q --disable-pip-version-check uv
	@$(BIN)/python -m dev.release.standalone dist $(PLATFORMS)

test: $(STAMP)
	@$(BIN)/python $(SHUFFLED) tests.unit

test-slow: $(STAMP)
	@$(BIN)/python $(SHUFFLED) $$($(BIN)/python -m tests.tiers slow)

system: $(SYSTEM_STAMP)
	@$(call RUN_JOBS,$(SYSTEM_JOBS))

lint: $(VENV)/.lint-installed $(ACTIONLINT) $(BIOME)
	@$(BIN)/ruff check pico twisted dev tests setup.py && $(BIN)/ruff format --check pico twisted dev tests setup.py
	@$(BIN)/check-jsonschema --quiet --builtin-schema vendor.compose-spec etc/demo/compose.yaml docs/demo/compose.yaml
	@if test -x $(BIN)/hadolint; then $(BIN)/hadolint Dockerfile; \
	  else echo "hadolint is not available for this platform; skipping the Dockerfile"; test -z "$(NO_SKIPS)"; fi
	@if test -x $(ACTIONLINT); then $(ACTIONLINT) -shellcheck= -pyflakes= .github/workflows/*.yml; \
	  else echo "installing actionlint needs Go 1.25; skipping the workflows"; test -z "$(NO_SKIPS)"; fi
	@if test -x $(BIOME); then $(BIOME) lint --error-on-warnings pico docs dev tests; \
	  else echo "installing Biome needs npm; skipping the JavaScript"; test -z "$(NO_SKIPS)"; fi

format: $(VENV)/.lint-installed
	@$(BIN)/ruff check --fix -q pico twisted dev tests; $(BIN)/ruff format -q pico twisted dev tests

# Agents run on other systems, too.
types: $(TYPES_STAMP)
	@$(BIN)/mypy
	@for system in win32 darwin; do \
	  $(BIN)/mypy --platform=$$system --no-warn-unreachable --cache-dir=.mypy_cache/$$system pico || exit 1; \
	done

generate: $(STAMP)
	@$(BIN)/python -m dev.generate

# Broken links, unknown anchors and pages missing from the navigation are errors.
docs: $(VENV)/.docs-installed
	@$(BIN)/sphinx-build -q -E -W --keep-going -n -b html docs docs/_build/html
	@echo "manual: docs/_build/html/index.html"

clean:
	@find pico twisted dev tests -name __pycache__ -prune -exec rm -rf {} +
	@rm -rf $(VENV) $(COMPILED) $(LOCK) $(LOWEST) .test-failures .clean-root bin build dist docs/_build *.egg-info _trial_temp* .mypy_cache .ruff_cache .hypothesis .tox .coverage*
