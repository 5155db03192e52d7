# `just` lists what there is.
set shell := ["bash", "-euo", "pipefail", "-c"]

default:
    @just --list --unsorted

# Format the workspace.
fmt:
    cargo fmt --all

# What clippy and rustfmt have to say.
lint:
    cargo fmt --all -- --check
    cargo clippy --workspace --all-targets --locked -- -D warnings

# The tests that need nothing else: no root, network, browser or container engine.
test:
    cargo test --locked

# The import rules, file sizes and doc rules only.
tidy:
    cargo test --workspace --locked --test tidy

# API documentation without warnings.
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked

# Three brokers on this machine, with a console.
dev *ARGS:
    cargo run --release --locked --bin altair -- dev {{ARGS}}

# Three brokers, a topic, a killed leader, a verdict.
demo *ARGS:
    cargo run --release --locked --bin altair -- demo {{ARGS}}

# Faults on clusters of real processes, and a verdict: `just chaos --fabric netns --rounds 6 --secs 30`; --help tells more.
chaos *ARGS:
    cargo run --release --locked -p cluster-test --bin chaos -- {{ARGS}}

# Chaos on every fabric with every fault, as a table; about 40 minutes.
chaos-report:
    bash cluster-test/chaos-report.sh

# Eighty seeds of the simulator, others for each commit; CI plays a few of them.
sim-many:
    cargo run --release --locked -p cluster-test --bin sim -- --seeds "$((16#$(git rev-parse --short=6 HEAD) % 1000000))..$((16#$(git rev-parse --short=6 HEAD) % 1000000 + 80))" --secs 30 --nodes 3,5 --jobs 2

# Whatever bytes a Kafka client could send, for a minute: `just fuzz 3600` takes an hour. What it finds stays in broker/kafka/fuzz/artifacts.
fuzz SECONDS="60":
    bash broker/kafka/fuzz/run {{SECONDS}}

# The seeds of the simulator that CI plays for this commit.
sim-ci:
    bash .ci/sim

# The rounds of chaos that belong to this commit.
chaos-ci:
    bash .ci/chaos

# Whole clusters in simulated time under faults: `just sim --seeds 0..100`, `just sim --replay 17`.
sim *ARGS:
    cargo run --release --locked -p cluster-test --bin sim -- {{ARGS}}

# Every deliberate bug against the simulator: `just mutants`, `just mutants --mutants skip-fsync`.
mutants *ARGS="--mutants all --secs 15":
    CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}/mutants" cargo run --release --locked -p cluster-test --features mutants --bin sim -- {{ARGS}}

# Situations on real clusters, each of which `altair-cli explain` has to see through; about 10 minutes, as root: `just explain-test hot-key`.
explain-test *ARGS:
    cargo build --locked --bins
    cluster-test/kafka/install target/kafka python
    cd cluster-test/explain && PATH="$OLDPWD/target/kafka/python/bin:$PATH" python run_scenarios.py {{ARGS}}

# Inner parts: the WAL against bare fdatasync, the partition log, the batch codec, the metadata's state machine.
bench:
    cargo bench --locked -p raft-store -p partition-log -p altair-wire -p engine --bench append --bench wal --bench log --bench codec --bench metadata

# Altair beside this machine's limits and its peers, in one table: `just perf`, `just perf --only produce-1k --runs 5`.
perf *ARGS="--suite core":
    cargo build --release --locked --bins
    cargo run --release --locked -p cluster-test --bin perf -- {{ARGS}}

# Start-up, failover and idle figures of whole brokers.
perf-brokers *ARGS:
    cargo build --release --locked --workspace
    cargo run --release --locked -p cluster-test --bin perf -- --suite brokers {{ARGS}}

# Four of Kafka's clients against three brokers, two of them while a broker dies.
kafka-quick:
    cargo build --release --locked --bin altair
    bash .ci/kafka "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/release/altair" quick

# All of Kafka's clients, and the tests of librdkafka and franz-go; about an hour.
kafka-suites:
    cargo build --release --locked --bin altair
    bash .ci/kafka "${CARGO_TARGET_DIR:-target}/kafka" "${CARGO_TARGET_DIR:-target}/release/altair" all

# A static binary and the image `altair:dev` FROM scratch; needs a Docker engine, no registry.
image:
    bash deploy/image.sh

# Three brokers in containers.
up: image
    docker-compose up -d

down:
    docker-compose down

# The kill test on compose.
compose-test: image
    bash deploy/compose-test.sh

# The files of deploy/ before Helm, Kubernetes and Grafana; builds Helm where there is none, which takes minutes.
deploy-check:
    bash .ci/deploy "${CARGO_TARGET_DIR:-target}/deploy" all

# deploy/kubernetes/altair.yaml from the chart.
manifests:
    bash .ci/deploy "${CARGO_TARGET_DIR:-target}/deploy" write

# A package for this Debian or Ubuntu, looked at by lintian, installed in a copy of this system, and built again to the same bytes.
debian:
    package=$(bash deploy/debian/build.sh) && lintian --allow-root --fail-on error "$package" && bash deploy/debian/test.sh "$package" && sum=$(sha256sum "$package") && bash deploy/debian/build.sh && sha256sum --check <<<"$sum"

# All that a release page needs, in target/release-VERSION: it compiles everything anew, which takes long.
release: deploy-check
    bash deploy/release.sh

# gRPC code is generated by the build; this prints where the schema is.
proto:
    @ls wire/proto/altair/v1 wire/proto/altair/internal/v1

# Licences, bans, sources. Advisories need a network: `cargo deny check advisories`.
deny:
    cargo deny check bans licenses sources

# Backups into a real server with the protocol of S3, which is built first; some minutes.
backup-s3:
    cargo build --release --locked --bins
    bash .ci/backup "${CARGO_TARGET_DIR:-target}/backup" "${CARGO_TARGET_DIR:-target}/release"

# All that CI runs; about half an hour.
verify:
    bash .ci/run
