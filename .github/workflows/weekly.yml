# All that is too slow for every change. `.ci/recipes` requires that some job runs each recipe and script.
name: Weekly

on:
  schedule:
    - cron: "11 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The checks of CI, with more seeds, hours and trials.
  deep:
    uses: ./.github/workflows/ci.yml
    with:
      deep: true

  fuzz:
    name: five minutes for each fuzz target
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - uses: ./.github/actions/just
      - run: XDG_CACHE_HOME="$RUNNER_TEMP" just fuzz 300
      - name: Keep the input that has failed
        if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: fuzz-findings
          path: ${{ runner.temp }}/dynamo-elector/fuzz/*-*

  cargo-mutants:
    name: mutation check
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - uses: ./.github/actions/just
      - run: just cargo-mutants

  recipes:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: recipes for contributors
            run: |
              just verify
              just fix
              just pictures
          - name: simulators and the model check
            run: |
              just sim
              just sim-one 1
              just tolerance
              just outage
              just capacity
              just model
          - name: faults, chaos and load
            run: |
              just faults
              just chaos
              just load
          - name: other clients, engines and releases
            run: |
              just interop
              just conformance distant
              just conformance dynalite
              just conformance moto
              just rollout
              just observability
              .ci/next-times
          - name: instruction counts, and a short comparison
            run: |
              just counts
              just bench --quick --out "$RUNNER_TEMP/bench"
          - name: times of the core
            run: just bench-core
          - name: templates on systemd
            run: |
              "$CONDA/bin/conda" create --yes --prefix "$RUNNER_TEMP/mamba" --override-channels --channel conda-forge micromamba
              sudo --preserve-env env "HOME=$HOME" "PATH=$PATH:$RUNNER_TEMP/mamba/bin" just platforms systemd
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # `.ci/released-program` builds an earlier commit
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - uses: ./.github/actions/go-and-java
      - uses: ./.github/actions/just
      # Ubuntu 24.04 restricts user namespaces. Chromium's sandbox and the tests as PID 1 need them.
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: ${{ matrix.run }}
