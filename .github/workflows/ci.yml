# Each job calls one make target or pytest, so that a failure can be reproduced without GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-latest
    # `make servers` installs Debian's packages as root. The tests need an init that reaps processes.
    container:
      image: python:3.11-bookworm
      options: --init --shm-size=10g
    timeout-minutes: ${{ contains(fromJSON('["soak", "matrix"]'), matrix.target) && 120 || 45 }}
    strategy:
      fail-fast: false
      matrix:
        target: >-
          ${{ fromJSON(contains(fromJSON('["push", "pull_request"]'), github.event_name)
          && '["test", "soak-static", "dist", "workflows"]' || '["soak", "matrix", "coverage"]') }}
    env:
      NO_COLOR: "1"
      PYTHONUNBUFFERED: "1"
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the rolling upgrades run the code of earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make "$TARGET"
      - if: ${{ !cancelled() && contains(fromJSON('["dist", "coverage"]'), matrix.target) }}
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: |
            dist
            build/coverage

  # The next two jobs have not run yet. Remove `continue-on-error` from each once it has passed.
  windows:
    name: Windows (not yet run)
    runs-on: windows-latest
    continue-on-error: true
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.13"
      - run: python -m pip install --requirement requirements/installer.txt
      - run: uv pip install --system --constraint requirements/dev.txt --requirement requirements/windows.txt --group windows .
      # `make matrix` runs the cases on database servers, under Wine.
      - run: python -m pytest -m soak -k "not postgresql and not mysql" --noconftest tests/system/windows

  macos:
    name: macOS (not yet run)
    runs-on: macos-latest
    continue-on-error: true
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      # Tests whose server comes from a Debian package are skipped; with CI=true they would fail.
      - run: CI=false .ci/run
