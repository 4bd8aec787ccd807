#!/usr/bin/env bash
# Installs what is missing to build and test this repository. Safe to repeat.
#
#     scripts/setup.sh            the Debian packages for `make run` and `make test`
#     scripts/setup.sh compilers  only C and C++ compilers, make and flock: enough for the simulator and libFuzzer
#     scripts/setup.sh smoke      the default, plus openssl, curl, strace, ps, Chromium, a Chinese font and npm packages
#     scripts/setup.sh external   everything in smoke, plus the Python and Go SDKs, MinIO, age, faketime,
#                                 Prometheus, nginx, Caddy, Helm and a Kubernetes control plane
#     scripts/setup.sh dist       the default, plus the tools that build the packages, including Helm
#     scripts/setup.sh packages   everything in dist, plus runc, mmdebstrap and Bats, which test the packages
#     scripts/setup.sh arm64      the default, plus a cross compiler and qemu-user
#     scripts/setup.sh soak       the default, plus Python, matplotlib and openssl
#
# The script installs Debian packages with apt-get, as root or through sudo. It never installs Rust, Node, Go or a newer
# Python; it reports an error if one of them is needed and missing. MinIO, Caddy, Helm, Kubernetes and etcd come from
# conda-forge or from the PATH (see conda.sh). On other distributions, the script names the missing packages. On macOS,
# it checks for Apple's command line tools.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
goal="${1:-build}"

say() { printf 'setup: %s\n' "$*"; }
die() { printf 'setup: error: %s\n' "$*" >&2; exit 2; }
have() { command -v "$1" >/dev/null 2>&1; }

case "$goal" in
build | compilers | arm64 | soak | smoke | external | dist | packages) ;;
*) die "unknown goal '$goal' (known: build, compilers, arm64, soak, smoke, external, dist, packages)" ;;
esac

# --- Rust -------------------------------------------------------------------------------------------------------------
pin=$(sed -n 's/^channel *= *"\(.*\)"/\1/p' "$root/rust-toolchain.toml" 2>/dev/null || true)
have cargo || die "cargo not found. Install Rust ${pin:-1.95} or newer with rustup (https://rustup.rs), then retry."
if ! cargo_version=$(cd "$root" && cargo --version 2>&1); then
    printf '%s\n' "$cargo_version" >&2
    die "cargo does not start in this repository. With rustup: rustup toolchain install ${pin:-stable}"
fi
(cd "$root" && rustc --version >/dev/null 2>&1) ||
    die "rustc does not start. With rustup: rustup toolchain install ${pin:-stable}"

if [ "$(uname -s)" = Darwin ]; then
    [[ $goal = build || $goal = compilers ]] || die "the goal '$goal' needs Linux (docs/operations/platforms.md)"
    # They include the compilers, libclang, make and git.
    xcode-select -p >/dev/null 2>&1 || die "Apple's command line tools are missing. Run: xcode-select --install"
    say "$cargo_version; Apple's command line tools are installed"
    exit 0
fi

# --- Debian packages --------------------------------------------------------------------------------------------------
missing=()
reasons=()
need() { missing+=("$1"); reasons+=("$1 ($2)"); }

# bindgen generates the RocksDB bindings. It loads libclang at build time and needs clang's built-in headers.
# libclang-cpp, which other tools install, is a different library and does not count.
libclang_version() {
    local lib base
    for lib in /usr/lib/llvm-*/lib/libclang-[0-9]*.so* /usr/lib/llvm-*/lib/libclang.so* \
        /usr/lib/*/libclang-[0-9]*.so*; do
        [ -e "$lib" ] || continue
        base=${lib##*/libclang-}
        base=${base%%.*}
        case "$lib" in /usr/lib/llvm-*) base=${lib#/usr/lib/llvm-} base=${base%%/*} ;; esac
        echo "$base"
        return 0
    done
    return 1
}
# Prints the first libclang version that apt offers. Debian 12 has version 14; later releases have newer ones.
libclang_candidate() {
    local v
    for v in 14 19 18 17 16 15 20 21; do
        if apt-cache show "libclang1-$v" >/dev/null 2>&1; then echo "$v"; return 0; fi
    done
    echo 14
}
clang_headers() {
    compgen -G "/usr/lib/llvm-$1/lib/clang/*/include/stddef.h" >/dev/null ||
        compgen -G "/usr/lib/clang/$1*/include/stddef.h" >/dev/null
}

if [ "$goal" != compilers ] && [ -z "${LIBCLANG_PATH:-}" ]; then
    if ! have apt-get; then
        compgen -G '/usr/lib*/libclang.so*' >/dev/null || libclang_version >/dev/null ||
            need libclang "for the RocksDB bindings; or set LIBCLANG_PATH"
    elif v=$(libclang_version); then
        clang_headers "$v" || need "libclang-common-$v-dev" "headers for libclang $v"
    else
        v=$(libclang_candidate)
        need "libclang1-$v" "libclang for the RocksDB bindings"
        need "libclang-common-$v-dev" "headers for libclang"
    fi
fi
cxx=${CXX:-c++}
have "${cxx%% *}" || need g++ "C++ compiler for RocksDB"
have cc || need gcc "linker for Rust"
have make || need make "the Makefile"
have git || need git "the commit in --version, and tests of the repository"
have flock || need util-linux "flock"
if [ "$goal" = smoke ] || [ "$goal" = external ]; then
    have openssl || need openssl "tests generate a certificate for a TLS backend"
    have strace || need strace "tests trace the system calls of a running node"
    have ps || need procps "tests list plugin processes"
    have chromium || need chromium "tests run the web pages in a browser"
    have curl || need curl "a test runs the command that the chat page shows"
    compgen -G '/usr/share/fonts/*/wqy*' >/dev/null || compgen -G '/usr/share/fonts/wqy*' >/dev/null \
        || need fonts-wqy-microhei "the web pages show Chinese text"
fi
if [ "$goal" = external ]; then
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || need libfaketime "tests shift a node's clock"
    python3 -c 'import ensurepip' 2>/dev/null || need python3-venv "virtual environment for the Python SDK"
    have java || need default-jre-headless "tests generate a client from the OpenAPI document"
    have age || need age "tests decrypt a backup with the reference implementation"
    have faketime || need faketime "tests run a backup with a wrong clock"
fi
if [ "$goal" = packages ]; then
    have runc || need runc "runs the containers"
    have bats || need bats "runs the tests of the packages"
    have mmdebstrap || need mmdebstrap "creates a minimal Debian system"
    [ -e /usr/share/keyrings/debian-archive-keyring.gpg ] || need debian-archive-keyring "verifies Debian's packages"
fi
if [ "$goal" = dist ] || [ "$goal" = packages ]; then
    have dh || need debhelper "builds the .deb"
    have umoci || need umoci "builds the image, without a daemon"
    have skopeo || need skopeo "converts the image for Docker"
    have jq || need jq "lists the licenses of the crates"
    dpkg -s ca-certificates >/dev/null 2>&1 || need ca-certificates "for TLS connections from the image to backends"
fi
if [ "$goal" = arm64 ]; then
    have aarch64-linux-gnu-g++ || need g++-aarch64-linux-gnu "compiles and links for arm64"
    have qemu-aarch64 || need qemu-user "runs the arm64 server"
    have curl || need curl "calls the HTTP API"
fi
if [ "$goal" = soak ]; then
    /usr/bin/python3 -c 'import matplotlib' 2>/dev/null || need python3-matplotlib "draws the plots"
    have openssl || need openssl "creates the certificate of the nodes"
fi

# Prints how to install the missing packages without apt-get. Only the packages for `make run` are translated.
install_hint() {
    local command compiler libclang names=${missing[*]}
    if have dnf; then command="dnf install" compiler=gcc-c++ libclang=clang-devel
    elif have zypper; then command="zypper install" compiler=gcc-c++ libclang=clang-devel
    elif have pacman; then command="pacman -S --needed" compiler=gcc libclang=clang
    else echo "Install the equivalents of these Debian packages: $names" && return
    fi
    names=${names/g++/$compiler}
    echo "Run as root: $command ${names/libclang/$libclang}"
}

if [ ${#missing[@]} -eq 0 ]; then
    say "$cargo_version; all system packages are installed"
else
    say "$cargo_version; missing system packages: ${reasons[*]}"
    have apt-get || die "apt-get not found. $(install_hint)"
    as_root=()
    if [ "$(id -u)" -ne 0 ]; then
        have sudo || die "not root and no sudo. Run as root: apt-get install -y --no-install-recommends ${missing[*]}"
        as_root=(sudo)
    fi
    say "running: apt-get install -y --no-install-recommends ${missing[*]}"
    log=$(mktemp)
    if ! "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive sh -c \
        'apt-get update -qq && apt-get install -y -qq --no-install-recommends -o DPkg::Lock::Timeout=600 "$@"' \
        _ "${missing[@]}" </dev/null >"$log" 2>&1; then
        tail -n 20 "$log" >&2
        rm -f "$log"
        die "apt-get failed (see above). Fix the error, or install manually: ${missing[*]}"
    fi
    rm -f "$log"
    say "installed: ${missing[*]}"
fi

# --- Software for tests/external --------------------------------------------------------------------------------------
case "$goal" in
dist | packages) "$root/scripts/kubernetes.sh" helm >/dev/null ;;
smoke) "$root/scripts/clients.sh" web js ;;
external)
    "$root/scripts/clients.sh" web js python go openapi
    "$root/scripts/minio.sh" >/dev/null
    "$root/scripts/promtool.sh" >/dev/null
    "$root/scripts/debian.sh" prometheus usr/bin/prometheus >/dev/null
    "$root/scripts/debian.sh" nginx usr/sbin/nginx >/dev/null
    "$root/scripts/debian.sh" libnginx-mod-stream usr/lib/nginx/modules/ngx_stream_module.so >/dev/null
    "$root/scripts/conda.sh" caddy caddy >/dev/null
    "$root/scripts/conda.sh" ntfy=2.21.0 ntfy >/dev/null
    for program in helm kubectl etcd kube-apiserver; do "$root/scripts/kubernetes.sh" "$program" >/dev/null; done
    ;;
esac
