# shellcheck shell=bash
# Configures Cargo for static, reproducible release binaries. Source this file in the repository root.
# A profile only applies to a build with the settings of the instrumented build, so both builds use this file.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
host_target=$(rustc --print host-tuple)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH LC_ALL=C
# A separate directory keeps these flags from invalidating the cache of regular builds.
build_dir=$target/release-build

# static_build TARGET RUSTC_FLAGS BINARY...: builds the binaries in $build_dir/TARGET/release.
static_build() {
  local triple=$1 flags="${CARGO_BUILD_RUSTFLAGS:-} -C target-feature=+crt-static $2" dir
  shift 2
  cargo fetch --locked --quiet
  for dir in "$PWD" "$build_dir" "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do
    flags+=" --remap-path-prefix=$dir=/altair"
  done
  # Without --target, Cargo would also apply the flags to build scripts and procedural macros.
  CARGO_BUILD_RUSTFLAGS=$flags CARGO_PROFILE_RELEASE_STRIP=symbols \
    cargo build --release --locked --target-dir "$build_dir" --target "$triple" "${@/#/--bin=}"
}

# Prints the path of an llvm-profdata that reads the profile format of this Rust compiler.
find_llvm_profdata() {
  local major tool
  major=$(rustc --version --verbose | sed -nE 's/^LLVM version: ([0-9]+).*/\1/p')
  for tool in "$(rustc --print sysroot)/lib/rustlib/$host_target/bin/llvm-profdata" llvm-profdata{"-$major",}; do
    if [[ $("$tool" --version 2>/dev/null) == *"LLVM version $major."* ]]; then command -v "$tool" && return; fi
  done
  echo "llvm-profdata $major was not found: run \`rustup component add llvm-tools\`, or install conda-forge's llvm-tools=$major" >&2
  return 1
}
