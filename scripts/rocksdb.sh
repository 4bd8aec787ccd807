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
# The script is safe to interrupt: it builds in a staging directory and renames that at the end. It is also safe to run
# concurrently: the second run waits for a lock. lz4 is not cached, because its crate compiles it in a second.
#
# RocksDB has 343 source files that include the same headers. The script combines them into a few translation units (a
# unity build), which takes a quarter of the time. If that fails, for example with an unknown compiler, cargo compiles
# the files separately.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"
features="lz4"

say() { printf 'rocksdb: %s\n' "$*" >&2; }
die() { printf 'rocksdb: error: %s\n' "$*" >&2; exit 2; }

# Prints the version of package $1 in Cargo.lock, or nothing if it is not listed.
locked_version() {
    [ -f "$root/Cargo.lock" ] || return 0
    awk -v want="name = \"$1\"" '$0 == want { getline; gsub(/"/, "", $3); print $3; exit }' "$root/Cargo.lock"
}

sys_version=$(locked_version librocksdb-sys)
crate_version=$(locked_version rocksdb)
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
# RocksDB uses the CPU's CRC instructions for WAL checksums only if they are enabled at compile time. Every x86-64
# server since 2010 has them, and `wukongim` reports an error on a CPU that does not.
flags=""
if [ "$machine" = x86_64 ]; then
    machine=x86_64-sse4.2
    flags="-Ctarget-feature=+sse4.2,+pclmulqdq"
fi
name="rocksdb-${sys_version//+/_}-$features-$compiler-$machine"
dir="$cache/$name"
library="$dir/librocksdb.a"

# The directory is installed by an atomic rename. The size check catches disk corruption and accidental changes.
present() { [ -f "$library" ] && [ "$(stat -c %s "$library")" -gt 10000000 ]; }

# Installs the librocksdb.a at path $1 in the cache atomically. $2 is a one-line description of its origin.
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
    mkdir -p "$cache" || die "cannot create $cache; set WUKONG_CACHE to a writable directory"
    command -v flock >/dev/null 2>&1 || die "flock is missing; install it: apt-get install util-linux"
    exec 9>"$cache/.rocksdb.lock"
    if ! flock -n 9; then
        say "waiting for another RocksDB build to finish"
        flock 9
    fi
}

# Prints the source directory of crate $1 from Cargo.lock. Cargo downloads the sources if needed.
sources_of() {
    (cd "$root" && cargo metadata --format-version 1 --filter-platform host-tuple 2>>"$log") |
        grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"/]*/Cargo.toml\"" | head -n 1 | cut -d'"' -f4 | xargs -r dirname
}

# Sources that neither RocksDB nor its C API needs. The crate also omits build_version.cc, and crc32c_arm64.cc is for
# another CPU architecture.
unused='^(util/(build_version|crc32c_arm64)\.cc|tools/|test_util/transaction|utilities/(agg_merge|blob_db|cache_dump'
unused+='|cassandra|env_mirror|fault_injection|option_change|persistent_cache|secondary_index|simulator_cache'
unused+='|sorted_run))'
# Sources on the read and write paths. The others run only when a database is opened, or never, and are optimized less.
hot='^(cache/(cache|lru_cache|sharded_cache|cache_key|cache_helpers)|db/(builder|db_iter|dbformat|log_reader'
hot+='|log_writer|memtable|memtable_list|merge_helper|merge_operator|range_del_aggregator|range_tombstone_fragmenter'
hot+='|snapshot_impl|table_cache|version_set|write_batch|write_batch_base|write_thread|write_controller'
hot+='|compaction/(compaction_iterator|compaction_job|compaction_outputs|subcompaction_state)'
hot+='|db_impl/(db_impl|db_impl_write))|env/(fs_posix|io_posix)|file/(file_prefetch_buffer|random_access_file_reader'
hot+='|writable_file_writer)|memory/(arena|concurrent_arena|memory_allocator)|memtable/(alloc_tracker|skiplistrep'
hot+='|write_buffer_manager)|monitoring/(instrumented_mutex|iostats_context|perf_context|perf_level)'
hot+='|table/(block_fetcher|compaction_merging_iterator|format|get_context|iterator|merging_iterator'
hot+='|two_level_iterator)|table/block_based/(block[a-z_]*|binary_search_index_reader|filter_[a-z_]*'
hot+='|flush_block_policy|full_filter_block|index_builder|index_reader_common|parsed_full_filter_block|reader_common)'
hot+='|util/(cleanable|coding|comparator|compression|compression_context_cache|crc32c|dynamic_bloom|hash|murmurhash'
hot+='|random|slice|status|thread_local|xxhash))\.cc$'

# group NAME COUNT: splits the source files listed on stdin into COUNT translation units of similar weight, named
# $work/NAME_0.cc and so on. Adjacent files stay together. A file's weight is its size plus a constant for its headers.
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

# Writes the translation units, and their compiler arguments to $work/plan, one line each. The flags are copied from the
# crate's build script, so this function fails on platforms for which they are not known.
plan_groups() {
    local cores flags sources lz4_crate unit
    [ "$(uname -s)" = Linux ] || return 1
    crate=$(sources_of librocksdb-sys)
    lz4_crate=$(sources_of lz4-sys)
    [ -n "$crate" ] && [ -n "$lz4_crate" ] || return 1
    flags="-std=c++20 -fPIC -ffunction-sections -fdata-sections -w -include cstdint -DNDEBUG=1 -DLZ4=1"
    flags+=" -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX"
    flags+=" -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT"
    flags+=" -DROCKSDB_RANGESYNC_PRESENT"
    case "$(uname -m)" in
    x86_64) flags+=" -msse4.2 -mpclmul" ;;
    aarch64) flags+=" -march=armv8-a+crc+aes+crypto" ;;
    *) return 1 ;;
    esac
    flags+=" -I$crate/rocksdb/include -I$crate/rocksdb -I$crate -I$lz4_crate/liblz4/lib"
    # Two groups of each kind per CPU. More groups would parse the same headers more often.
    cores=$(nproc)
    cores=$((cores < 2 ? 2 : cores))
    sources=$(sed 's/[[:space:]]//g; /^$/d' "$crate/rocksdb_lib_sources.txt" | grep -vE "$unused")
    grep -E "$hot" <<<"$sources" | group often $((2 * cores)) || return 1
    grep -vE "$hot" <<<"$sources" | group seldom $((2 * cores)) || return 1
    cp "$crate/build_version.cc" "$work/seldom_version.cc"
    # RocksDB's own Makefile also uses -O2. The slowest units are compiled first.
    for unit in "$work"/often_*.cc; do echo "-O2 $flags -c $unit -o ${unit%.cc}.o"; done >"$work/plan"
    for unit in "$work"/seldom_*.cc; do echo "-O1 $flags -c $unit -o ${unit%.cc}.o"; done >>"$work/plan"
}

# Fallback: writes a cargo project that builds the unmodified crate, which compiles each source file separately.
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
    local log objects total started pid status mode=${1:-groups}
    work="$cache/.build-$name"
    # This process holds the lock, so any remaining build directory is from an interrupted run.
    rm -rf "$cache"/.build-rocksdb-* "$cache"/.staging-rocksdb-*
    mkdir -p "$work"
    log="$work/build.log"
    say "building RocksDB ${sys_version#*+} once ($features; $compiler; log: $log)"
    started=$SECONDS
    # Use a separate process group so that an interrupt also stops the compilers. Do not inherit the caller's flags.
    if [ "$mode" = groups ] && plan_groups; then
        total=$(wc -l <"$work/plan")
        say "this takes 4 to 8 minutes on two cores, and is not repeated until the crate or the compiler changes"
        # shellcheck disable=SC2016  # the inner shell expands $1 and $2
        setsid bash -c 'xargs -P "$(nproc)" -I{} sh -c "exec $2 {}" <"$1/plan" && ar crs "$1/librocksdb.a" "$1"/*.o' \
            _ "$work" "${CXX:-c++}" >"$log" 2>&1 9>&- </dev/null &
    else
        mode=one_by_one
        total=343
        plan_one_by_one
        say "this takes 10 to 20 minutes on two cores, and is not repeated until the crate or the compiler changes"
        # shellcheck disable=SC2016
        setsid env -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC -u ROCKSDB_COMPILE -u RUSTFLAGS -u CARGO_ENCODED_RUSTFLAGS \
            -u CARGO_BUILD_TARGET -u CARGO_TARGET_DIR RUSTFLAGS="$flags" \
            bash -c 'cd "$1" && cargo build --release --target-dir "$1/target" && cp "$(find target/release/build \
                -path "*librocksdb-sys*" -name librocksdb.a | head -n 1)" "$1/"' \
            _ "$work" >"$log" 2>&1 9>&- </dev/null &
    fi
    pid=$!
    # shellcheck disable=SC2064
    trap "kill -TERM -- -$pid 2>/dev/null; rm -rf '$work'; say 'interrupted; build discarded'; exit 130" INT TERM HUP

    local step=0
    while kill -0 "$pid" 2>/dev/null; do
        sleep 2
        step=$((step + 1))
        [ $((step % 15)) -eq 0 ] || continue
        objects=$(find "$work" -name '*.o' 2>/dev/null | wc -l)
        say "$(printf '%d of about %d object files, %d min %02d s' "$objects" "$total" \
            $(((SECONDS - started) / 60)) $(((SECONDS - started) % 60)))"
    done
    status=0
    wait "$pid" || status=$?
    trap - INT TERM HUP
    if [ "$status" -ne 0 ] && [ "$mode" = groups ]; then
        say "the unity build failed ($(grep -m 1 -E 'error' "$log" | cut -c 1-200)); compiling the files separately"
        build one_by_one
        return
    fi
    if [ "$status" -ne 0 ]; then
        tail -n 30 "$log" >&2
        die "the build failed (see the end of $log above). If the compiler or libclang is missing, run scripts/setup.sh"
    fi
    [ -f "$work/librocksdb.a" ] ||
        die "the build succeeded but produced no librocksdb.a; is ROCKSDB_LIB_DIR set in a cargo config file?"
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
