#!/usr/bin/env bash
# Provides the RocksDB library and prints its directory. Progress goes to standard error. scripts/build.sh and the build
# script of the storage crate both run this script.
#
#     scripts/rocksdb.sh release   an optimized static library, compiled from source
#     scripts/rocksdb.sh dev       any cached library; otherwise the shared library of conda-forge; otherwise a less
#                                  optimized static library, compiled from source
#
# Cargo would compile RocksDB again for every profile and every value of RUSTFLAGS. This script keeps the libraries in
# WUKONG_CACHE, in directories whose names change with the version of the crate and of the compiler. The script is safe
# to interrupt and to run concurrently.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
source "$root/scripts/portable.sh"
cache=${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}

# Progress lines replace cargo's progress bar, which may be on the same terminal.
say() { [ ! -t 2 ] || printf '\r\e[K' >&2; printf 'rocksdb: %s\n' "$*" >&2; }
die() { say "error: $*"; exit 2; }

mkdir -p "$cache" || die "cannot create $cache; set WUKONG_CACHE to a writable directory"
cache=$(cd "$cache" && pwd -P)

# The crate's version ends with that of RocksDB, as in 0.19.0+11.8.1.
crate_version=$(awk '$0 == "name = \"librocksdb-sys\"" { getline; gsub(/"/, ""); print $3 }' "$root/Cargo.lock")
[ -n "$crate_version" ] || die "Cargo.lock does not list librocksdb-sys; restore it from git"
version=${crate_version#*+}

# CXX may be "ccache g++".
read -ra cxx <<<"${CXX:-c++}"
command -v "${cxx[0]}" >/dev/null || die "the C++ compiler ${cxx[0]} was not found; run scripts/setup.sh"
case "$("${cxx[@]}" --version)" in *clang*) compiler=clang ;; *) compiler=gcc ;; esac
compiler+=$("${cxx[@]}" -dumpfullversion -dumpversion 2>/dev/null || "${cxx[@]}" -dumpversion)
machine=$(uname -m)

# Increase the revision when rocksdb-compile.sh produces a different library.
revision=2
release_dir="$cache/rocksdb-${crate_version//+/_}-r$revision-$compiler-$machine"
prebuilt_dir="$cache/rocksdb-$version-$machine-prebuilt"
variant=${1:-}
case "$variant" in
dev) source_dir="$release_dir-dev" candidates=("$prebuilt_dir" "$source_dir" "$release_dir") ;;
release) source_dir="$release_dir" candidates=("$release_dir") ;;
*) die "unknown variant '$variant' (known: dev, release)" ;;
esac

# Prints the first candidate that has a library. A library appears atomically, so it is complete if it exists.
print_cached() {
    local dir
    for dir in "${candidates[@]}"; do
        # libstdc++.so is a link into the conda environment, without which the shared library does not load.
        if [[ -s $dir/librocksdb.a || (-s $dir/librocksdb.so && -e $dir/libstdc++.so) ]]; then
            echo "$dir"
            return 0
        fi
    done
    return 1
}

# install_library FILE DIR
install_library() {
    # Cargo runs a build script again if a file that it watches is newer than the start of the previous run.
    touch -t 200001010000 "$1" && mkdir -p "$2" && mv "$1" "$2/"
}

# Installs the library of conda-forge if a program can load it on this host.
install_prebuilt() {
    local patchelf lib_dir staged="$prebuilt_dir/staging/librocksdb.so" probe="$prebuilt_dir/staging/probe"
    # The other build of this version replaces the allocator with jemalloc.
    lib_dir=$("$root/scripts/conda.sh" --prefix "rocksdb=$version=*default")/lib &&
        patchelf=$("$root/scripts/conda.sh" patchelf patchelf) &&
        rm -rf "$prebuilt_dir" && mkdir -p "$prebuilt_dir/staging" &&
        cp "$lib_dir/librocksdb.so" "$staged" &&
        ln -s "$lib_dir/libstdc++.so.6" "$prebuilt_dir/libstdc++.so" &&
        "$patchelf" --set-rpath "$lib_dir" "$staged" || return 1
    # A build script cannot add an rpath to the binaries of other crates. With an absolute soname, they need none.
    # Rust programs load the system's libgcc_s first, and so does the probe.
    "$patchelf" --set-soname "$prebuilt_dir/librocksdb.so" "$staged" &&
        cc -x c - -o "$probe" -Wl,--no-as-needed -L"${staged%/*}" -lrocksdb -lgcc_s \
            <<<'void *rocksdb_options_create(void); int main(void) { return !rocksdb_options_create(); }' &&
        (cd "${staged%/*}" && LD_PRELOAD=./librocksdb.so "$probe") &&
        install_library "$staged" "$prebuilt_dir" && rm -r "$prebuilt_dir/staging"
}

try_prebuilt() {
    local log="$cache/rocksdb-prebuilt.log"
    [ "$(uname -s)" = Linux ] || return 1
    if ! "$root/scripts/conda.sh" --available; then
        say "compiling RocksDB $version from source; with micromamba, mamba or conda, it would be downloaded instead"
        return 1
    fi
    say "downloading RocksDB $version from conda-forge, usually in less than a minute"
    install_prebuilt >"$log" 2>&1 9>&- && return 0
    say "cannot install the prebuilt library (see $log); compiling RocksDB from source instead"
    return 1
}

compile() {
    local work="$cache/.build-${source_dir##*/}"
    # The compilers inherit the lock, because they continue if this process is killed.
    "$root/scripts/rocksdb-compile.sh" "$variant" "$work"
    install_library "$work/librocksdb.a" "$source_dir"
    rm -rf "$work"
}

print_cached && exit 0
exec 9>"$cache/.rocksdb.lock"
flock -n 9 || { say "waiting for another installation of RocksDB" && flock 9; }
print_cached && exit 0
{ [ "$variant" = dev ] && try_prebuilt; } || compile
say "RocksDB $version is ready after $((SECONDS / 60)) min $((SECONDS % 60)) s"
print_cached
