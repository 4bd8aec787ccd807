#!/usr/bin/env bash
# Installs a package from conda-forge into WUKONG_CACHE, with micromamba, mamba or conda.
#
#     scripts/conda.sh PACKAGE[=VERSION] PROGRAM    print the path of a program of the package. Without an installer,
#                                                   use the PROGRAM on the PATH, whatever its version.
#     scripts/conda.sh --prefix PACKAGE[=VERSION]   print the directory of the package's environment
#     scripts/conda.sh --available                  succeed if there is an installer
#
# The script is safe to interrupt and to run concurrently.
set -euo pipefail

timeout_seconds=${WUKONG_DOWNLOAD_SECONDS:-300}
die() { printf 'conda: error: %s\n' "$*" >&2; exit 2; }

# After `micromamba shell init` or `conda init`, the command may be only a shell function. A variable names its file.
find_installer() {
    type -P micromamba || type -P mamba || type -P "${MAMBA_EXE:-}" || type -P conda || type -P "${CONDA_EXE:-}"
}

case "$#:${1:-}" in
1:--available) find_installer >/dev/null; exit ;;
2:--prefix) package=$2 program="" ;;
2:*) package=$1 program=$2 ;;
*) die "usage: scripts/conda.sh PACKAGE[=VERSION] PROGRAM | --prefix PACKAGE[=VERSION] | --available" ;;
esac
cache=$(realpath -m "${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}")
environment="$cache/conda-${package//[=*]/-}"

mkdir -p "$cache"
exec 9>"$cache/conda.lock"
flock 9
if [ ! -e "$environment/.installed" ]; then
    if ! installer=$(find_installer); then
        type -P "$program" && exit 0
        die "${program:-$package} not found. Put it on the PATH, or install micromamba" \
            "(https://mamba.readthedocs.io), which installs $package from conda-forge."
    fi
    echo "conda: installing $package into $environment" >&2
    rm -rf "$environment"
    timeout --foreground "$timeout_seconds" "$installer" create --yes --quiet --prefix "$environment" \
        --override-channels --channel conda-forge "$package" >&2 </dev/null ||
        die "${installer##*/} failed to install $package (see above), or took more than $timeout_seconds s." \
            "On a slow network, increase WUKONG_DOWNLOAD_SECONDS."
    touch "$environment/.installed"
fi
echo "$environment${program:+/bin/$program}"
