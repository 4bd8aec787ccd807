#!/usr/bin/env bash
# Installs the pinned third-party packages that the external tests and the web pages need.
#
#     scripts/clients.sh PART...         install these parts, unless they are up to date
#     scripts/clients.sh --locate PART   print where the part is installed; fails if it is missing or out of date
#
#     part     contents                                       needs         location
#     web      build and test tools of the pages in web/      Node.js 18    web/node_modules
#     js       the JavaScript SDKs                            Node.js 18    tests/external/sdk/node_modules
#     python   a virtual environment with the Python SDK      Python 3.11   the cache
#     go       the test driver, built with the Go SDK         Go 1.20       the cache
#     openapi  schemathesis and the OpenAPI client generator  Python 3.11   the cache
#
# The cache is $WUKONG_CACHE, by default ~/.cache/wukongim. A changed pin causes a new installation. A part that cannot
# be installed is an error. The script is safe to interrupt and to run concurrently.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
sdk="$root/tests/external/sdk"
openapi="$root/tests/external/openapi"
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"

say() { printf 'clients: %s\n' "$*"; }
die() { printf 'clients: error: %s\n' "$*" >&2; exit 2; }
have() { command -v "$1" >/dev/null 2>&1; }
usage() { die "$1. Usage: scripts/clients.sh PART... or --locate PART; the parts are web js python go openapi"; }
checksum() { cat "$@" | cksum | cut -d' ' -f1; }

# Runs a command, and prints the end of its output only if it fails.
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

# Prints the path of a part. Paths in the cache contain a checksum of the pins.
location() {
    case "$1" in
        web) echo "$root/web/node_modules" ;;
        js) echo "$sdk/node_modules" ;;
        python) echo "$cache/clients-python-$(checksum "$sdk/requirements.txt")" ;;
        openapi) echo "$cache/clients-openapi-$(checksum "$openapi/requirements.txt")" ;;
        go) echo "$cache/clients-go-$(checksum "$sdk"/go/{go.mod,go.sum,*.go})" ;;
    esac
}

# is_installed PART PATH
is_installed() {
    case "$1" in
        web | js) have node && cmp -s "$(dirname "$2")/package-lock.json" "$2/.installed" ;;
        python) [ -e "$2/.installed" ] && "$2/bin/python" -c 'import wukong_easy_sdk' 2>/dev/null ;;
        openapi) [ -e "$2/.installed" ] && [ -x "$2/bin/python" ] ;;
        go) [ -x "$2" ] ;;
    esac
}

install_npm() {
    have node || die "node not found: install Node.js 18 or newer"
    have npm || die "npm not found. It comes with Node.js; on Debian: apt-get install npm"
    [ "$(node -p 'parseInt(process.versions.node)')" -ge 18 ] \
        || die "node $(node --version) is too old: install Node.js 18 or newer"
    local package
    package=$(dirname "$1")
    (cd "$package" && quietly npm ci --ignore-scripts --no-audit --no-fund --loglevel=error) \
        || die "npm ci failed in $package (see above)"
    cp "$package/package-lock.json" "$1/.installed"
}

# install_python PATH PIP_ARGUMENT...
install_python() {
    have python3 || die "python3 not found: install Python 3.11 or newer"
    python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' \
        || die "$(python3 --version) is too old: install Python 3.11 or newer"
    rm -rf "$1"
    quietly python3 -m venv "$1" || die "python3 -m venv failed (see above). On Debian: apt-get install python3-venv"
    quietly "$1/bin/python" -m pip install --disable-pip-version-check --only-binary :all: "${@:2}" \
        || die "pip install failed (see above)"
    touch "$1/.installed"
}

install_go() {
    have go || die "go not found: install Go 1.20 or newer"
    case "$(go version)" in *" go1.1"[0-9][.\ ]*) die "$(go version) is too old: install Go 1.20 or newer" ;; esac
    (cd "$sdk/go" && quietly go build -buildvcs=false -o "$1.new" .) || die "go build failed in $sdk/go (see above)"
    mv "$1.new" "$1"
}

locate=false
if [ "${1:-}" = --locate ]; then
    locate=true
    shift
    [ $# -eq 1 ] || usage "--locate takes one part"
fi
[ $# -gt 0 ] || usage "no part given"
for part in "$@"; do
    [ -n "$(location "$part")" ] || usage "unknown part '$part'"
done

if $locate; then
    path=$(location "$1")
    is_installed "$1" "$path" || die "part '$1' is not installed or is out of date: run \`scripts/clients.sh $1\`"
    echo "$path"
    exit 0
fi

mkdir -p "$cache"
cache=$(cd "$cache" && pwd)
exec 9>"$cache/clients.lock"
flock 9
for part in "$@"; do
    path=$(location "$part")
    if ! is_installed "$part" "$path"; then
        say "installing $part in $path"
        case "$part" in
            web | js) install_npm "$path" ;;
            python) install_python "$path" --require-hashes -r "$sdk/requirements.txt" ;;
            openapi) install_python "$path" --no-deps -r "$openapi/requirements.txt" ;;
            go) install_go "$path" ;;
        esac
    fi
    say "$part is installed"
done
