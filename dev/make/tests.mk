# Tests and benchmarks that run the source tree. Those of built files are in release.mk.

# Each module of tests/system is one job.
SYSTEM_TESTS := $(patsubst tests/system/test_%.py,%,$(wildcard tests/system/test_*.py))
SYSTEM_JOBS := $(addprefix system-test_,$(SYSTEM_TESTS))
# CI runs these three lists, and "make compat" runs all other modules.
MAIN_JOB_TESTS := fleet_postgresql updates server_years operations backups demo fleet fleet_outage fleet_services gateway join public_node \
  publish releases shared_tunnels
GUARD_TESTS := staff gateway_browser leaked_backup retired_keys access fleet_leaving headers limits login malformed oauth paths \
  proxy_protocol revocation sdk_access security ssh_connect tenants tokens
COMPILED_TESTS := bodies endings failures nginx sharing streaming upgrade
# These jobs are sensitive to load, so they run after the others, one at a time.
ALONE := %-test_faults test-kubernetes
# These jobs need the package index, so they run outside a network namespace.
OUTSIDE := %-test_former_release %-test_manual

# Parallel jobs need separate ports, so each runs in a network namespace. That requires Linux and root; without them,
# jobs run one at a time.
NAMESPACE := $(if $(shell unshare --net true 2>/dev/null && echo yes),unshare --net sh -c 'ip link set lo up && exec "$$@"' sh)
JOBS ?= $(if $(NAMESPACE),$(shell expr $$(nproc) + 1),1)
PARALLEL = $(MAKE) --no-print-directory --keep-going --output-sync --jobs=$(JOBS)
# dev.job limits the time of a job and records its result.
JOB = $(BIN)/python -m dev.job $@
# Runs the jobs $(1), and then lists their durations, with failures last. The stamp keeps an empty list from meaning "help".
RUN_JOBS = export CI_RESULTS=$$(mktemp $(abspath $(VENV))/.results-XXXXXX); status=0; \
  $(PARALLEL) --silent $(SYSTEM_STAMP) $(filter-out $(ALONE),$(1)) || status=1; \
  $(PARALLEL) --silent --jobs=1 $(SYSTEM_STAMP) $(filter $(ALONE),$(1)) || status=1; \
  grep -v FAILED $$CI_RESULTS | sort -rn; grep FAILED $$CI_RESULTS; \
  test $$status = 0 || for job in $(1); do grep -q ": $$job " $$CI_RESULTS || echo "NOT RUN: $$job"; done; \
  rm $$CI_RESULTS; exit $$status

# NO_SKIPS=1 makes skipped tests fail, for machines on which every program that tests need is installed.
NO_SKIPS ?=
TRIAL := -m tests.trial $(if $(NO_SKIPS),--no-skips)
# Runs tests in random order. The output of a failed run is kept in .test-failures, with the SEED that repeats it.
SHUFFLED = -m tests.recorded $@ $(if $(NO_SKIPS),--no-skips) --jobs=auto --reporter=text
COMPILED_JOBS := compiled-units $(addprefix compiled-test_,$(COMPILED_TESTS))

.PHONY: $(SYSTEM_JOBS) $(COMPILED_JOBS) test-compiled test-lowest test-programs interop fuzz simulation coverage soak bench

$(patsubst tests/system/%.py,system-%,$(shell grep -l tests.system.pebble tests/system/test_*.py)): $(PEBBLE)
system-test_http2: $(H2SPEC)

REPORTER = $(if $(filter $(ALONE),$@),text --jobs=4,timing)
SYSTEM_JOB = $(JOB) $(if $(filter $(OUTSIDE),$@),,$(NAMESPACE))
$(SYSTEM_JOBS): system-%: $(SYSTEM_STAMP)
	@$(SYSTEM_JOB) $(BIN)/python $(TRIAL) --reporter=$(REPORTER) tests.system.$*

test-compiled: $(COMPILED_STAMP)
	@$(PARALLEL) $(COMPILED_JOBS)

# These run in a directory without the source, which Python would import instead of the installed package.
$(COMPILED_JOBS): $(COMPILED)/tree
compiled-units:
	@cd $(COMPILED)/tree && ../bin/python $(TRIAL) --jobs=auto --reporter=text $$(../bin/python -m tests.tiers compiled)

$(filter compiled-test_%,$(COMPILED_JOBS)): compiled-%: $(SYSTEM_STAMP)
	@cd $(COMPILED)/tree && $(NAMESPACE) ../bin/python $(TRIAL) --reporter=timing tests.system.$*

$(COMPILED)/tree: $(COMPILED_STAMP)
	@mkdir -p $@ && for part in dev tests docs etc; do ln -sfn ../../$$part $@/$$part; done
	@cd $@ && ../bin/python -c 'from pico.wire.events import COMPILED; assert COMPILED'
	@touch $@

test-lowest: $(LOWEST)/.installed
	@$(JOB) $(LOWEST)/bin/python $(SHUFFLED) tests.unit

# Outside a network namespace, because it needs package indexes.
test-programs: $(SYSTEM_STAMP) $(PEBBLE)
	@$(JOB) $(BIN)/python $(TRIAL) --reporter=timing tests.compat

interop: $(STAMP)
	@$(JOB) $(BIN)/python -m tests.interop.run

SECONDS ?= 20
fuzz: $(STAMP)
	@$(BIN)/python -m tests.fuzz $(SECONDS) "$(ONLY)"

SIMULATIONS ?= tests.simulation
simulation: $(STAMP)
	@$(if $(MINUTES),$(BIN)/python -m tests.search $(MINUTES) $(ONLY),$(JOB) $(BIN)/python $(TRIAL) --reporter=timing $(SIMULATIONS))

coverage: $(STAMP)
	@$(BIN)/coverage run -m twisted.trial --reporter=text tests.unit $$($(BIN)/python -m tests.tiers slow) && $(BIN)/coverage report --skip-covered

# BASE is the pico command of another commit, which is measured in the same rounds. Add a second one to compare with the
# build that is not compiled. FRP is a folder with frps and frpc. ONLY=lines needs root and iproute2.
# AGENTS is the size of the cluster in ONLY=fleet-cluster.
bench: $(COMPILED_STAMP)
	@$(BIN)/python -m dev.benchmark compiled=$(COMPILED)/bin/pico plain=$(BIN)/pico $(if $(PIKO),Piko=$(PIKO)) $(if $(BASE),--base $(BASE)) \
	  $(if $(FRP),--frp $(FRP)) $(if $(AGENTS),--agents $(AGENTS)) $(if $(ONLY),--only $(ONLY)) $(if $(QUICK),--quick)

soak: $(SYSTEM_STAMP)
	@$(BIN)/python -m tests.soak $(if $(MINUTES),--minutes=$(MINUTES)) $(if $(PICO),--pico=$(PICO))
