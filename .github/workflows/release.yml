# Publishes a version after its tag was pushed and a maintainer has approved. Started by hand, it is a rehearsal that
# publishes nothing. See RELEASING.md.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}
  cancel-in-progress: false

jobs:
  version:
    name: version, public API, advisories, a new project
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # with all tags, and main
          persist-credentials: false
      - name: Check that the tagged commit is on main
        if: github.event_name == 'push'
        run: git merge-base --is-ancestor HEAD origin/main
      - uses: ./.github/actions/toolchain
      - uses: ./.github/actions/just
      - name: Check the version, the changelog and the public API
        run: |
          version="$(packaging/version)"
          [ "$GITHUB_EVENT_NAME" != push ] || version="${GITHUB_REF_NAME#v}"
          just release-check "$version"
      - run: just advisories
      - run: just new-project

  ci:
    uses: ./.github/workflows/ci.yml
    with:
      deep: true
      linux-only: true

  program:
    name: static program for ${{ matrix.processor }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { processor: x86_64, architecture: amd64, runner: ubuntu-24.04 }
          - { processor: aarch64, architecture: arm64, runner: ubuntu-24.04-arm }
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: packaging/build ${{ matrix.processor }}
      - name: Run the archive as PID 1 of an empty root directory
        run: |
          # The test needs user namespaces, and port 53 for its name server.
          sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 net.ipv4.ip_unprivileged_port_start=53
          .ci/packages busybox-static
          RELEASE_ARCHIVE="$(realpath target/archives/*.tar.gz)" cargo test --test packaging -- --ignored archive::
      - name: Install the packages, and run the manual's first programs
        run: PACKAGES=target/archives PROGRAM=none python3 clients/tests/packages.py --no-checks
      - name: Build the image, and run doctor in it
        run: |
          docker build --file packaging/Dockerfile --build-context archive=target/archives --tag dynamo-elector \
            --provenance=false --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm --env DYNAMO_ELECTOR_EMBEDDED=/tmp/locks.db --entrypoint /bin/sh dynamo-elector \
            -c 'dynamo-elector table create && dynamo-elector doctor --name demo --self-test'
          docker save --output target/archives/image-${{ matrix.architecture }}.tar dynamo-elector
      - run: mkdir built && mv target/archives built/linux-${{ matrix.processor }}
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: built-linux-${{ matrix.processor }}
          path: built/
          if-no-files-found: error

  macos-program:
    name: program for macOS on ${{ matrix.processor }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { processor: x86_64, runner: macos-15-intel }
          - { processor: aarch64, runner: macos-15 }
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: cargo build --profile dist --locked --package dynamo-elector-cli --bin dynamo-elector
      - name: Take a lock through an auto-started sidecar
        run: |
          PATH="$PWD/target/dist:$PATH" PYTHONPATH=clients/python \
            python3 -c 'from dynamo_elector import Elector; Elector(embedded="locks.db").lock("demo").release()'
      - run: mkdir -p built/macos-${{ matrix.processor }} && mv target/dist/dynamo-elector built/macos-${{ matrix.processor }}
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: built-macos-${{ matrix.processor }}
          path: built/
          if-no-files-found: error

  collect:
    name: what would be published
    needs: [program, macos-program]
    # The release goes without a platform whose job has failed, unless that is Linux on x86-64.
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      packages: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: built-*
          merge-multiple: true
          path: built
      - run: packaging/collect built "$RUNNER_TEMP/release"
      - name: Ask each registry what is missing
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          packaging/publish --rehearse "$RUNNER_TEMP/release"
        env:
          GH_TOKEN: ${{ github.token }}
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: release
          path: ${{ runner.temp }}/release/
          overwrite: true # when a platform's job is run again
          if-no-files-found: error

  publish:
    needs: [version, ci, collect]
    # Without a status function, the failure of any platform would skip this job.
    if: >-
      !cancelled() && github.event_name == 'push' &&
      needs.version.result == 'success' && needs.ci.result == 'success' && needs.collect.result == 'success'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write # creates the release
      packages: write # pushes the image
      id-token: write # for trusted publishing and the attestation
      attestations: write
      artifact-metadata: write
    env:
      HAS_SECRET: ${{ secrets.CARGO_REGISTRY_TOKEN != '' }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
          path: ${{ runner.temp }}/release # cargo refuses to publish from a clone with untracked files
      - name: Get a token for crates.io by trusted publishing
        id: trusted
        if: env.HAS_SECRET != 'true'
        uses: rust-lang/crates-io-auth-action@c6f97d42243bad5fab37ca0427f495c86d5b1a18 # v1.0.5
      - run: packaging/publish --only crates "$RUNNER_TEMP/release"
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN || steps.trusted.outputs.token }}
      - run: packaging/publish --only pypi "$RUNNER_TEMP/release"
      - run: packaging/publish --only npm "$RUNNER_TEMP/release"
      - name: Attest that this workflow has built the files
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-path: |
            ${{ runner.temp }}/release/*.tar.gz
            ${{ runner.temp }}/release/*.whl
            ${{ runner.temp }}/release/*.tgz
      - name: Publish the image, and the release with the archives
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          packaging/publish --only image "$RUNNER_TEMP/release"
          packaging/publish --only github "$RUNNER_TEMP/release"
        env:
          GH_TOKEN: ${{ github.token }}
