# Calls .ci/run. actionlint checks this file, but the workflow has not yet run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # .ci/provision installs Debian's packages.
      image: debian:12
      # The fault tests mount file systems, create network namespaces and leave orphans to be reaped.
      options: --privileged --init --shm-size 4g
    env:
      LANG: C.UTF-8
    steps:
      - name: Install Git, make and Python
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends build-essential ca-certificates git procps python3-venv
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          # The compatibility tests run the released commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run
