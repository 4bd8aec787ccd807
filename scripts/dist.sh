#!/usr/bin/env bash
# Packages a server binary as an archive, a .deb, a container image and a Helm chart, with checksums. `make dist` builds
# the server and calls this script. It needs no root, no container daemon and no base image.
#
#     scripts/dist.sh BINARY
#
# DIST is the output directory, dist/ by default. IMAGE is the chart's default image, such as ghcr.io/OWNER/wukongim.
set -euo pipefail
umask 022

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
die() { printf 'dist: error: %s\n' "$*" >&2; exit 2; }

[[ -x ${1:-} && -f $1 ]] || die "no executable at '${1:-}': pass a server binary, as in make dist BINARY=FILE"
binary=$(realpath "$1")
version=$("$binary" --version) || die "$binary does not run on this host"
case "$version" in *"dev build"* | *"prebuilt RocksDB"*)
    die "$binary is not a production build: $version. Omit BINARY, or build it with make dist-server." ;;
esac
read -r _ version _ <<<"$version"
name="wukongim-$version-linux-$(dpkg --print-architecture)"
dist=$(realpath -m "${DIST:-$root/dist}")
SOURCE_DATE_EPOCH=$(git -C "$root" log -1 --format=%ct 2>/dev/null || date +%s)
export SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir out

# Runs tar reproducibly.
pack() { tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$@"; }

# Also leaves the unpacked archive in $name, from which the other packages are made.
build_archive() {
    mkdir -p "$name"/{completions,proto}
    strip -o "$name/wukongim" "$binary"
    # Keep the repository layout so that relative links in the docs work.
    cp -rL "$root"/{docs,packaging,LICENSE} "$name/"
    cp -r "$root/proto/protobuf" "$name/proto/"
    rm -r "$name"/packaging/{debian,image}
    "$root/scripts/licenses.sh" >"$name/THIRD-PARTY-LICENSES"
    "$binary" completions bash >"$name/completions/wukongim.bash"
    "$binary" completions zsh >"$name/completions/_wukongim"
    "$binary" completions fish >"$name/completions/wukongim.fish"
    chmod -R u=rwX,go=rX "$name"
    pack -c "$name" | gzip -n >"out/$name.tar.gz"
}

build_deb() (
    cd "$name"
    cp -r "$root/packaging/debian" .
    cp packaging/wukongim.service debian/
    cp LICENSE debian/copyright
    # For dpkg, a pre-release such as 1.0.0-rc.1 needs a tilde to sort before the release.
    printf 'wukongim (%s) stable; urgency=medium\n\n  * See the release notes.\n\n -- %s  %s\n' "${version/-/\~}" \
        "$(sed -n 's/^Maintainer: //p' debian/control)" "$(date -uRd "@$SOURCE_DATE_EPOCH")" >debian/changelog
    dpkg-buildpackage --build=binary --no-sign --no-pre-clean --no-check-builddeps >/dev/null
    mv ../*.deb ../out/
)

# Creates the root file system of the image in rootfs/: the server, its shared libraries and busybox.
stage_image() {
    local busybox applet library package licenses=rootfs/usr/share/licenses
    busybox=$("$root/scripts/debian.sh" busybox-static .)
    mkdir -p rootfs/{bin,etc/ssl/certs,etc/wukongim,proc,root/wukongim,sys}
    mkdir -m 1777 rootfs/tmp
    install -D "$name/wukongim" rootfs/usr/bin/wukongim
    install -D "$root/packaging/image/entry.sh" rootfs/home/app
    install -D -m 644 -t rootfs/usr/share/wukongim "$root/packaging/image/defaults.yaml"
    ln -s /root/wukongim/wk.yaml rootfs/etc/wukongim/wukongim.yaml
    install "$(find "$busybox" -type f -path '*/bin/busybox')" rootfs/bin/
    for applet in $(rootfs/bin/busybox --list | grep -vx busybox); do ln -s busybox "rootfs/bin/$applet"; done
    for library in $(ldd "$binary" | grep -o '/[^ ]*'); do install -D "$library" "rootfs$library"; done
    printf '%s\n' root:x:0:0:root:/root:/bin/sh wukongim:x:5100:5100:wukongim:/root/wukongim:/bin/sh >rootfs/etc/passwd
    printf '%s\n' root:x:0: wukongim:x:5100: >rootfs/etc/group
    # Copy only the public CA certificates, not those that were added on this host.
    awk 1 /usr/share/ca-certificates/mozilla/*.crt >rootfs/etc/ssl/certs/ca-certificates.crt
    install -D -m 644 -t "$licenses/wukongim" "$name"/{LICENSE,THIRD-PARTY-LICENSES}
    cp "$busybox/usr/share/doc/busybox-static/copyright" "$licenses/busybox"
    for package in ca-certificates libc6 libstdc++6; do
        cp "/usr/share/doc/$package/copyright" "$licenses/$package"
    done
    cp -r /usr/share/common-licenses rootfs/usr/share/
}

build_image() {
    stage_image
    pack -C rootfs -cf layer.tar .
    umoci init --layout oci
    umoci new --image oci
    umoci raw add-layer --image oci layer.tar
    umoci config --image oci \
        --config.entrypoint={/home/app,--config=/root/wukongim/wk.yaml,--ignoreMissingConfig=true} \
        --config.env={PATH=/usr/bin:/bin,WK_DEFAULTS=/usr/share/wukongim/defaults.yaml} \
        --config.workingdir=/root --config.volume=/root/wukongim --config.exposedports={5001,5100,5200}/tcp \
        --config.label=org.opencontainers.image.{title=wukongim,licenses=Apache-2.0,version="$version"}
    skopeo copy --quiet oci:oci:latest "docker-archive:out/$name.image.tar:wukongim:latest"
}

build_chart() {
    local helm chart="$name/packaging/helm/wukongim"
    helm=$("$root/scripts/kubernetes.sh" helm)
    sed -i "s|^  repository: \"\"|  repository: \"${IMAGE:-}\"|" "$chart/values.yaml"
    "$helm" package "$chart" --version "$version" --app-version "$version" >/dev/null
    mv "wukongim-$version.tgz" "out/wukongim-$version.chart.tgz"
}

build_archive
build_deb
build_image
build_chart
(cd out && sha256sum wukongim* >SHA256SUMS && du -h wukongim*)
glibc=$(objdump -T "$binary" | grep -o 'GLIBC_[0-9][0-9.]*' | sort -uV | tail -n 1)
mkdir -p "$dist"
# The instructions select the packages with wildcards, which must not match those of an earlier build.
rm -f "$dist"/wukongim[-_]*.{deb,tar,tar.gz,tgz}
mv out/* "$dist/"
echo "dist: the packages are in $dist. The binary needs glibc ${glibc#*_} or newer."
