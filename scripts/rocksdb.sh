#!/usr/bin/env bash
# Builds the RocksDB static library unless it is cached, and prints its directory. Progress goes to standard error.
# `make setup` and the build script of the storage crate both run this script.
#
#     scripts/rocksdb.sh               build the library if it is missing
#     scripts/rocksdb.sh --adopt FILE  cache a librocksdb.a that was built elsewhere with the same versions
#
# Cargo would compile RocksDB again for every profile and every value of RUSTFLAGS. The directory name contains
# everything that determines the library, so a new crate version or compiler gets a new directory:
#
#     $WUKONG_CACHE/rocksdb-<librocksdb-sys version>-<features>-<compiler version>-<machine>/librocksdb.a
#
# Safe to interrupt (built in a folder aside, renamed at the end) and to start twice (a lock; the second one waits).
# lz4 is not in here: its crate compiles it in a second, and it does so in every build.
#
# RocksDB is 343 files that each read the same headers. So they are compiled in a few groups, each as one file: a quarter of the
# time. Where that fails (an unknown compiler), cargo compiles them one by one.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"
features="lz4"

say() { printf 'rocksdb: %s\n' "$*" >&2; }
die() { printf 'rocksdb: error: %s\n' "$*" >&2; exit 2; }

# The version of a package in Cargo.lock, or nothing.
locked() {
    [ -f "$root/Cargo.lock" ] || return 0
    awk -v want="name = \"$1\"" '$0 == want { getline; gsub(/"/, "", $3); print $3; exit }' "$root/Cargo.lock"
}

sys_version=$(locked librocksdb-sys)
crate_version=$(locked rocksdb)
[ -n "$sys_version" ] && [ -n "$crate_version" ] || die "Cargo.lock does not list rocksdb; restore it from git"

compiler_id() {
    local cxx=${CXX:-c++} version kind=gcc
    command -v "${cxx%% *}" >/dev/null 2>&1 || { echo "none"; return; }
    # shellcheck disable=SC2086  # CXX may be "ccache g++"
    version=$($cxx -dumpfullversion -dumpversion 2>/dev/null || $cxx -dumpversion)
    # shellcheck disable=SC2086
    if $cxx --version 2>/dev/null | grep -qi clang; then kind=clang; fi
    echo "$kind$version"
}

compiler=$(compiler_id)
machine=$(uname -m)
# RocksDB checks its write-ahead log with the processor's own CRC only when it is compiled for that: every x86-64 server
# since 2010 has it, and `wukongim` says so where it is missing.
flags=""
if [ "$machine" = x86_64 ]; then
    machine=x86_64-sse4.2
    flags="-Ctarget-feature=+sse4.2,+pclmulqdq"
fi
name="rocksdb-${sys_version//+/_}-$features-$compiler-$machine"
dir="$cache/$name"
library="$dir/librocksdb.a"

# Whatever lies in the folder was renamed into it whole; the size guards against a damaged disk or a hand that slipped.
present() { [ -f "$library" ] && [ "$(stat -c %s "$library")" -gt 10000000 ]; }

# $1 = a finished librocksdb.a, $2 = one line on where it comes from. Moves it into place in one step.
install_library() {
    local staging="$cache/.staging-$name"
    rm -rf "$staging"
    mkdir -p "$staging"
    cp "$1" "$staging/librocksdb.a"
    # Cargo runs a build script again if a file that it watches is newer than the start of the previous run.
    touch -t 200001010000 "$staging/librocksdb.a"
    cat >"$staging/BUILD-INFO" <<INFO
librocksdb-sys $sys_version
rocksdb $crate_version
features $features
compiler $compiler
machine $machine
origin $2
date $(date -u +%Y-%m-%dT%H:%M:%SZ)
INFO
    rm -rf "$dir"
    mv "$staging" "$dir"
}

lock() {
    mkdir -p "$cache" || die "cannot create $cache; set WUKONG_CACHE to a folder that can be written"
    command -v flock >/dev/null 2>&1 || die "flock is missing; install it: apt-get install util-linux"
    exec 9>"$cache/.rocksdb.lock"
    if ! flock -n 9; then
        say "another build of it is running; waiting for that one"
        flock 9
    fi
}

# Where cargo keeps the sources of a crate of Cargo.lock; it fetches them first.
sources_of() {
    (cd "$root" && cargo metadata --format-version 1 --filter-platform host-tuple 2>>"$log") |
        grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"/]*/Cargo.toml\"" | head -n 1 | cut -d'"' -f4 | xargs -r dirname
}

# Nothing in RocksDB or in its C interface calls these; the crate leaves out the first, and the second is for another processor.
unused='^(util/(build_version|crc32c_arm64)\.cc|tools/|test_util/transaction|utilities/(agg_merge|blob_db|cache_dump|cassandra'
unused+='|env_mirror|fault_injection|option_change|persistent_cache|secondary_index|simulator_cache|sorted_run))'
# What writes and reads go through. All the rest runs when a store is opened, or never, and is compiled with less effort.
often='^(cache/(cache|lru_cache|sharded_cache|cache_key|cache_helpers)|db/(builder|db_iter|dbformat|log_reader|log_writer|memtable'
often+='|memtable_list|merge_helper|merge_operator|range_del_aggregator|range_tombstone_fragmenter|snapshot_impl|table_cache|version_set'
often+='|write_batch|write_batch_base|write_thread|write_controller|compaction/(compaction_iterator|compaction_job|compaction_outputs'
often+='|subcompaction_state)|db_impl/(db_impl|db_impl_write))|env/(fs_posix|io_posix)|file/(file_prefetch_buffer'
often+='|random_access_file_reader|writable_file_writer)|memory/(arena|concurrent_arena|memory_allocator)|memtable/(alloc_tracker'
often+='|skiplistrep|write_buffer_manager)|monitoring/(instrumented_mutex|iostats_context|perf_context|perf_level)|table/(block_fetcher'
often+='|compaction_merging_iterator|format|get_context|iterator|merging_iterator|two_level_iterator)|table/block_based/(block[a-z_]*'
often+='|binary_search_index_reader|filter_[a-z_]*|flush_block_policy|full_filter_block|index_builder|index_reader_common'
often+='|parsed_full_filter_block|reader_common)|util/(cleanable|coding|comparator|compression|compression_context_cache|crc32c'
often+='|dynamic_bloom|hash|murmurhash|random|slice|status|thread_local|xxhash))\.cc$'

# $1 = a name, $2 = how many groups, stdin = sources. Writes $work/NAME_0.cc and so on, of about equal size; those that belong
# together stay together. A file weighs its size and something for its headers.
group() {
    while read -r file; do echo "$(($(stat -c %s "$crate/rocksdb/$file") + 30000)) $file"; done |
        awk -v groups="$2" -v to="$work/$1_" '
            { size[NR] = $1; name[NR] = $2; all += $1 }
            END {
                for (i = 1; i <= NR; i++) {
                    print "#include \"" name[i] "\"" > (to int(sum * groups / all) ".cc")
                    sum += size[i]
                }
            }'
}

# Writes groups of sources, and a line for the compiler for each. Only where its flags are known: those of the crate's build script.
plan_groups() {
    local cores flags sources of
    [ "$(uname -s)" = Linux ] || return 1
    crate=$(sources_of librocksdb-sys)
    of=$(sources_of lz4-sys)
    [ -n "$crate" ] && [ -n "$of" ] || return 1
    flags="-std=c++20 -fPIC -ffunction-sections -fdata-sections -w -include cstdint -DNDEBUG=1 -DLZ4=1 -DHAVE_ALIGNED_NEW"
    flags+=" -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT"
    flags+=" -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT"
    case "$(uname -m)" in
    x86_64) flags+=" -msse4.2 -mpclmul" ;;
    aarch64) flags+=" -march=armv8-a+crc+aes+crypto" ;;
    *) return 1 ;;
    esac
    flags+=" -I$crate/rocksdb/include -I$crate/rocksdb -I$crate -I$of/liblz4/lib"
    # Two for each processor: with more, the same headers are read more often.
    cores=$(nproc)
    cores=$((cores < 2 ? 2 : cores))
    sources=$(sed 's/[[:space:]]//g; /^$/d' "$crate/rocksdb_lib_sources.txt" | grep -vE "$unused")
    grep -E "$often" <<<"$sources" | group often $((2 * cores)) || return 1
    grep -vE "$often" <<<"$sources" | group seldom $((2 * cores)) || return 1
    cp "$crate/build_version.cc" "$work/seldom_version.cc"
    # As RocksDB's own Makefile compiles it. The longest first.
    for of in "$work"/often_*.cc; do echo "-O2 $flags -c $of -o ${of%.cc}.o"; done >"$work/plan"
    for of in "$work"/seldom_*.cc; do echo "-O1 $flags -c $of -o ${of%.cc}.o"; done >>"$work/plan"
}

# Cargo compiles the crate as it comes: one file after the other.
plan_one_by_one() {
    mkdir -p "$work/src"
    cat >"$work/Cargo.toml" <<TOML
[package]
name = "rocksdb-once"
version = "0.0.0"
edition = "2021"
[dependencies]
rocksdb = { version = "=$crate_version", default-features = false, features = ["$features", "bindgen-runtime"] }
librocksdb-sys = { version = "=${sys_version%%+*}", default-features = false }
[workspace]
[profile.release.package.librocksdb-sys]
opt-level = 2
TOML
    echo '' >"$work/src/lib.rs"
    [ -f "$root/rust-toolchain.toml" ] && cp "$root/rust-toolchain.toml" "$work/"
    return 0
}

build() {
    local log objects total started pid status how=${1:-groups}
    work="$cache/.build-$name"
    # We hold the lock, so whatever is left here was interrupted.
    rm -rf "$cache"/.build-rocksdb-* "$cache"/.staging-rocksdb-*
    mkdir -p "$work"
    log="$work/build.log"
    say "building RocksDB ${sys_version#*+} once ($features; $compiler; log: $log)"
    started=$SECONDS
    # A process group of its own, so that an interruption ends the compilers too; the caller's flags must not leak in.
    if [ "$how" = groups ] && plan_groups; then
        total=$(wc -l <"$work/plan")
        say "this takes 4 to 8 minutes on two cores, and is not repeated until the crate or the compiler changes"
        # shellcheck disable=SC2016  # $1 and the like are the inner shell's
        setsid bash -c 'xargs -P "$(nproc)" -I{} sh -c "exec $2 {}" <"$1/plan" && ar crs "$1/librocksdb.a" "$1"/*.o' \
            _ "$work" "${CXX:-c++}" >"$log" 2>&1 9>&- </dev/null &
    else
        how=one_by_one
        total=343
        plan_one_by_one
        say "this takes 10 to 20 minutes on two cores, and is not repeated until the crate or the compiler changes"
        # shellcheck disable=SC2016
        setsid env -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC -u ROCKSDB_COMPILE -u RUSTFLAGS -u CARGO_ENCODED_RUSTFLAGS \
            -u CARGO_BUILD_TARGET -u CARGO_TARGET_DIR RUSTFLAGS="$flags" \
            bash -c 'cd "$1" && cargo build --release --target-dir "$1/target" && cp "$(find target/release/build \
                -path "*librocksdb-sys*" -name librocksdb.a | head -n 1)" "$1/"' _ "$work" >"$log" 2>&1 9>&- </dev/null &
    fi
    pid=$!
    # shellcheck disable=SC2064
    trap "kill -TERM -- -$pid 2>/dev/null; rm -rf '$work'; say 'interrupted; nothing was kept'; exit 130" INT TERM HUP

    local step=0
    while kill -0 "$pid" 2>/dev/null; do
        sleep 2
        step=$((step + 1))
        [ $((step % 15)) -eq 0 ] || continue
        objects=$(find "$work" -name '*.o' 2>/dev/null | wc -l)
        say "$(printf '%d of about %d parts, %d min %02d s' "$objects" "$total" \
            $(((SECONDS - started) / 60)) $(((SECONDS - started) % 60)))"
    done
    status=0
    wait "$pid" || status=$?
    trap - INT TERM HUP
    if [ "$status" -ne 0 ] && [ "$how" = groups ]; then
        say "compiling the sources in groups failed ($(grep -m 1 -E 'error' "$log" | cut -c 1-200)); now one by one"
        build one_by_one
        return
    fi
    if [ "$status" -ne 0 ]; then
        tail -n 30 "$log" >&2
        die "the build failed (above: the end of $log). Missing compiler or libclang: run scripts/setup.sh"
    fi
    [ -f "$work/librocksdb.a" ] || die "the build ended well but left no librocksdb.a; is ROCKSDB_LIB_DIR set in a cargo config file?"
    install_library "$work/librocksdb.a" "built by scripts/rocksdb.sh in $((SECONDS - started)) s"
    rm -rf "$work"
    say "done in $(((SECONDS - started) / 60)) min $(((SECONDS - started) % 60)) s: $library"
}

[ "$compiler" != none ] || die "no C++ compiler found; run scripts/setup.sh"
case "${1:-}" in
--adopt)
    [ -f "${2:-}" ] || die "--adopt needs the path of a librocksdb.a"
    lock
    install_library "$2" "adopted from a finished build"
    present || die "$2 is too small to be RocksDB"
    ;;
"")
    # The second check is for a concurrent build that finished while this one waited for the lock.
    if ! present; then lock; fi
    if ! present; then build; fi
    ;;
*) die "unknown argument '$1' (known: --adopt FILE)" ;;
esac
echo "$dir"
