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
        python: ["3.11", "3.14"]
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
        # The command of an MCP server needs POSIX, and so does the node in the fleet's tests.
        run: python -m tests.trial tests.aio tests.client $(ls tests/agent/test_*.py | grep -v -e test_mcp.py -e test_fleet.py)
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
