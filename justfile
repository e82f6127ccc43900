# Runs the quick checks and changes nothing. `.ci/run` runs every kind of check, `.ci/run NAME` a group or a step.
verify:
    #!/usr/bin/env bash
    set -euo pipefail
    RUSTUP_TOOLCHAIN="$(.ci/toolchain)"
    export RUSTUP_TOOLCHAIN
    cargo fmt --check
    cargo clippy --workspace --lib --bins --examples --benches --test '*' --all-features -- -D warnings
    cargo test

# NAMES choose groups or steps of `.ci/run`.
# Runs all checks of the gate with more seeds, hours and trials. CI runs it weekly and for a release.
deep *NAMES:
    .ci/run --deep {{NAMES}}

# Formats the code and applies what clippy suggests.
fix:
    cargo fmt
    cargo clippy --workspace --fix --allow-dirty --all-targets --all-features

# Takes the pictures of the pages and of `top` again.
pictures:
    .ci/pages --pictures docs/images

# INTEROP_PEER names a further client to test against: see tests/interop/PROTOCOL.md. If it writes leases as milliseconds,
# set INTEROP_PEER_TEXT=java.
# Shares a table with the Go client's captured requests, and with the Java client.
interop:
    .ci/interop

# Lets processes of a release and of this tree replace each other. COMMIT is the baseline by default.
rollout $COMMIT="":
    cargo test --no-run --test rollout
    RELEASED_PROGRAM="$(.ci/released-program "$COMMIT")" cargo test --test rollout

# It needs root and micromamba, and installs 2.8 GB. NAMES choose tests: systemd, docker, kubernetes or aws.
# Runs the templates on real systemd, Docker and Kubernetes, each in namespaces of its own, and on MiniStack.
platforms *NAMES:
    CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}" .ci/platforms {{NAMES}}

# Holds many locks with one client in real time. For a thousand locks: `just load 1000 60 --release`.
load LOCKS="200" SECONDS="60" *FLAGS:
    LOAD_LOCKS={{LOCKS}} LOAD_SECONDS={{SECONDS}} cargo test {{FLAGS}} --bench load

# `aws` makes about 35 tables in your account and deletes them; it needs CONFORMANCE_AWS=1 and AWS_REGION.
# Tests what the crate relies on in DynamoDB against one ENGINE: embedded, http, distant, ministack, dynalite, moto or aws.
conformance ENGINE:
    CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}" .ci/conformance {{ENGINE}}

# Checks all dependencies for known vulnerabilities in the RustSec database. CI runs it weekly.
advisories:
    "$(.ci/tool cargo-deny)" --workspace --all-features check advisories

# Follows the README and the guide in a new project, with today's dependencies, and scrapes its leader. CI runs it weekly.
new-project:
    .ci/new-project

# Checks all dependencies against the rest of deny.toml: licences, sources, version requirements.
deny:
    "$(.ci/tool cargo-deny)" --workspace --all-features check bans licenses sources

# Checks the library with the minimum supported Rust version, the `rust-version` of Cargo.toml. Installs that version.
msrv:
    #!/usr/bin/env bash
    set -euo pipefail
    version="$(sed -n 's/^rust-version = "\([^"]*\)".*/\1/p' Cargo.toml)"
    rustup toolchain install "$version" --profile minimal
    cargo "+$version" check --package dynamo-elector --all-features --locked

# An intended break is a commit that removes a line from docs/public-api.txt.
# Compares the public API with the last intended break, or else with the baseline. It also knows which additions break programs.
semver:
    #!/usr/bin/env bash
    set -euo pipefail
    baseline="$(cat .ci/baseline)"
    last_break="$(git log --format=%H --numstat "$baseline..HEAD" -- docs/public-api.txt |
      awk 'NF == 1 { commit = $1 } NF == 3 && $2 > 0 && !found { found = commit } END { print found }')"
    rustup run "$(.ci/toolchain)" "$(.ci/tool cargo-semver-checks 0.52.0)" semver-checks --package dynamo-elector \
      --all-features --baseline-rev "${last_break:-$baseline}" --release-type minor

# Checks that VERSION can be released: Cargo.toml, CHANGELOG.md and the public API.
release-check $VERSION:
    packaging/version --check "$VERSION"
    "{{just_executable()}}" semver

# OBSERVABILITY_PROGRAM names a program of yours to scrape: it serves /metrics at METRICS_ADDRESS.
# Tests the dashboard and the alerts on a real Prometheus; installs Debian's package if there is none.
observability:
    CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}" .ci/observability

# Runs the five fuzz targets (durations, records, errors, settings, crontabs), SECONDS each, guided by coverage. CI runs it weekly.
fuzz SECONDS="60":
    .ci/fuzz {{SECONDS}}

# Simulates HOURS of elections with default timing under random combinations of faults.
sim HOURS="1000" *FLAGS:
    cargo run --release -p dynamo-elector-sim -- sim {{HOURS}} {{FLAGS}}

# Prints everything that happens in one simulated election.
sim-one SEED:
    cargo run --release -p dynamo-elector-sim -- one {{SEED}}

# Simulates clocks that drift as far as each timing profile tolerates, and further, until exclusion fails.
tolerance:
    cargo run --release -p dynamo-elector-sim -- tolerance

# Prints the requests per second that many followers send before, during and after an outage of an hour.
outage FOLLOWERS="200":
    cargo run --release -p dynamo-elector-sim -- outage {{FOLLOWERS}}

# Prints what elections cost: the tables of docs/capacity.md.
capacity:
    cargo run -p dynamo-elector-sim -- capacity

# Fails if `is_valid` takes more than 1.5 clock reads or does not scale with threads, and if this crate adds more
# than 60 % to the SDK's time for a heartbeat or a read.
# Times the protocol's steps, `is_valid`, and heartbeats and reads beyond the SDK. Needs a quiet machine.
bench-core *FLAGS:
    cargo bench -p dynamo-elector-tables --bench steps -- {{FLAGS}}
    cargo bench -p dynamo-elector --bench core -- {{FLAGS}}

# Counts the instructions of the same and checks their limits; installs Debian's Valgrind if there is none.
counts:
    CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}" .ci/counts

# Checks every interleaving of a small election. Twelve minutes of processor time.
model:
    cargo run --release -p dynamo-elector-sim -- model

# Breaks safety rules on purpose, in the pure core and in the drivers; a test must notice each.
mutants *NAMES:
    cargo run --release -p dynamo-elector-sim --features mutants -- mutants
    .ci/mutants {{NAMES}}

# Changes the code that decides mutual exclusion in many small ways; the tables must notice each. Half an hour.
cargo-mutants *FLAGS:
    .ci/cargo-mutants {{FLAGS}}

# Runs the real elector and the real SDK in simulated time, with random faults from SEEDS seeds.
faults SEEDS="50":
    FAULT_SEEDS={{SEEDS}} cargo test --profile sweeps --test faults -- random_faults_preserve random_ends --nocapture

# CHAOS_SEED repeats the faults of a run.
# Kills, stops, cuts off, slows and starves real processes for MINUTES; no two may lead at once.
chaos MINUTES="3":
    CHAOS_MINUTES={{MINUTES}} cargo test --test stress -- --exact chaos::replicas_never_overlap_under_random_faults --nocapture

# For a smoke run: `just bench --quick --out /tmp/bench`. See benches/comparison/README.md.
# Compares this crate with other lock clients and writes benches/results.md. 70 minutes.
bench *FLAGS:
    .ci/bench {{FLAGS}}
