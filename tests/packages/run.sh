#!/usr/bin/env bash
# Tests the packages that `make dist` has built. Containers need root, so the script uses sudo.
#
#     tests/packages/run.sh DIRECTORY [OPTIONS OF BATS]
set -euo pipefail

dist=$(realpath "${1:?usage: tests/packages/run.sh DIRECTORY}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
as_root=()
[ "$(id -u)" = 0 ] || as_root=(sudo)

# Debian 12 has glibc 2.36, which is too old for a binary that was built on a newer system.
suite=bookworm
[ "$(dpkg-deb --field "$dist"/*.deb Depends | grep -oP 'libc6 \(>= 2\.\K\d+')" -le 36 ] || suite=trixie
debian="${WUKONG_CACHE:-$HOME/.cache/wukongim}/debian-$suite"
if [ ! -e "$debian.tar" ]; then
    mkdir -p "${debian%/*}"
    "${as_root[@]}" mmdebstrap --variant=apt --include=systemd,dbus,sudo,curl "$suite" "$debian.part.tar"
    mv "$debian.part.tar" "$debian.tar"
fi
helm=$(scripts/kubernetes.sh helm)
exec "${as_root[@]}" env DIST="$dist" DEBIAN_ROOT="$debian.tar" HELM="$helm" \
    bats --timing --print-output-on-failure "${@:2}" tests/packages
