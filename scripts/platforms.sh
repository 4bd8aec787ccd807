#!/usr/bin/env bash
# Tests the server for other platforms (docs/operations/platforms.md).
#
#     scripts/platforms.sh macos           on Linux: type-check the server for macOS, and compile RocksDB's sync code
#     scripts/platforms.sh arm64           on x86-64 Debian: build the server for arm64, and run `smoke` under qemu-user
#     scripts/platforms.sh smoke COMMAND   on any host: test the server that COMMAND runs
#
# rustup installs the standard library of the target. With CONDA_RUST=VERSION, or if rustup fails, Rust comes from
# conda-forge instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf 'platforms: %s\n' "$*"; }
die() { say "error: $*" >&2; exit 2; }

# prepare TARGET VERSION: sets up cargo for the target. VERSION is the default of CONDA_RUST.
prepare() {
    local version=${CONDA_RUST:-$2} rust std
    mkdir -p "${CARGO_TARGET_DIR:=target}/cross"
    out=$(cd "$CARGO_TARGET_DIR/cross" && pwd)
    export CARGO_TARGET_DIR=$out CARGO_BUILD_BUILD_DIR=$out CARGO_INCREMENTAL=0 ROCKSDB_LIB_DIR=$out/rocksdb-$1
    # The C header of RocksDB then needs no system headers of the target.
    export BINDGEN_EXTRA_CLANG_ARGS=-ffreestanding
    cargo_args=(--locked --target "$1" -p wukong-runtime)
    if [ -n "${CONDA_RUST:-}" ] || ! rustup target add "$1"; then
        rust=$(scripts/conda.sh --prefix "rust=$version")
        std=$(scripts/conda.sh --prefix "rust-std-$1=$version")
        export PATH=$rust/bin:$PATH RUSTC=$rust/bin/rustc RUSTFLAGS="--sysroot=$std"
        export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
        cargo_args+=(--ignore-rust-version)
    fi
    say "$1 with $(rustc --version)"
}

check_macos() {
    local zig headers
    scripts/setup.sh
    prepare aarch64-apple-darwin 1.96.0
    zig=$(scripts/conda.sh zig=0.13.0 zig)
    # The build script of the storage crate checks that this library uses F_FULLFSYNC.
    ROCKSDB_PLATFORM="Darwin arm64" CXX="$zig c++ -target aarch64-macos" \
        scripts/rocksdb-compile.sh sync-only "$ROCKSDB_LIB_DIR"
    # For this target, Debian's libclang does not find its own headers.
    for headers in /usr/lib/llvm-*/lib/clang/*/include; do BINDGEN_EXTRA_CLANG_ARGS+=" -isystem $headers"; done
    # Linking would need Apple's SDK. A type check links nothing, so the C code of other crates is skipped.
    CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true cargo check "${cargo_args[@]}"
}

test_arm64() {
    local target=aarch64-unknown-linux-gnu
    scripts/setup.sh arm64
    prepare $target 1.94.0
    ROCKSDB_PLATFORM="Linux aarch64" CXX=aarch64-linux-gnu-g++ AR=aarch64-linux-gnu-ar \
        scripts/rocksdb-compile.sh unoptimized "$ROCKSDB_LIB_DIR"
    # Optimization would take much longer than the test. The second copy of LZ4 follows RocksDB, as GNU ld requires.
    RUSTFLAGS="${RUSTFLAGS:-} -Copt-level=0 -Clinker=aarch64-linux-gnu-gcc" \
        cargo rustc "${cargo_args[@]}" --bin wukongim -- -Clink-arg=-llz4
    smoke qemu-aarch64 -L /usr/aarch64-linux-gnu "$out/$target/debug/wukongim"
}

# start DATA_DIR: starts a server, and waits until it is ready.
start() {
    local deadline=$((SECONDS + 300))
    rm -f "$work/ready"
    "${server[@]}" run --data-dir "$1" --ready-file "$work/ready" --shards 2 --search --log warn --http-addr "$http" \
        --tcp-addr 127.0.0.1:0 --ws-addr 127.0.0.1:0 --external-ip 127.0.0.1 --manager-on=false --demo-on=false \
        >/dev/null &
    pid=$!
    until [ -e "$work/ready" ]; do
        if ! kill -0 "$pid" || [ $SECONDS -gt $deadline ]; then die "the server did not start (see above)"; fi
        sleep 0.2
    done
}

post() { curl --silent --show-error --fail --noproxy '*' --max-time 60 "http://$http$1" --data "$2"; }

# check_and_stop DATA_DIR
check_and_stop() {
    [[ $(post /channel/messagesync '{"login_uid":"bob","channel_id":"ann","channel_type":1}') = *aGVsbG8=* ]] ||
        die "the acknowledged message is missing in $1"
    "${server[@]}" stop --data-dir "$1"
    wait "$pid"
    "${server[@]}" check-data "$1"
}

smoke() {
    server=("$@") work=$(mktemp -d) http=127.0.0.1:$((25001 + ${PORT_OFFSET:-0}))
    trap 'for job in $(jobs -rp); do kill -9 "$job"; done; wait; rm -rf "$work"' EXIT
    start "$work/data"
    "$@" bench --http "$http" --pairs 5 --rate 10 --warmup 1 --seconds 5 --verify
    post /message/send '{"from_uid":"ann","channel_id":"bob","channel_type":1,"payload":"aGVsbG8="}' >/dev/null
    kill -9 "$pid"
    wait "$pid" 2>/dev/null || true
    start "$work/data"
    "$@" backup --http "$http" "$work/backup"
    check_and_stop "$work/data"
    "$@" restore "$work/backup" --data-dir "$work/restored"
    start "$work/restored"
    check_and_stop "$work/restored"
    say "passed: delivery, recovery after kill -9, backup and restore with $("$@" --version)"
}

case "${1:-}:${2:+command}" in
macos:) check_macos ;;
arm64:) test_arm64 ;;
smoke:command) smoke "${@:2}" ;;
*) die "usage: scripts/platforms.sh macos | arm64 | smoke COMMAND" ;;
esac
