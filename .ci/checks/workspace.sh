# shellcheck shell=bash disable=SC2154 # common.sh sets `target` and `bin`.
# The checks of the sources, and the Rust tests.

define tools quick,full 'Installs the missing tools of the other checks'
check_tools() { bash .ci/tools "$target/tools" "$size"; }

define build quick 'All Rust code compiles without a warning from Clippy'
check_build() {
  .ci/dependency-cache restore "$target/debug" || echo "the dependency cache was not restored"
  cargo_test --no-run --lib --examples --test '*' --bench '*'
  # `--bins` would also build the binaries that have no tests as tests.
  cargo_test --no-run --quiet
  .ci/dependency-cache save "$target/debug" || echo "the dependency cache was not saved"
}

define lint quick 'Rust formatting, Python, shell scripts, workflows, licenses and packaging'
check_lint() { run_each lint_{formatting,python,crates,scripts,workflows,licenses}; }

lint_formatting() { cargo fmt --all -- --check; }
lint_python() { python -m harness.lint; }
lint_workflows() { require actionlint && actionlint .github/workflows/*.yml; }
lint_licenses() { require cargo-deny && cargo deny --log-level error --all-features check bans licenses sources; }

lint_crates() {
  # The published SDK crate must contain every file, and its dependencies must have versions.
  cargo package -p altair-client --locked --no-verify --allow-dirty --target-dir "$target/sdk-package"
  # The workspace build always enables the optional features of these crates, but `cargo build -p altair-cli` does not.
  cargo check --locked --quiet -p diagnostics -p disk -p mutant --target-dir "$target/default-features"
}

lint_scripts() {
  require shellcheck
  git grep -lE '^#!/(usr/bin/env bash|bin/sh)$' -- ':!*.md' ':!*.rs' | xargs shellcheck --external-sources --check-sourced --severity warning
}

define docs quick "The manual's site and links; \`tests manual\` runs its commands"
check_docs() {
  require mdbook
  source deploy/release/repository.sh
  python3 -B docs/site/build.py "$target/docs" "$repository"
}

# run_rust_tests TARGETS [ARGUMENT...]: runs the tests whose paths contain one of the given names, and fails if there are
# none. `--lib`, `--doc` and `--test NAME` among the arguments replace TARGETS.
run_rust_tests() {
  local default=$1 targets=() filters=()
  while shift && [ $# != 0 ]; do
    case $1 in
      --lib | --doc | --test=*) targets+=("$1") ;;
      --test) targets+=("--test=${2:?--test needs a name}") && shift ;;
      --) ;;
      *) filters+=("$1") ;;
    esac
  done
  cargo_test "${targets[@]:-$default}" -- "${filters[@]}" | awk '/^test result: .* [1-9][0-9]* (passed|failed)/ { found = 1 }
    NF && !/^running 0 tests|^test result: ok. 0 passed/ { print; fflush() }
    END { if (!found) { print "error: no test has run"; exit 1 } }'
}

define tests quick,full '`cargo test`: all crates and settings; full: at scale [TEST... | --lib | --test tidy]'
check_tests() {
  local seeds
  seeds=$(one_seed $((ALTAIR_SEED % 31)))
  if is_full; then
    use_binaries --bins
    # `apply` gets more topics, and the mirror more sequences of random commands.
    export ALTAIR_BIN=$bin/altair ALTAIR_CLI_BIN=$bin/altair-cli ALTAIR_APPLY_TOPICS=${ALTAIR_APPLY_TOPICS:-250,500,1000}
    seeds=1..31
    if [ $# = 0 ]; then set -- mirror_operator::random resource_files::interrupted state_limits; fi
    set -- "$@" --include-ignored --nocapture
  fi
  export ALTAIR_OPERATOR_SEEDS=${ALTAIR_OPERATOR_SEEDS:-$seeds}
  if [ $# = 0 ]; then cargo_test; else run_rust_tests --tests "$@"; fi
}

define cluster-tests quick,full 'Upgrades, encryption, security and disks; full: 3 GiB past a slow disk [TEST...]'
check_cluster_tests() {
  if is_full; then
    use_binaries
    # Writes 3 GiB past a hung and past a slow disk with default settings.
    export ALTAIR_FULL_SIZE=1 ALTAIR_BIN=$bin/altair
    set -- "${@:-lagging_disk}" --nocapture --test-threads 1
  elif [ $# = 0 ]; then
    # The upgrade tests would build these themselves, but would then take the CPU from the tests beside them.
    grep -v '^#' cluster-test/releases | xargs -n 1 cluster-test/released-broker
  fi
  use_test_build
  run_rust_tests --test=cluster "$@"
}

define fuzz quick,full 'Parsers of requests, files and schemas [SECONDS [TARGET...]]'
check_fuzz() {
  if is_full || [ $# != 0 ]; then
    bash cluster-test/fuzz/run "${@:-300}"
    return
  fi
  # The test build has no coverage instrumentation, so its inputs are random.
  use_test_build
  local fuzzer
  for fuzzer in $(basename -s .rs cluster-test/fuzz/src/bin/*.rs); do
    "$bin/$fuzzer" -runs=200 -seed=1 -len_control=0 -verbosity=0 -artifact_prefix="$logs/$fuzzer-"
  done
}

define performance quick,full 'The benchmark runs; full: the instructions per record have not risen by 10%'
check_performance() {
  require go
  use_binaries --bins
  if is_full; then
    cluster-test/benchmark --suite counts --only instructions,instructions-lz4
  else
    # Exit code 1 reports a cliff, which means nothing for the test build beside other checks.
    "$bin/perf" --suite sweep --axes partitions --codecs snappy --steps 2 --rate 100 || [ $? = 1 ]
  fi
}
