# Run `just` without arguments to list the targets.
set shell := ["bash", "-euo", "pipefail", "-c"]

default:
    @just --list --unsorted

# Build `altair` and `altair-cli` in target/release.
build:
    cargo build --release --locked --bin altair --bin altair-cli

# Run one broker: `just run`, `just run --storage memory`. `just dev` starts three.
run *ARGS:
    cargo run --release --locked --bin altair -- serve {{ARGS}}

# Remove the build output and the installed JavaScript tools. Broker data is kept.
clean:
    cargo clean
    rm -rf clients/node_modules

# Format the workspace.
fmt:
    cargo fmt --all

# Check formatting and run clippy.
lint:
    cargo fmt --all -- --check
    cargo clippy --workspace --all-targets --locked -- -D warnings

# Run the tests that need no root, network, browser or container engine.
test:
    cargo test --locked

# Check only the import rules, file size limits and documentation rules.
tidy:
    cargo test --workspace --locked --test tidy

# Build the API documentation, with warnings as errors.
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked

# Start a local three-broker cluster with an interactive prompt.
dev *ARGS:
    cargo run --release --locked --bin altair -- dev {{ARGS}}

# Run the failover demo: start three brokers, kill a leader under load, and check the records.
demo *ARGS:
    cargo run --release --locked --bin altair -- demo {{ARGS}}

# Inject faults into real broker processes: `just chaos --fabric netns --rounds 6 --secs 30`; see --help.
chaos *ARGS:
    cargo run --release --locked -p cluster-test --bin chaos -- {{ARGS}}

# Run chaos tests on every fabric with every fault and print a results table (about 40 minutes).
chaos-report:
    bash cluster-test/chaos-report.sh

# Run 80 simulator seeds derived from the commit hash. CI runs only the first few.
sim-many:
    cargo run --release --locked -p cluster-test --bin sim -- --seeds "$((16#$(git rev-parse --short=6 HEAD) % 1000000))..$((16#$(git rev-parse --short=6 HEAD) % 1000000 + 80))" --secs 30 --nodes 3,5 --jobs 2

# Simulate a cluster of 100 brokers under faults: `just sim-large`, `just sim-large --seeds 3..6`.
sim-large *ARGS="--seeds 0..2":
    cargo run --release --locked -p cluster-test --bin sim -- --nodes 100 --secs 15 --seed-timeout 3600 {{ARGS}}

# Simulate two clusters with a mirror. 80 seeds inject every fault at every step of a switchover.
sim-mirror *ARGS="--seeds 0..80":
    cargo run --release --locked -p cluster-test --bin sim -- --mirror --secs 10 {{ARGS}}

# Fuzz the Kafka request and response parsers for SECONDS. Failing inputs are saved in broker/kafka/fuzz/artifacts.
fuzz SECONDS="60":
    bash broker/kafka/fuzz/run {{SECONDS}}

# Fuzz the parser of key files for SECONDS. Failing inputs are saved in raft-store/encryption/fuzz/artifacts.
fuzz-keys SECONDS="60":
    bash broker/kafka/fuzz/run {{SECONDS}} "$PWD/raft-store/encryption/fuzz" keys

# Fuzz schemas, then payloads, for SECONDS each. Failing inputs are saved in broker/schema-formats/fuzz/artifacts.
fuzz-schemas SECONDS="60":
    bash broker/schema-formats/fuzz/run {{SECONDS}}

# Run the simulator seeds that CI runs for this commit.
sim-ci:
    bash .ci/sim

# Run the chaos rounds whose seed is derived from this commit.
chaos-ci:
    bash .ci/chaos

# Run the deterministic cluster simulator: `just sim --seeds 0..100`, `just sim --replay 17`.
sim *ARGS:
    cargo run --release --locked -p cluster-test --bin sim -- {{ARGS}}

# Check that the simulator detects each deliberate bug: `just mutants`, `just mutants --mutants skip-fsync`.
mutants *ARGS="--mutants all --secs 15":
    CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}/mutants" cargo run --release --locked -p cluster-test --features mutants --bin sim -- {{ARGS}}

# Test `altair-cli explain` on real clusters (as root, about 10 minutes): `just explain-test hot-key`.
explain-test *ARGS:
    cargo build --locked --bins
    cluster-test/kafka/install target/kafka python
    cd cluster-test/explain && PATH="$OLDPWD/target/kafka/python/bin:$PATH" python run_scenarios.py {{ARGS}}

# Run microbenchmarks: WAL versus raw fdatasync, partition log, batch codec, metadata state machine.
bench:
    cargo bench --locked -p raft-store -p partition-log -p altair-wire -p engine --bench append --bench wal --bench log --bench codec --bench metadata

# Benchmark against hardware limits and other brokers: `just perf`, `just perf --only produce-1k --runs 5`.
perf *ARGS="--suite core":
    cargo build --release --locked --bins
    cargo run --release --locked -p cluster-test --bin perf -- {{ARGS}}

# Measure broker startup time, failover time and idle resource usage.
perf-brokers *ARGS:
    cargo build --release --locked --workspace
    cargo run --release --locked -p cluster-test --bin perf -- --suite brokers {{ARGS}}

# Test four Kafka clients, a schema registry and Kafka Streams against three brokers, with some kills.
kafka-quick:
    cargo build --release --locked --bin altair
    bash .ci/kafka "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/release/altair" quick

# Test Confluent's Python, Java and JavaScript clients against the schema registry, while brokers are killed.
serializer-test:
    cargo build --locked --bin altair
    bash .ci/kafka "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/debug/altair" serializers.coordinator serializers.leader

# Migrate from Apache Kafka under load. `all` uses three brokers on each side, with kills; CI runs `quick`.
kafka-migration SIZE="all":
    cargo build --locked --bins
    bash .ci/kafka-migration "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/debug" {{SIZE}}

# Compare the throughput of share groups in Apache Kafka and in BINARY, which should be a release build.
share-speed BINARY="target/release/altair" RECORDS="300000":
    cluster-test/kafka/share-speed "${CARGO_TARGET_DIR:-target}/kafka" "{{BINARY}}" {{RECORDS}}

# Run all Kafka client tests, and the librdkafka and franz-go test suites (about an hour).
kafka-suites:
    cargo build --release --locked --bin altair
    bash .ci/kafka "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/release/altair" all

# Build a static binary and the `altair:dev` image FROM scratch. Needs Docker, but no registry.
image:
    bash deploy/image.sh

# Start three brokers with Docker Compose.
up: image
    docker-compose up -d

# Stop the Docker Compose cluster.
down:
    docker-compose down

# Run the broker kill test on the Docker Compose cluster.
compose-test: image
    bash deploy/compose-test.sh

# Validate deploy/ with Helm, Kubernetes schemas and Grafana types. Builds Helm if missing (takes minutes).
deploy-check:
    bash .ci/deploy "${CARGO_TARGET_DIR:-target}/deploy" all

# Regenerate deploy/kubernetes/altair.yaml from the Helm chart.
manifests:
    bash .ci/deploy "${CARGO_TARGET_DIR:-target}/deploy" write

# Build the Debian package, run lintian, test it in a copy of this system, and check that it is reproducible.
debian:
    package=$(bash deploy/debian/build.sh) && lintian --allow-root --fail-on error "$package" && bash deploy/debian/test.sh "$package" && sum=$(sha256sum "$package") && bash deploy/debian/build.sh && sha256sum --check <<<"$sum"

# Build all release artifacts in target/release-VERSION. Slow, because it compiles from scratch.
release: deploy-check
    bash deploy/release.sh

# List the protobuf schema files. The gRPC code is generated during the build.
proto:
    @ls wire/proto/altair/v1 wire/proto/altair/internal/v1

# Check dependency licenses, bans and sources. Advisories need network access: `cargo deny check advisories`.
deny:
    cargo deny check bans licenses sources

# Test backup and restore against an S3-compatible server, which is built first (several minutes).
backup-s3:
    cargo build --release --locked --bins
    bash .ci/backup "${CARGO_TARGET_DIR:-target}/backup" "${CARGO_TARGET_DIR:-target}/release"

# Run the complete CI pipeline (about 30 minutes).
verify:
    bash .ci/run
