set shell := ["bash", "-euo", "pipefail", "-c"]
set positional-arguments

# `just check tools` installs Helm and other tools here.
export PATH := env("PATH") + ":" + absolute_path(env("CARGO_TARGET_DIR", "target")) + "/tools/bin"

_list:
    @just --list --unsorted

# List the checks, or run one: `just check kafka full`.
[no-exit-message]
check *ARGS:
    @.ci/check "$@"

# Run `cargo test`; short for `just check tests`.
[no-exit-message]
test *ARGS:
    @.ci/check tests "$@"

# Build `altair` and `altair-cli` in target/release.
build:
    cargo build --release --locked --bin altair --bin altair-cli

# Build the release binaries, and run every check.
all: build (check "all")

# Run one broker: `just run --storage memory`.
run *ARGS:
    cargo run --release --locked --bin altair -- serve "$@"

# Run three brokers with an interactive prompt.
dev *ARGS:
    cargo run --release --locked --bin altair -- dev "$@"

# Run the simulator: `just sim --replay 17`.
sim *ARGS:
    cargo run --release --locked --features cluster-test/mutants --bin sim -- "$@"

# Inject faults into real brokers: `just chaos --help`, `just chaos fleet --help`.
chaos *ARGS:
    @if [ "${1:-}" = fleet ]; then exec cluster-test/fleet/run "${@:2}"; fi; \
      cargo run --release --locked -p cluster-test --bin chaos -- "$@"

# Run a benchmark: `just perf --help`.
perf *ARGS:
    @cluster-test/benchmark "$@"

# Build the manual as a site in target/docs/site.
docs: (check "docs")

# Build the container image `altair:dev`.
image:
    bash deploy/image.sh

# Regenerate deploy/kubernetes/altair.yaml from the chart.
manifests:
    bash .ci/suites/manifests write

# Build all artifacts in target/release-VERSION.
release:
    bash .ci/suites/manifests
    bash deploy/release.sh

# List the protobuf files. The build generates their code.
proto:
    @ls wire/proto/altair/v1 wire/proto/altair/internal/v1

# Remove the build output and tools. Broker data is kept.
clean:
    cargo clean
    rm -rf clients/node_modules
