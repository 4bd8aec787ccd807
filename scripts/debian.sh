#!/usr/bin/env bash
# Prints the path of a file from a Debian package, for the tests in tests/external:
#
#     scripts/debian.sh nginx usr/sbin/nginx
#
# The script extracts the package into the cache. It does not install the package, because that would need root and
# would start a system service. The libraries that a program needs must be installed.
set -euo pipefail

die() { printf 'debian: error: %s\n' "$*" >&2; exit 2; }
[ $# -eq 2 ] || die "usage: scripts/debian.sh PACKAGE FILE"
package=$1
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}/debian"

mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [ ! -d "$cache/$package" ]; then
    command -v apt-get >/dev/null || die "apt-get not found; extract the package $package into $cache/$package"
    scratch=$(mktemp -d "$cache/download.XXXXXX")
    trap 'rm -rf "$scratch"' EXIT
    cd "$scratch"
    # Download the package lists into a private directory: this needs no root, and the lists are current.
    mkdir -p lists/partial
    apt=(apt-get -qq -o "Dir::State::Lists=$scratch/lists" -o "Dir::Cache=$scratch" -o "APT::Sandbox::User=$(id -un)")
    "${apt[@]}" update >&2 || die "failed to download the package lists"
    "${apt[@]}" download "$package" >&2 || die "failed to download the package $package"
    dpkg-deb -x ./*.deb files
    mv files "$cache/$package"
fi
[ -e "$cache/$package/$2" ] || die "the package $package has no file $2"
echo "$cache/$package/$2"
