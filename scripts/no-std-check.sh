#!/usr/bin/env bash
# Checks that core and proto build without std (core/no-std-check/src/lib.rs).
#
#     scripts/no-std-check.sh               the crate must build
#     scripts/no-std-check.sh --self-test   also: the crate must not build if a dependency uses or enables std
#
# The script builds a copy of the crate in the target directory, with the versions of our Cargo.lock.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$root"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$root/target}"

say() { printf 'no-std-check: %s\n' "$*"; }
die() { printf 'no-std-check: error: %s\n' "$*" >&2; exit 1; }

# Use a fixed directory: cargo stores artifacts per path, so a new path for each run would accumulate them.
scratch="$CARGO_TARGET_DIR/no-std-check"
mkdir -p "$scratch"
exec 9>"$scratch/.lock"
flock 9
rm -rf "${scratch:?}"/*
log="$scratch/log"

# Copies the crate to $scratch/$1, with absolute dependency paths and the workspace's Cargo.lock.
copy_gate() {
    local copy="$scratch/$1"
    mkdir -p "$copy"
    cp -r core/no-std-check/src "$copy/src"
    sed "s#path = \"\.\./#path = \"$root/core/#" core/no-std-check/Cargo.toml >"$copy/Cargo.toml"
    if [ -f Cargo.lock ]; then cp Cargo.lock "$copy/Cargo.lock"; fi
}

build() { cargo check --manifest-path "$scratch/$1/Cargo.toml" >"$log" 2>&1 9>&-; }

# Adds line $2 to the [dependencies] of copy $1.
add_dependency() { sed -i "/^\[dependencies\]/a $2" "$scratch/$1/Cargo.toml"; }

# Checks that copy $1 fails to build because it links std. $2 describes the deliberate violation.
must_fail() {
    if build "$1"; then
        die "self-test failed: the crate builds although $2. Fix core/no-std-check; it does not detect std."
    fi
    if ! grep -qE 'E0152|duplicate lang item' "$log"; then
        tail -n 40 "$log" >&2
        die "self-test failed: when $2, the build fails for a reason other than std (see above). Fix this test case."
    fi
    say "self-test passed: the build fails when $2"
}

copy_gate clean
if ! build clean; then
    tail -n 60 "$log" >&2
    if grep -qE 'E0152|duplicate lang item' "$log"; then
        die "core or proto depends on std. To find the cause, run: cargo tree -p wukong-flight -e normal,features
            Set default-features = false for that crate in Cargo.toml, or use a dependency that works without std."
    fi
    die "core or proto does not build on its own (see above)"
fi
say "core and proto build without std"
[ "${1:-}" = --self-test ] || exit 0

copy_gate with-std-crate
mkdir -p "$scratch/uses-std/src"
printf '[package]\nname = "uses-std"\nversion = "0.0.0"\nedition = "2024"\n[workspace]\n' \
    >"$scratch/uses-std/Cargo.toml"
printf 'pub fn now() -> std::time::Instant { std::time::Instant::now() }\n' >"$scratch/uses-std/src/lib.rs"
add_dependency with-std-crate "uses-std = { path = \"$scratch/uses-std\" }"
printf 'use uses_std as _;\n' >>"$scratch/with-std-crate/src/lib.rs"
must_fail with-std-crate "a dependency uses std"

copy_gate with-std-feature
add_dependency with-std-feature 'bytes = { version = "1", default-features = false, features = ["std"] }'
must_fail with-std-feature "core's own dependency 'bytes' has its std feature on"
