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
          python-version-file: .python-version
      - run: make demo
      - run: make check

  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        shard: [0, 1, 2, 3]
    container: &debian
      # .ci/provision installs Debian's packages.
      image: debian:12
      # The fault tests mount file systems, create network namespaces and leave orphans to be reaped.
      options: --privileged --init --shm-size 4g
    env:
      LANG: C.UTF-8
    steps:
      - &install-tools
        name: Install Git and make
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends build-essential ca-certificates curl git procps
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
      - &install-python
        uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - &install-go
        uses: actions/setup-go@v6
        with:
          go-version-file: clients/go/go.mod
          cache: false
      - &install-node
        uses: actions/setup-node@v5
        with:
          node-version: "26"
      - &install-java
        uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - &install-maven
        name: Install Maven
        run: |
          curl -fsSL https://archive.apache.org/dist/maven/maven-3/3.10.3/binaries/apache-maven-3.10.3-bin.tar.gz \
            | tar -xz -C "$RUNNER_TEMP"
          echo "$RUNNER_TEMP/apache-maven-3.10.3/bin" >>"$GITHUB_PATH"
      - run: SHARD=${{ matrix.shard }} .ci/run

  # Weekly, or on request. Each part has its own job, because together they take hours.
  soak:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: [tests, faults, mutants, fuzz, simulator, chaos, product, mysql, newest, packaging, hosts]
    container: *debian
    env:
      LANG: C.UTF-8
    steps:
      - *install-tools
      - *check-out
      - *install-micromamba
      - *install-python
      - *install-go
      - *install-node
      - *install-java
      - *install-maven
      - run: .ci/provision
      - run: make soak PARTS=${{ matrix.part }}
