#!/usr/bin/env bash
# Builds the server, and provides RocksDB while cargo compiles the Rust dependencies. An interrupted build resumes.
#
#     scripts/build.sh dev|release|dist     the cargo profile (docs/internals/testing.md)
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/portable.sh

say() { printf 'build: %s\n' "$*"; }

# The CPU times were measured on a 2 GHz Xeon.
profile=${1:-}
case "$profile" in
dev)
    # Selecting the workspace and an example enables the same features as `cargo test`, which then reuses every crate.
    selection=(--workspace --bin wukongim --example two_users)
    output=debug rocksdb=dev cpu_minutes=15
    ;;
release) selection=(-p wukong-runtime) output=release rocksdb=release cpu_minutes=30 ;;
dist) selection=(-p wukong-runtime) output=dist rocksdb=release cpu_minutes=40 ;;
*) say "error: unknown profile '$profile' (known: dev, release, dist)" >&2 && exit 2 ;;
esac
build=(cargo build ${CI:+--locked} --profile "$profile" "${selection[@]}")
if [[ $profile = dist && ${PGO:-} != off && $OSTYPE = linux* ]]; then build=(scripts/pgo.sh) cpu_minutes=65; fi

is_first_build=true
[ ! -x "${CARGO_TARGET_DIR:-target}/$output/wukongim" ] || is_first_build=false
announce() { if $is_first_build; then say "$@"; fi; }

announce "step 1 of 3: system packages, usually less than a minute"
scripts/setup.sh

announce "step 2 of 3: downloading the Rust dependencies, usually less than a minute"
if $is_first_build; then cargo fetch ${CI:+--locked} --quiet --target host-tuple; fi

# The largest crates depend on each other, so more than four CPUs save little time.
cpus=$(nproc)
announce "step 3 of 3: compiling the $profile build, about $((cpu_minutes / (cpus < 4 ? cpus : 4) + 1)) min" \
    "on $cpus CPUs of 2 GHz, plus the time for RocksDB"
if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
    # The build script of the storage crate waits for this process, and reports its failure. It would also start the
    # installation, but later, and cargo would hide the progress.
    "${setsid[@]}" scripts/rocksdb.sh "$rocksdb" >/dev/null &
    trap 'for pid in $(jobs -rp); do kill -TERM -- "-$pid" 2>/dev/null || true; done' EXIT
fi
"${build[@]}"
wait
announce "done after $((SECONDS / 60)) min $((SECONDS % 60)) s"
