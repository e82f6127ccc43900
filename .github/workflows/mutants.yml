# The mutants of `tests/data/mutants` need a build of their own, which is too slow for every change.
name: Mutants

on:
  schedule:
    - cron: "43 4 * * 1"
  pull_request:
    paths: ["tests/data/mutants/**"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - uses: ./.github/actions/just
      - run: just mutants
