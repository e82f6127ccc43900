# One job for each group of `.ci/run`, which runs the same steps on any machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # by release.yml and weekly.yml
    inputs:
      deep:
        type: boolean
        default: false
      linux-only:
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # `.ci/run` builds and installs its tools below this folder, outside of the clone.
  XDG_CACHE_HOME: /home/runner/.cache
  GATE: ${{ inputs.deep && 'just deep' || '.ci/run' }}

jobs:
  run:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { group: lint, name: "lint and docs" }
          - { group: tests, name: "tests" }
          - { group: simulator, name: "simulator and mutants" }
          - { group: integration, name: "conformance, interop, observability, rollout, restore" }
          - { group: command-line, name: "long tests, clients and pages" }
          - { group: real-time, name: "drills, real time and chaos" }
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # `.ci/released-program` builds an earlier commit
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - if: matrix.group == 'integration' || matrix.group == 'lint'
        uses: ./.github/actions/go-and-java
      - if: inputs.deep
        uses: ./.github/actions/just
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
        with:
          key: ${{ matrix.group }}-${{ inputs.deep && 'deep' || 'brief' }}
          # Relative to the clone: XDG_CACHE_HOME/dynamo-elector/target.
          workspaces: . -> ../../../.cache/dynamo-elector/target
          cache-directories: ${{ env.XDG_CACHE_HOME }}/dynamo-elector/tools
          cache-bin: false
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # Ubuntu 24.04 restricts user namespaces. Chromium's sandbox and the tests as PID 1 need them.
      - name: Allow user namespaces
        if: matrix.group == 'integration' || matrix.group == 'command-line' || matrix.group == 'real-time'
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: ${{ env.GATE }} ${{ matrix.group }}

  templates:
    name: templates on systemd, Docker and Kubernetes
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - if: inputs.deep
        uses: ./.github/actions/just
      - name: Install micromamba
        run: '"$CONDA/bin/conda" create --yes --prefix "$RUNNER_TEMP/mamba" --override-channels --channel conda-forge micromamba'
      - run: sudo --preserve-env env "HOME=$HOME" "PATH=$PATH:$RUNNER_TEMP/mamba/bin" ${{ env.GATE }} platforms

  msrv:
    name: minimum supported Rust version
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/just
      - run: just msrv

  # This job has never run. `cargo test` includes the README's "Try it", with two processes and a handoff.
  macos:
    name: the README and the clients on macOS
    if: ${{ !inputs.linux-only }}
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: cargo build --bin dynamo-elector
      - run: cargo run --example singleton_scheduler
      - run: cargo test
      # The clients' other suites read /proc.
      - name: Test the clients
        env:
          PROGRAM: target/debug/dynamo-elector
        run: |
          python3 -B clients/tests/decisions/test_decisions.py
          python3 -B clients/tests/test_python.py

  windows:
    name: check the library on Windows
    if: ${{ !inputs.linux-only }}
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup update --no-self-update stable
      - run: cargo check --locked --package dynamo-elector --all-features
