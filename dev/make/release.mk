# Builds the files of a release, and tests them. See dev/releases.md.

# The interpreters to test with and to build compiled wheels for, as commands or paths.
PYTHONS ?= python3.11 python3.12 python3.13 python3.14 python3.15
# Helm 3: https://helm.sh/docs/intro/install, or go install helm.sh/helm/v3/cmd/helm@v3.16.4
HELM ?= helm
# The builds of former releases never change, so all clones share them.
export FORMER_BUILDS ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/pico-builds

# "make compat" lets these system tests send up to 100,000 requests each.
LARGE_TESTS := former_release replace fleet_api rolling scaling former_launchers security_rolling sdk agent_upgrade agent_ready sharing
# "make compat" runs these with the standalone program, because they depend most on its launcher and its libraries.
STANDALONE_TESTS := $(LARGE_TESTS) every_command daemon demo server_years fleet fleet_databases join publish staff \
  certificates public_node bad_lines security ssh http2 routes doctor inspector mcp completion
# It runs the other system tests that CI leaves out with the source, which starts faster.
LATE_TESTS := $(filter-out $(MAIN_JOB_TESTS) $(GUARD_TESTS) $(COMPILED_TESTS) $(STANDALONE_TESTS),$(SYSTEM_TESTS))
STANDALONE_JOBS := $(addprefix standalone-test_,$(SYSTEM_TESTS))
CHOSEN_STANDALONE_JOBS := $(or $(addprefix standalone-,$(ONLY)),$(STANDALONE_JOBS))
# The longest jobs come first, so that none of them runs alone at the end.
RELEASE_JOBS := test-windows test-standalone test-pythons test-systemd test-containers test-years test-readme test-updates \
  test-package test-install test-source test-arm test-kubernetes
COMPAT_JOBS := $(RELEASE_JOBS) test-programs simulation test-lowest interop \
  $(addprefix standalone-test_,$(STANDALONE_TESTS)) $(addprefix system-test_,$(LATE_TESTS))
BUILDS := $(addprefix build-,source wheels package standalone image)

.PHONY: compat release record wheels deb image lock helm-rendered test-standalone-system $(RELEASE_JOBS) $(BUILDS)

compat: PARALLEL += NO_SKIPS=1 LARGE_REQUESTS=100000 MINUTES= TEST_IMAGE=compiled
compat: $(SYSTEM_STAMP)
	$(if $(COMPAT_JOBS),,$(error COMPAT_JOBS is empty; dev/releases.md lists the jobs))
	@$(call RUN_JOBS,$(patsubst test-standalone-system,$(CHOSEN_STANDALONE_JOBS),$(COMPAT_JOBS)))

ifdef LARGE_REQUESTS
$(foreach kind,system standalone,$(LARGE_TESTS:%=$(kind)-test_%)): export ROLLING_REQUESTS := $(LARGE_REQUESTS)
endif

record: $(SYSTEM_STAMP) $(PEBBLE)
	@$(NAMESPACE) $(BIN)/python -m tests.released

# PULL=1 builds the image on its real base image, which publishing requires. TAG is checked against the version.
release: $(SYSTEM_STAMP)
	@$(BIN)/python -m dev.release --helm=$(HELM) $(if $(PULL),--pull) $(if $(TAG),--tag=$(TAG)) $(PYTHONS)

wheels:
	@etc/wheels/build dist $(PYTHONS)

deb:
	@etc/debian/build dist $(PYTHON)

IMAGE ?= pico:latest
image:
	@docker build --tag $(IMAGE) $(if $(PICO_COMPILE),--build-arg PICO_COMPILE=$(PICO_COMPILE)) .

helm-rendered: $(STAMP)
	@$(BIN)/python -m tests.deploy.charts $(HELM)

# Locks the packages in the image, and those that build its wheel, with hashes.
LOCK := .venv-lock
LOCKED := --quiet --generate-hashes --strip-extras --allow-unsafe --no-header --no-emit-index-url --no-emit-options --upgrade
lock:
	@test -x $(LOCK)/bin/pip-compile || { $(PYTHON) -m venv $(LOCK) && $(LOCK)/bin/pip install -q --disable-pip-version-check pip-tools; }
	@$(LOCK)/bin/pip-compile $(LOCKED) --extra postgres --output-file etc/docker/requirements.txt setup.cfg
	@cd etc/docker && ../../$(LOCK)/bin/pip-compile $(LOCKED) --output-file build-requirements.txt build-requirements.in
	@$(LOCK)/bin/pip install -q --disable-pip-version-check uv && $(LOCK)/bin/uv pip compile --quiet --generate-hashes --no-header --no-annotate \
	  --python-platform windows --python-version 3.13 --constraint etc/docker/requirements.txt setup.cfg >etc/standalone/windows-requirements.txt

# Clean systems

# A minimal Debian system, which stands in for the base image and is the target for installing Pico. Like
# python:3.11-slim, it includes Python's headers.
CLEAN_ROOT := .clean-root/bookworm.tar
$(CLEAN_ROOT): ROOT := --variant=minbase --include=python3-venv,libpython3-dev,ca-certificates bookworm
.clean-root/systemd.tar: ROOT := --variant=minbase --include=systemd-sysv,dbus,libpam-systemd,sudo,python3,curl,openssl,ca-certificates bookworm
# Systems without Python. Debian 13 has Wine 10.
.clean-root/no-python.tar: ROOT := --variant=minbase --include=systemd-sysv,dbus,libpam-systemd,sudo,libfaketime,curl,ca-certificates bookworm
.clean-root/server.tar: ROOT := --variant=minbase --include=systemd-sysv,dbus,sudo,curl,ca-certificates,openssh-client,age bookworm
.clean-root/arm64.tar: ROOT := --variant=extract --arch=arm64 --include=libc6,libgcc-s1 bookworm
.clean-root/wine.tar: ROOT := --variant=apt --include=wine,wine64,ca-certificates trixie
$(patsubst %,.clean-root/%.tar,bookworm systemd no-python server arm64 wine):
	@command -v mmdebstrap >/dev/null || { echo "mmdebstrap is missing: apt install mmdebstrap"; exit 1; }
	@echo "creating $@ ..."
	@mkdir -p $(dir $@) && mmdebstrap --quiet --format=tar $(ROOT) $@.part && mv $@.part $@

# The oldest glibc that the program supports.
.clean-root/old-glibc: CONDA := sysroot_linux-64=2.28 libgcc
.clean-root/powershell: CONDA := powershell
.clean-root/old-glibc .clean-root/powershell:
	@micromamba create --yes --quiet --override-channels --channel=conda-forge --prefix=$(abspath $@) $(CONDA) \
	  || { rm -rf $@; exit 1; }

.clean-root/windows-packages: setup.cfg | $(SYSTEM_STAMP)
	@rm -rf $@ $@.part && UV_SYSTEM_CERTS=1 $(BIN)/uv pip install --quiet --python-platform=windows --python-version=3.13 \
	  --link-mode=copy --target=$@.part --constraint=etc/docker/requirements.txt --requirement=setup.cfg --extra=test
	@mv $@.part $@

# The files of this version

# dev.release.build does nothing if it has already built a file from the same sources.
BUILT := $(abspath .clean-root/release)
build-package build-image: $(CLEAN_ROOT)
build-standalone: .clean-root/no-python.tar
$(BUILDS): build-%: $(SYSTEM_STAMP)
	@$(JOB) $(BIN)/python -m dev.release.build $(if $(PULL),--pull) $* $(PYTHONS)

# TEST_IMAGE=plain tests an image without compiled modules instead, which is quicker to build.
ifeq ($(TEST_IMAGE),plain)
IMAGE_BUILD := .clean-root/image-plain.tar
IMAGE_ARCHIVE := $(abspath $(IMAGE_BUILD))
else
IMAGE_BUILD := build-image
IMAGE_ARCHIVE := $$(echo $(BUILT)/image/*.tar)
endif
.clean-root/image-plain.tar: Dockerfile .dockerignore setup.cfg pyproject.toml $(wildcard etc/docker/*.txt) $(SOURCES) $(CLEAN_ROOT) | $(SYSTEM_STAMP)
	@echo "building the plain image ..."
	@$(BIN)/python -m tests.containers.image --base-root $(CLEAN_ROOT) --plain $@

# The files of former releases

# Earlier versions, from which test-systemd upgrades. A node of the first must restart; the second is replaced in place.
FORMER := .clean-root/2df2180b/package
REPLACEABLE := .clean-root/35d4b511/package
# The last release whose line installed into one shared folder.
SHARED_LINE := .clean-root/ebf4ce0d/standalone
# The last release whose node crashed when its process was replaced.
FORMER_PARENT := .clean-root/35d4b511/standalone

FORMER_FILES := $(FORMER) $(REPLACEABLE) $(SHARED_LINE) $(FORMER_PARENT)
.PHONY: $(FORMER_FILES)
$(FORMER_FILES): .clean-root/%: $(SYSTEM_STAMP)
	@$(BIN)/python -m dev.release.former --python=$(PYTHON) $(*D) $(*F)

# Tests

test-pythons: build-wheels
	@$(JOB) $(BIN)/python -m dev.release.pythons $(if $(NO_SKIPS),--no-skips) $(PYTHONS)

test-source: build-source $(CLEAN_ROOT)
	@PLATFORM_TESTS=1 $(JOB) $(BIN)/python $(TRIAL) --reporter=timing tests.platforms.test_source

test-install: $(STAMP) $(CLEAN_ROOT)
	@CLEAN_ROOT=$(abspath $(CLEAN_ROOT)) $(JOB) $(BIN)/python $(TRIAL) --reporter=timing tests.install

WITH_PACKAGE := PACKAGE=$$(ls $(BUILT)/package/*.deb)
test-package: build-package
	@CLEAN_ROOT=$(abspath $(CLEAN_ROOT)) $(WITH_PACKAGE) $(JOB) $(BIN)/python $(TRIAL) --reporter=timing tests.package

test-systemd: .clean-root/systemd.tar build-package $(FORMER) $(REPLACEABLE)
	@SYSTEMD_ROOT=$(abspath $<) $(WITH_PACKAGE) FORMER_PACKAGE=$$(ls $(abspath $(FORMER))/*.deb) \
	  REPLACEABLE_PACKAGE=$$(ls $(abspath $(REPLACEABLE))/*.deb) $(JOB) $(BIN)/python $(TRIAL) --reporter=timing tests.systemd

# The tests start their own engines, which create bridges and therefore need a network namespace. A missing program is
# an error. ONLY=test_demo runs one module.
test-containers: $(SYSTEM_STAMP) $(PEBBLE) pico $(IMAGE_BUILD)
	@IMAGE_ARCHIVE=$(IMAGE_ARCHIVE) $(JOB) $(NAMESPACE) \
	  $(BIN)/python -m tests.trial --no-skips --reporter=timing tests.containers$(if $(ONLY),.$(ONLY))

# With KUBE_CONTEXT and KUBE_IMAGE, the tests use that cluster and an image that it already has, and some are skipped.
test-kubernetes: $(SYSTEM_STAMP) $(if $(KUBE_CONTEXT),,$(IMAGE_BUILD))
	@IMAGE_ARCHIVE=$(IMAGE_ARCHIVE) $(JOB) $(BIN)/python -m tests.trial $(if $(KUBE_CONTEXT),,--no-skips) \
	  --reporter=timing tests.kubernetes$(if $(ONLY),.$(ONLY))

test-standalone: .clean-root/no-python.tar .clean-root/old-glibc $(SHARED_LINE) $(FORMER_PARENT)
test-updates: $(SHARED_LINE)
test-arm: .clean-root/arm64.tar
test-windows: .clean-root/wine.tar .clean-root/windows-packages .clean-root/powershell
test-readme: $(PEBBLE)
test-years: $(PEBBLE) .clean-root/server.tar $(FORMER_PARENT)
test-readme test-years: TRIAL := -m tests.trial --no-skips
test-standalone test-updates test-arm test-windows test-readme test-years: test-%: build-standalone
	@PLATFORM_TESTS=1 $(JOB) $(NAMESPACE) $(BIN)/python $(TRIAL) --reporter=timing tests.platforms.test_$*$(if $(ONLY),.$(ONLY)) \
	  $(if $(ONLY),,$(if $(filter standalone,$*),tests.platforms.test_installations))

# All system tests, with the standalone program in place of the source. ONLY="test_x test_y" chooses the modules.
test-standalone-system: $(SYSTEM_STAMP)
	@$(call RUN_JOBS,$(CHOSEN_STANDALONE_JOBS))

$(STANDALONE_JOBS): standalone-%: build-standalone $(PEBBLE) $(H2SPEC)
	@$(SYSTEM_JOB) $(BIN)/python -m tests.platforms.system_tests $* $(if $(NO_SKIPS),--no-skips) --reporter=$(REPORTER)
