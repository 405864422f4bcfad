# Agents and the SDK on the systems that they run on. .ci/run has the other checks.
name: agents

on: [push, pull_request, workflow_dispatch]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  agents:
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-latest, macos-latest, windows-latest]
        python: ["3.11", "3.15"]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Install
        run: python -m pip install '.[test]'
      - name: Run the tests of agents and the SDK
        run: |
          # shellcheck disable=SC2046  # one argument for each module
          python -m tests.trial $(python -m tests.tiers agents | tr -d '\r')
      - name: Start and end an agent without a node
        run: pico agent http my-endpoint 3000 --ttl 5s
      - name: Send a request through a node
        if: runner.os != 'Windows'
        run: |
          python -m http.server 3000 &
          pico server &
          pico agent http my-endpoint 3000 &
          curl --fail --retry 30 --retry-all-errors --retry-delay 1 --header 'X-Pico-Endpoint: my-endpoint' \
            http://localhost:8000/README.md

  # What Wine cannot show. Windows has no node, so the agent only tries to connect.
  windows-service:
    runs-on: windows-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - name: Install
        run: python -m pip install .
      - name: Run an agent as a service, with an account of its own and private files
        run: |
          pico service install agent http my-endpoint 3000
          pico service status | grep --fixed-strings 'NT SERVICE'
          icacls "$PROGRAMDATA/pico/service.json" | tee permissions
          if grep --extended-regexp 'Users|Everyone' permissions; then exit 1; fi
          taskkill //f //pid "$(pico service status -o json | jq '.[0].pid')"
          sleep 20
          pico service status
          pico service logs | grep my-endpoint
          pico service uninstall

  macos-program:
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - name: Build the standalone program
        env:
          MACOSX_DEPLOYMENT_TARGET: "14.0"
        run: |
          python -m pip install '.[system]'
          python -m dev.release.standalone dist macos-arm64
      - name: Send a request through it
        run: |
          tar -xf dist/pico-macos-arm64.tar.gz -C "$RUNNER_TEMP"
          python -m http.server 3000 &
          "$RUNNER_TEMP/pico/pico" server &
          "$RUNNER_TEMP/pico/pico" agent http my-endpoint 3000 &
          curl --fail --retry 30 --retry-all-errors --retry-delay 1 --header 'X-Pico-Endpoint: my-endpoint' \
            http://localhost:8000/README.md
      - uses: actions/upload-artifact@v7
        with:
          name: pico-macos-arm64
          path: dist/pico-macos-arm64.tar.gz
          if-no-files-found: error
