#!/usr/bin/env bash
# Packages a server binary into dist/ (or $DIST). `make dist` and `make image` build the server and call this script.
#
#     scripts/dist.sh archive BINARY   wukongim-VERSION-linux-ARCH.tar.gz and its checksum. Contains the stripped
#                                      binary, a systemd unit, a sample configuration, compose files, shell
#                                      completions, the docs and the .proto files.
#     scripts/dist.sh image BINARY     a container image with the binary, its shared libraries and busybox, as -oci.tar
#                                      and as -docker.tar (for `docker load`). Needs buildah, but no daemon and no
#                                      base image.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
say() { printf 'dist: %s\n' "$*"; }
die() { printf 'dist: error: %s\n' "$*" >&2; exit 2; }
need() { command -v "$1" >/dev/null || die "$1 is missing: apt-get install $2"; }

target=${1:-}
binary=${2:-}
[[ -x $binary && -f $binary ]] || die "no executable at '$binary': pass a server binary, as in make dist BINARY=FILE"
need strip binutils
version=$("$binary" --version) || die "$binary does not run on this host"
case "$version" in *"dev build"* | *"prebuilt RocksDB"*)
    die "$binary is not a production build: $version. Omit BINARY, or build it with make dist-server." ;;
esac
read -r _ version _ <<<"$version"
arch=$(uname -m)
out_dir=${DIST:-$root/dist}
mkdir -p "$out_dir"
out_dir=$(cd "$out_dir" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Runs tar reproducibly: fixed order and owner, and the commit time as the modification time of every file.
pack() {
    local time
    time=$(git -C "$root" log -1 --format=%ct 2>/dev/null) || time=0
    tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$time" "$@"
}

archive() {
    local name="wukongim-$version-linux-$arch" glibc
    mkdir "$work/$name"
    strip -o "$work/$name/wukongim" "$binary"
    # Keep the repository layout so that relative links in the docs work.
    cp -r "$root"/{docs,packaging,LICENSE} "$work/$name/"
    mkdir "$work/$name/completions"
    "$binary" completions bash >"$work/$name/completions/wukongim.bash"
    "$binary" completions zsh >"$work/$name/completions/_wukongim"
    "$binary" completions fish >"$work/$name/completions/wukongim.fish"
    mkdir "$work/$name/proto"
    cp -r "$root/proto/protobuf" "$work/$name/proto/"
    chmod -R u=rwX,go=rX "$work/$name"
    pack -C "$work" -c "$name" | gzip -n9 >"$out_dir/$name.tar.gz"
    (cd "$out_dir" && sha256sum "$name.tar.gz" >"$name.tar.gz.sha256")
    glibc=$(objdump -T "$work/$name/wukongim" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1)
    say "$out_dir/$name.tar.gz ($(size "$out_dir/$name.tar.gz");" \
        "the binary is $(size "$work/$name/wukongim") and needs ${glibc/_/ } or newer)"
}

size() { echo "$(($(stat -c %s "$1") / 1000000)) MB"; }

# Creates the root file system of the image in directory $1.
image_files() {
    local files=$1 busybox library
    need busybox busybox-static
    busybox=$(command -v busybox)
    ! ldd "$busybox" >/dev/null 2>&1 || die "$busybox is not statically linked: apt-get install busybox-static"
    mkdir -p "$files"/{bin,etc,home,proc,root/wukongim,sys,usr/bin,usr/share/licenses}
    mkdir -m 1777 "$files/tmp"
    strip -o "$files/usr/bin/wukongim" "$binary"
    install -m 755 "$root/packaging/entry.sh" "$files/home/app"
    install -m 755 "$busybox" "$files/bin/busybox"
    for applet in $("$busybox" --list); do
        [ -e "$files/bin/$applet" ] || ln -s busybox "$files/bin/$applet"
    done
    # Copy the dynamic loader and the shared libraries to the same paths as on this host.
    ldd "$binary" | grep -o '/[^ ]*' | while read -r library; do
        mkdir -p "$files$(dirname "$library")"
        install -m 755 "$library" "$files$library"
    done
    printf '%s\n' 'root:x:0:0:root:/root:/bin/sh' "wukongim:x:$uid:$uid:wukongim:/root/wukongim:/bin/sh" \
        >"$files/etc/passwd"
    printf '%s\n' 'root:x:0:' "wukongim:x:$uid:" >"$files/etc/group"
    # CA certificates for TLS connections to backends. Copy only the package's public roots, not locally added ones.
    mkdir -p "$files/etc/ssl/certs"
    awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$files/etc/ssl/certs/ca-certificates.crt" ||
        die "no CA certificates found for the image: apt-get install ca-certificates"
    cp "$root/LICENSE" "$files/usr/share/licenses/wukongim"
    for package in busybox-static ca-certificates libc6 libstdc++6; do
        cp -L "/usr/share/doc/$package/copyright" "$files/usr/share/licenses/$package" 2>/dev/null || true
    done
    chmod -R u=rwX,go=rX "$files"
    chmod 1777 "$files/tmp"
}

image() {
    local uid=5100 name="wukongim-$version-image" container format
    need buildah buildah
    image_files "$work/files"
    pack -C "$work/files" -cf "$work/files.tar" .
    # Use temporary storage so that nothing is left behind, and the vfs driver because it works on every host.
    run_buildah() { buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs "$@"; }
    container=$(run_buildah from scratch)
    run_buildah add --quiet "$container" "$work/files.tar" / >/dev/null
    run_buildah config --entrypoint '["/home/app","--config=/root/wukongim/wk.yaml","--ignoreMissingConfig=true"]' \
        --workingdir /root --volume /root/wukongim --env PATH=/usr/bin:/bin \
        --port 5001 --port 5100 --port 5200 --label "org.opencontainers.image.version=$version" \
        --label org.opencontainers.image.title=wukongim --label org.opencontainers.image.licenses=Apache-2.0 \
        "$container"
    run_buildah run --isolation chroot "$container" -- /bin/sh -c 'wukongim --version' >/dev/null ||
        die "the server does not start in the image"
    run_buildah commit --quiet "$container" wukongim:latest >/dev/null
    for format in oci docker; do
        rm -f "$out_dir/$name-$format.tar"
        run_buildah push --quiet wukongim:latest "$format-archive:$out_dir/$name-$format.tar:wukongim:latest"
        say "$out_dir/$name-$format.tar ($(size "$out_dir/$name-$format.tar"))"
    done
    say "next: docker load -i $out_dir/$name-docker.tar (or podman load), then use packaging/compose.yaml"
}

case "$target" in
archive | image) "$target" ;;
*) die "unknown argument '$target' (known: archive, image)" ;;
esac
