#!/usr/bin/env bash
# Prints the path of promtool, which tests/external/prometheus uses to check the alert rules and dashboard queries.
# If promtool is not on the PATH, the script extracts it from the Debian package into the cache. It does not install
# the package, because on Debian 12 that would also start a Prometheus server.
set -euo pipefail

command -v promtool && exit 0
cache="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}"
die() { printf 'promtool: error: %s. Put promtool, a part of Prometheus, on the PATH.\n' "$*" >&2; exit 2; }

mkdir -p "$cache"
exec 9>"$cache/promtool.lock"
flock 9
if [ ! -x "$cache/promtool" ]; then
    command -v apt-get >/dev/null || die "apt-get not found"
    scratch=$(mktemp -d "$cache/promtool.XXXXXX")
    trap 'rm -rf "$scratch"' EXIT
    cd "$scratch"
    # Download the package lists into a private directory: this needs no root, and the lists are current.
    mkdir -p lists/partial
    apt=(apt-get -qq -o "Dir::State::Lists=$scratch/lists" -o "Dir::Cache=$scratch" -o "APT::Sandbox::User=$(id -un)")
    "${apt[@]}" update >&2 || die "failed to download the package lists"
    "${apt[@]}" download promtool >/dev/null 2>&1 || "${apt[@]}" download prometheus >&2 ||
        die "failed to download the package"
    dpkg-deb -x ./*.deb files
    mv files/usr/bin/promtool "$cache/promtool"
fi
echo "$cache/promtool"
