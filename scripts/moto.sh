#!/usr/bin/env bash
# Installs moto, the S3 mock that tests/external/s3 uses, into a virtual environment in WUKONG_CACHE, and prints the
# path of that environment's Python. The script is safe to interrupt and to run concurrently.
set -euo pipefail

pins="$(dirname "${BASH_SOURCE[0]}")/../tests/external/s3/requirements.txt"
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"
environment="$cache/moto-$(cksum <"$pins" | cut -d' ' -f1)"
die() { printf 'moto: error: %s\n' "$*" >&2; exit 2; }

mkdir -p "$cache"
exec 9>"$cache/moto.lock"
flock 9
if [ ! -e "$environment/.installed" ] || [ ! -x "$environment/bin/python" ]; then
    echo "moto: installing into a virtual environment in $environment" >&2
    python3 -m venv --clear "$environment" >&2 ||
        die "python3 -m venv failed (see above). On Debian: apt-get install python3-venv"
    "$environment/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: --no-deps \
        --no-compile -r "$pins" >&2 || die "pip install failed (see above)"
    touch "$environment/.installed"
fi
echo "$environment/bin/python"
