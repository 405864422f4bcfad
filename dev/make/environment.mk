# Creates the virtual environments, and installs the tools into them.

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
RUN_STAMP := $(or $(firstword $(wildcard $(STAMPS))),$(DEMO_STAMP))
# The test authority for automatic certificates. Debian's is too old.
PEBBLE := $(BIN)/pebble
PEBBLE_VERSION := v2.10.3
# Tests how strictly a server follows HTTP/2.
H2SPEC := $(BIN)/h2spec
H2SPEC_VERSION := v2.2.1+incompatible
# Checks the hosted workflows.
ACTIONLINT := $(BIN)/actionlint
ACTIONLINT_VERSION := v1.7.12
# Checks the JavaScript.
BIOME_VERSION := 2.6.12
BIOME := $(VENV)/biome-$(BIOME_VERSION)/node_modules/.bin/biome
SOURCES := setup.py $(shell find pico -name '*.py')
# Without bytecode, every program that tests start would compile all of its modules again, which takes a second.
unexport PYTHONDONTWRITEBYTECODE
# Python compiles the modules that it imports; pip would compile all of each package.
export PIP_COMPILE := 0

.PHONY: tools pebble h2spec compiled

$(BIN)/pip:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { \
	  echo "Pico needs Python 3.11 or newer, and $(PYTHON) is $$($(PYTHON) --version 2>&1)."; \
	  echo "Choose another one: make $(MAKECMDGOALS) PYTHON=/path/to/python3.11"; exit 1; }
	@echo "creating the virtual environment $(VENV) ..."
	@$(PYTHON) -m venv $(VENV)
	@$(BIN)/pip install -q --disable-pip-version-check --upgrade pip  # that of Python 3.11 takes twice as long

# Installs Pico with the extras $(1) into the environment $(2).
INSTALL = dev/install-packages $(or $(2),$(VENV)) -e '.[$(1)]'

$(STAMPS): $(VENV)/.%-installed: setup.cfg pyproject.toml | $(BIN)/pip
	@echo "installing Pico and the packages for 'make $*' ..."
	@$(call INSTALL,$*)
	@touch $@

# One installation is faster than one for each extra.
$(VENV)/.all-installed: setup.cfg pyproject.toml | $(BIN)/pip
	@echo "installing Pico and all packages for development ..."
	@$(call INSTALL,$(shell echo $(EXTRAS) | tr ' ' ,))
	@touch $@ $(STAMPS)

tools:
	@$(MAKE) --silent --jobs=4 $(VENV)/.all-installed $(PEBBLE) $(H2SPEC) $(ACTIONLINT) $(BIOME)

# Without Go, the tests that need it are skipped.
pebble: $(PEBBLE)
$(PEBBLE): | $(BIN)/pip
	@if command -v go >/dev/null; then echo "installing Pebble $(PEBBLE_VERSION) ..."; \
	  GOBIN=$(abspath $(BIN)) go install github.com/letsencrypt/pebble/v2/cmd/pebble@$(PEBBLE_VERSION); \
	  else echo "Pebble is not installed, because there is no go command"; fi

h2spec: $(H2SPEC)
$(H2SPEC): | $(BIN)/pip
	@if command -v go >/dev/null; then echo "installing h2spec $(H2SPEC_VERSION) ..."; \
	  GOBIN=$(abspath $(BIN)) go install github.com/summerwind/h2spec/cmd/h2spec@$(H2SPEC_VERSION); \
	  else echo "h2spec is not installed, because there is no go command"; fi

$(ACTIONLINT): | $(BIN)/pip
	@if command -v go >/dev/null; then echo "installing actionlint $(ACTIONLINT_VERSION) ..."; \
	  GOBIN=$(abspath $(BIN)) go install github.com/rhysd/actionlint/cmd/actionlint@$(ACTIONLINT_VERSION) || :; fi

$(BIOME): | $(BIN)/pip
	@if command -v npm >/dev/null; then echo "installing Biome $(BIOME_VERSION) ..."; \
	  npm install --loglevel=error --no-audit --no-fund --prefix=$(VENV)/biome-$(BIOME_VERSION) @biomejs/biome@$(BIOME_VERSION) >/dev/null; fi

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

# The demo runs in this directory, with only the packages that Pico needs.
$(DEMO_STAMP): etc/docker/requirements.txt | $(BIN)/pip
	@echo "installing packages ..."
	@$(BIN)/pip install -q --disable-pip-version-check --no-deps -r $< >$(VENV)/install.log 2>&1 \
	  || { cat $(VENV)/install.log; exit 1; }
	@$(BIN)/python -c 'import pico.agent.assembly, pico.node.server.node'
	@touch $@

$(LOWEST)/.installed: setup.cfg dev/lowest.py | $(BIN)/pip
	@echo "installing the lowest allowed versions into $(LOWEST) ..."
	@$(BIN)/python -m venv --clear $(LOWEST) && $(BIN)/python -m dev.lowest >$(LOWEST)/constraints.txt
	@$(call INSTALL,test,$(LOWEST)) --constraint $(LOWEST)/constraints.txt
	@touch $@
