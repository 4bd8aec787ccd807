#!/usr/bin/env bash
# Packs a finished server for other machines, into dist/ (or $DIST). `make dist` and `make image` build the server first.
#
#     scripts/dist.sh archive BINARY   wukongim-VERSION-linux-MACHINE.tar.gz and its checksum: the stripped binary, a systemd unit,
#                                      a sample configuration, a compose file, and the page on how to install them
#     scripts/dist.sh image BINARY     a container image with the binary, the libraries that it needs, and busybox; needs buildah, but
#                                      neither a daemon nor another image. Two forms of it: -oci.tar, and -docker.tar for `docker load`
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
say() { printf 'dist: %s\n' "$*"; }
die() { printf 'dist: error: %s\n' "$*" >&2; exit 2; }
need() { command -v "$1" >/dev/null || die "$1 is missing: apt-get install $2"; }

what=${1:-}
binary=${2:-}
[[ -x $binary && -f $binary ]] || die "no server at '$binary': name a finished one, like make dist BINARY=FILE"
need strip binutils
version=$("$binary" --version) || die "$binary does not start here"
version=${version##* }
machine=$(uname -m)
to=${DIST:-$root/dist}
mkdir -p "$to"
to=$(cd "$to" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The same files give the same archive, byte for byte: their time is that of the commit.
pack() {
    local time
    time=$(git -C "$root" log -1 --format=%ct 2>/dev/null) || time=0
    tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$time" "$@"
}

archive() {
    local name="wukongim-$version-linux-$machine" glibc
    mkdir "$work/$name"
    strip -o "$work/$name/wukongim" "$binary"
    # Where they are here, so that links between pages lead somewhere.
    cp -r "$root"/{docs,packaging,LICENSE} "$work/$name/"
    chmod -R u=rwX,go=rX "$work/$name"
    pack -C "$work" -c "$name" | gzip -n9 >"$to/$name.tar.gz"
    (cd "$to" && sha256sum "$name.tar.gz" >"$name.tar.gz.sha256")
    glibc=$(objdump -T "$work/$name/wukongim" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1)
    say "$to/$name.tar.gz ($(size "$to/$name.tar.gz"); the binary has $(size "$work/$name/wukongim") and needs ${glibc/_/ } or newer)"
}

size() { echo "$(($(stat -c %s "$1") / 1000000)) MB"; }

# The files of the image, in $1.
image_files() {
    local files=$1 busybox library
    need busybox busybox-static
    busybox=$(command -v busybox)
    ! ldd "$busybox" >/dev/null 2>&1 || die "$busybox is not the static one: apt-get install busybox-static"
    mkdir -p "$files"/{bin,etc,home,proc,root/wukongim,sys,usr/bin,usr/share/licenses}
    mkdir -m 1777 "$files/tmp"
    strip -o "$files/usr/bin/wukongim" "$binary"
    install -m 755 "$root/packaging/entry.sh" "$files/home/app"
    install -m 755 "$busybox" "$files/bin/busybox"
    for applet in $("$busybox" --list); do
        [ -e "$files/bin/$applet" ] || ln -s busybox "$files/bin/$applet"
    done
    # The loader and what it would load here, at the same places.
    ldd "$binary" | grep -o '/[^ ]*' | while read -r library; do
        mkdir -p "$files$(dirname "$library")"
        install -m 755 "$library" "$files$library"
    done
    printf '%s\n' 'root:x:0:0:root:/root:/bin/sh' "wukongim:x:$uid:$uid:wukongim:/root/wukongim:/bin/sh" >"$files/etc/passwd"
    printf '%s\n' 'root:x:0:' "wukongim:x:$uid:" >"$files/etc/group"
    # For back ends behind TLS: the public roots of the package, and none that this machine has added for itself.
    mkdir -p "$files/etc/ssl/certs"
    awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$files/etc/ssl/certs/ca-certificates.crt" ||
        die "there are no root certificates for the image: apt-get install ca-certificates"
    cp "$root/LICENSE" "$files/usr/share/licenses/wukongim"
    for package in busybox-static ca-certificates libc6 libstdc++6; do
        cp -L "/usr/share/doc/$package/copyright" "$files/usr/share/licenses/$package" 2>/dev/null || true
    done
    chmod -R u=rwX,go=rX "$files"
    chmod 1777 "$files/tmp"
}

image() {
    local uid=5100 name="wukongim-$version-image" container form
    need buildah buildah
    image_files "$work/files"
    pack -C "$work/files" -cf "$work/files.tar" .
    # Storage of its own, of the kind that works everywhere, and nothing is left behind.
    b() { buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs "$@"; }
    container=$(b from scratch)
    b add --quiet "$container" "$work/files.tar" / >/dev/null
    b config --entrypoint '["/home/app","--config=/root/wukongim/wk.yaml","--ignoreMissingConfig=true"]' \
        --workingdir /root --volume /root/wukongim --env PATH=/usr/bin:/bin \
        --port 5001 --port 5100 --port 5200 --label "org.opencontainers.image.version=$version" \
        --label org.opencontainers.image.title=wukongim --label org.opencontainers.image.licenses=Apache-2.0 "$container"
    b run --isolation chroot "$container" -- /bin/sh -c 'wukongim --version' >/dev/null || die "the server does not start in the image"
    b commit --quiet "$container" wukongim:latest >/dev/null
    for form in oci docker; do
        rm -f "$to/$name-$form.tar"
        b push --quiet wukongim:latest "$form-archive:$to/$name-$form.tar:wukongim:latest"
        say "$to/$name-$form.tar ($(size "$to/$name-$form.tar"))"
    done
    say "next: docker load -i $to/$name-docker.tar (or podman load), then packaging/compose.yaml"
}

case "$what" in
archive | image) "$what" ;;
*) die "unknown argument '$what' (known: archive, image)" ;;
esac
