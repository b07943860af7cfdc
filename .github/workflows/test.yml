# The steps of .ci/run, in parallel jobs. This workflow has never run: see RELEASING.md.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - target: test
          - target: demo
          - target: test-race
          - target: test-e2e
          - target: test-upgrade
          - target: test-systems
          - target: check
          - target: sim
            args: -from 1 -runs 40 -totals=false
          - target: jepsen-short
            args: --seed 1
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests need Debian 12 and root, and some of them create namespaces, mounts and loop devices.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
      volumes: ["/dev:/dev"]
    env:
      ARGS: ${{ matrix.args }}
      FOR: 30m
      RAPID_SEED: 1
      PENSTOCK_TEST_ENGINE: private # the runner's engine does not see the container's files
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # make test-upgrade builds the last release from the history
      - uses: ./.github/actions/tools
      - run: make ${{ matrix.target }}
