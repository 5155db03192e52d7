# Run `just` without arguments to list the recipes. The group of a checking recipe is its tier in .ci/run.
set shell := ["bash", "-euo", "pipefail", "-c"]

# .ci/run installs Helm and other tools here.
export PATH := env("PATH") + ":" + absolute_path(env("CARGO_TARGET_DIR", "target")) + "/tools/bin"
release_dir := quote(absolute_path(env("CARGO_TARGET_DIR", "target")) / "release")
# Mutants are inactive until named, so one build serves all recipes.
simulator := "cargo run --release --locked --features cluster-test/mutants --bin sim --"

[group('develop')]
default:
    @just --list --unsorted

# Build `altair` and `altair-cli` in target/release.
[group('develop')]
build:
    cargo build --release --locked --bin altair --bin altair-cli

# Build the release binaries, and run the checks for every submission.
[group('develop')]
all: build verify

# Run one broker: `just run`, `just run --storage memory`. `just dev` starts three.
[group('develop')]
run *ARGS:
    cargo run --release --locked --bin altair -- serve {{ARGS}}

# Start a local three-broker cluster with an interactive prompt.
[group('develop')]
dev *ARGS:
    cargo run --release --locked --bin altair -- dev {{ARGS}}

# Run the failover demo: start three brokers, kill a leader under load, and check the records.
[group('develop')]
demo *ARGS:
    cargo run --release --locked --bin altair -- demo {{ARGS}}

# Remove the build output and the installed JavaScript tools. Broker data is kept.
[group('develop')]
clean:
    cargo clean
    rm -rf clients/node_modules

# Format the workspace.
[group('develop')]
fmt:
    cargo fmt --all

# Run the deterministic cluster simulator: `just sim --seeds 0..100`, `just sim --replay 17`.
[group('develop')]
sim *ARGS:
    {{simulator}} {{ARGS}}

# Inject faults into real broker processes: `just chaos --fabric netns --rounds 6 --secs 30`; see --help.
[group('develop')]
chaos *ARGS:
    cargo run --release --locked -p cluster-test --bin chaos -- {{ARGS}}

# Test tiered storage against MinIO: `just tiered-storage-test outage`. Every submission runs all scenarios.
[group('develop')]
tiered-storage-test *SCENARIOS:
    cargo build --locked --bin altair --bin altair-cli
    bash .ci/tiered-storage "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/debug" scenarios {{SCENARIOS}}

# Test Confluent's Python, Java and JavaScript clients against the schema registry. `kafka-suites` includes this.
[group('develop')]
serializer-test:
    cargo build --locked --bin altair
    bash .ci/kafka "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/debug/altair" serializers.coordinator serializers.leader

# Build a static binary and the `altair:dev` image FROM scratch. Needs Docker, but no registry.
[group('develop')]
image:
    bash deploy/image.sh

# Start three brokers with Docker Compose.
[group('develop')]
up: image
    docker-compose up -d

# Stop the Docker Compose cluster.
[group('develop')]
down:
    docker-compose down

# Regenerate deploy/kubernetes/altair.yaml from the Helm chart.
[group('develop')]
manifests:
    bash .ci/deploy "${CARGO_TARGET_DIR:-target}/deploy" write

# List the protobuf schema files. The gRPC code is generated during the build.
[group('develop')]
proto:
    @ls wire/proto/altair/v1 wire/proto/altair/internal/v1

# Run the checks for every edit.
[group('quick')]
quick:
    bash .ci/run quick

# Check formatting, and build everything with clippy.
[group('quick')]
lint:
    bash .ci/run only format build

# Check only the import rules, file size limits and documentation rules.
[group('quick')]
tidy:
    bash .ci/run only tidy

# Run the checks for every submission.
[group('submission')]
verify:
    bash .ci/run

# Run `cargo test`, and build the API documentation with warnings as errors.
[group('submission')]
test:
    bash .ci/run only tests

# Run the simulator seeds that the commit hash selects, and the cheap mutants.
[group('submission')]
sim-ci:
    bash .ci/run only simulator determinism mutants

# Test four Kafka clients, a schema registry and Kafka Streams against three brokers, with some kills.
[group('submission')]
kafka-quick:
    bash .ci/run only tools kafka

# Run the broker kill test on the plain and on the secured Docker Compose cluster.
[group('submission')]
compose-test:
    bash .ci/run only tools containers

# Validate deploy/ with Helm, Kubernetes schemas and Grafana types.
[group('submission')]
deploy-check:
    bash .ci/run only tools deploy

# Check dependency licenses, bans and sources. Advisories need network access: `cargo deny check advisories`.
[group('submission')]
deny:
    bash .ci/run only tools licenses

# Build the manual as a searchable site in target/docs/site, and check its links.
[group('submission')]
docs:
    bash .ci/run only tools docs
    @echo "Open ${CARGO_TARGET_DIR:-target}/docs/site/index.html"

# Test backup and restore against an S3-compatible server.
[group('submission')]
backup-s3:
    bash .ci/run only tools backup

# Run 80 simulator seeds derived from the commit hash. CI runs only the first few.
[group('full')]
sim-many:
    first=$((16#$(git rev-parse --short=6 HEAD) % 1000000)) && {{simulator}} --seeds "$first..$((first + 80))" --secs 30 --nodes 3,5 --jobs 2

# Simulate two clusters with a mirror. 80 seeds inject every fault at every step of a switchover.
[group('full')]
sim-mirror *ARGS="--seeds 0..80":
    {{simulator}} --mirror --secs 10 {{ARGS}}

# Simulate growth, power failures without fsync, missing volumes and disk replacements.
[group('full')]
sim-history *ARGS="--seeds 0..100":
    {{simulator}} --history {{ARGS}}

# Simulate tiered storage with a faulty object store: `just sim-tiered`, `just sim-tiered --replay 17`.
[group('full')]
sim-tiered *ARGS="--seeds 0..100":
    {{simulator}} --tiered --secs 15 {{ARGS}}

# Run random mirror commands, including wrong ones, on two clusters: `just mirror-operator 17..18`.
[group('full')]
mirror-operator SEEDS="1..31":
    ALTAIR_OPERATOR_SEEDS={{SEEDS}} cargo test --locked --workspace --test integration mirror_operator::random

# Time `apply` with TOPICS topics and five ACLs each, while the command and a broker are killed.
[group('full')]
apply-scale TOPICS="250,500,1000":
    cargo build --release --locked --bins
    ALTAIR_BIN={{release_dir}}/altair ALTAIR_CLI_BIN={{release_dir}}/altair-cli ALTAIR_APPLY_TOPICS={{TOPICS}} \
      cargo test --locked --workspace --test integration resource_files::interrupted -- --nocapture

# Simulate a cluster of 100 brokers under faults: `just sim-large`, `just sim-large --seeds 3..6`.
[group('full')]
sim-large *ARGS="--seeds 0..2":
    {{simulator}} --nodes 100 --secs 15 --seed-timeout 3600 {{ARGS}}

# Check that the simulator detects each deliberate bug: `just mutants`, `just mutants --mutants skip-fsync`.
[group('full')]
mutants *ARGS="--mutants all --secs 15":
    {{simulator}} {{ARGS}}

# Fuzz each parser for SECONDS: `just fuzz`, `just fuzz 60 kafka schema`.
[group('full')]
fuzz SECONDS="300" *TARGETS:
    bash cluster-test/fuzz/run {{SECONDS}} {{TARGETS}}

# Write 3 GiB past a hung and past a slow disk with default settings, and let the broker catch up under load.
[group('full')]
lagging-disk: build
    ALTAIR_FULL_SIZE=1 ALTAIR_BIN={{release_dir}}/altair \
      cargo test --locked --workspace --test cluster lagging_disk -- --nocapture --test-threads 1

# Run chaos tests on every fabric with every fault and print a results table (about 40 minutes).
[group('full')]
chaos-report:
    bash cluster-test/chaos-report.sh

# Test `altair-cli explain` on real clusters (as root, about 10 minutes): `just explain-test hot-key`.
[group('full')]
explain-test *ARGS: build
    cluster-test/kafka/install "${CARGO_TARGET_DIR:-target}/kafka" python
    ALTAIR_BIN={{release_dir}} "${CARGO_TARGET_DIR:-target}/kafka/python/bin/python" -B cluster-test/explain/run_scenarios.py {{ARGS}}

# Test the queue workers of all SDKs with 10,000 jobs and a job of 60 s, and run the examples in every language.
[group('full')]
worker-test *ARGS="--jobs 10000 --long-job 60 --examples python js go rust java":
    cargo build --locked --workspace --bins
    bash .ci/workers "${CARGO_TARGET_DIR:-target}/debug" {{ARGS}}

# Migrate from Apache Kafka under load. `all` uses three brokers on each side, with kills; CI runs `quick`.
[group('full')]
kafka-migration SIZE="all":
    cargo build --locked --bins
    bash .ci/kafka-migration "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/debug" {{SIZE}}

# Test the S3 client's signatures, paging and errors against MinIO.
[group('full')]
s3-client-test:
    cargo test --locked -p object-storage --lib -- --ignored

# Damage every kind of file of a broker in every way: `just damage-matrix`, `just damage-matrix plain:behind:wal`.
[group('full')]
damage-matrix *ARGS:
    cargo build --release --locked --bin altair
    bash .ci/damage-matrix "${CARGO_TARGET_DIR:-target}/damage-matrix" {{release_dir}} {{ARGS}}

# Run every procedure of docs/recovery.md as printed.
[group('submission')]
recovery-test:
    bash .ci/run only recovery

# Cut the power of one broker and of three, ten times each, on loop devices without fsync. Needs root.
[group('full')]
power-cuts:
    cargo build --release --locked --bin altair --bin altair-cli
    bash .ci/recovery "${CARGO_TARGET_DIR:-target}/power-cuts" {{release_dir}} power_cuts_of_one power_cuts_of_three

# Run three brokers with 512 MiB each under churn, and require that their use of resources levels off.
[group('full')]
soak SECONDS="3600":
    cargo build --release --locked --bin altair --bin altair-cli
    bash .ci/soak "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/soak" {{release_dir}} {{SECONDS}}

# Build the largest partition state directly, then restart its broker and move the replica.
[group('full')]
limits-direct:
    cargo test --locked --workspace --lib -- --ignored state_limits

# Test every size limit at its value on real brokers: `just limits`, `just limits producers`, `just limits --scale 0.1`.
[group('full')]
limits *ARGS:
    cargo build --release --locked --bin altair
    bash .ci/limits "${CARGO_TARGET_DIR:-target}/kafka" {{release_dir}} {{ARGS}}

# Run all Kafka client tests, and the librdkafka and franz-go test suites (about an hour).
[group('full')]
kafka-suites:
    cargo build --release --locked --bin altair
    bash .ci/kafka "${CARGO_TARGET_DIR:-target}/kafka" {{release_dir}}/altair all

# Compare 200 request sequences per area with a running Apache Kafka, and record its responses for CI.
[group('full')]
kafka-differential *ARGS="--seeds 200 --record":
    cargo build --release --locked --bin altair
    bash .ci/kafka-differential "${CARGO_TARGET_DIR:-target}/kafka" {{release_dir}}/altair live {{ARGS}}

# Compare the records that four real clients receive from Altair and from Apache Kafka, and record Kafka's for CI.
[group('full')]
kafka-received-records *PATTERN:
    just kafka-differential clients {{PATTERN}}

# Test the Helm chart with a Kubernetes API server (-k Installation) and brokers behind NAT (-k Clients). Needs root.
[group('full')]
chart-test *ARGS:
    cargo build --locked --bin altair --bin altair-cli
    bash deploy/helm/tests/run.sh "${CARGO_TARGET_DIR:-target}/debug" {{ARGS}}

# Count the instructions and allocations per record, uncompressed and with lz4, and fail if one has risen by 10%.
[group('full')]
record-cost:
    just perf --suite counts --only instructions,instructions-lz4

# Build the Debian package, run lintian, test it in a copy of this system, and check that it is reproducible.
[group('full')]
debian:
    package=$(bash deploy/debian/build.sh) && lintian --allow-root --fail-on error "$package" && bash deploy/debian/test.sh "$package" && sum=$(sha256sum "$package") && bash deploy/debian/build.sh && sha256sum --check <<<"$sum"

# Build all release artifacts in target/release-VERSION. Slow, because it compiles from scratch.
[group('full')]
release:
    bash .ci/deploy "${CARGO_TARGET_DIR:-target}/deploy"
    bash deploy/release.sh

# Run microbenchmarks: WAL versus raw fdatasync, partition log, batch codec, metadata state machine.
[group('benchmark')]
bench:
    cargo bench --locked -p raft-store -p partition-log -p altair-wire -p engine --bench append --bench wal --bench log --bench codec --bench metadata

# Benchmark against hardware limits and other brokers: `just perf`, `just perf --suite production`, `just perf --suite sweep`.
[group('benchmark')]
perf *ARGS="--suite core":
    cargo build --release --locked --bins
    cargo run --release --locked --bin perf -- {{ARGS}}

# Benchmark with 2 ms added to each fsync and 1 ms between brokers, beside Kafka. Needs root.
[group('benchmark')]
perf-latency *ARGS:
    cargo build --release --locked --bins
    cluster-test/with-latency {{release_dir}} {{ARGS}}

# Measure rate and latency with one faulty broker, beside Kafka: `just perf-faults --only kill,starve --without kafka`.
[group('benchmark')]
perf-faults *ARGS:
    just perf --suite faults {{ARGS}}

# Measure broker startup time, failover time and idle resource usage.
[group('benchmark')]
perf-brokers *ARGS:
    cargo build --release --locked --workspace
    cargo run --release --locked --bin perf -- --suite brokers {{ARGS}}

# Compare Python workers with Celery workers. Needs `redis-server`, and release binaries in BINARY_DIR.
[group('benchmark')]
worker-speed BINARY_DIR="target/release" JOBS="20000" MIXED_JOBS="2400":
    cluster-test/workers/speed "${CARGO_TARGET_DIR:-target}/worker-speed" "{{BINARY_DIR}}" --jobs {{JOBS}} --mixed-jobs {{MIXED_JOBS}}

# Measure scrubs and repairs on 10 GiB in TMPDIR, with the release binaries in BINARY_DIR.
[group('benchmark')]
scrub-speed BINARY_DIR="target/release" *ARGS:
    unshare --map-root-user python3 -Bu cluster-test/damage-matrix/scrub_benchmark.py "{{BINARY_DIR}}/altair" "${CARGO_TARGET_DIR:-target}/scrub-speed" {{ARGS}}

# Measure tiered storage against MinIO, with the release binaries in BINARY_DIR: `just tiered-storage-bench target/release read`.
[group('benchmark')]
tiered-storage-bench BINARY_DIR="target/release" *ARGS:
    bash .ci/tiered-storage "${CARGO_TARGET_DIR:-target}/kafka" "{{BINARY_DIR}}" benchmark {{ARGS}}
