#!/usr/bin/env bash
# Prints the path of promtool, with which tests/external/prometheus loads the alert rules and the board's queries. If there is none on the PATH,
# Debian's is unpacked into the cache. It is not installed, because in Debian 12 its package also starts a Prometheus.
set -euo pipefail

command -v promtool && exit 0
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"
die() { printf 'promtool: error: %s. Put promtool, a part of Prometheus, on the PATH.\n' "$*" >&2; exit 2; }

mkdir -p "$cache"
exec 9>"$cache/promtool.lock"
flock 9
if [ ! -x "$cache/promtool" ]; then
    command -v apt-get >/dev/null || die "this is no Debian system"
    scratch=$(mktemp -d "$cache/promtool.XXXXXX")
    trap 'rm -rf "$scratch"' EXIT
    cd "$scratch"
    # Lists of its own need no root, and are not stale.
    mkdir -p lists/partial
    apt=(apt-get -qq -o "Dir::State::Lists=$scratch/lists" -o "Dir::Cache=$scratch" -o "APT::Sandbox::User=$(id -un)")
    "${apt[@]}" update >&2 || die "the lists of packages cannot be downloaded"
    "${apt[@]}" download promtool >/dev/null 2>&1 || "${apt[@]}" download prometheus >&2 || die "its package cannot be downloaded"
    dpkg-deb -x ./*.deb files
    mv files/usr/bin/promtool "$cache/promtool"
fi
echo "$cache/promtool"
