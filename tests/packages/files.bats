#!/usr/bin/env bats
# Checks the contents of the packages in DIST.

load container

setup_file() { tar -xzf "$DIST"/*.tar.gz -C "$BATS_FILE_TMPDIR" --strip-components=1; }
setup() { cd "$BATS_FILE_TMPDIR" || return; }

@test "all four packages have a valid checksum" {
    cd "$DIST"
    run -0 sha256sum --check --strict SHA256SUMS
    [ "${#lines[@]}" = 4 ]
}

@test "the archive has the server, the installation guide and the files that the guide names" {
    ./wukongim config --check docs/wukongim.yaml
    for script in wukongim.bash _wukongim wukongim.fish; do grep -q data-dir "completions/$script"; done
    paths=$(grep -oP '[` ]\Kpackaging/[\w./-]*' docs/operations/operating.md)
    for path in $paths; do ls -d "$path"; done
    links=$(grep -oP '\]\(\K[^)#:]+(?=[)#])' docs/operations/operating.md)
    for link in $links; do ls -d "docs/operations/$link"; done
}

@test "the archive and the .deb have the licenses of crates, bundled libraries and web pages" {
    for text in 'Tokio Contributors' 'The LevelDB Authors' 'Yann Collet' 'Daan Leijen' '^preact '; do
        grep -m1 "$text" THIRD-PARTY-LICENSES
    done
    dpkg-deb --fsys-tarfile "$DIST"/*.deb | tar -xO ./usr/share/doc/wukongim/THIRD-PARTY-LICENSES |
        cmp - THIRD-PARTY-LICENSES
}

@test "the chart selects the image of this version" {
    read -r _ version _ < <(./wukongim --version)
    run -0 "$HELM" template "$DIST"/*.chart.tgz -f "$repository/tests/external/kubernetes/values.yaml"
    [[ $output = *"image: \"wukongim:$version\""* ]]
}
