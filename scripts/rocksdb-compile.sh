#!/usr/bin/env bash
# Compiles the RocksDB sources of the librocksdb-sys crate into DIR/librocksdb.a. scripts/rocksdb.sh calls this script.
#
#     scripts/rocksdb-compile.sh dev|release DIR
#
# scripts/platforms.sh cross-compiles the variants `unoptimized` and `sync-only` (only the code that writes files). It
# sets ROCKSDB_PLATFORM to the target's output of `uname -sm`.
#
# RocksDB has 343 source files that include the same headers. The script combines them into a few translation units (a
# unity build), which takes a quarter of the time. If that fails, for example with an unknown compiler, cargo compiles
# the files separately. After an interruption, the script reuses the units in DIR that are complete.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
source "$root/scripts/portable.sh"
work=${2:?usage: scripts/rocksdb-compile.sh dev|release DIR}
log="$work/build.log"
variant=$1
read -r system machine <<<"${ROCKSDB_PLATFORM:-$(uname -sm)}"

# Progress lines replace cargo's progress bar, which may be on the same terminal.
say() { [ ! -t 2 ] || printf '\r\e[K' >&2; printf 'rocksdb: %s\n' "$*" >&2; }

# RocksDB's own Makefile uses -O2. The CPU time was measured on a 2 GHz Xeon.
case "$1" in
dev) hot_level=-O1 cold_level=-O0 cpu_minutes=9 ;;
release) hot_level=-O2 cold_level=-O1 cpu_minutes=14 ;;
unoptimized) hot_level=-O0 cold_level=-O0 cpu_minutes=7 ;;
sync-only) hot_level=-O0 cold_level=-O0 cpu_minutes=0 ;;
*) say "error: unknown variant '$1' (known: dev, release, unoptimized, sync-only)" && exit 2 ;;
esac
# On macOS, fsync leaves the data in the drive's cache. The crate's build script omits this flag.
sync_flags=""
[ "$system" != Darwin ] || sync_flags=-DHAVE_FULLFSYNC
# More units would parse the same headers more often. With fewer, an interruption would discard minutes of work.
hot_units=4
cold_units=$((2 * hot_units))

# Prints the source directory of crate $1 from Cargo.lock. Cargo downloads the sources if needed.
sources_of() {
    (cd "$root" && cargo metadata --format-version 1 --filter-platform host-tuple 2>>"$log") |
        grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"/]*/Cargo.toml\"" | cut -d'"' -f4 | sed 's|/[^/]*$||'
}

# Sources that neither RocksDB nor its C API needs. The first two are added to a unit separately.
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
    while read -r file; do echo "$(($(wc -c <"$crate/rocksdb/$file") + 30000)) $file"; done |
        awk -v groups="$2" -v to="$work/$1_" '
            { size[NR] = $1; name[NR] = $2; all += $1 }
            END {
                for (i = 1; i <= NR; i++) {
                    print "#include \"" name[i] "\"" > (to int(sum * groups / all) ".cc")
                    sum += size[i]
                }
            }'
}

# Writes the translation units and a makefile for them. The flags are those of the crate's build script, so this
# function fails on platforms for which they are not known.
plan_unity_build() {
    local flags sources n order=()
    flags="-std=c++20 -fPIC -ffunction-sections -fdata-sections -w -include cstdint -DNDEBUG=1 -DLZ4=1"
    flags+=" -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX"
    case "$system" in
    Linux)
        flags+=" -DOS_LINUX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT"
        flags+=" -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT"
        ;;
    Darwin) flags+=" -DOS_MACOSX $sync_flags" ;;
    *) return 1 ;;
    esac
    # RocksDB uses the CPU's CRC instructions only if they are enabled at compile time.
    case "$machine" in
    x86_64) flags+=" -msse4.2 -mpclmul" ;;
    aarch64) flags+=" -march=armv8-a+crc+aes+crypto" ;;
    arm64) ;; # Apple's default CPU has them.
    *) return 1 ;;
    esac
    flags+=" -I'$crate/rocksdb/include' -I'$crate/rocksdb' -I'$crate' -I'$lz4_crate/liblz4/lib'"
    sources=$(sed 's/[[:space:]]//g; /^$/d' "$crate/rocksdb_lib_sources.txt" | grep -vE "$unused")
    grep -E "$hot" <<<"$sources" | group hot "$hot_units" || return 1
    grep -vE "$hot" <<<"$sources" | group cold "$cold_units" || return 1
    echo '#include "build_version.cc"' >>"$work/cold_0.cc"
    # This file is empty on other CPU architectures.
    echo '#include "util/crc32c_arm64.cc"' >>"$work/hot_0.cc"
    # Alternate between slow and fast units, so that the progress is even.
    for ((n = 0; n < hot_units; n++)); do order+=("hot_$n.o" "cold_$((2 * n)).o" "cold_$((2 * n + 1)).o"); done
    if [ "$variant" = sync-only ]; then
        echo '#include "env/io_posix.cc"' >"$work/hot_0.cc"
        order=(hot_0.o) units=1
    fi
    # A file gets its name only when it is complete.
    cat >"$work/Makefile" <<MAKEFILE
compile = ${CXX:-c++} -pipe $flags -c \$(@:.o=.cc) -o \$@.$$
librocksdb.a: ${order[*]}
	${AR:-ar} crs \$@.$$ \$^ && mv \$@.$$ \$@
hot_%.o: ; \$(compile) $hot_level && mv \$@.$$ \$@
cold_%.o: ; \$(compile) $cold_level && mv \$@.$$ \$@
MAKEFILE
}

# Writes a cargo project that builds the unmodified crate, which compiles each source file separately.
plan_cargo_build() {
    local version=${crate##*/librocksdb-sys-}
    mkdir -p "$work/src"
    cat >"$work/Cargo.toml" <<TOML
[package]
name = "rocksdb-once"
edition = "2024"
[dependencies]
librocksdb-sys = { version = "=${version%%+*}", default-features = false, features = ["lz4", "bindgen-runtime"] }
[workspace]
[profile.release.package.librocksdb-sys]
opt-level = ${hot_level#-O}
TOML
    : >"$work/src/lib.rs"
    cp "$root/rust-toolchain.toml" "$work/"
}

count_objects() { find "$work" -name '*.o' 2>/dev/null | grep -c '' || true; }

# run_with_progress TOTAL SECONDS COMMAND...: runs the command, which creates TOTAL object files in about SECONDS.
run_with_progress() {
    local total=$1 started=$SECONDS reused finished expected elapsed left pid ticks=0
    reused=$(count_objects)
    expected=$(($2 * (total - reused) / total))
    [ "$reused" -eq 0 ] || say "resuming after $reused of $total units"
    say "compiling $((total - reused)) units, about $((expected / 60 + 1)) min if nothing else runs (log: $log)"
    # Use a separate process group so that an interrupt also stops the compilers.
    (cd "$work" && exec "${setsid[@]}" env -u MAKEFLAGS -u MFLAGS "${@:3}") >"$log" 2>&1 </dev/null &
    pid=$!
    # shellcheck disable=SC2064  # $pid is local
    trap "kill -TERM -- -$pid 2>/dev/null; say 'interrupted; the next run resumes'; exit 130" INT TERM HUP
    while kill -0 "$pid" 2>/dev/null; do
        sleep 0.5
        [ $((++ticks % 60)) -eq 0 ] || continue
        finished=$(count_objects) elapsed=$((SECONDS - started))
        # Extrapolate from this host's speed. The units in progress count as half finished.
        [ "$finished" -le "$reused" ] ||
            expected=$((2 * elapsed * (total - reused) / (2 * (finished - reused) + jobs)))
        left=$((expected > elapsed ? (expected - elapsed) / 60 + 1 : 1))
        say "$finished of $total units compiled after $((elapsed / 60)) min $((elapsed % 60)) s, about $left min left"
    done
    wait "$pid"
}

# Objects from another version of this script may have other contents or flags.
cmp -s "${BASH_SOURCE[0]}" "$work/script" || rm -f "$work"/*.{a,o,cc}
mkdir -p "$work"
cp "${BASH_SOURCE[0]}" "$work/script"
if ! crate=$(sources_of librocksdb-sys) || ! lz4_crate=$(sources_of lz4-sys); then
    tail -n 10 "$log" >&2
    say "error: cargo cannot download the sources (see above). Check the network connection and retry."
    exit 2
fi

# One compiler needs up to 1.5 GiB.
units=$((hot_units + cold_units))
jobs=$(awk '/^MemAvailable/ { print int($2 / 1500000) }' /proc/meminfo 2>/dev/null ||
    echo $(($(sysctl -n hw.memsize) / 3000000000)))
jobs=$(printf '%s\n' "$((jobs < 1 ? 1 : jobs))" "$(nproc)" "$units" | sort -n | head -n 1)

if plan_unity_build; then
    run_with_progress "$units" $((cpu_minutes * 60 / jobs)) make -j "$jobs" && exit 0
    [ -z "${ROCKSDB_PLATFORM:-}" ] || { tail -n 30 "$log" >&2 && exit 2; }
    say "the unity build failed ($(grep -m 1 -i error "$log" | cut -c 1-200)); compiling the files separately"
fi

archive="$work/librocksdb.a" work="$work/cargo"
plan_cargo_build
rustflags=""
[ "$machine" != x86_64 ] || rustflags="-Ctarget-feature=+sse4.2,+pclmulqdq"
if ! run_with_progress 347 $((4 * cpu_minutes * 60 / jobs)) env -u CARGO_ENCODED_RUSTFLAGS -u CARGO_BUILD_TARGET \
    ROCKSDB_COMPILE=1 RUSTFLAGS="$rustflags" CXXFLAGS="${CXXFLAGS:-} $sync_flags" \
    cargo build --release --jobs "$jobs" --target-dir target; then
    tail -n 30 "$log" >&2
    say "error: the build failed (see above). If the compiler or libclang is missing, run scripts/setup.sh."
    exit 2
fi
mv "$work"/target/release/build/librocksdb-sys-*/out/librocksdb.a "$archive"
