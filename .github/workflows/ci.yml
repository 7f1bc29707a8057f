# Each job calls one make target, so that a failure can be reproduced without GitHub.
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
