# Each job calls make or pytest, so that a failure can be reproduced without GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:
  workflow_call: # by release.yml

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
      image: python:3.14-bookworm
      options: --init --shm-size=10g
    # On two cores, the matrix's part `cases` takes hours. GitHub allows a job six.
    timeout-minutes: ${{ contains(fromJSON('["push", "pull_request"]'), github.event_name) && 45 || 300 }}
    strategy:
      fail-fast: false
      matrix:
        target: >-
          ${{ fromJSON(contains(fromJSON('["push", "pull_request"]'), github.event_name)
          && '["demo check", "soak-static", "dist", "workflows"]'
          || '["soak ONLY=static", "soak ONLY=sweep", "soak ONLY=tests", "soak ONLY=lab", "soak ONLY=month",
          "matrix ONLY=cases",
          "matrix ONLY=latest", "matrix ONLY=sqlite", "matrix ONLY=lowest", "matrix ONLY=rabbitmq3",
          "matrix ONLY=windows", "matrix ONLY=fuzz", "coverage"]') }}
    env:
      NO_COLOR: "1"
      PYTHONUNBUFFERED: "1"
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests run the code of the last release
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }}
      - if: ${{ !cancelled() && contains(fromJSON('["dist", "coverage"]'), matrix.target) }}
        uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.target }}
          path: |
            dist
            build/coverage

  # The following jobs have not run yet. Remove `continue-on-error` from a job once it has passed.
  windows:
    name: Windows (not yet run)
    runs-on: windows-latest
    continue-on-error: true
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install --constraint requirements/pins.txt --group installer
      - run: uv pip install --system --constraint requirements/pins.txt --group windows .
      # `make matrix` runs the cases on database servers, under Wine.
      - run: python -m pytest -m soak -k "not postgresql and not mysql" --noconftest tests/system/windows

  macos:
    name: macOS (not yet run)
    runs-on: macos-latest
    continue-on-error: true
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      # Tests whose server comes from a Debian package are skipped; with CI=true they would fail.
      - run: CI=false .ci/run

  sql-server:
    name: SQL Server (not yet run)
    runs-on: ubuntu-latest
    timeout-minutes: 60
    services:
      mssql:
        image: mcr.microsoft.com/mssql/server:2022-latest
        env:
          ACCEPT_EULA: "Y"
          MSSQL_SA_PASSWORD: Only-for-tests-1
          SQLCMDPASSWORD: Only-for-tests-1
        ports: ["127.0.0.1:1433:1433"]
        options: >-
          --health-cmd "/opt/mssql-tools18/bin/sqlcmd -C -b -U sa -Q 'select 1'"
          --health-interval 5s --health-retries 36
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install --constraint requirements/pins.txt ".[mssql]" pytest pytest-asyncio
      - name: Create a database with row versioning
        env:
          CONTAINER: ${{ job.services.mssql.id }}
        run: |
          sql() { docker exec "$CONTAINER" /opt/mssql-tools18/bin/sqlcmd -C -b -U sa -Q "$1"; }
          sql "create database postroom"
          sql "alter database postroom set allow_snapshot_isolation on"
          sql "alter database postroom set read_committed_snapshot on"
      # Outside the checkout, whose pytest settings need more plugins.
      - run: python -m pytest --tb=short --pyargs postroom.testing.conformance.own_server
        working-directory: ${{ runner.temp }}
        env:
          POSTROOM_TEST_STORE: mssql://sa:Only-for-tests-1@127.0.0.1/postroom

  service-bus:
    name: Service Bus emulator (not yet run)
    runs-on: ubuntu-latest
    timeout-minutes: 60
    services:
      mssql: # the emulator's storage
        image: mcr.microsoft.com/mssql/server:2022-latest
        env:
          ACCEPT_EULA: "Y"
          MSSQL_SA_PASSWORD: Only-for-tests-1
      emulator:
        image: mcr.microsoft.com/azure-messaging/servicebus-emulator:latest
        env:
          ACCEPT_EULA: "Y"
          MSSQL_SA_PASSWORD: Only-for-tests-1
          SQL_SERVER: mssql
        ports: ["127.0.0.1:5672:5672", "127.0.0.1:5300:5300"]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install --constraint requirements/pins.txt ".[servicebus]" pytest pytest-asyncio
      - name: Wait for the emulator
        run: curl --fail --retry 36 --retry-delay 5 --retry-all-errors http://127.0.0.1:5300/health
      # The test of many topics needs more connections than the emulator allows.
      - run: python -m pytest --tb=short --pyargs postroom.testing.conformance.own_namespace -k "not many_topics"
        working-directory: ${{ runner.temp }}
        env:
          # The emulator's key is fixed. It allows 10 connections, and each open session needs one.
          POSTROOM_TEST_BROKER: servicebus://RootManageSharedAccessKey:SAS_KEY_VALUE@127.0.0.1:5672?emulator=true&management=5300&max_sessions=4
