#!/usr/bin/env bash
# Installs the published client SDKs that tests/sdk.rs drives, in the versions that tests/sdk pins, and the packages of web/.
#
#     scripts/clients.sh                  install what is missing; says what it does
#     scripts/clients.sh --web            only what builds and tests the pages
#     scripts/clients.sh --print-python   print the Python that has the Python SDK, or will have it; does nothing
#     scripts/clients.sh --print-go       print where the driver of the Go SDK is, unless it was skipped; does nothing
#
# Those for JavaScript lie in tests/sdk/node_modules, the one for Python in a virtual environment in WUKONG_CACHE. A mark
# beside each says what was installed, so a changed pin installs anew. Safe to interrupt, and to start twice.
# The Go SDK is skipped where Go is missing or its modules cannot be downloaded.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
sdk="$root/tests/sdk"
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"

say() { printf 'clients: %s\n' "$*"; }
die() { printf 'clients: error: %s\n' "$*" >&2; exit 2; }
have() { command -v "$1" >/dev/null 2>&1; }

# Another list of packages is another folder.
environment="$cache/clients-python-$(cksum <"$sdk/requirements.txt" | cut -d' ' -f1)"
if [ "${1:-}" = --print-python ]; then
    echo "$environment/bin/python"
    exit 0
fi
go_driver="$cache/clients-go-$(cat "$sdk"/go/{go.mod,go.sum,*.go} | cksum | cut -d' ' -f1)"
if [ "${1:-}" = --print-go ]; then
    echo "$go_driver"
    exit 0
fi
[ $# -eq 0 ] || [ "$*" = --web ] || die "unknown argument '$1' (known: --web, --print-python, --print-go)"

# The last lines of what a command printed, when it fails.
quietly() {
    local log
    log=$(mktemp)
    if "$@" </dev/null >"$log" 2>&1; then
        rm -f "$log"
    else
        tail -n 20 "$log" >&2
        rm -f "$log"
        return 1
    fi
}

mkdir -p "$cache"
exec 9>"$cache/clients.lock"
flock 9

# --- JavaScript -------------------------------------------------------------------------------------------------------
have node || die "node not found. The end-to-end tests drive the published SDKs: install Node.js 18 or newer."
have npm || die "npm not found. It comes with Node.js; on Debian: apt-get install npm"
major=$(node --version | sed 's/^v\([0-9]*\).*/\1/')
[ "$major" -ge 18 ] || die "node $(node --version) is too old for the SDKs: 18 or newer is needed."
npm_ci() {
    cmp -s "$root/$1/package-lock.json" "$root/$1/node_modules/.installed" && return
    say "npm ci in $1 (once)"
    (cd "$root/$1" && quietly npm ci --ignore-scripts --no-audit --no-fund --loglevel=error) || die "npm ci failed (above)"
    cp "$root/$1/package-lock.json" "$root/$1/node_modules/.installed"
}
npm_ci web
[ "$*" != --web ] || exit 0
npm_ci tests/sdk

# --- Python -----------------------------------------------------------------------------------------------------------
have python3 || die "python3 not found. The end-to-end tests drive the published SDKs: install Python 3.11 or newer."
python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
    || die "$(python3 --version) is too old for the Python SDK: 3.11 or newer is needed."
if [ ! -e "$environment/.installed" ] || ! "$environment/bin/python" -c 'import wukong_easy_sdk' 2>/dev/null; then
    say "a virtual environment with the Python SDK in $environment (once)"
    rm -rf "$environment"
    quietly python3 -m venv "$environment" || die "python3 -m venv failed (above). On Debian: apt-get install python3-venv"
    quietly "$environment/bin/python" -m pip install --disable-pip-version-check --only-binary :all: --require-hashes \
        -r "$sdk/requirements.txt" || die "pip install failed (above)"
    touch "$environment/.installed"
fi

say "node $(node --version), $(python3 --version): the published SDKs are there"

# --- Go ---------------------------------------------------------------------------------------------------------------
skip_go() { say "skipped: the Go SDK, because $*"; exit 0; }
if [ ! -x "$go_driver" ]; then
    have go || skip_go "go is not installed (1.20 or newer is needed)"
    case "$(go version)" in *" go1.1"[0-9][.\ ]*) skip_go "$(go version) is too old (1.20 or newer is needed)" ;; esac
    cd "$sdk/go"
    quietly go mod edit -json || die "tests/sdk/go/go.mod is broken (above)"
    if ! why=$(go mod download 2>&1); then
        case "$why" in *"checksum mismatch"* | *go.sum* | *"go mod tidy"*) die "the pins in tests/sdk/go are wrong: $why" ;; esac
        skip_go "its modules cannot be downloaded: $why"
    fi
    say "go build in tests/sdk/go (once)"
    quietly go build -buildvcs=false -o "$go_driver.new" . || die "the driver of the Go SDK does not compile (above)"
    mv "$go_driver.new" "$go_driver"
fi
say "the Go SDK is there"
