# actionlint checks this file, but the workflow has not yet run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # What a new contributor runs: without root, databases or the git history.
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: make demo
      - run: make check

  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: &debian
      # .ci/provision installs Debian's packages.
      image: debian:12
      # The fault tests mount file systems, create network namespaces and leave orphans to be reaped.
      options: --privileged --init --shm-size 4g
    env:
      LANG: C.UTF-8
    steps:
      - &install-tools
        name: Install Git, make and Python
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends build-essential ca-certificates git procps python3-venv
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - &check-out
        uses: actions/checkout@v5
        with:
          # The compatibility tests run the released commits.
          fetch-depth: 0
          persist-credentials: false
      - &install-micromamba
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run

  # Weekly, or on request. Each part has its own job, because together they take hours.
  soak:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: [tests, python314, faults, mutants, fuzz, simulator, chaos, product, mysql, newest, packaging, hosts]
    container: *debian
    env:
      LANG: C.UTF-8
    steps:
      - *install-tools
      - *check-out
      - *install-micromamba
      - run: .ci/provision
      - run: make soak PARTS=${{ matrix.part }}
