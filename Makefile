# Each target installs what it needs into a virtual environment (.venv). That requires Python 3.11 or newer.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
# A target installs only the extra of setup.cfg that it needs. A stamp says that it is there.
EXTRAS := test system lint types docs
STAMPS := $(EXTRAS:%=$(VENV)/.%-installed)
STAMP := $(VENV)/.test-installed
SYSTEM_STAMP := $(VENV)/.system-installed
TYPES_STAMP := $(VENV)/.types-installed
DEMO_STAMP := $(VENV)/.demo-installed
LOWEST := .venv-lowest
COMPILED := .venv-compiled
COMPILED_STAMP := $(COMPILED)/.installed
# System tests, one job per module. Those in SYSTEM_ALONE are sensitive to load and run after the others. Those in
# SYSTEM_OUTSIDE need the package index, so they run outside a network namespace.
SYSTEM_ALONE := $(addprefix system-test_,faults)
SYSTEM_OUTSIDE := $(addprefix system-test_,former_release manual)
SYSTEM_JOBS := $(filter-out $(SYSTEM_ALONE),$(patsubst tests/system/%.py,system-%,$(wildcard tests/system/test_*.py)))
# Tests before a release, which need large programs or much time. Those in LATE_JOBS are not part of CI: other tests
# check nearly the same faster, and only developers need the benchmark.
LATE_JOBS := $(addprefix system-test_,agent_ready agent_upgrade benchmark former_launchers former_release killed_commands scaling sdk security_rolling)
COMPAT_JOBS := test-lowest test-pythons test-programs interop test-install test-package test-systemd \
  test-containers test-kubernetes test-standalone test-standalone-system test-updates test-readme test-years test-arm test-windows \
  $(LATE_JOBS) $(addprefix system-test_,fleet_api replace rolling sharing)
COMPILED_JOBS := compiled-units $(addprefix compiled-test_,bodies endings failures nginx sharing streaming upgrade)
# Parallel jobs need separate ports, so each runs in a network namespace. That requires Linux and root; without them,
# jobs run one at a time.
NAMESPACE := $(if $(shell unshare --net true 2>/dev/null && echo yes),unshare --net sh -c 'ip link set lo up && exec "$$@"' sh)
JOBS ?= $(if $(NAMESPACE),$(shell expr $$(nproc) + 1),1)
PARALLEL = $(MAKE) --no-print-directory --keep-going --output-sync --jobs=$(JOBS)
# dev.job records the results, which are shown again at the end.
JOB = $(BIN)/python -m dev.job $@
RESULTS := $(VENV)/.results
SIMULATIONS ?= tests.simulation
# NO_SKIPS=1 makes skipped tests fail, for machines on which every program that tests need is installed.
NO_SKIPS ?=
TRIAL := -m tests.trial $(if $(NO_SKIPS),--no-skips)
# The output of a failed run is kept in .test-failures, with the SEED that repeats it.
UNITS = -m tests.recorded $@ $(if $(NO_SKIPS),--no-skips) --jobs=auto --reporter=text $$($(BIN)/python -m tests.units)
REPORTER := timing
# The test authority for automatic certificates. Debian's is too old.
PEBBLE := $(BIN)/pebble
PEBBLE_VERSION := v2.10.3
PEBBLE_JOBS := $(patsubst tests/system/%.py,system-%,$(shell grep -l tests.system.pebble tests/system/test_*.py))
# Tests how strictly a server follows HTTP/2.
H2SPEC := $(BIN)/h2spec
H2SPEC_VERSION := v2.2.1+incompatible
# Checks the hosted workflows.
ACTIONLINT := $(BIN)/actionlint
ACTIONLINT_VERSION := v1.7.12
SOURCES := setup.py $(shell find pico -name '*.py')
# Without bytecode, every program that tests start would compile all of its modules again, which takes a second.
unexport PYTHONDONTWRITEBYTECODE
# Python compiles the modules that it imports; pip would compile all of each package.
export PIP_COMPILE := 0

.PHONY: help tools pebble h2spec demo test fuzz system simulation docs generate compiled test-compiled lint types coverage bench interop format clean \
  pico image lock compat wheels test-lowest test-programs test-install helm-rendered deb test-package test-systemd \
  test-containers test-kubernetes $(SYSTEM_JOBS) $(SYSTEM_ALONE) $(COMPILED_JOBS)

help:
	@printf "Try Pico:\n"
	@printf "make %-17s%s\n" demo "run three nodes, a load balancer, a sample service and an agent, until Ctrl-C"
	@printf "make %-17s%s\n" pico "create the command bin/pico, which runs the source in this directory"
	@printf "\nDevelop:\n"
	@printf "make %-17s%s\n" test "run the unit tests (SEED=... repeats a failed run)"
	@printf "make %-17s%s\n" lint "check style and formatting"
	@printf "make %-17s%s\n" types "check types"
	@printf "make %-17s%s\n" system "run the system tests: real processes and sockets (needs root, nginx, prometheus, logrotate, nftables, chromium)"
	@printf "make %-17s%s\n" system-test_x "run one system test module, tests/system/test_x.py"
	@printf "make %-17s%s\n" docs "build the manual in docs/_build/html"
	@printf "make %-17s%s\n" generate "update generated files: reference pages, state diagrams, dashboards"
	@printf "make %-17s%s\n" tools "install all development tools into $(VENV)"
	@printf "make %-17s%s\n" pebble "install Pebble, an authority for tests of automatic certificates (needs Go 1.25)"
	@printf "make %-17s%s\n" h2spec "install h2spec, which tests HTTP/2 (needs Go)"
	@printf "make %-17s%s\n" helm-rendered "render the Helm charts for the tests (needs Helm, HELM=...)"
	@printf "make %-17s%s\n" compiled "install Pico with compiled modules into $(COMPILED) (needs a C compiler)"
	@printf "make %-17s%s\n" clean "remove everything that these targets created"
	@printf "\nTest further, and measure:\n"
	@printf "make %-17s%s\n" test-compiled "run the unit tests and some system tests with compiled modules"
	@printf "make %-17s%s\n" simulation "simulate large clusters in memory (takes minutes); MINUTES=30 tries fresh seeds for all simulations, ONLY=fleet for some"
	@printf "make %-17s%s\n" fuzz "fuzz all parsers (takes minutes; SECONDS=20 for each, ONLY=yamux)"
	@printf "make %-17s%s\n" coverage "measure the branch coverage of the unit tests"
	@printf "make %-17s%s\n" soak "send mixed traffic through a changing cluster for an hour (needs root, haproxy, ssh, PostgreSQL; MINUTES=60, PICO=/path/to/pico)"
	@printf "make %-17s%s\n" bench "compare with nginx (needs nginx, wrk, h2load, redis); QUICK=1, ONLY=requests, BASE=/path/to/other/pico, FRP=/path/to/folder"
	@printf "\nTest a release:\n"
	@printf "make %-17s%s\n" compat "run the tests for a release (the following targets, and rolling upgrades with 100,000 requests each)"
	@printf "make %-17s%s\n" test-lowest "run the unit tests with the lowest allowed versions of all dependencies"
	@printf "make %-17s%s\n" test-pythons "run the unit tests and serve a request with Python 3.11 to 3.15 (on PATH, or PYTHONS=...)"
	@printf "make %-17s%s\n" test-programs "run Jupyter, Django, Vite and others behind Pico, and testssl.sh (needs npm, busybox, firefox-esr)"
	@printf "make %-17s%s\n" interop "run against Go's yamux and WebSocket libraries (needs go)"
	@printf "make %-17s%s\n" test-install "install Pico with pip, pipx and uv in a clean root (needs root, mmdebstrap)"
	@printf "make %-17s%s\n" test-package "build, install and remove the Debian package in a clean root (needs root, mmdebstrap)"
	@printf "make %-17s%s\n" test-systemd "run the package's units under systemd, in a clean root (needs root, mmdebstrap)"
	@printf "make %-17s%s\n" test-containers "build and run the image, the Compose demo and pico agent docker (needs root; see tests/containers/__init__.py)"
	@printf "make %-17s%s\n" test-kubernetes "run the Helm charts in a cluster of their own (needs root; see tests/kubernetes/__init__.py) or in KUBE_CONTEXT"
	@printf "make %-17s%s\n" test-standalone "install the program for Linux in roots without Python (needs root, mmdebstrap, micromamba)"
	@printf "make %-17s%s\n" "test-standalone-system " "run the system tests against that program (needs what 'make system' needs, and micromamba)"
	@printf "make %-17s%s\n" test-updates "update agents of version 0.3.0 and of this version (needs micromamba)"
	@printf "make %-17s%s\n" test-readme "run the README's commands on fresh machines with systemd (needs root, mmdebstrap, micromamba, Go)"
	@printf "make %-17s%s\n" test-years "rebuild, grow, move and rekey the README's server (needs the same, and PostgreSQL)"
	@printf "make %-17s%s\n" test-arm "run the program for ARM64 under QEMU (needs the same, and qemu-user-static)"
	@printf "make %-17s%s\n" test-windows "run the program for Windows and the agent's unit tests under Wine (needs root, mmdebstrap, micromamba)"
	@printf "\nBuild a release:\n"
	@printf "make %-17s%s\n" release "build all files of a release in dist, and serve a request with each (see CONTRIBUTING.md)"
	@printf "make %-17s%s\n" standalone "build the programs that need no Python in dist (needs micromamba; PLATFORMS=windows-amd64)"
	@printf "make %-17s%s\n" wheels "build compiled wheels in dist, and one that is not compiled (needs a C compiler; PYTHONS=...)"
	@printf "make %-17s%s\n" deb "build the Debian package in dist (needs a C compiler, unless PICO_COMPILE=0 or PICO_WHEEL=/path/to/wheel)"
	@printf "make %-17s%s\n" image "build the container image, pico:latest (needs docker)"
	@printf "make %-17s%s\n" record "record the public surface and a sample of each stored file, for the compatibility tests"
	@printf "make %-17s%s\n" lock "update the locked versions of packages for the image"

$(BIN)/pip:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { \
	  echo "Pico needs Python 3.11 or newer, and $(PYTHON) is $$($(PYTHON) --version 2>&1)."; \
	  echo "Choose another one: make $(MAKECMDGOALS) PYTHON=/path/to/python3.11"; exit 1; }
	@echo "creating the virtual environment $(VENV) ..."
	@$(PYTHON) -m venv $(VENV)
	@$(BIN)/pip install -q --disable-pip-version-check --upgrade pip  # that of Python 3.11 takes twice as long

# With make --jobs, one pip runs at a time.
INSTALL = $(if $(shell command -v flock),flock $(VENV)) $(BIN)/pip install -q --disable-pip-version-check \
  --config-settings editable_mode=compat -e '.[$(1)]' >$@.log 2>&1 || { cat $@.log; exit 1; }

$(STAMPS): $(VENV)/.%-installed: setup.cfg pyproject.toml | $(BIN)/pip
	@echo "installing Pico and the packages for 'make $*' ..."
	@$(call INSTALL,$*)
	@touch $@

# One run of pip is faster than one for each extra.
$(VENV)/.all-installed: setup.cfg pyproject.toml | $(BIN)/pip
	@echo "installing Pico and all packages for development ..."
	@$(call INSTALL,$(shell echo $(EXTRAS) | tr ' ' ,))
	@touch $@ $(STAMPS)

tools:
	@$(MAKE) --silent --jobs=4 $(VENV)/.all-installed $(PEBBLE) $(H2SPEC) $(ACTIONLINT)

# Without Go, the tests that need it are skipped.
pebble $(PEBBLE_JOBS): $(PEBBLE)
$(PEBBLE): | $(BIN)/pip
	@if command -v go >/dev/null; then echo "installing Pebble $(PEBBLE_VERSION) ..."; \
	  GOBIN=$(abspath $(BIN)) go install github.com/letsencrypt/pebble/v2/cmd/pebble@$(PEBBLE_VERSION); \
	  else echo "Pebble is not installed, because there is no go command"; fi

h2spec system-test_http2: $(H2SPEC)
$(H2SPEC): | $(BIN)/pip
	@if command -v go >/dev/null; then echo "installing h2spec $(H2SPEC_VERSION) ..."; \
	  GOBIN=$(abspath $(BIN)) go install github.com/summerwind/h2spec/cmd/h2spec@$(H2SPEC_VERSION); \
	  else echo "h2spec is not installed, because there is no go command"; fi

$(ACTIONLINT): | $(BIN)/pip
	@if command -v go >/dev/null; then echo "installing actionlint $(ACTIONLINT_VERSION) ..."; \
	  GOBIN=$(abspath $(BIN)) go install github.com/rhysd/actionlint/cmd/actionlint@$(ACTIONLINT_VERSION) || :; fi

# Pico with compiled modules, installed as a user would install it. It uses the other packages of $(VENV).
$(COMPILED_STAMP): export PACKAGES := import sysconfig; print(sysconfig.get_path("purelib"))
$(COMPILED_STAMP): $(TYPES_STAMP) $(SOURCES)
	@test -x $(COMPILED)/bin/python || { echo "creating the virtual environment $(COMPILED) ..."; \
	  $(BIN)/python -m venv $(COMPILED) && $(BIN)/python -c "$$PACKAGES" >$$($(COMPILED)/bin/python -c "$$PACKAGES")/others.pth && \
	  $(COMPILED)/bin/pip install -q --disable-pip-version-check -U setuptools wheel \
	  >$(COMPILED)/install.log 2>&1 || { cat $(COMPILED)/install.log; exit 1; }; }
	@echo "compiling (about a minute; needs a C compiler and Python's headers) ..."
	@rm -rf build  # it may contain modules that are no longer compiled
	@PICO_COMPILE=1 MYPY_CACHE_DIR=$(abspath $(COMPILED))/mypy $(COMPILED)/bin/pip install -q --disable-pip-version-check --no-build-isolation --no-deps \
	  --force-reinstall . >$(COMPILED)/install.log 2>&1 || { cat $(COMPILED)/install.log; exit 1; }
	@touch $@

compiled: $(COMPILED_STAMP)
	@echo "compiled: $(COMPILED)/bin/pico"

test-compiled: $(COMPILED_STAMP)
	@$(PARALLEL) $(COMPILED_JOBS)

# Run from a directory without the source, which Python would import instead of the installed package. Only these
# packages contain compiled modules. The system tests below run all of them together.
COMPILED_UNITS := agent|base|dialing|net|node\.(cluster|proxy|upstream)|tunnel|wire
$(COMPILED_JOBS): $(COMPILED)/tree
compiled-units:
	@cd $(COMPILED)/tree && ../bin/python $(TRIAL) --jobs=auto --reporter=text \
	  $$(../bin/python -m tests.units | tr ' ' '\n' | grep -E '^tests\.unit\.($(COMPILED_UNITS))\.')

$(filter compiled-test_%,$(COMPILED_JOBS)): compiled-%: $(SYSTEM_STAMP)
	@cd $(COMPILED)/tree && $(NAMESPACE) ../bin/python $(TRIAL) --reporter=timing tests.system.$*

$(COMPILED)/tree: $(COMPILED_STAMP)
	@mkdir -p $@ && for part in dev tests docs etc; do ln -sfn ../../$$part $@/$$part; done
	@cd $@ && ../bin/python -c 'from pico.wire.events import COMPILED; assert COMPILED'
	@touch $@

# The demo runs in this directory, with only the packages that Pico needs.
$(DEMO_STAMP): etc/docker/requirements.txt | $(BIN)/pip
	@echo "installing packages ..."
	@$(BIN)/pip install -q --disable-pip-version-check --no-deps -r $< >$(VENV)/install.log 2>&1 \
	  || { cat $(VENV)/install.log; exit 1; }
	@$(BIN)/python -c 'import pico.agent.assembly, pico.node.server.node'
	@touch $@

RUN_STAMP := $(or $(firstword $(wildcard $(STAMPS))),$(DEMO_STAMP))
demo: $(RUN_STAMP)
	@exec $(BIN)/python -m pico demo

# The link makes bin/pico work from any directory, because Pico is installed in the virtual environment.
pico: $(RUN_STAMP)
	@test -x $(BIN)/pico || $(BIN)/pip install -q --disable-pip-version-check --no-deps --config-settings editable_mode=compat -e . \
	  >$(VENV)/install.log 2>&1 || { cat $(VENV)/install.log; exit 1; }
	@mkdir -p bin && ln -sf ../$(BIN)/pico bin/pico
	@echo "created bin/pico"

test: $(STAMP)
	@$(BIN)/python $(UNITS)

# The unit tests with the lowest versions that setup.cfg allows, in a virtual environment of their own.
$(LOWEST)/.installed: setup.cfg dev/lowest.py | $(BIN)/pip
	@echo "installing the lowest allowed versions into $(LOWEST) ..."
	@$(BIN)/python -m venv --clear $(LOWEST) && $(BIN)/python -m dev.lowest >$(LOWEST)/constraints.txt
	@$(LOWEST)/bin/pip install -q --disable-pip-version-check --constraint $(LOWEST)/constraints.txt \
	  --config-settings editable_mode=compat -e '.[test]'
	@touch $@

test-lowest: $(LOWEST)/.installed
	@$(LOWEST)/bin/python $(UNITS)

SECONDS ?= 20
fuzz: $(STAMP)
	@$(BIN)/python -m tests.fuzz $(SECONDS) "$(ONLY)"

system: $(SYSTEM_STAMP)
	@rm -f $(RESULTS); export CI_RESULTS=$(RESULTS); status=0; \
	  $(PARALLEL) $(SYSTEM_JOBS) || status=1; $(PARALLEL) --jobs=1 $(SYSTEM_ALONE) || status=1; \
	  grep FAILED $(RESULTS); exit $$status

$(SYSTEM_ALONE): REPORTER := text --jobs=4
$(SYSTEM_JOBS) $(SYSTEM_ALONE): system-%: $(SYSTEM_STAMP)
	@$(JOB) $(if $(filter $@,$(SYSTEM_OUTSIDE)),,$(NAMESPACE)) $(BIN)/python $(TRIAL) --reporter=$(REPORTER) tests.system.$*

generate: $(STAMP)
	@$(BIN)/python -m dev.generate

# Broken links, unknown anchors and pages missing from the navigation are errors.
docs: $(VENV)/.docs-installed
	@$(BIN)/sphinx-build -q -E -W --keep-going -n -b html docs docs/_build/html
	@echo "manual: docs/_build/html/index.html"

# Helm 3: https://helm.sh/docs/intro/install, or go install helm.sh/helm/v3/cmd/helm@v3.16.4
HELM ?= helm
helm-rendered: $(STAMP)
	@$(BIN)/python -m tests.deploy.charts $(HELM)

simulation: $(STAMP)
	@$(BIN)/python $(if $(MINUTES),-m tests.search $(MINUTES) $(ONLY),$(TRIAL) --reporter=timing $(SIMULATIONS))

lint: $(VENV)/.lint-installed $(ACTIONLINT)
	@$(BIN)/ruff check pico twisted dev tests setup.py && $(BIN)/ruff format --check pico twisted dev tests setup.py
	@$(BIN)/check-jsonschema --quiet --builtin-schema vendor.compose-spec etc/demo/compose.yaml docs/demo/compose.yaml
	@if test -x $(BIN)/hadolint; then $(BIN)/hadolint Dockerfile; \
	  else echo "hadolint is not available for this platform; skipping the Dockerfile"; test -z "$(NO_SKIPS)"; fi
	@if test -x $(ACTIONLINT); then $(ACTIONLINT) -shellcheck= -pyflakes= .github/workflows/*.yml; \
	  else echo "installing actionlint needs Go 1.25; skipping the workflows"; test -z "$(NO_SKIPS)"; fi

format: $(VENV)/.lint-installed
	@$(BIN)/ruff check --fix -q pico twisted dev tests; $(BIN)/ruff format -q pico twisted dev tests

# Agents run on other systems, too.
types: $(TYPES_STAMP)
	@$(BIN)/mypy
	@for system in win32 darwin; do \
	  $(BIN)/mypy --platform=$$system --no-warn-unreachable --cache-dir=.mypy_cache/$$system pico || exit 1; \
	done

coverage: $(STAMP)
	@$(BIN)/coverage run -m twisted.trial --reporter=text $$($(BIN)/python -m tests.units) && $(BIN)/coverage report --skip-covered

# BASE is the pico command of another commit, which is measured in the same rounds. Add a second one to compare with the
# build that is not compiled. FRP is a folder with frps and frpc. ONLY=lines needs root and iproute2.
# AGENTS is the size of the cluster in ONLY=fleet-cluster.
bench: $(COMPILED_STAMP)
	@$(BIN)/python -m dev.benchmark compiled=$(COMPILED)/bin/pico plain=$(BIN)/pico $(if $(PIKO),Piko=$(PIKO)) $(if $(BASE),--base $(BASE)) \
	  $(if $(FRP),--frp $(FRP)) $(if $(AGENTS),--agents $(AGENTS)) $(if $(ONLY),--only $(ONLY)) $(if $(QUICK),--quick)

# One at a time, because all of them need much CPU time. The image is built only once. On two slow cores, the longest
# jobs take about half an hour, which is the default limit of a job.
compat: $(STAMP)
	@rm -f $(RESULTS); export CI_RESULTS=$(RESULTS) ROLLING_REQUESTS=100000 TEST_IMAGE=compiled CI_LIMIT=3600; status=0; \
	  for job in $(COMPAT_JOBS); do \
	    $(BIN)/python -m dev.job $$job $(MAKE) --no-print-directory JOB= $$job || status=1; done; \
	  cat $(RESULTS); exit $$status

# Outside a network namespace, because it needs package indexes.
test-programs: $(SYSTEM_STAMP) $(PEBBLE)
	@$(BIN)/python $(TRIAL) --reporter=timing tests.compat

interop: $(STAMP)
	@$(BIN)/python -m tests.interop.run

IMAGE ?= pico:latest
image:
	@docker build --tag $(IMAGE) $(if $(PICO_COMPILE),--build-arg PICO_COMPILE=$(PICO_COMPILE)) .

# A minimal Debian system, which stands in for the base image and is the target for installing Pico. Like
# python:3.11-slim, it includes Python's headers.
CLEAN_ROOT := .clean-root/bookworm.tar
$(CLEAN_ROOT):
	@command -v mmdebstrap >/dev/null || { echo "mmdebstrap is missing: apt install mmdebstrap"; exit 1; }
	@echo "creating a clean root ..."
	@mkdir -p $(dir $@) && mmdebstrap --quiet --variant=minbase --include=python3-venv,libpython3-dev,ca-certificates bookworm $@

test-install: $(STAMP) $(CLEAN_ROOT)
	@CLEAN_ROOT=$(abspath $(CLEAN_ROOT)) $(BIN)/python -m twisted.trial --reporter=verbose tests.install

# The image for tests, which a real Docker engine builds on the clean root. TEST_IMAGE=plain saves the time for compiling.
.clean-root/image-compiled.tar .clean-root/image-plain.tar: .clean-root/image-%.tar: \
  Dockerfile .dockerignore setup.cfg pyproject.toml $(wildcard etc/docker/*.txt) $(SOURCES) $(CLEAN_ROOT) | $(SYSTEM_STAMP)
	@echo "building the $* image ..."
	@$(BIN)/python -m tests.containers.image --base-root $(CLEAN_ROOT) $(if $(filter plain,$*),--plain) $@

# The tests start their own engines, which create bridges and therefore need a network namespace. A missing program is
# an error. ONLY=test_demo runs one module.
CONTAINERS_IMAGE := .clean-root/image-$(or $(TEST_IMAGE),compiled).tar
test-containers: $(SYSTEM_STAMP) $(PEBBLE) pico $(CONTAINERS_IMAGE)
	@IMAGE_ARCHIVE=$(abspath $(CONTAINERS_IMAGE)) TEST_IMAGE=$(or $(TEST_IMAGE),compiled) $(NAMESPACE) \
	  $(BIN)/python -m tests.trial --no-skips --reporter=timing tests.containers$(if $(ONLY),.$(ONLY))

# With KUBE_CONTEXT and KUBE_IMAGE, the tests use that cluster and an image that it already has, and some are skipped.
KUBERNETES_IMAGE := $(if $(KUBE_CONTEXT),,.clean-root/image-$(or $(TEST_IMAGE),plain).tar)
test-kubernetes: $(SYSTEM_STAMP) $(KUBERNETES_IMAGE)
	@IMAGE_ARCHIVE=$(abspath $(KUBERNETES_IMAGE)) $(BIN)/python -m tests.trial $(if $(KUBE_CONTEXT),,--no-skips) \
	  --reporter=timing tests.kubernetes$(if $(ONLY),.$(ONLY))

# The interpreters to test with and to build compiled wheels for, as commands or paths.
PYTHONS ?= python3.11 python3.12 python3.13 python3.14 python3.15

.PHONY: test-pythons soak record release
test-pythons: $(STAMP)
	@$(BIN)/python -m dev.release.pythons $(if $(NO_SKIPS),--no-skips) $(PYTHONS)

soak: $(SYSTEM_STAMP)
	@$(BIN)/python -m tests.soak $(if $(MINUTES),--minutes=$(MINUTES)) $(if $(PICO),--pico=$(PICO))

record: $(SYSTEM_STAMP) $(PEBBLE)
	@$(NAMESPACE) $(BIN)/python -m tests.released

# PULL=1 builds the image on its real base image, which publishing requires. TAG is checked against the version.
release: $(SYSTEM_STAMP)
	@$(BIN)/python -m dev.release --clean-root=$(CLEAN_ROOT) --helm=$(HELM) $(if $(PULL),--pull) $(if $(TAG),--tag=$(TAG)) $(PYTHONS)

wheels:
	@etc/wheels/build dist $(PYTHONS)

deb:
	@etc/debian/build dist $(PYTHON)

# Packages for tests are neither compiled nor strongly compressed, which would take minutes.
FOR_TESTS := PICO_COMPILE=0 DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1
TEST_PACKAGE = PACKAGE=$$(ls $(abspath .clean-root)/package/*.deb)
.PHONY: .clean-root/package
.clean-root/package:
	@rm -rf $@ && $(FOR_TESTS) etc/debian/build $@ $(PYTHON)

test-package: $(STAMP) $(CLEAN_ROOT) .clean-root/package
	@CLEAN_ROOT=$(abspath $(CLEAN_ROOT)) $(TEST_PACKAGE) $(BIN)/python -m twisted.trial --reporter=verbose tests.package

SYSTEMD_ROOT := .clean-root/systemd.tar
$(SYSTEMD_ROOT):
	@command -v mmdebstrap >/dev/null || { echo "mmdebstrap is missing: apt install mmdebstrap"; exit 1; }
	@echo "creating a clean root with systemd ..."
	@mkdir -p $(dir $@) && mmdebstrap --quiet --variant=minbase \
	  --include=systemd-sysv,dbus,libpam-systemd,sudo,python3,curl,openssl,ca-certificates bookworm $@

# Earlier versions, from which test-systemd upgrades. A node of the first must restart; the second is replaced in place.
FORMER := .clean-root/2df2180b/package
REPLACEABLE := .clean-root/35d4b511/package
$(FORMER) $(REPLACEABLE): .clean-root/%/package:
	@rm -rf $(dir $@)source && mkdir -p $(dir $@)source && git archive $* | tar -x -C $(dir $@)source
	@$(FOR_TESTS) $(dir $@)source/etc/debian/build $@ $(PYTHON)

test-systemd: $(SYSTEM_STAMP) $(SYSTEMD_ROOT) .clean-root/package $(FORMER) $(REPLACEABLE)
	@SYSTEMD_ROOT=$(abspath $(SYSTEMD_ROOT)) $(TEST_PACKAGE) FORMER_PACKAGE=$$(ls $(abspath $(FORMER))/*.deb) \
	  REPLACEABLE_PACKAGE=$$(ls $(abspath $(REPLACEABLE))/*.deb) $(BIN)/python -m twisted.trial --reporter=verbose tests.systemd

.PHONY: standalone test-standalone test-updates test-readme test-years test-arm test-windows
# Users run this on their servers, so it does not install the packages for tests.
standalone: $(RUN_STAMP)
	@test -x $(BIN)/uv || $(BIN)/pip install -q --disable-pip-version-check uv
	@$(BIN)/python -m dev.release.standalone dist $(PLATFORMS)

STANDALONE := .clean-root/standalone
$(STANDALONE)/SHA256SUMS: setup.cfg $(wildcard dev/release/*.py etc/standalone/* etc/docker/*.txt) $(SOURCES) | $(SYSTEM_STAMP)
	@$(BIN)/python -m dev.release.standalone $(STANDALONE)

# Systems without Python. Debian 13 has Wine 10.
.clean-root/no-python.tar: ROOT := --variant=minbase --include=systemd-sysv,dbus,libpam-systemd,sudo,libfaketime,curl,ca-certificates bookworm
.clean-root/server.tar: ROOT := --variant=minbase --include=systemd-sysv,dbus,sudo,curl,ca-certificates,openssh-client,age bookworm
.clean-root/arm64.tar: ROOT := --variant=extract --arch=arm64 --include=libc6,libgcc-s1 bookworm
.clean-root/wine.tar: ROOT := --variant=apt --include=wine,wine64,ca-certificates trixie
.clean-root/no-python.tar .clean-root/server.tar .clean-root/arm64.tar .clean-root/wine.tar:
	@command -v mmdebstrap >/dev/null || { echo "mmdebstrap is missing: apt install mmdebstrap"; exit 1; }
	@echo "creating $@ ..."
	@mkdir -p $(dir $@) && mmdebstrap --quiet $(ROOT) $@

# The oldest glibc that the program supports.
.clean-root/old-glibc: CONDA := sysroot_linux-64=2.28 libgcc
.clean-root/powershell: CONDA := powershell
.clean-root/old-glibc .clean-root/powershell:
	@micromamba create --yes --quiet --override-channels --channel=conda-forge --prefix=$(abspath $@) $(CONDA)

.clean-root/windows-packages: setup.cfg | $(SYSTEM_STAMP)
	@rm -rf $@ && UV_SYSTEM_CERTS=1 $(BIN)/uv pip install --quiet --python-platform=windows --python-version=3.13 \
	  --link-mode=copy --target=$@ --constraint=etc/docker/requirements.txt --requirement=setup.cfg --extra=test

# The last release whose line installed into one shared folder.
SHARED_LINE := .clean-root/ebf4ce0d/standalone
# The last release whose node crashed when its process was replaced.
FORMER_PARENT := .clean-root/35d4b511/standalone
$(SHARED_LINE) $(FORMER_PARENT): .clean-root/%/standalone: | $(SYSTEM_STAMP)
	@rm -rf $(dir $@)source $(dir $@)built && mkdir -p $(dir $@)source && git archive $* | tar -x -C $(dir $@)source
	@cd $(dir $@)source && $(abspath $(BIN))/python -m dev.release.standalone --plain ../built linux-amd64 && mv ../built $(abspath $@)

test-standalone: .clean-root/no-python.tar .clean-root/old-glibc $(SHARED_LINE) $(FORMER_PARENT)
test-updates: $(SHARED_LINE)
test-arm: .clean-root/arm64.tar
test-windows: .clean-root/wine.tar .clean-root/windows-packages .clean-root/powershell
test-standalone test-updates test-arm test-windows: test-%: $(SYSTEM_STAMP) $(STANDALONE)/SHA256SUMS
	@PLATFORM_TESTS=1 $(NAMESPACE) $(BIN)/python $(TRIAL) --reporter=timing tests.platforms.test_$*$(if $(ONLY),.$(ONLY)) \
	  $(if $(ONLY),,$(if $(filter standalone,$*),tests.platforms.test_installations))

# The system tests, with the standalone program in place of the source. Other accounts have to be able to run it.
# ONLY="test_x test_y" runs some modules.
.PHONY: test-standalone-system
STANDALONE_JOBS = $(addprefix standalone-,$(or $(ONLY),$(shell $(BIN)/python -m tests.platforms.system_tests)))
STANDALONE_ALONE := $(SYSTEM_ALONE:system-%=standalone-%)
test-standalone-system: $(SYSTEM_STAMP) $(PEBBLE) $(H2SPEC) $(STANDALONE)/SHA256SUMS
	@test -n "$(STANDALONE_JOBS)"
	@folder=$$(mktemp -d); trap 'rm -rf $$folder' EXIT; chmod 755 $$folder; status=0; unset ROLLING_REQUESTS; \
	  tar -xzf $(STANDALONE)/pico-linux-amd64.tar.gz -C $$folder; export SYSTEM_TEST_PICO=$$folder/pico/pico; \
	  $(PARALLEL) $(SYSTEM_STAMP) $(filter-out $(STANDALONE_ALONE),$(STANDALONE_JOBS)) || status=1; \
	  $(PARALLEL) --jobs=1 $(SYSTEM_STAMP) $(filter $(STANDALONE_ALONE),$(STANDALONE_JOBS)) || status=1; exit $$status

standalone-test_%:
	@$(BIN)/python -m dev.job $@ $(if $(filter system-test_$*,$(SYSTEM_OUTSIDE)),,$(NAMESPACE)) \
	  $(BIN)/python -m tests.platforms.system_tests test_$* $(if $(NO_SKIPS),--no-skips) --reporter=timing

# The README's first steps need package indexes. The others run in a network that has no link to the outside.
.clean-root/readme-server.tar: README.md Makefile setup.cfg tests/platforms/readme.py .clean-root/no-python.tar \
  $(wildcard dev/release/*.py etc/standalone/* etc/docker/*.txt) $(SOURCES) | $(SYSTEM_STAMP)
	@$(BIN)/python -m tests.platforms.readme .clean-root/no-python.tar $@

test-readme: $(SYSTEM_STAMP) $(PEBBLE) .clean-root/readme-server.tar $(STANDALONE)/SHA256SUMS
	@PLATFORM_TESTS=1 $(NAMESPACE) $(BIN)/python -m tests.trial --no-skips --reporter=timing tests.platforms.test_readme

test-years: $(SYSTEM_STAMP) $(PEBBLE) .clean-root/server.tar $(FORMER_PARENT) $(STANDALONE)/SHA256SUMS
	@PLATFORM_TESTS=1 $(NAMESPACE) $(BIN)/python -m tests.trial --no-skips --reporter=timing tests.platforms.test_years

# Locks the packages in the image, and those that build its wheel, with hashes.
LOCK := .venv-lock
LOCKED := --quiet --generate-hashes --strip-extras --allow-unsafe --no-header --no-emit-index-url --no-emit-options --upgrade
lock:
	@test -x $(LOCK)/bin/pip-compile || { $(PYTHON) -m venv $(LOCK) && $(LOCK)/bin/pip install -q --disable-pip-version-check pip-tools; }
	@$(LOCK)/bin/pip-compile $(LOCKED) --extra postgres --output-file etc/docker/requirements.txt setup.cfg
	@cd etc/docker && ../../$(LOCK)/bin/pip-compile $(LOCKED) --output-file build-requirements.txt build-requirements.in
	@$(LOCK)/bin/pip install -q --disable-pip-version-check uv && $(LOCK)/bin/uv pip compile --quiet --generate-hashes --no-header --no-annotate \
	  --python-platform windows --python-version 3.13 --constraint etc/docker/requirements.txt setup.cfg >etc/standalone/windows-requirements.txt

clean:
	@find pico twisted dev tests -name __pycache__ -prune -exec rm -rf {} +
	@rm -rf $(VENV) $(COMPILED) $(LOCK) $(LOWEST) .test-failures .clean-root bin build dist docs/_build *.egg-info _trial_temp* .mypy_cache .ruff_cache .hypothesis .coverage*
