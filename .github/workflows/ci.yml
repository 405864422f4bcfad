# The checks that must pass before a merge. This workflow has never run; see "CI" in CONTRIBUTING.md.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # .ci/run installs Debian's packages, and the tests create network namespaces and mounts as root.
    container:
      image: golang:1.25-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests of upgrades install earlier commits.
          fetch-depth: 0
          persist-credentials: false
      - name: Install Python
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv
          git config --system --add safe.directory "$PWD"
      - name: Run all checks
        run: .ci/run
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: test-failures
          path: .test-failures
          include-hidden-files: true
          if-no-files-found: ignore
