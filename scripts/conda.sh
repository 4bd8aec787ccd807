#!/usr/bin/env bash
# Prints the path of a program that the tests need and that Debian does not package.
#
#     scripts/conda.sh PACKAGE[=VERSION] PROGRAM
#
# If micromamba is installed, the script installs PACKAGE from conda-forge into WUKONG_CACHE. Otherwise it uses the
# PROGRAM on the PATH, whatever its version. The script is safe to interrupt and to run concurrently.
set -euo pipefail

package=${1:?usage: scripts/conda.sh PACKAGE[=VERSION] PROGRAM}
program=${2:?usage: scripts/conda.sh PACKAGE[=VERSION] PROGRAM}
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"
environment="$cache/conda-${package//=/-}"
die() { printf 'conda: error: %s\n' "$*" >&2; exit 2; }

mkdir -p "$cache"
exec 9>"$cache/conda.lock"
flock 9
if [ ! -e "$environment/.installed" ]; then
    if ! command -v micromamba >/dev/null; then
        command -v "$program" && exit 0
        die "$program not found. Put it on the PATH, or install micromamba (https://mamba.readthedocs.io), which" \
            "installs $package from conda-forge."
    fi
    echo "conda: installing $package into $environment" >&2
    rm -rf "$environment"
    micromamba create --yes --quiet --prefix "$environment" --override-channels --channel conda-forge "$package" >&2 ||
        die "micromamba failed to install $package (see above)"
    touch "$environment/.installed"
fi
echo "$environment/bin/$program"
