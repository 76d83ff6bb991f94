# The stages of .ci/run, one job each: those that every change must pass, and the long ones every night.
# This file is checked with actionlint, but has never run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  change:
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        stage: [lint, sim, test, cluster, chaos, upgrade, compiled, smoke, e2e]
        flags: [""]
    steps: &steps
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the tests run earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache-dependency-path: "**/go.sum"
      # Root installs the optional tools, mounts small disks and creates network namespaces.
      - run: sudo env "PATH=$PATH" "LD_LIBRARY_PATH=$LD_LIBRARY_PATH" .ci/run ${{ matrix.flags }} ${{ matrix.stage }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.stage }}-${{ runner.arch }}
          path: build/ci

  arm64:
    name: ${{ matrix.stage }}-arm64
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        stage: [test, compiled, smoke]
        flags: [""]
    steps: *steps

  # Members need Linux, and these runners have no Docker, so the client and the commands talk to etcd.
  macos:
    runs-on: macos-15
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - run: python -m pip install . && make setup && make chaos CHAOS=--help
      - run: brew install etcd
      - run: |
          etcd --data-dir "$RUNNER_TEMP/etcd" 2>"$RUNNER_TEMP/etcd.log" &
          raftkv --dial-timeout=60s --command-timeout=60s put greeting hello
          raftkv member list
          raftkv lock name true
          raftkv snapshot save "$RUNNER_TEMP/saved.db"
          python -m tests.e2e.platforms.use_client 127.0.0.1:2379
          raftkv serve 2>&1 | grep "needs Linux"

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.stage == 'coverage' && 360 || 120 }}
    strategy:
      fail-fast: false
      matrix:
        stage: [seeds, long, bugs, grpcio, coverage]
        flags: [--strict] # or a failing seed would go unnoticed
    steps: *steps
